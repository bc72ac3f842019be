//! Prints results, as text or as JSON.

use crate::Failure;
use clap::ValueEnum;
use quorate_core::hex::hex;
use quorate_core::types::{Span, Timestamp};
use quorate_kv::Item;
use quorate_session::ReadSource;
use serde::Serialize;
use serde_json::{Value, json};
use std::fmt;
use std::io::{ErrorKind, IsTerminal, Write};
use std::time::{Duration, SystemTime};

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
        match self {
            Output::Table => print(text.as_bytes()),
            Output::Json => print_json(json),
        }
    }
}

pub fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(format!("{}\n", json_in_ascii(value)).as_bytes())
}

/// Serializes a value in printable ASCII. JSON allows raw C1 controls and bidirectional overrides in
/// strings, and a terminal would act on them.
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

/// Prints raw bytes; on a terminal, adds a missing newline.
pub fn print_value(value: &[u8]) -> Result<(), Failure> {
    print(value)?;
    if std::io::stdout().is_terminal() && !value.ends_with(b"\n") {
        print(b"\n")?;
    }
    Ok(())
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

/// Maximum characters of a value in text output.
const MAX_DISPLAYED: usize = 60;

/// Escapes and truncates bytes for one line, so they cannot control the terminal.
pub fn display_bytes(bytes: &[u8]) -> String {
    let (text, mark) = truncate(bytes);
    format!("{text}{mark}")
}

/// Quotes and truncates bytes. The truncation mark is outside the quotes, so no value can fake it.
pub fn quote_truncated(bytes: &[u8]) -> String {
    let (text, mark) = truncate(bytes);
    format!("\"{text}\"{mark}")
}

/// The escaped beginning of a text, and a mark if it was truncated.
fn truncate(bytes: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(bytes);
    let begin = text.chars().take(MAX_DISPLAYED).flat_map(char::escape_debug).collect();
    let is_truncated = text.chars().count() > MAX_DISPLAYED;
    (begin, if is_truncated { format!("… ({} bytes)", bytes.len()) } else { String::new() })
}

/// Bytes for JSON: as text, or null if they are not UTF-8, and in hexadecimal.
pub fn json_bytes(bytes: &[u8]) -> (Value, Value) {
    let text = std::str::from_utf8(bytes).map_or(Value::Null, Value::from);
    (text, Value::from(hex(bytes)))
}

pub fn json_item(item: &Item) -> Value {
    let (key, key_hex) = json_bytes(&item.key);
    let (value, value_hex) = json_bytes(&item.value);
    json!({
        "key": key,
        "key_hex": key_hex,
        "value": value,
        "value_hex": value_hex,
        "modified": item.modified,
        "version": item.version,
        "lease": item.lease,
    })
}

/// The read mode and the age of a result, for JSON.
pub fn json_how(how: &ReadSource) -> Value {
    match how {
        ReadSource::Quorum { changed } => json!({ "read": "quorum", "changed": changed.0 }),
        ReadSource::Ordered { seq } => json!({ "read": "ordered", "seq": seq.0 }),
        ReadSource::Proved(proved) => json!({
            "read": "proved",
            "checkpoint": proved.seq().0,
            "time_us": proved.time.0,
            "age_ms": age_ms(proved.time),
        }),
    }
}

/// Prints the age of a proved result to standard error.
pub fn print_age(how: &ReadSource) {
    if let ReadSource::Proved(proved) = how {
        let age = Span::milliseconds(age_ms(proved.time)).rounded();
        note!("quorate: value proved at checkpoint {}, {age} ago", proved.seq());
    }
}

/// Age of an agreed time by the local clock, in milliseconds.
pub fn age_ms(time: Timestamp) -> u64 {
    now_us().saturating_sub(time.0) / 1_000
}

/// The local time in microseconds since 1970.
pub fn now_us() -> u64 {
    micros(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
