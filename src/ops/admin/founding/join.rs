//! A party checks a cluster file with its restored state, and installs both.

use super::report::describe_base;
use super::{SetupError, Terms};
use quorate_config::founding::{self, FoundingError, Joined};
use quorate_config::paths::CONFIG;
use quorate_config::{ClusterFile, base_file, install_epochs};
use quorate_state::{Base, RawService};
use std::path::Path;

pub struct JoinOptions<'a> {
    /// The cluster file that the party has received.
    pub cluster: &'a Path,
    /// The directory with the party's keys.
    pub directory: &'a Path,
    /// The replica's data directory, as an absolute path.
    pub data: Option<&'a str>,
    pub admin_port: u16,
    /// The ID of its replica, if a proposal added the party to a running cluster.
    pub admitted: Option<u16>,
    /// Whether to take the restored state from beside the cluster file, although the party has not
    /// rebuilt it.
    pub trusts_copy: bool,
}

/// Writes the party's configuration. `progress` gets the verb of each step that processes
/// `base.state`.
pub fn join<P: FnMut(u64, u64)>(
    options: &JoinOptions<'_>,
    service: &dyn RawService,
    progress: impl Fn(&'static str) -> P,
) -> Result<(Joined, Terms), SetupError> {
    let JoinOptions { cluster, directory, data, admin_port, admitted, trusts_copy } = *options;
    let file = ClusterFile::load(cluster).map_err(SetupError::Received)?;
    let base = load_base(options, &file, progress("checking"))?;
    let restored = base.as_ref().map(|base| describe_base(&file, base, service)).transpose()?;
    let joined = founding::join(directory, &file, admin_port, data, admitted)?;
    // A repeated join keeps the installed file, whose addresses and epoch may differ.
    let installed = joined.replica.with_file_name("cluster.toml");
    let file = update_cluster_file(&installed, file)?;
    if trusts_copy && let Some(base) = &base {
        base_file::store(&installed, base, progress("copying"))?;
    }
    let is_base_copied = trusts_copy && base.is_some();
    let own = admitted.is_none().then(|| joined.name.clone());
    Ok((joined, Terms { file, own, restored, is_base_copied }))
}

/// The checked base of a restored cluster. A party that joins later fetches the state instead.
///
/// Whoever builds the files of a restored cluster can put any value, consent or client key into the
/// base, or misstate its origin. Only a rebuild shows that it has not, so the cluster file must be
/// the one that the party has built itself.
fn load_base(
    options: &JoinOptions<'_>,
    file: &ClusterFile,
    progress: impl FnMut(u64, u64),
) -> Result<Option<Base>, SetupError> {
    // The base is deleted after the first checkpoint, and a repeated join does not need it.
    let has_joined = options.directory.join(CONFIG).join("cluster.toml").exists();
    let rebuilt = founding::rebuilt_path(options.directory);
    let beside = if options.trusts_copy { options.cluster } else { &rebuilt };
    if !has_joined {
        require_rebuilt(file, &rebuilt, options)?;
    }
    let Some(origin) = file.origin.as_ref().filter(|_| options.admitted.is_none()) else {
        return Ok(None);
    };
    match base_file::load(beside, origin, progress).map_err(SetupError::Received)? {
        None if !has_joined => Err(SetupError::NoBase(base_file::path(beside))),
        base => Ok(base),
    }
}

/// Once a party has rebuilt a cluster, it joins no other one, even if it offers to trust a copy.
fn require_rebuilt(
    file: &ClusterFile,
    rebuilt: &Path,
    options: &JoinOptions<'_>,
) -> Result<(), SetupError> {
    if rebuilt.exists() {
        let own = ClusterFile::load(rebuilt).map_err(FoundingError::from)?;
        if own.id() != file.id() {
            return Err(SetupError::OtherRestore(rebuilt.into()));
        }
    } else if file.origin.is_some() && options.admitted.is_none() && !options.trusts_copy {
        return Err(SetupError::NotRebuilt(options.directory.into()));
    }
    Ok(())
}

/// Adds the later epochs of a given cluster file to an installed one. Returns the installed one.
fn update_cluster_file(path: &Path, given: ClusterFile) -> Result<ClusterFile, SetupError> {
    install_epochs(path, given.id(), given.epoch_proofs)
        .map_err(|error| SetupError::Update { path: path.into(), error })?;
    Ok(ClusterFile::load(path).map_err(FoundingError::from)?)
}
