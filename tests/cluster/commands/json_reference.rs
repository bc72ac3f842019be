//! Generates `docs/reference/json.md` from the output of real commands, and requires that it is
//! current.
//!
//! To rewrite the page: `SNAPSHOTS=overwrite cargo test --lib --test cluster reference --
//! --include-ignored`.

mod script;
mod shape;

use crate::support::quorate;
use std::path::Path;

/// The scripts in `json_reference/`. Each is one section of the page, and has its own cluster.
const SCRIPTS: [&str; 4] = ["store", "governance", "faults", "tools"];

const HIDDEN: [&str; 2] = ["manual", "volume"];

const WITHOUT_JSON: [(&str, &str); 4] = [
    ("completions", "prints a shell script"),
    ("lock", "leaves standard output to the command that it runs"),
    ("manual", "writes man pages"),
    ("node", "only logs, to standard error; see `log.format`"),
];

/// The commands without subcommands at or below this one, according to its help.
fn leaf_commands(command: &str) -> Vec<String> {
    let help = quorate().args(command.split_whitespace()).arg("--help").output();
    let help = String::from_utf8(help.expect("the binary starts").stdout).expect("text");
    let mut lines = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    if !lines.next().expect("a usage line").ends_with("<COMMAND>") {
        return vec![command.trim().to_owned()];
    }
    lines
        .take_while(|line| !line.to_lowercase().ends_with("options:"))
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !["", "help"].contains(name))
        .flat_map(|name| leaf_commands(&format!("{command} {name}")))
        .collect()
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn page_shows_what_every_command_prints() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |name: &str| {
        std::fs::read_to_string(root.join("tests/cluster/commands/json_reference").join(name))
            .expect(name)
    };
    let commands = &Vec::from_iter([""].into_iter().chain(HIDDEN).flat_map(leaf_commands));
    let sections = std::thread::scope(|scope| {
        SCRIPTS
            .map(|name| scope.spawn(move || script::run(&read(&format!("{name}.txt")), commands)))
            .map(|thread| thread.join().expect("the script succeeds"))
    });
    let mut page = read("introduction.txt");
    page.extend(sections.iter().map(|section| section.text.as_str()));
    page += "\n## Commands without a JSON result\n\n";
    page.extend(WITHOUT_JSON.map(|(command, reason)| format!("- `{command}` {reason}.\n")));
    for command in commands {
        let is_covered = sections.iter().any(|section| section.covered.contains(command));
        let is_exempt = WITHOUT_JSON.iter().any(|(name, _)| name == command);
        assert_ne!(is_covered, is_exempt, "'{command}' belongs in a script or in WITHOUT_JSON");
    }
    snapbox::assert_data_eq!(
        page,
        snapbox::Data::read_from(&root.join("docs/reference/json.md"), None).raw()
    );
}
