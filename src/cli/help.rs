//! The top-level help, which lists the commands by task.

#[cfg(all(test, feature = "demo"))]
mod tests;

use crate::failure::{ERROR_NAMES, EXIT_CODES};
use clap::Command;
use std::ffi::OsString;

/// Every visible command is in one group. A binary shows those that it has.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Use the store",
        &["put", "get", "del", "txn", "watch", "lease", "lock", "elect", "compact", "import"],
    ),
    ("Share records", &["policy", "consent", "history"]),
    ("Run and monitor", &["status", "node", "gateway", "user", "console"]),
    ("Found and change a cluster", &["party", "member", "client", "config", "proposal"]),
    ("Back up and audit", &["snapshot", "ledger", "receipt", "evidence"]),
    ("Try and measure", &["demo", "dev", "init", "byzantine-node", "bench"]),
    ("Shell", &["completions"]),
];

/// Longer lines are hard to read, even on a wide terminal.
const MAX_WIDTH: usize = 100;

/// A command that was removed, or that people expect from other tools.
struct MissingCommand {
    /// The words that follow the binary's name.
    name: &'static str,
    /// The command that does its task. A binary without that command gives no advice.
    replacement: &'static str,
    advice: &'static str,
}

const MISSING_COMMANDS: &[MissingCommand] = &[
    MissingCommand {
        name: "client join",
        replacement: "client",
        advice: "'quorate client new' writes the configuration, and the client finds its ID by itself",
    },
    MissingCommand {
        name: "list",
        replacement: "get",
        advice: "use 'quorate get PREFIX --prefix', with --limit if there may be many keys",
    },
    MissingCommand {
        name: "restore",
        replacement: "snapshot",
        advice: "use 'quorate snapshot restore'",
    },
    MissingCommand { name: "version", replacement: "status", advice: "use 'quorate --version'" },
];

/// Explains what to type instead, if the arguments begin with a missing command.
pub fn find_replacement(root: &Command, arguments: &[OsString]) -> Option<String> {
    let is_command = |argument: &OsString| root.find_subcommand(argument).is_some();
    // Global options may come first. A later argument belongs to the command, and may be any word.
    let last_start = arguments.iter().position(is_command).unwrap_or(arguments.len());
    let missing = (0..=last_start).find_map(|start| {
        MISSING_COMMANDS.iter().find(|missing| {
            let words: Vec<OsString> = missing.name.split(' ').map(OsString::from).collect();
            arguments[start..].starts_with(&words)
        })
    })?;
    root.find_subcommand(missing.replacement)?;
    Some(format!("there is no command '{}': {}\n", missing.name, missing.advice))
}

/// The groups of which this binary has a command.
fn groups(root: &Command) -> impl Iterator<Item = (&'static str, Vec<&Command>)> {
    let find =
        |names: &[&str]| Vec::from_iter(names.iter().flat_map(|name| root.find_subcommand(name)));
    let all = GROUPS.iter().map(move |(title, names)| (*title, find(names)));
    all.filter(|(_, commands)| !commands.is_empty())
}

/// Gives the top-level command its help. clap has headings only for options.
pub fn complete(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let mut template =
        String::from("{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}");
    template += &format!("{header}Global options:{header:#}\n{{options}}{{after-help}}");

    let mut sections = Vec::new();
    for (title, commands) in groups(&root) {
        let mut section = format!("{header}{title}:{header:#}");
        for command in commands {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            section += &format!("\n  {literal}{:15}{literal:#} {about}", command.get_name());
        }
        sections.push(section);
    }
    let name = root.get_name();
    let hint = format!("Run '{name} COMMAND --help' for a command's options and examples.");
    root.help_template(template)
        .before_help(sections.join("\n\n"))
        .after_help(hint)
        .max_term_width(MAX_WIDTH)
        .subcommand_required(true)
        .arg_required_else_help(true)
}

/// The manual page has room for what only scripts need.
pub fn with_exit_codes(root: Command) -> Command {
    root.after_long_help(format!("{EXIT_CODES}\n\n{ERROR_NAMES}"))
}
