//! `quorate manual`: writes the man pages, for packages.

use crate::{Failure, files};
use clap::{Args, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Write a man page for each command
#[derive(Args)]
#[command(after_help = "Examples:
  quorate manual /usr/local/share/man/man1")]
pub struct Manual {
    /// Existing directory for the pages
    dir: PathBuf,
}

impl Manual {
    pub fn run(&self, command: Command) -> Result<(), Failure> {
        let mut command = command.disable_help_subcommand(true);
        command.build();
        write_pages(&command, &self.dir)
    }
}

fn write_pages(command: &Command, directory: &Path) -> Result<(), Failure> {
    let page = Man::new(command.clone()).source(concat!("Quorate ", env!("CARGO_PKG_VERSION")));
    let mut text = Vec::new();
    render(&page, command, &mut text).map_err(Failure::local)?;
    files::replace(&directory.join(page.get_filename()), &text)?;
    let mut visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    visible.try_for_each(|command| write_pages(command, directory))
}

/// Like [`Man::render`], which would join the lines of the examples into one paragraph.
fn render(page: &Man, command: &Command, out: &mut dyn Write) -> io::Result<()> {
    page.render_title(out)?;
    page.render_name_section(out)?;
    // The library's synopsis omits the values of options.
    let usage = command.clone().render_usage().to_string();
    render_verbatim("SYNOPSIS", usage.trim_start_matches("Usage: "), out)?;
    page.render_description_section(out)?;
    page.render_options_section(out)?;
    if command.has_subcommands() {
        page.render_subcommands_section(out)?;
    }
    let help = command.get_after_long_help().or(command.get_after_help());
    let Some(help) = help.map(ToString::to_string) else { return Ok(()) };
    match help.strip_prefix("Examples:\n") {
        Some(examples) => render_verbatim("EXAMPLES", examples, out),
        None => render_verbatim("NOTES", &help, out),
    }
}

fn render_verbatim(title: &str, text: &str, out: &mut dyn Write) -> io::Result<()> {
    let mut roff = Roff::new();
    roff.control("SH", [title]).control("nf", []);
    for line in text.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []).to_writer(out)
}
