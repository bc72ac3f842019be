//! The files of a client that gets its keys while the cluster runs.
//!
//! They go into a directory that may already have the files of the party's other clients. The
//! configuration names no ID, so it can be written before the cluster has admitted the client.

use super::founding::OWN_FILE;
use super::init::{create_key_directory, write_new};
use super::party::PartyFile;
use super::paths::{CONFIG, paths};
use super::roles::{RESERVED_STEMS, stem};
use super::{ClusterFile, InitError, keys, template};
use quorate_core::name::Name;
use quorate_message::ClientRequest;
use quorate_os::durable;
use quorate_state::Owner;
use std::fs;
use std::path::{Path, PathBuf};

/// A client's new keys, which the cluster does not know yet.
pub struct NewClient {
    pub request: ClientRequest,
    pub config: PathBuf,
    /// The files that have been created for it.
    created: Vec<PathBuf>,
    /// Those of them that are to replace a key, each with the path of that key.
    replacements: Vec<(PathBuf, PathBuf)>,
}

impl NewClient {
    /// Creates the keys, the configuration, and a copy of the cluster file if there is none.
    ///
    /// If the directory already has this client and `may_replace` is set, the new keys wait beside
    /// the old ones until [`NewClient::install`] is called.
    pub fn create(
        directory: &Path,
        name: &Name,
        owner: &Name,
        cluster: &ClusterFile,
        may_replace: bool,
    ) -> Result<NewClient, InitError> {
        // The files of the directory's own party, and of its replica, are not for anybody else.
        let own_party = PartyFile::load(&directory.join(CONFIG).join(OWN_FILE)).ok();
        let stem = stem(name, own_party.as_ref().map_or(owner, |file| file.founder().name()));
        let files = paths(directory, stem);
        let [config, key_paths @ ..] = &files;
        if stem == name.as_str() && RESERVED_STEMS.contains(&stem) {
            return Err(InitError::ReservedName(name.clone()));
        }
        let replaces = may_replace && config.exists();
        if let Some(existing) = files.iter().find(|path| !replaces && path.exists()) {
            return Err(InitError::Exists(existing.clone()));
        }
        let copy = directory.join(CONFIG).join("cluster.toml");
        if copy.exists() {
            ClusterFile::load_expected(&copy, cluster.id())?;
        }

        let key = keys::generate().map_err(InitError::Randomness)?;
        let tls_key = keys::generate().map_err(InitError::Randomness)?;
        let owner = Owner::Party(owner.clone());
        let request = ClientRequest::new(name.clone(), owner, &cluster.id(), [&key, &tls_key]);
        let mut client = NewClient {
            request,
            config: config.clone(),
            created: Vec::new(),
            replacements: Vec::new(),
        };
        create_key_directory(directory)?;
        for (path, secret) in key_paths.iter().zip([&key, &tls_key]) {
            let mut new = path.clone();
            if replaces {
                // An earlier attempt may have left its keys, and the cluster may have installed them.
                let mut names = (1..).map(|number| path.with_extension(format!("next{number}")));
                new = names.find(|name| !name.exists()).expect("some number is free");
                client.replacements.push((new.clone(), path.clone()));
            }
            keys::store(&new, secret)?;
            client.created.push(new);
        }
        for (path, text) in
            [(&copy, cluster.to_text()), (config, template::client(cluster.id(), None, stem))]
        {
            if !path.exists() {
                write_new(path, &text)?;
                client.created.push(path.clone());
            }
        }
        Ok(client)
    }

    /// The new keys that wait beside old ones, each with the path of the key that it is to replace.
    pub fn replacements(&self) -> &[(PathBuf, PathBuf)] {
        &self.replacements
    }

    /// Puts the new keys in the place of any old ones. Call this once the cluster has them.
    pub fn install(&self) -> Result<(), InitError> {
        for (new, old) in &self.replacements {
            durable::rename(new, old)
                .map_err(|error| InitError::Write { path: old.clone(), error })?;
        }
        Ok(())
    }

    /// Deletes the new files, because the cluster will never have these keys.
    pub fn discard(&self) {
        for path in &self.created {
            drop(fs::remove_file(path));

            // Only empty directories can be deleted in this way.
            for directory in path.ancestors().skip(1).take(2) {
                drop(fs::remove_dir(directory));
            }
        }
    }
}
