//! Arguments that several commands of the store share.

use crate::Failure;
use crate::output::{micros, now_us};
use clap::{Args, ValueEnum};
use quorate_client::ReadMode;
use quorate_core::hex::unhex;
use quorate_core::types::Timestamp;
use quorate_session::Freshness;
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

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
        let Key { key, key_hex } = self;
        let hex = || key_hex.as_ref().map(|hex| hex.0.clone());
        key.as_ref().map(bytes).or_else(hex).expect("clap requires one of the two")
    }
}

/// The key and value arguments of a write.
#[derive(Args)]
pub struct KeyAndValue {
    /// The key; omit it with --key-hex
    #[arg(required_unless_present = "key_hex")]
    key: Option<OsString>,
    /// The new value, or - to read it from standard input
    #[arg(
        required_unless_present = "key_hex",
        conflicts_with = "key_hex",
        allow_hyphen_values = true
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
    let bytes = unhex(text).map(Hex);
    bytes.ok_or_else(|| "expected two hexadecimal digits per byte, e.g. 00ff".to_owned())
}

/// Which replicas answer a read, and how fresh the result is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ReadFrom {
    /// Linearizable: the latest value, confirmed by a quorum of replicas
    Quorum,
    /// Linearizable: the latest value, ordered through consensus like a write
    Ordered,
    /// Possibly stale: the value at the last checkpoint, with a proof from one replica
    Proved,
}

/// The `--max-age` option of proved reads.
#[derive(Args)]
pub struct Age {
    /// Maximum age of a proved value by the local clock, e.g. 30s [default: unlimited]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    max_age: Option<Duration>,
}

impl Age {
    /// The client's read mode for these options.
    pub fn how(&self, from: ReadFrom) -> Result<ReadMode, Failure> {
        match (from, self.max_age) {
            (ReadFrom::Proved, age) => Ok(ReadMode::Proved(Freshness {
                time: age
                    .map_or(Timestamp(0), |age| Timestamp(now_us().saturating_sub(micros(age)))),
                ..Freshness::default()
            })),
            (_, Some(_)) => Err(Failure::usage(
                "--max-age applies only to proved reads: add --read proved, or omit --max-age to \
                 read the latest value",
            )),
            (ReadFrom::Quorum, None) => Ok(ReadMode::Quorum),
            (ReadFrom::Ordered, None) => Ok(ReadMode::Ordered),
        }
    }
}

/// The bytes of a command-line argument.
pub fn bytes(argument: &OsString) -> Vec<u8> {
    argument.as_bytes().to_vec()
}

/// The bytes of a value argument; `-` reads standard input.
pub fn read_value(argument: &OsStr) -> Result<Vec<u8>, Failure> {
    if argument != "-" {
        return Ok(argument.as_bytes().to_vec());
    }
    let limit = quorate_kv::MAX_VALUE_BYTES as u64 + 1;
    let mut value = Vec::new();
    let read = std::io::stdin().take(limit).read_to_end(&mut value);
    read.map_err(|error| Failure::local(format!("cannot read standard input: {error}")))?;
    if value.len() as u64 == limit {
        let message =
            format!("the value on standard input exceeds the limit of {} bytes", limit - 1);
        return Err(Failure::refused(message));
    }
    Ok(value)
}
