//! `quorate completions`: prints shell completions.

use crate::Failure;
use crate::output::print;
use clap::{Args, Command};
use clap_complete::Shell;

/// Generate shell completions
#[derive(Args)]
#[command(after_help = examples(crate::binary_name()))]
pub struct Completions {
    /// Shell to generate completions for
    shell: Shell,
}

impl Completions {
    pub fn run(&self, mut command: Command) -> Result<(), Failure> {
        let mut text = Vec::new();
        let name = command.get_name().to_owned();
        clap_complete::generate(self.shell, &mut command, name, &mut text);
        print(&String::from_utf8_lossy(&text))
    }
}

/// Shells find the completions of a binary by the name of their file.
fn examples(name: &str) -> String {
    format!(
        "Examples:
  {name} completions bash > ~/.local/share/bash-completion/completions/{name}
  {name} completions zsh > ~/.zfunc/_{name}
  {name} completions fish > ~/.config/fish/completions/{name}.fish"
    )
}
