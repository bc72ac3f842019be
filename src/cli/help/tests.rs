//! Checks the whole command line. `docs/reference/commands.md` is the snapshot of all help texts.

use super::groups;
use crate::commands::store_definition;
use clap::Command;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const INTRODUCTION: &str = "# Commands

<!-- Generated: SNAPSHOTS=overwrite cargo test --lib reference -->

This page has the `--help` of every command. The global options work before and after any command, and are listed only once.
An option after the command overrides the same option before it.
See [values](scripts.md#values) for the forms of times, sizes and rights, and [JSON output](json.md) for the fields of `-o json`.
";

fn root() -> Command {
    let mut root = store_definition().disable_help_subcommand(true).term_width(super::MAX_WIDTH);
    root.build();
    root
}

fn with_subcommands(command: &Command) -> Vec<&Command> {
    std::iter::once(command).chain(command.get_subcommands().flat_map(with_subcommands)).collect()
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or("quorate")
}

fn help_block(mut command: Command) -> String {
    let help = command.render_long_help().to_string();
    format!("\n```text\n{}\n```\n", Vec::from_iter(help.lines().map(str::trim_end)).join("\n"))
}

#[test]
fn reference_has_the_current_help() {
    let root = root();
    let hidden = root.get_subcommands().filter(|command| command.is_hide_set()).collect();
    let mut page = INTRODUCTION.to_owned() + &help_block(root.clone());
    for (title, commands) in groups(&root).chain([("For packages", hidden)]) {
        page += &format!("\n## {title}\n");
        for command in commands.into_iter().flat_map(with_subcommands) {
            page += &format!("\n### {}\n", full_name(command));
            page += &help_block(command.clone().mut_args(|argument| {
                let is_common = argument.is_global_set() || argument.get_id() == "help";
                if is_common { argument.hide(true) } else { argument }
            }));
        }
    }
    snapbox::assert_data_eq!(page, snapbox::file!["../../../docs/reference/commands.md"].raw());
}

#[test]
fn help_lists_each_visible_command_once() {
    let root = root();
    let listed = Vec::from_iter(groups(&root).flat_map(|(_, commands)| commands).map(full_name));
    for command in root.get_subcommands() {
        let count = listed.iter().filter(|name| **name == full_name(command)).count();
        assert_eq!(count, usize::from(!command.is_hide_set()), "{}", full_name(command));
    }
}

#[test]
fn root_help_fits_on_about_one_screen() {
    let help = root().render_help().to_string();
    assert!(help.lines().count() <= 62, "{help}");
}

#[test]
fn missing_command_is_answered_with_its_replacement() {
    let advice = |line: &str| {
        let arguments = Vec::from_iter(line.split(' ').map(Into::into));
        super::find_replacement(&root(), &arguments).unwrap_or_default()
    };
    assert!(advice("client join acme").contains("client new"));
    assert!(advice("-o json list acme/").contains("--prefix"));
    assert_eq!(advice("receipt list"), "");
}

#[test]
fn option_takes_the_same_kind_of_value_in_every_command() {
    let root = root();
    let mut kinds = BTreeMap::<_, BTreeSet<_>>::new();
    for option in with_subcommands(&root).into_iter().flat_map(Command::get_arguments) {
        if let Some(name) = option.get_long() {
            let kind = option
                .get_value_names()
                .filter(|_| option.get_action().takes_values())
                .map(|names| names[0].trim_end_matches(",..."));
            kinds.entry(name).or_default().insert(kind);
        }
    }
    // As in etcdctl, it is a flag in commands that take a key.
    kinds.remove("prefix");
    kinds.retain(|_, kinds| kinds.len() > 1);
    assert!(kinds.is_empty(), "{kinds:?}");
}

#[test]
fn each_command_has_valid_examples() {
    let root = root();
    let mut problems = Vec::new();
    for command in with_subcommands(&root).into_iter().skip(1) {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        if !command.has_subcommands() && !help.contains(full_name(command)) {
            problems.push(format!("{} has no example", full_name(command)));
        }
        // Nobody could copy an example that the help has wrapped.
        let examples = help.lines().filter(|line| line.starts_with("  quorate "));
        let too_long = examples.filter(|line| line.len() > super::MAX_WIDTH);
        problems.extend(too_long.map(|line| format!("{line}: too long")));
        // A whole cluster id would make the examples hard to read.
        let digest = "0".repeat(64);
        let help = help.replace("$ID", &digest);
        for line in help.replace("\\\n", "").lines().filter(|line| line.starts_with("  quorate ")) {
            let words = shlex::split(line)
                .expect("a line for a shell")
                .into_iter()
                .take_while(|word| !word.starts_with(['|', '<', '>', '&']));
            if let Err(error) = root.clone().try_get_matches_from(words) {
                problems.push(format!("{line}: {error}"));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

fn files_below(path: PathBuf) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(&path) else { return vec![path] };
    entries.flat_map(|entry| files_below(entry.expect("a name").path())).collect()
}

/// The first subcommand or option of a command line that does not exist. Values may be
/// placeholders.
fn unknown_word<'a>(mut command: &Command, line: &'a str) -> Option<&'a str> {
    let words = line.split_whitespace().take_while(|word| *word != "--");
    let mut has_options = false;
    for word in words.map(|word| word.trim_end_matches([',', '.', ':'])) {
        if let Some(option) = word.strip_prefix("--") {
            has_options = true;
            if command
                .get_arguments()
                .all(|argument| argument.get_long() != option.split('=').next())
            {
                return Some(word);
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if command.has_subcommands() && !has_options {
            return word.starts_with(|first: char| first.is_ascii_lowercase()).then_some(word);
        }
    }
    None
}

/// Errors of all crates suggest commands, and nothing else notices when one is renamed.
#[test]
fn docs_and_messages_name_only_existing_commands_and_options() {
    let root = root();
    let mut problems = Vec::new();
    assert_eq!(unknown_word(&root, "member set window=8"), Some("set"));
    assert_eq!(unknown_word(&root, "get KEY --lease 7"), Some("--lease"));
    let paths = ["README.md", "CHANGELOG.md", "keys/README.md", "config", "docs", "src"];
    let paths = paths.map(|path| Path::new(env!("CARGO_MANIFEST_DIR")).join(path));
    for path in paths.into_iter().flat_map(files_below) {
        let text = fs::read_to_string(&path).unwrap_or_default().replace("\\\n", "");
        let starts = ["`", "'", "\n", "  "].map(|before| format!("{before}quorate "));
        for rest in starts.iter().flat_map(|start| text.split(start).skip(1)) {
            let line = rest.split(|c| "`'\"\n\\|#;&(){".contains(c)).next().unwrap_or_default();
            let problem = |word| format!("{}: {word} in {line}", path.display());
            problems.extend(unknown_word(&root, line).map(problem));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
