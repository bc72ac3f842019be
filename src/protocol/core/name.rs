//! The names of replicas, administrators and clients (ID-6).

use crate::Frozen;
use crate::types::ReplicaId;
use crate::wire::{Blob, List};
use bincode::de::{Decode, Decoder};
use bincode::enc::{Encode, Encoder};
use bincode::error::{DecodeError, EncodeError};
use std::fmt;
use std::str::FromStr;

/// Maximum bytes of a name.
const MAX_BYTES: Frozen<usize> = 32;

/// A name that another organisation chose. Parsing and decoding validate it, so it is always safe
/// in a terminal, a log line, a file name and a key prefix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name(Box<str>);

/// The text is not a valid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid name: use 1 to {MAX_BYTES} lowercase letters, digits and '-', and start \
     with a letter"
)]
pub struct NameError(String);

impl Name {
    /// A default name, such as `replica-3`.
    pub fn numbered(role: &'static str, number: impl Into<u64>) -> Name {
        format!("{role}-{}", number.into()).parse().expect("roles are short lowercase words")
    }

    /// The first `count` default names of a role.
    pub fn sequence(role: &'static str, count: usize) -> List<Name> {
        (0..count as u64).map(|number| Name::numbered(role, number)).collect()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name as a client's record stores it.
    pub fn to_blob(&self) -> Blob {
        self.as_str().into()
    }

    /// How messages refer to the replica with this name: `replica 2 (cora)`. A default name is
    /// omitted.
    pub fn label(&self, replica: ReplicaId) -> String {
        if *self == Name::numbered("replica", replica.0) {
            format!("replica {replica}")
        } else {
            format!("replica {replica} ({self})")
        }
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Name, NameError> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let is_valid = text.len() <= MAX_BYTES
            && text.starts_with(|c: char| c.is_ascii_lowercase())
            && text.chars().all(is_allowed);
        if is_valid { Ok(Name(text.into())) } else { Err(NameError(text.into())) }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.0)
    }
}

crate::serialize_as_text!(Name);

impl Encode for Name {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        Blob::from(self.as_str()).encode(encoder)
    }
}

impl<C> Decode<C> for Name {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let bytes = Blob::decode(decoder)?;
        let text = std::str::from_utf8(&bytes).ok().filter(|text| text.len() <= MAX_BYTES);
        text.and_then(|text| text.parse().ok()).ok_or(DecodeError::Other("an invalid name"))
    }
}

bincode::impl_borrow_decode!(Name);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    /// ID-6
    #[test]
    fn unsafe_names_can_be_neither_parsed_nor_decoded() {
        let decode = |text: &str| wire::decode::<Name>(&wire::encode(&Blob::from(text)), 100).ok();
        let long = "a".repeat(MAX_BYTES + 1);
        for text in ["", "3", "-a", "Acme", "a b", "a/b", "..", "a\n", "a\x1b", "\u{430}", &long] {
            assert_eq!((text.parse::<Name>().ok(), decode(text)), (None, None), "{text:?}");
        }
        assert_eq!(decode("acme-2").expect("a valid name").as_str(), "acme-2");
    }
}
