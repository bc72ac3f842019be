//! Decides which subtrees each source of a download is asked for (SY-2).
//!
//! A part leaves out what does not fit. We call these subtrees its *cuts*, and each of them costs
//! another request. A faulty source can make thousands of cuts in a subtree that fits into one
//! part, and every digest would match. If we asked the correct sources for those, they would have
//! to send the state key by key.
//!
//! So the cuts of a part that brings little count only for its own source. The others are asked for
//! the whole subtree. Correct sources send such parts, too, if the next value is large. Then we get
//! a few copies of that small part, and wait for none of them.

use super::download::TreeDownload;
use super::outline::{self, InvalidShape, Item};
use super::part::Part;
use super::path::Path;
use quorate_core::types::{Committee, ReplicaId, Seq};
use quorate_core::wire;
use std::collections::{BTreeMap, BTreeSet};

/// A part's cuts count for all sources if it brings this many bytes for each of them. A full part
/// of a usual tree has a few dozen cuts, and brings more.
const BYTES_PER_CUT: usize = 4 << 10;

/// For whom the cuts below a branch count.
#[derive(Debug)]
enum Audience {
    All,
    /// The sources that have cut this branch. All of them may be faulty.
    Only(BTreeSet<ReplicaId>),
}

impl Audience {
    fn has(&self, source: ReplicaId) -> bool {
        match self {
            Audience::All => true,
            Audience::Only(sources) => sources.contains(&source),
        }
    }
}

/// Which sources have left the branches of a [`TreeDownload`] incomplete.
#[derive(Debug, Default)]
pub struct Cuts {
    branches: BTreeMap<Path, Audience>,
}

impl Cuts {
    /// Notes the cuts of a part, after the download has accepted all that it lacked of it.
    pub fn on_part(
        &mut self,
        download: &TreeDownload,
        members: Committee,
        from: ReplicaId,
        path: &Path,
        part: &Part,
    ) {
        self.forget_completed(download, path);
        if !download.is_open(path) {
            return;
        }

        let (since, _) = download.query(path, usize::MAX);
        let mut bytes = 0;
        let mut cuts = 0;
        let mut incomplete = Vec::new();
        let walked = outline::walk(&part.items, path.clone(), |path, item| {
            bytes += requested_bytes(item, since);
            match item {
                Item::Hidden(_) if download.lacks(path) => cuts += 1,
                Item::Branch { .. } if download.is_open(path) => incomplete.push(path.clone()),
                _ => {}
            }
            Ok::<(), InvalidShape>(())
        });
        walked.expect("the download has checked the part");

        for branch in incomplete {
            let audience = self.branches.entry(branch).or_insert(Audience::Only(BTreeSet::new()));
            let Audience::Only(sources) = audience else { continue };
            sources.insert(from);
            if bytes >= cuts * BYTES_PER_CUT || sources.len() >= members.weak_quorum() {
                *audience = Audience::All;
            }
        }
    }

    /// A part can complete the branches in its subtree, and those above it.
    fn forget_completed(&mut self, download: &TreeDownload, path: &Path) {
        let below = self.branches.range(path.clone()..path.end_of_region());
        let complete = below.map(|(branch, _)| branch).filter(|branch| !download.is_open(branch));
        for branch in Vec::from_iter(complete.cloned()) {
            self.branches.remove(&branch);
        }

        // Nothing is open below a complete branch, so those above the part come just before it.
        while let Some((above, _)) = self.branches.range::<Path, _>(..path).next_back()
            && !download.is_open(above)
        {
            self.branches.remove(&above.clone());
        }
    }

    /// Whether the cuts below this branch count only for some sources.
    pub(super) fn is_unconfirmed(&self, branch: &Path) -> bool {
        matches!(self.branches.get(branch), Some(Audience::Only(_)))
    }

    /// The first `limit` subtrees for each source. Each subtree comes with the sources that may be
    /// asked for it.
    pub fn wanted(
        &self,
        download: &TreeDownload,
        sources: &[ReplicaId],
        limit: usize,
    ) -> BTreeMap<Path, Vec<ReplicaId>> {
        let mut wanted: BTreeMap<Path, Vec<ReplicaId>> = BTreeMap::new();
        for source in sources {
            let mut start = Path::root();
            for _ in 0..limit {
                let Some(path) = self.next_for(*source, download, &start) else { break };
                start = path.end_of_region();
                wanted.entry(path.clone()).or_default().push(*source);
            }
        }
        wanted
    }

    /// The next missing subtree, or the highest branch above it that only other sources have cut.
    fn next_for<'a>(
        &'a self,
        source: ReplicaId,
        download: &'a TreeDownload,
        start: &Path,
    ) -> Option<&'a Path> {
        let missing = download.next_missing(start)?;
        let cut_by_others = self
            .branches
            .range::<Path, _>(start..missing)
            .find(|(_, audience)| !audience.has(source));
        Some(cut_by_others.map_or(missing, |(branch, _)| branch))
    }
}

/// Nodes that have not changed were not asked for, so a source cannot pad its part with them.
fn requested_bytes(item: &Item, since: Option<Seq>) -> usize {
    match item {
        Item::Leaf { changed, .. } if Some(*changed) > since => wire::size(item),
        Item::Branch { changed, steps, .. } if Some(*changed) > since => {
            wire::size(item) + steps.len() * Item::HIDDEN_BYTES
        }
        _ => 0,
    }
}
