//! Untrusted bytes as one line of text.

use quorate_message::describe::quote;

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
    // Between double quotes, an apostrophe needs no escape.
    format!("\"{}\"{mark}", text.replace("\\'", "'"))
}

/// Quotes and truncates a key in ASCII, so that an approver can tell it from one with look-alike
/// letters.
pub fn quote_key(key: &[u8]) -> String {
    match key.get(..MAX_DISPLAYED).filter(|start| start.len() < key.len()) {
        Some(start) => format!("{}… ({} bytes)", quote(start), key.len()),
        None => quote(key),
    }
}

/// The escaped beginning of a text, and a mark if it was truncated.
fn truncate(bytes: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(bytes);
    let begin = text.chars().take(MAX_DISPLAYED).flat_map(char::escape_debug).collect();
    let is_truncated = text.chars().count() > MAX_DISPLAYED;
    (begin, if is_truncated { format!("… ({} bytes)", bytes.len()) } else { String::new() })
}
