//! Reads and changes the file of users.

use crate::state_machine::access::{Password, Salt, UserName, Users, UsersError, Verifier};
use quorate_os::durable::{self, Access, OtherOwner};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const MAX_FILE_BYTES: u64 = 16 << 20;

impl Users {
    /// Reads a file of users.
    pub fn read(file: &Path) -> Result<Users, UsersError> {
        let bytes = quorate_config::regular::read(file, MAX_FILE_BYTES)
            .map_err(|error| UsersError::Read { file: file.to_owned(), error })?;
        Users::parse(&String::from_utf8_lossy(&bytes))
            .map_err(|line| UsersError::Line { file: file.to_owned(), line })
    }

    /// Changes a file atomically, and keeps its owner and permissions. A new file is private.
    pub fn edit(
        file: &Path,
        change: impl Fn(&mut Users) -> Result<(), UsersError>,
    ) -> Result<(), UsersError> {
        let failed = |error| UsersError::Write { file: file.to_owned(), error };
        // Replacing a link would leave its target, which a gateway may read, unchanged.
        let target = file.canonicalize().or_else(|_| std::path::absolute(file)).map_err(failed)?;

        let Some(_lock) = lock(&target).map_err(failed)? else {
            let mut users = Users::default();
            change(&mut users)?;
            return match durable::create(&target, Access::Private, users.to_text().as_bytes()) {
                // Another command has created the file first, so we start again. If the path is a
                // dangling link instead, starting again would never end.
                Err(error) if error.kind() == ErrorKind::AlreadyExists && target.exists() => {
                    Users::edit(file, change)
                }
                created => created.map_err(failed),
            };
        };
        let mut users = Users::read(file)?;
        change(&mut users)?;
        durable::replace(&target, users.to_text().as_bytes(), OtherOwner::Refused).map_err(failed)
    }

    /// Adds a user that does not exist yet.
    pub fn add(&mut self, name: &UserName, password: &Password) -> Result<(), UsersError> {
        if !password.is_long_enough() {
            return Err(UsersError::Password);
        }
        let mut salt = Salt::default();
        getrandom::fill(&mut salt).map_err(UsersError::Random)?;
        self.insert(name, Verifier { salt, key: password.derive_key(&salt).verifying_key() })
    }
}

/// Locks a file, so that a concurrent command cannot bring back a user that this one removes. None
/// if the file does not exist.
fn lock(path: &Path) -> io::Result<Option<File>> {
    loop {
        let file = match quorate_config::regular::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        file.lock()?;
        // While we waited for the lock, its holder may have replaced the file. We have then locked
        // the old file, and must try again.
        if file.metadata()?.ino() == path.metadata()?.ino() {
            return Ok(Some(file));
        }
    }
}
