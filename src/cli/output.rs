//! Prints results, as text or as JSON.

use crate::Failure;
use clap::ValueEnum;
use quorate_core::types::{Span, Timestamp};
use serde::Serialize;
use std::fmt;
use std::io::{ErrorKind, IsTerminal, Write};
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
    let mut out = std::io::stdout().lock();
    // A failed write cannot be reported anywhere.
    let _ = out.write_all(format!("{message}\n").as_bytes());
}

pub fn print_error_line(message: fmt::Arguments) {
    let mut err = std::io::stderr().lock();
    // `eprintln!` would panic if the reader is gone or the disk is full.
    let _ = err.write_all(format!("{message}\n").as_bytes());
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
            Output::Table => print_to_reader(text.as_bytes()),
            Output::Json => print_to_reader((json_in_ascii(json) + "\n").as_bytes()),
        }
    }
}

pub fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(format!("{}\n", json_in_ascii(value)).as_bytes())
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

/// Makes control characters visible, so that a terminal does not obey them.
pub fn escape_controls(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Prints raw bytes. Another party may have chosen them, so a terminal gets its control characters
/// escaped, except for line breaks and tabs. It also gets a missing newline.
pub fn print_value(value: &[u8]) -> Result<(), Failure> {
    if std::io::stdout().is_terminal() {
        print(for_terminal(value).as_bytes())
    } else {
        print(value)
    }
}

fn for_terminal(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    let escape_line = |line: &str| Vec::from_iter(line.split('\t').map(escape_controls)).join("\t");
    let lines = text.strip_suffix('\n').unwrap_or(&text).split('\n');
    lines.map(|line| escape_line(line) + "\n").collect()
}

/// Writes to standard output. A reader that closed the pipe is not an error.
pub fn print(bytes: &[u8]) -> Result<(), Failure> {
    print_to_reader(bytes).map(|_| ())
}

/// State of the reader of standard output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reader {
    Open,
    Closed,
}

/// Writes to standard output and reports whether the reader closed the pipe.
pub fn print_to_reader(bytes: &[u8]) -> Result<Reader, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::Open),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Closed),
        Err(error) => Err(Failure::local(format!("cannot write to standard output: {error}"))),
    }
}

/// Asks the user at the terminal. Only the answer "yes" confirms.
pub fn is_confirmed(question: &str) -> bool {
    note!("{question} Type 'yes':");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok() && answer.trim() == "yes"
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
    fn terminal_gets_the_lines_of_a_value_but_no_commands() {
        assert_eq!(for_terminal(b"a\tb\n\x1b[2Jc\r"), "a\tb\n\\u{1b}[2Jc\\r\n");
        assert_eq!(for_terminal(b"a\n"), "a\n");
    }
}
