//! Shows bytes that somebody else has chosen, such as a key, a value or an address.
//!
//! Such bytes must not control the terminal, or pose as our own output. The forms differ in what
//! they have to rule out beyond that:
//!
//! | form | for | guarantees |
//! | --- | --- | --- |
//! | [`word`] | what somebody signs or approves | one word of ASCII, so look-alike letters differ |
//! | [`cell`] | a column of a table | ASCII, without the two spaces that separate columns |
//! | [`in_sentence`], [`lines`] | the report on a receipt | ASCII, in lines that the terminal doesn't wrap |
//! | [`text`] | a user's own data | one short line, in which all letters stay readable |
//!
//! Where bytes are cut, the mark is outside the quotes, so that no value can fake it.

/// Marks where something was left out.
pub const CUT: &str = "...";

/// Maximum bytes or characters that a truncated form shows.
const MAX_SHOWN: usize = 60;

/// Maximum bytes that a quotation shows in the sentence of a receipt. Both verifiers of receipts
/// must agree on that sentence.
const MAX_IN_SENTENCE: usize = 64;

/// Maximum characters of a quotation that has to share its line.
const WIDTH: usize = 48;

fn ascii(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

/// Quotes all bytes as a single word.
pub fn word(bytes: &[u8]) -> String {
    ascii(bytes).replace(' ', "\\x20")
}

/// Like [`word`], but only as much of the beginning as leaves room for the rest of a line.
pub fn brief_word(bytes: &[u8]) -> String {
    let starts = (0..=bytes.len()).map(|length| &bytes[..length]);
    let start = starts.take_while(|start| word(start).len() <= WIDTH).last().unwrap_or_default();
    word(start) + if start == bytes { "" } else { CUT }
}

/// Like [`word`], but a long key is truncated, and followed by its length.
pub fn key(key: &[u8]) -> String {
    match key.split_at_checked(MAX_SHOWN) {
        Some((start, [_, ..])) => format!("{}… ({} bytes)", word(start), key.len()),
        _ => word(key),
    }
}

/// Quotes all bytes, but never with two spaces in a row.
pub fn cell(bytes: &[u8]) -> String {
    ascii(bytes).replace("  ", " \\x20")
}

/// Quotes and truncates bytes for the sentence that says what a receipt proves.
pub fn in_sentence(bytes: &[u8]) -> String {
    match bytes.split_at_checked(MAX_IN_SENTENCE) {
        Some((start, [_, ..])) => format!("{}{CUT} ({} bytes)", ascii(start), bytes.len()),
        _ => ascii(bytes),
    }
}

/// Quotes all bytes, on as many lines as they need.
pub fn lines(bytes: &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    for escaped in bytes.iter().map(|byte| byte.escape_ascii()) {
        if line.len() + escaped.len() > WIDTH {
            lines.push(format!("\"{}\"", std::mem::take(&mut line)));
        }
        line.extend(escaped.map(char::from));
    }
    lines.push(format!("\"{line}\""));
    lines
}

/// Quotes and truncates bytes that are probably text.
pub fn text(bytes: &[u8]) -> String {
    let (start, mark) = truncate(bytes);
    // Between double quotes, an apostrophe needs no escape.
    format!("\"{}\"{mark}", start.replace("\\'", "'"))
}

/// Like [`text`], without the quotes.
pub fn bare_text(bytes: &[u8]) -> String {
    let (start, mark) = truncate(bytes);
    start + &mark
}

/// The escaped beginning of a text, and a mark if it was truncated.
fn truncate(bytes: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(bytes);
    let start = text.chars().take(MAX_SHOWN).flat_map(char::escape_debug).collect();
    let is_truncated = text.chars().count() > MAX_SHOWN;
    (start, if is_truncated { format!("… ({} bytes)", bytes.len()) } else { String::new() })
}
