//! The file of users, and what it stores of a password.
//!
//! etcd clients log in at one endpoint, and use the token at all. So each gateway with the same
//! file must be able to check a token. With a shared secret in the file, whoever reads it could
//! make tokens, too. We use a signature instead:
//!
//! ```text
//! password, salt ── Argon2id ──▶ signing key ──▶ public key
//!                                signs tokens    is in the file, and checks passwords and tokens
//! ```
//!
//! The file therefore gives a thief what any password hash does: the chance to guess, at the price
//! of Argon2id for each guess.

use argon2::{Algorithm, Argon2, Params, Version};
use ed25519_dalek::{SigningKey, VerifyingKey};
use quorate_core::hex::{hex, unhex};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use zeroize::Zeroizing;

/// Names the algorithms and their parameters in each line, so that a later release can add others.
const SCHEME: &str = "argon2id-ed25519";

/// OWASP's recommendation for Argon2id: 19 MiB, two passes, one lane.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;

const MAX_NAME_BYTES: usize = 128;
const MIN_PASSWORD_BYTES: usize = 8;
const MAX_PASSWORD_BYTES: usize = 1_024;

const HEADER: &str = "# The users of a Quorate gateway. Change this file with `quorate user`.\n";

/// Why users cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum UsersError {
    /// The file cannot be read.
    #[error(
        "cannot read {} ({error}): check the path and the permissions, or create the file with \
         'quorate user add'",
        file.display()
    )]
    Read { file: PathBuf, error: io::Error },
    /// The file cannot be written.
    #[error(
        "cannot write {} ({error}): check the path and the free space, and run this as the file's \
         owner",
        file.display()
    )]
    Write { file: PathBuf, error: io::Error },
    /// A line is malformed, or repeats a name.
    #[error(
        "line {line} of {} is not a user, or repeats one: delete it, and add the user with 'quorate \
         user add'",
        file.display()
    )]
    Line { file: PathBuf, line: usize },
    /// A name is not allowed.
    #[error("a user's name has 1 to {MAX_NAME_BYTES} letters, digits and characters of -_.@+/=")]
    Name,
    /// A password is not allowed.
    #[error("a new password has {MIN_PASSWORD_BYTES} to {MAX_PASSWORD_BYTES} bytes")]
    Password,
    /// A new user exists already.
    #[error("the user {0} exists already: to change the password, use 'quorate user passwd'")]
    Exists(UserName),
    /// A user does not exist.
    #[error("there is no user {0}: 'quorate user list' shows all")]
    Unknown(UserName),
    /// The system has no random numbers.
    #[error("the system has no random numbers for a salt ({0})")]
    Random(getrandom::Error),
}

/// The name of a user. It is safe to print.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
pub struct UserName(String);

impl UserName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for UserName {
    type Err = UsersError;

    fn from_str(name: &str) -> Result<UserName, UsersError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@+/=".contains(&byte);
        let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed);
        is_valid.then(|| UserName(name.to_owned())).ok_or(UsersError::Name)
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// A password. It cannot be printed, and is erased when it is dropped.
pub struct Password(Zeroizing<String>);

impl Password {
    /// Refuses an empty password, with which etcd's Go client would not even try to log in.
    pub fn new(text: String) -> Result<Password, UsersError> {
        let is_valid = (1..=MAX_PASSWORD_BYTES).contains(&text.len());
        let password = Password(text.into());
        is_valid.then_some(password).ok_or(UsersError::Password)
    }

    /// Shorter passwords can still log in, because earlier releases have accepted them.
    pub(crate) fn is_long_enough(&self) -> bool {
        self.0.len() >= MIN_PASSWORD_BYTES
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// The key that signs this user's tokens. This is slow on purpose: about 20 ms.
    pub(crate) fn derive_key(&self, salt: &Salt) -> SigningKey {
        let parameters = Params::new(MEMORY_KIB, PASSES, 1, None).expect("they are in range");
        let mut seed = Zeroizing::new([0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, parameters)
            .hash_password_into(self.as_bytes(), salt, &mut *seed)
            .expect("all lengths are in range");
        SigningKey::from_bytes(&seed)
    }
}

pub(crate) type Salt = [u8; 16];

/// What the file stores of a password. Each change of the password takes a new salt, and so ends
/// all earlier tokens, even if the password stays the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Verifier {
    pub(crate) salt: Salt,
    pub(crate) key: VerifyingKey,
}

/// The users of a gateway. In their file, each has a line `NAME:SCHEME:SALT:PUBLIC_KEY`.
#[derive(Default, Debug)]
pub struct Users(BTreeMap<UserName, Verifier>);

impl Users {
    /// The names, in alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &UserName> {
        self.0.keys()
    }

    pub(crate) fn insert(&mut self, name: &UserName, verifier: Verifier) -> Result<(), UsersError> {
        if self.0.contains_key(name) {
            return Err(UsersError::Exists(name.clone()));
        }
        self.0.insert(name.clone(), verifier);
        Ok(())
    }

    /// Removes a user that exists.
    pub fn remove(&mut self, name: &UserName) -> Result<(), UsersError> {
        self.0.remove(name).map(drop).ok_or_else(|| UsersError::Unknown(name.clone()))
    }

    pub(crate) fn verifier(&self, name: &UserName) -> Option<Verifier> {
        self.0.get(name).copied()
    }

    /// The error is the number of the first bad line.
    pub(crate) fn parse(text: &str) -> Result<Users, usize> {
        let mut users = BTreeMap::new();
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (name, verifier) = parse_line(line).ok_or(number)?;
            if users.insert(name, verifier).is_some() {
                return Err(number);
            }
        }
        Ok(Users(users))
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = HEADER.to_owned();
        for (name, Verifier { salt, key }) in &self.0 {
            text += &format!("{name}:{SCHEME}:{}:{}\n", hex(salt), hex(key.as_bytes()));
        }
        text
    }
}

fn parse_line(line: &str) -> Option<(UserName, Verifier)> {
    let [name, SCHEME, salt, key] = Vec::from_iter(line.split(':'))[..] else { return None };
    let salt = unhex(salt)?.try_into().ok()?;
    let key = VerifyingKey::from_bytes(&unhex(key)?.try_into().ok()?).ok()?;
    Some((name.parse().ok()?, Verifier { salt, key }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computed with the reference implementation of Argon2, and OpenSSL's Ed25519.
    const APP: &str = "app:argon2id-ed25519:000102030405060708090a0b0c0d0e0f:\
        acda3eb3f0767abace5b775ea1d430c1fff2e51850c9e3ebdc455d9bdd96ab41";

    #[test]
    fn stored_key_belongs_to_the_password() {
        let users = Users::parse(APP).expect("a valid line");
        let verifier = users.verifier(&"app".parse().expect("a name")).expect("the user");
        let password = Password::new("correct horse".to_owned()).expect("a password");
        assert_eq!(password.derive_key(&verifier.salt).verifying_key(), verifier.key);
        assert_eq!(users.to_text(), format!("{HEADER}{APP}\n"));
    }

    #[test]
    fn bad_line_is_named_and_never_skipped() {
        let other_scheme = APP.replace(SCHEME, "bcrypt");
        let with_space = APP.replace("app", "my app");
        for bad in [APP, "app", &APP[..APP.len() - 2], &other_scheme, &with_space] {
            assert_eq!(Users::parse(&format!("# users\n\n{APP}\n{bad}\n")).err(), Some(4), "{bad}");
        }
    }
}
