//! The name of a binary that serves a service of its own.
//!
//! Help texts, and the errors of all crates, suggest commands as `quorate COMMAND`. In such a binary, they
//! pass through [`rename`] on their way out. Stored values do not.

use clap::Command;
use std::borrow::Cow;
use std::path::Path;
use std::sync::OnceLock;

const DEFAULT: &str = "quorate";

/// What follows the name in a message: a command of every binary, or an error.
const SUFFIXES: [&str; 13] = [
    " init",
    " party",
    " config",
    " node",
    " status",
    " member",
    " client",
    " proposal",
    " evidence",
    " snapshot",
    " ledger",
    " completions",
    ": ",
];

static NAME: OnceLock<String> = OnceLock::new();

/// Uses the name under which this process was started, unless it would need quoting in a shell or in JSON.
pub(super) fn adopt() -> &'static str {
    NAME.get_or_init(|| {
        let path = std::env::args_os().next().unwrap_or_default();
        let name = Path::new(&path).file_name().and_then(|name| name.to_str());
        let is_plain = |letter: char| letter.is_alphanumeric() || "-_.".contains(letter);
        name.filter(|name| name.chars().all(is_plain)).unwrap_or(DEFAULT).to_owned()
    })
}

/// Puts the adopted name, if any, into the commands that a text mentions.
pub(super) fn rename(text: &[u8]) -> Cow<'_, [u8]> {
    match (NAME.get(), str::from_utf8(text)) {
        (Some(name), Ok(text)) => rename_to(name, text).into_bytes().into(),
        _ => text.into(),
    }
}

fn rename_to(name: &str, text: &str) -> String {
    let mut renamed = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(DEFAULT) {
        let (before, end) = (&text[..start], start + DEFAULT.len());
        let starts_word = before.is_empty() || before.ends_with([' ', '\n', '\'', '`']);
        if starts_word && SUFFIXES.iter().any(|suffix| text[end..].starts_with(suffix)) {
            renamed.extend([&text[copied..start], name]);
            copied = end;
        }
    }
    renamed + &text[copied..]
}

/// Renames the help texts of a command and its subcommands.
pub(super) fn rename_help(name: &str, mut command: Command) -> Command {
    let renamed = |text: &clap::builder::StyledStr| rename_to(name, &text.to_string());
    if let Some(text) = command.get_after_help().map(renamed) {
        command = command.after_help(text);
    }
    if let Some(text) = command.get_long_about().map(renamed) {
        command = command.long_about(text);
    }
    let command = command.mut_args(|mut argument| {
        if let Some(text) = argument.get_help().map(renamed) {
            argument = argument.help(text);
        }
        match argument.get_long_help().map(renamed) {
            Some(text) => argument.long_help(text),
            None => argument,
        }
    });
    command.mut_subcommands(|subcommand| rename_help(name, subcommand))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::service_command;

    #[test]
    fn only_commands_are_renamed() {
        let text = "quorate: /etc/quorate: run 'quorate member new --dir quorate --id 4'";
        let expected = "bank: /etc/quorate: run 'bank member new --dir quorate --id 4'";
        assert_eq!(rename_to("bank", text), expected);
    }

    fn all_help(command: &mut Command) -> String {
        let own = format!("{}{}", command.render_help(), command.render_long_help());
        own + &command.get_subcommands_mut().map(all_help).collect::<String>()
    }

    #[test]
    fn help_of_a_service_names_only_its_own_binary_and_commands() {
        let mut command = service_command("bank");
        let names = command.get_subcommands().map(|command| format!(" {}", command.get_name()));
        assert_eq!(names.collect::<Vec<_>>(), SUFFIXES[..12]);
        let help = all_help(&mut command);
        assert!(help.contains("bank node --config"));
        assert!(help.contains("bank completions zsh > ~/.zfunc/_bank"));
        let mut mentions = help.match_indices("quorate ").map(|(start, _)| &help[start..]);
        let stale = mentions.find(|rest| !rest.starts_with("quorate --"));
        assert_eq!(stale.and_then(|rest| rest.lines().next()), None);
    }
}
