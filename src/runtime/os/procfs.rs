//! What Linux tells about processes. Without `/proc`, as on macOS, these functions find nothing.

use std::fs;

fn own_status(field: &str) -> Option<String> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next().map(str::to_owned)
}

pub fn resident_bytes() -> Option<u64> {
    own_status("VmRSS:")?.parse().ok().map(|kibibytes: u64| kibibytes << 10)
}

/// The mask of ignored signals. Signal 1 has the lowest bit.
pub fn ignored_signals() -> Option<u64> {
    u64::from_str_radix(&own_status("SigIgn:")?, 16).ok()
}

/// Counts the open files of this process. Since Linux 6.2, the size of `/proc/self/fd` is that
/// count, which saves listing thousands of files.
pub fn open_files() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}

/// A process, as the system describes it.
pub struct Process {
    pub id: i32,
    pub has_ended: bool,
    pub parent: i32,
    /// Whether it belongs to the group to which the terminal sends its signals.
    pub is_in_foreground: bool,
}

impl Process {
    pub fn own() -> Option<Process> {
        parse(&fs::read_to_string("/proc/self/stat").ok()?)
    }

    pub fn all() -> impl Iterator<Item = Process> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| parse(&fs::read_to_string(entry.path().join("stat")).ok()?))
    }
}

/// Reads a line such as `7 (name) S 1 7 7 34816 7 ...`: the number, the state, the parent, the
/// group, the session, the terminal and its foreground group.
fn parse(state: &str) -> Option<Process> {
    // The name may contain anything.
    let id = state.split_once(' ')?.0;
    let rest = state.rsplit_once(") ")?.1;
    let fields: Vec<&str> = rest.split(' ').collect();
    let [state, parent, group, _, _, foreground, ..] = fields[..] else { return None };
    Some(Process {
        id: id.parse().ok()?,
        has_ended: matches!(state, "Z" | "X"),
        parent: parent.parse().ok()?,
        is_in_foreground: group == foreground,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_state_of_process_with_any_name() {
        let parsed = |state: &str| {
            let Process { id, has_ended, parent, is_in_foreground } = parse(state)?;
            Some((id, has_ended, parent, is_in_foreground))
        };
        assert_eq!(parsed("7 (a) S 1) R 3 7 5 34816 7 0"), Some((7, false, 3, true)));
        assert_eq!(parsed("7 (sh) Z 3 7 5 0 -1 0"), Some((7, true, 3, false)));
        assert_eq!(parsed(""), None);
    }
}
