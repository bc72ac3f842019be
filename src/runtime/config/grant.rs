//! Access rights as text: on the command line, in party files and in the cluster file.

use quorate_core::hex::unhex;
use quorate_message::describe;
use quorate_state::{ClientRefusal, KeyRange, Right, Rights};
use std::fmt;
use std::str::FromStr;

/// Access to the keys with a prefix: `r:PREFIX`, `w:PREFIX` or `rw:PREFIX`; or `none`.
///
/// In a prefix, `\xNN` is any byte. Another party may have chosen the prefix, so it is printed as
/// one word of ASCII, which parses to the same grant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccessGrant(Option<Right>);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GrantError {
    #[error(
        "{0:?} is not a right: write r:PREFIX, w:PREFIX, rw:PREFIX or none, with \\xNN for a control \
         character and \\x5c for a backslash"
    )]
    Syntax(String),
    #[error("the right 'none' contradicts the other rights: give only one of them")]
    Contradiction,
    #[error("{}", ClientRefusal::Rights)]
    TooLarge,
}

impl AccessGrant {
    pub const NONE: AccessGrant = AccessGrant(None);

    /// Read and write access to all keys.
    pub fn everything() -> AccessGrant {
        AccessGrant(Some(Right { keys: KeyRange::all(), read: true, write: true }))
    }

    /// Checks the grants of one client. `none` becomes the empty list.
    pub fn combine(grants: &[AccessGrant]) -> Result<Vec<AccessGrant>, GrantError> {
        match grants {
            [AccessGrant(None)] => Ok(Vec::new()),
            _ if grants.contains(&AccessGrant::NONE) => Err(GrantError::Contradiction),
            _ if !AccessGrant::rights(grants).are_valid() => Err(GrantError::TooLarge),
            _ => Ok(grants.to_vec()),
        }
    }

    /// The rights of a client with these grants.
    pub fn rights(grants: &[AccessGrant]) -> Rights {
        let keys = grants.iter().filter_map(|grant| grant.0.clone()).collect();
        Rights { keys, ..Rights::default() }
    }

    /// Prints a right as a grant. A hand-made proposal can contain any range, which must not pass
    /// for a prefix.
    pub fn describe(right: &Right) -> String {
        if right.keys == KeyRange::prefix(&right.keys.from) && (right.read || right.write) {
            AccessGrant(Some(right.clone())).to_string()
        } else {
            format!("({})", describe::right(right))
        }
    }

    /// Whether its author probably took `*` for a wildcard.
    pub fn ends_with_star(&self) -> bool {
        self.0.as_ref().is_some_and(|right| right.keys.from.ends_with(b"*"))
    }
}

/// The bytes of a prefix, in which `\xNN` is any byte.
pub fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('\\');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.strip_prefix('x')?.split_at_checked(2)?;
        bytes.extend(unhex(digits)?);
        bytes.extend(rest.bytes());
    }
    Some(bytes)
}

impl FromStr for AccessGrant {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<AccessGrant, GrantError> {
        let invalid = || GrantError::Syntax(text.into());
        match text.split_once(':') {
            None if text == "none" => Ok(AccessGrant::NONE),
            Some((access @ ("r" | "w" | "rw"), prefix)) if !prefix.contains(char::is_control) => {
                let keys = KeyRange::prefix(&unescape(prefix).ok_or_else(invalid)?);
                Ok(AccessGrant(Some(Right { keys, read: access != "w", write: access != "r" })))
            }
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for AccessGrant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Right { keys, read, write }) = &self.0 else { return out.write_str("none") };
        write!(out, "{}{}:", if *read { "r" } else { "" }, if *write { "w" } else { "" })?;
        keys.from.iter().try_for_each(|&byte| match byte {
            b'!'..=b'~' if byte != b'\\' => write!(out, "{}", char::from(byte)),
            _ => write!(out, "\\x{byte:02x}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prefix_is_printed_as_one_word_that_parses() {
        for byte in 0..=u8::MAX {
            let keys = KeyRange::prefix([byte, b'x', b'4', b'1', byte]);
            let right = Right { keys, read: byte % 3 != 0, write: byte % 3 != 1 };
            let text = AccessGrant::describe(&right);
            assert!(text.bytes().all(|byte| byte.is_ascii_graphic()), "{text}");
            assert_eq!(text.parse(), Ok(AccessGrant(Some(right))));
        }
        for grant in [AccessGrant::NONE, AccessGrant::everything()] {
            assert_eq!(grant.to_string().parse(), Ok(grant));
        }
    }

    #[test]
    fn malformed_grants_are_refused() {
        for text in
            ["", "rw", ":a", "none:", "r:\n", r"r:\", r"r:\n", r"r:\x4", r"r:\x+4", r"r:\x4é"]
        {
            assert_eq!(text.parse::<AccessGrant>(), Err(GrantError::Syntax(text.into())));
        }
    }

    #[test]
    fn range_is_not_shown_as_prefix() {
        let right = |keys| AccessGrant::describe(&Right { keys, read: true, write: true });
        assert_eq!(right(KeyRange::prefix(b"dune/")), "rw:dune/");
        let open = KeyRange { from: "dune/".into(), until: None };
        assert_eq!(right(open), "(read and write all keys from \"dune/\" on)");
    }
}
