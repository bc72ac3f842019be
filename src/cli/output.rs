//! Prints results, as text or as JSON.
//!
//! Files and peers choose much of what we print, and a terminal would obey their control characters.
//! So all output passes through [`write_escaped`], and only [`print_value`] can give a script exact
//! bytes. `cargo xtask check output` makes sure that no other file of the command line prints.

use crate::Failure;
use clap::ValueEnum;
use quorate_core::types::{Span, Timestamp};
use serde::Serialize;
use std::fmt;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::time::SystemTime;

/// Prints a line to standard output. A reader that closed the pipe does not stop the command.
macro_rules! say {
    ($($message:tt)*) => {
        $crate::output::print_line(format_args!($($message)*))
    };
}

/// Prints a line to standard error.
macro_rules! note {
    ($($message:tt)*) => {
        $crate::output::print_error_line(format_args!($($message)*))
    };
}

/// Prints a line about progress. With JSON output, it goes to standard error.
macro_rules! narrate {
    ($output:expr, $($message:tt)*) => {
        match $output {
            $crate::output::Output::Table => say!($($message)*),
            $crate::output::Output::Json => note!($($message)*),
        }
    };
}

pub fn print_line(message: fmt::Arguments) {
    // A failed write cannot be reported anywhere.
    let _ = write_escaped(io::stdout(), &format!("{message}\n"));
}

pub fn print_error_line(message: fmt::Arguments) {
    // `eprintln!` would panic if the reader is gone or the disk is full.
    let _ = write_escaped(io::stderr(), &format!("{message}\n"));
}

/// Standard error, for the log.
pub struct LogWriter;

impl Write for LogWriter {
    /// The logger writes each event as a whole, so no character is split between two calls.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_escaped(io::stderr(), &String::from_utf8_lossy(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// We also escape for a pipe or a file, since their content often ends up on a terminal.
fn write_escaped(mut out: impl Write, text: &str) -> io::Result<()> {
    out.write_all(escape(text).as_bytes())?;
    out.flush()
}

/// Makes those characters visible that move the cursor, give commands or reorder the text. Line
/// breaks and tabs stay. The notation is that of JSON, so a log in JSON remains valid.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let changes_layout = matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        );
        if changes_layout || (character.is_control() && !matches!(character, '\n' | '\t')) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Output {
    Table,
    Json,
}

impl Output {
    /// Prints a result in this format. Its text ends with a newline.
    pub fn show(self, result: &(impl fmt::Display + Serialize)) -> Result<(), Failure> {
        self.print(&result.to_string(), result)
    }

    /// Prints a result in this format: its text, which ends with a newline, or its JSON object.
    pub fn print(self, text: &str, json: &impl Serialize) -> Result<(), Failure> {
        self.stream(text, json).map(drop)
    }

    /// Prints one line, for a command that must not fail because of its output, such as a server.
    pub fn announce(self, line: &str, json: &impl Serialize) {
        let _ = self.print(&format!("{line}\n"), json);
    }

    /// Like [`Output::print`], for one of many results. The caller stops when nobody reads them.
    pub fn stream(self, text: &str, json: &impl Serialize) -> Result<Reader, Failure> {
        match self {
            Output::Table => print_to_reader(text),
            Output::Json => print_to_reader(&(json_in_ascii(json) + "\n")),
        }
    }
}

pub fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(&format!("{}\n", json_in_ascii(value)))
}

/// Serializes a value in printable ASCII. JSON allows raw C1 controls and bidirectional overrides
/// in strings, and a terminal would act on them.
pub fn json_in_ascii(value: &impl Serialize) -> String {
    let mut text = String::new();
    for unit in
        serde_json::to_string(value).expect("all keys are strings or numbers").encode_utf16()
    {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => text.push(char::from(byte)),
            _ => text += &format!("\\u{unit:04x}"),
        }
    }
    text
}

/// Keeps somebody else's text within one of our lines, so that it cannot pose as another line.
pub fn on_one_line(text: impl fmt::Display) -> String {
    text.to_string().replace('\n', "\\n")
}

/// Prints a value of the store. A script gets the exact bytes, and a terminal whole lines of text.
pub fn print_value(value: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout();
    if out.is_terminal() {
        let text = String::from_utf8_lossy(value);
        return print(&format!("{}\n", text.strip_suffix('\n').unwrap_or(&text)));
    }
    reader_after(out.write_all(value).and_then(|()| out.flush())).map(drop)
}

/// Clears the screen, if standard output is a terminal.
pub fn clear_screen() {
    if io::stdout().is_terminal() {
        // The next output reports a failure.
        let _ = io::stdout().write_all(b"\x1b[2J\x1b[H");
    }
}

/// Writes to standard output. A reader that closed the pipe is not an error.
pub fn print(text: &str) -> Result<(), Failure> {
    print_to_reader(text).map(|_| ())
}

/// State of the reader of standard output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reader {
    Open,
    Closed,
}

/// Writes to standard output and reports whether the reader closed the pipe.
pub fn print_to_reader(text: &str) -> Result<Reader, Failure> {
    reader_after(write_escaped(io::stdout(), text))
}

fn reader_after(written: io::Result<()>) -> Result<Reader, Failure> {
    match written {
        Ok(()) => Ok(Reader::Open),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Closed),
        Err(error) => Err(Failure::local(format!("cannot write to standard output: {error}"))),
    }
}

/// Asks the user at the terminal. Only the answer "yes" confirms.
pub fn is_confirmed(question: &str) -> bool {
    note!("{question} Type 'yes':");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok() && answer.trim() == "yes"
}

/// The time by the local clock.
pub fn now() -> Timestamp {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp(Span::from(elapsed).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_gets_lines_and_letters_but_no_commands() {
        assert_eq!(escape("a\tb\ngr\u{fc}n"), "a\tb\ngr\u{fc}n");
        assert_eq!(escape("\x1b[2J\r\u{9b}\u{202e}"), r"\u001b[2J\u000d\u009b\u202e");
    }
}
