//! Arguments that several commands of the store share.

use crate::Failure;
use clap::Args;
use quorate_core::hex::unhex;
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;

/// The key argument, as text or in hexadecimal.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub struct Key {
    /// The key
    key: Option<OsString>,
    /// The key in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex)]
    key_hex: Option<Hex>,
}

impl Key {
    pub fn bytes(&self) -> Vec<u8> {
        text_or_hex(&self.key, &self.key_hex).expect("clap requires one of the two")
    }
}

/// The key and value arguments of a write.
#[derive(Args)]
pub struct KeyAndValue {
    /// The key; omit it with --key-hex
    #[arg(required_unless_present = "key_hex")]
    key: Option<OsString>,
    /// The new value, or - to read it from standard input; write -- before a value that begins with -
    #[arg(
        required_unless_present = "key_hex",
        conflicts_with = "key_hex",
        allow_negative_numbers = true
    )]
    value: Option<OsString>,
    /// The key in hexadecimal, for binary keys
    #[arg(long, value_name = "HEX", value_parser = parse_hex)]
    key_hex: Option<Hex>,
}

impl KeyAndValue {
    /// The key as bytes, and the value argument. With `--key-hex`, the first argument is the value.
    pub fn parts(&self) -> Result<(Vec<u8>, &OsString), Failure> {
        match (&self.key_hex, &self.key, &self.value) {
            (Some(hex), Some(value), None) => Ok((hex.0.clone(), value)),
            (None, Some(key), Some(value)) => Ok((bytes(key), value)),
            _ => Err(Failure::usage(
                "no value given: add it after the key, or pass - to read it from standard input",
            )),
        }
    }
}

/// Bytes parsed from hexadecimal digits.
#[derive(Clone)]
pub struct Hex(pub Vec<u8>);

/// Parses hexadecimal digits, as printed in JSON output.
pub fn parse_hex(text: &str) -> Result<Hex, String> {
    unhex(text)
        .map(Hex)
        .ok_or_else(|| "expected two hexadecimal digits per byte, e.g. 00ff".to_owned())
}

/// The bytes of an argument that can be given as text or in hexadecimal.
pub fn text_or_hex(text: &Option<OsString>, hex: &Option<Hex>) -> Option<Vec<u8>> {
    text.as_ref().map(bytes).or_else(|| hex.clone().map(|hex| hex.0))
}

/// The bytes of a command-line argument.
pub fn bytes(argument: &OsString) -> Vec<u8> {
    argument.as_bytes().to_vec()
}

/// No cluster accepts a larger request.
const MAX_INPUT_BYTES: u64 = 32 << 20;

/// The bytes of a value argument; `-` reads standard input.
pub fn read_value(argument: &OsStr) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let limit = MAX_INPUT_BYTES + 1;
    let mut value = Vec::new();
    std::io::stdin()
        .take(limit)
        .read_to_end(&mut value)
        .map_err(|error| Failure::local(format!("cannot read standard input: {error}")))?;
    if value.len() as u64 == limit {
        let message =
            format!("the value on standard input exceeds the limit of {} bytes", limit - 1);
        return Err(Failure::refused(message));
    }
    Ok(value)
}
