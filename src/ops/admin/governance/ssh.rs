//! The part of SSH that an admin key needs: OpenSSH's public key files, and two messages to
//! `ssh-agent`.
//!
//! The libraries for this also link RSA and the NIST curves, which Quorate never uses. The formats
//! are those of RFC 8709 and of the SSH agent protocol (draft-ietf-sshm-ssh-agent). Both are made
//! of *strings*: a length of four bytes in big-endian order, and then that many bytes.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_core::crypto::{PublicKey, Signature};
use std::io::{self, ErrorKind, Read, Write};

const ED25519: &str = "ssh-ed25519";

const REQUEST_IDENTITIES: u8 = 11;
const IDENTITIES_ANSWER: u8 = 12;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;

/// OpenSSH has the same limit.
const MAX_MESSAGE_BYTES: u32 = 256 << 10;

#[derive(PartialEq, Eq, Debug)]
pub(super) enum PublicKeyError {
    Malformed,
    /// The key is of this type, and not Ed25519.
    Algorithm(String),
}

/// Parses a line of the form `ssh-ed25519 BASE64 COMMENT`.
pub(super) fn parse_public_key(line: &[u8]) -> Result<PublicKey, PublicKeyError> {
    let (algorithm, blob) = split_public_key(line).ok_or(PublicKeyError::Malformed)?;
    if algorithm != ED25519 {
        return Err(PublicKeyError::Algorithm(algorithm.escape_debug().to_string()));
    }
    decode_ed25519(&blob).map(PublicKey).ok_or(PublicKeyError::Malformed)
}

/// Returns the algorithm and the encoded key, which begins with that algorithm again.
fn split_public_key(line: &[u8]) -> Option<(&str, Vec<u8>)> {
    let mut words = str::from_utf8(line).ok()?.split_whitespace();
    let algorithm = words.next()?;
    let blob = BASE64_STANDARD.decode(words.next()?).ok()?;
    (take_string(&mut &blob[..])? == algorithm.as_bytes()).then_some((algorithm, blob))
}

/// A connection to an agent.
pub(super) struct Agent<Stream>(pub(super) Stream);

impl<Stream: Read + Write> Agent<Stream> {
    pub(super) fn has_key(&mut self, key: PublicKey) -> io::Result<bool> {
        let response = self.exchange(&[REQUEST_IDENTITIES])?;
        let held = decode_identities(&response).ok_or_else(invalid_response)?;
        Ok(held.contains(&key))
    }

    /// Asks for a signature, and does not verify it. None if the agent refuses.
    pub(super) fn sign(&mut self, key: PublicKey, data: &[u8]) -> io::Result<Option<Signature>> {
        let blob = [string(ED25519.as_bytes()), string(&key.0)].concat();
        // The flags only choose a hash for RSA.
        let flags = 0_u32;
        let mut request = vec![SIGN_REQUEST];
        request.extend(string(&blob));
        request.extend(string(data));
        request.extend(flags.to_be_bytes());

        let response = self.exchange(&request)?;
        let Some(mut content) = response.strip_prefix(&[SIGN_RESPONSE]) else { return Ok(None) };
        let signature = take_string(&mut content).and_then(decode_ed25519);
        Ok(Some(Signature(signature.ok_or_else(invalid_response)?)))
    }

    /// Sends a message and reads the response. Each is a string whose first byte is its type.
    fn exchange(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        self.0.write_all(&string(request))?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length);
        if length > MAX_MESSAGE_BYTES {
            return Err(invalid_response());
        }
        let mut response = vec![0; length as usize];
        self.0.read_exact(&mut response)?;
        Ok(response)
    }
}

fn invalid_response() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "its response is invalid")
}

/// The Ed25519 keys in an agent's list of keys.
fn decode_identities(response: &[u8]) -> Option<Vec<PublicKey>> {
    let mut content = response.strip_prefix(&[IDENTITIES_ANSWER])?;
    let mut keys = Vec::new();
    for _ in 0..take_number(&mut content)? {
        let blob = take_string(&mut content)?;
        let _comment = take_string(&mut content)?;
        keys.extend(decode_ed25519(blob).map(PublicKey));
    }
    Some(keys)
}

/// Decodes a key or a signature. Both are the name of the algorithm, followed by the raw bytes.
fn decode_ed25519<const BYTES: usize>(mut blob: &[u8]) -> Option<[u8; BYTES]> {
    let algorithm = take_string(&mut blob)?;
    let raw = take_string(&mut blob)?;
    if algorithm == ED25519.as_bytes() && blob.is_empty() { raw.try_into().ok() } else { None }
}

fn string(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("statements are short");
    [&length.to_be_bytes(), bytes].concat()
}

fn take_number(input: &mut &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(input.split_off(..4)?.try_into().ok()?))
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_number(input)? as usize;
    input.split_off(..length)
}

/// `tests/cluster/membership/ssh_agent.rs` uses OpenSSH's agent. These tests cover what that one
/// never sends.
#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;

    const KEY: PublicKey = PublicKey([7; 32]);

    fn blob(algorithm: &str, raw: &[u8]) -> Vec<u8> {
        [string(algorithm.as_bytes()), string(raw)].concat()
    }

    /// Runs a call against an agent that sends these bytes, and then nothing more.
    fn with_agent<T>(sent: &[u8], call: impl FnOnce(&mut Agent<UnixStream>) -> T) -> T {
        let (ours, mut theirs) = UnixStream::pair().expect("two sockets");
        theirs.write_all(sent).expect("room in the socket");
        theirs.shutdown(Shutdown::Write).expect("an open socket");
        call(&mut Agent(ours))
    }

    #[test]
    fn public_key_must_be_a_whole_ed25519_key() {
        let parse = |algorithm: &str, blob: &[u8]| {
            let line = format!("{algorithm} {} me@host\n", BASE64_STANDARD.encode(blob));
            parse_public_key(line.as_bytes())
        };
        assert_eq!(parse(ED25519, &blob(ED25519, &KEY.0)), Ok(KEY));
        let rsa = blob("ssh-rsa", &KEY.0);
        assert_eq!(parse("ssh-rsa", &rsa), Err(PublicKeyError::Algorithm("ssh-rsa".into())));
        let too_long = [blob(ED25519, &KEY.0), vec![0]].concat();
        for malformed in [rsa, blob(ED25519, &[7; 31]), too_long, vec![0xff; 4]] {
            assert_eq!(parse(ED25519, &malformed), Err(PublicKeyError::Malformed));
        }
    }

    #[test]
    fn key_is_found_among_keys_of_other_types_and_a_truncated_list_is_an_error() {
        let mut list = vec![IDENTITIES_ANSWER, 0, 0, 0, 2];
        for algorithm in ["ssh-rsa", ED25519] {
            list.extend(string(&blob(algorithm, &KEY.0)));
            list.extend(string(b"a comment"));
        }
        let has_key = |list: &[u8], key| with_agent(&string(list), |agent| agent.has_key(key).ok());
        assert_eq!(has_key(&list, KEY), Some(true));
        assert_eq!(has_key(&list, PublicKey([8; 32])), Some(false));
        for length in 0..list.len() {
            assert_eq!(has_key(&list[..length], KEY), None);
        }
    }

    #[test]
    fn refusal_is_no_error_but_a_huge_response_is() {
        const FAILURE: u8 = 5;
        let sign = |sent: &[u8]| with_agent(sent, |agent| agent.sign(KEY, b"statement"));
        assert!(matches!(sign(&string(&[FAILURE])), Ok(None)));
        let error = sign(&[0xff; 4]).expect_err("it is too large");
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}
