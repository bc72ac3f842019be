//! The secret in the console's URL.

use quorate_config::{KeyError, keys, regular};
use quorate_core::hex::hex;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Minimum characters of a token in a file.
const MIN_LENGTH: usize = 16;

const MAX_FILE_BYTES: u64 = 4 << 10;

/// An access token that is long enough, and needs no escaping in a URL.
pub struct Token(pub(super) String);

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("cannot get random numbers: {0}")]
    Random(getrandom::Error),
    #[error("cannot use {0} ({1}): check the path and the permissions")]
    File(PathBuf, io::Error),
    #[error(transparent)]
    NotPrivate(#[from] KeyError),
    #[error(
        "{0} holds no valid token, which has at least {MIN_LENGTH} letters, digits, '-' or '_': \
         name a file that does not exist to get a new token"
    )]
    Invalid(PathBuf),
}

impl Token {
    pub(super) fn random() -> Result<Token, TokenError> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(TokenError::Random)?;
        Ok(Token(hex(&bytes)))
    }

    /// Reads a file that only its owner can access. A missing file gets a random token.
    pub fn load_or_create(path: &Path) -> Result<Token, TokenError> {
        let unusable = |error| TokenError::File(path.to_owned(), error);
        if !path.exists() {
            let Token(token) = Token::random()?;
            quorate_os::durable::replace_private(path, |file| writeln!(file, "{token}"))
                .map_err(unusable)?;
        }
        let bytes = regular::read(path, MAX_FILE_BYTES).map_err(unusable)?;
        keys::require_private(path, &path.metadata().map_err(unusable)?)?;
        let token = String::from_utf8_lossy(&bytes).trim().to_owned();
        let is_safe_in_url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if token.len() < MIN_LENGTH || !token.bytes().all(is_safe_in_url) {
            return Err(TokenError::Invalid(path.to_owned()));
        }
        Ok(Token(token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn token_that_other_users_can_read_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("token");
        assert!(Token::load_or_create(&path).is_ok());
        fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("our own file");
        assert!(Token::load_or_create(&path).is_err());
    }
}
