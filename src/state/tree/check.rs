//! Verifies the parts of a tree without keeping them.

use super::download::{PartError, require_content};
use super::outline::{self, Item};
use super::part::Part;
use super::path::Path;
use quorate_core::types::Digest;
use std::collections::BTreeMap;

/// Accepts the same parts as a [`TreeDownload`](super::TreeDownload) without local data, but builds no tree.
#[derive(Debug)]
pub struct PartCheck {
    missing: BTreeMap<Path, Digest>,
}

impl PartCheck {
    /// Expects the tree with this digest.
    pub fn new(target: Digest) -> PartCheck {
        PartCheck { missing: BTreeMap::from([(Path::root(), target)]) }
    }

    /// Verifies the part for a missing subtree.
    pub fn accept(&mut self, path: &Path, part: &Part) -> Result<(), PartError> {
        let wanted = self.missing.get(path).ok_or(PartError::Unrequested)?;
        require_content(path, part)?;
        if outline::digests(&part.items)?.first() != Some(wanted) {
            return Err(PartError::WrongDigest);
        }
        self.missing.remove(path);
        outline::walk(&part.items, path.clone(), |path, item| {
            if let Item::Hidden(digest) = item {
                self.missing.insert(path.clone(), *digest);
            }
            Ok(())
        })
    }

    /// Whether all parts have arrived.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }
}
