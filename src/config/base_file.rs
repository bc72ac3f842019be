//! `base.state`: the state with which a restored cluster starts. It lies beside `cluster.toml`.

use super::{ConfigError, InitError, beside, regular, wrong};
use quorate_message::Origin;
use quorate_state::Base;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

/// The path of the base that belongs to a cluster file.
pub fn path(cluster: &Path) -> PathBuf {
    beside(cluster, Path::new("base.state"))
}

/// Loads the base beside a cluster file, and checks it against the origin in that file. None if it is missing.
pub fn load(cluster: &Path, origin: &Origin) -> Result<Option<Base>, ConfigError> {
    let path = path(cluster);
    let file = match regular::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ConfigError::Read { path, error }),
    };
    Base::read(BufReader::new(file), origin.base).map(Some).map_err(|error| {
        let fix = "copy it again, or repeat 'quorate init --restore'";
        wrong(&path, format!("this is not the state that the cluster file names ({error}): {fix}"))
    })
}

/// Writes the base beside a cluster file, and returns its path.
pub fn store(cluster: &Path, base: &Base) -> Result<PathBuf, InitError> {
    let path = path(cluster);
    match regular::replace_private(&path, |out| base.write(out)) {
        Ok(()) => Ok(path),
        Err(error) => Err(InitError::Write { path, error }),
    }
}
