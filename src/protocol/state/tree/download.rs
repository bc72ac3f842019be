//! Downloads a tree from other replicas in parts.

use super::cuts::Cuts;
use super::node::{Branch, Leaf, Node, Slot};
use super::outline::{self, Digests, InvalidShape, Item};
use super::part::Part;
use super::path::{Path, Prefix, Steps};
use super::{Entry, Tree, TreeValue};
use quorate_core::types::{Digest, Seq};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Bytes of a part requested to compare a branch with local data: enough for a branch and its
/// leaves.
const COMPARISON_BYTES: usize = 4096;

/// Maximum slots of a branch.
const MAX_SLOTS: usize = 17;

/// A download of the tree with a known digest.
///
/// Each part is verified on arrival, from the root down. Local data is reused where its digest
/// matches.
#[derive(Clone, Debug)]
pub struct TreeDownload {
    target: Digest,
    /// The missing subtrees, by path.
    missing: BTreeMap<Path, Missing>,
    /// The branches with incomplete slots.
    open: BTreeMap<Path, OpenBranch>,
    /// Local data that may be reused.
    local: BTreeMap<Path, LocalPiece>,
    /// The last change in the local tree, if that is an earlier state of the wanted one.
    earlier: Option<Seq>,
    complete: Option<Arc<Branch>>,
    parts: u64,
    bytes: u64,
}

#[derive(Clone, Debug)]
struct Missing {
    digest: Digest,
    /// The depth of the parent branch.
    parent_depth: usize,
}

/// A branch without its slots.
#[derive(Clone, Debug)]
struct BranchHead {
    changed: Seq,
    prefix: Prefix,
    steps: Steps,
}

#[derive(Clone, Debug)]
struct OpenBranch {
    digest: Digest,
    head: BranchHead,
    /// The depth of the parent branch.
    parent_depth: usize,
    slots: Vec<(Digest, Option<Node>)>,
    /// The number of incomplete slots.
    incomplete: usize,
    /// The best request for this subtree, from before its local data was split.
    query: (Option<Seq>, usize),
}

/// A reusable piece. No other piece is below a complete one.
#[derive(Clone, Debug)]
struct LocalPiece {
    digest: Digest,
    piece: Piece,
}

#[derive(Clone, Debug)]
enum Piece {
    /// A complete subtree.
    Whole(Node),
    /// A branch with the digests of its slots. Some of the subtrees may be available.
    BranchHead(BranchHead, Vec<Digest>),
}

/// The progress of a download.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DownloadProgress {
    /// The number of accepted parts.
    pub parts: u64,
    /// The accepted bytes.
    pub bytes: u64,
    /// The number of known missing subtrees. Each may contain more.
    pub missing: usize,
}

/// Why a part was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PartError {
    /// The subtree at that path is not missing.
    #[error("the part at that path is not missing")]
    Unrequested,
    /// The part does not belong to the wanted tree.
    #[error("the part has the wrong digest")]
    WrongDigest,
    /// The part does not belong to any tree.
    #[error("the part is malformed: {0}")]
    InvalidShape(#[from] InvalidShape),
    /// The part is larger than was asked for.
    #[error("the part is too large")]
    TooLarge,
    /// The part contains only a digest.
    #[error("the part has no content")]
    WithoutContent,
    /// A leaf contains the digest of its value instead of the value.
    #[error("a leaf has no value")]
    WithoutValue,
}

impl TreeDownload {
    /// Starts a download of the tree with the digest `target`, and reuses data of `base`.
    pub fn new(target: Digest, base: Tree) -> TreeDownload {
        TreeDownload::with(target, base, None)
    }

    /// Like [`TreeDownload::new`], but assumes that `base` is an earlier state of the wanted tree.
    ///
    /// Then unchanged subtrees need no comparison. If the assumption is wrong, the download only
    /// takes longer.
    pub fn later(target: Digest, base: Tree) -> TreeDownload {
        let changed = base.root.changed;
        TreeDownload::with(target, base, Some(changed))
    }

    fn with(target: Digest, base: Tree, earlier: Option<Seq>) -> TreeDownload {
        let piece = Piece::Whole(Node::Branch(base.root.clone()));
        let local = LocalPiece { digest: base.digest(), piece };
        TreeDownload::begin(target, BTreeMap::from([(Path::root(), local)]), earlier)
    }

    fn begin(
        target: Digest,
        local: BTreeMap<Path, LocalPiece>,
        earlier: Option<Seq>,
    ) -> TreeDownload {
        let mut download = TreeDownload {
            target,
            missing: BTreeMap::new(),
            open: BTreeMap::new(),
            local,
            earlier,
            complete: None,
            parts: 0,
            bytes: 0,
        };
        download.resolve(Path::root(), 0, target);
        download
    }

    /// The first missing subtrees in the order of keys: their paths and digests.
    pub fn wanted(&self, limit: usize) -> Vec<(Path, Digest)> {
        let missing = self.missing.iter().take(limit);
        missing.map(|(path, missing)| (path.clone(), missing.digest)).collect()
    }

    /// The best request for an incomplete subtree: the sequence number since which changes are
    /// needed, and the size in bytes.
    ///
    /// If much of the subtree may be available locally, a small part is requested first, to
    /// compare digests.
    pub fn query(&self, path: &Path, max_bytes: usize) -> (Option<Seq>, usize) {
        if let Some(OpenBranch { query: (since, bytes), .. }) = self.open.get(path) {
            return (*since, max_bytes.min(*bytes));
        }
        let piece = self.local.get(path).map(|local| &local.piece);
        match (piece, self.earlier) {
            (Some(Piece::Whole(node)), Some(_)) => (Some(node.changed()), max_bytes),
            (Some(Piece::Whole(Node::Leaf(_))), None) => (None, max_bytes),
            (Some(Piece::Whole(Node::Branch(_))), None) => (None, max_bytes.min(COMPARISON_BYTES)),
            // Only the digests of unchanged subtrees are sent.
            (Some(Piece::BranchHead(head, _)), _) => (Some(head.changed), max_bytes),
            (None, _) if self.local_pieces_below(path).next().is_none() => (None, max_bytes),
            // These pieces are not worth a comparison: a faulty source may have scattered them.
            (None, earlier) => (earlier, max_bytes),
        }
    }

    /// The reusable pieces in the region of the path.
    fn local_pieces_below(&self, path: &Path) -> impl Iterator<Item = (&Path, &LocalPiece)> {
        self.local
            .range::<Path, _>((Bound::Included(path), Bound::Unbounded))
            .take_while(move |(local, _)| path.is_prefix_of(local))
    }

    /// Adds the part for a missing subtree. A refused part changes nothing.
    pub fn accept(&mut self, path: &Path, part: Part) -> Result<(), PartError> {
        let wanted = self.missing.get(path).ok_or(PartError::Unrequested)?;
        let digests = verify(path, &part, wanted.digest)?;
        let parent_depth = wanted.parent_depth;
        self.missing.remove(path);
        self.add_items(path, parent_depth, &part, &digests);
        self.parts += 1;
        self.bytes += part.encoded_bytes() as u64;
        Ok(())
    }

    /// Returns what a part has of the missing subtrees, as parts for [`TreeDownload::accept`].
    ///
    /// Usually, that is the part itself. But another source may have been quicker, and have sent
    /// only the top of the subtree. That must not make this part worthless.
    pub fn missing_in(
        &self,
        path: &Path,
        part: &Part,
        max_bytes: usize,
    ) -> Result<Vec<(Path, Part)>, PartError> {
        // A part with a single item may exceed the requested size, because a value cannot be split.
        // In any other large part, a faulty source could leave out countless subtrees, each of
        // which costs us a request.
        if part.items.len() > 1 && part.encoded_bytes() > max_bytes {
            return Err(PartError::TooLarge);
        }
        if self.missing.contains_key(path) {
            return Ok(vec![(path.clone(), part.clone())]);
        }
        let branch = self.open.get(path).ok_or(PartError::Unrequested)?;
        verify(path, part, branch.digest)?;

        let mut found: Vec<(Path, Part)> = Vec::new();
        outline::walk(&part.items, path.clone(), |path, item| {
            if let Some((_, last)) = found.last_mut().filter(|(top, _)| top.is_prefix_of(path)) {
                last.items.0.push(item.clone());
            } else if self.missing.contains_key(path) && !matches!(item, Item::Hidden(_)) {
                found.push((path.clone(), Part { items: vec![item.clone()].into() }));
            }
            Ok::<(), InvalidShape>(())
        })?;
        Ok(found)
    }

    /// Whether the subtree at this path is missing or incomplete.
    pub(super) fn lacks(&self, path: &Path) -> bool {
        self.missing.contains_key(path) || self.is_open(path)
    }

    /// Whether a branch with incomplete slots is at this path.
    pub fn is_open(&self, path: &Path) -> bool {
        self.open.contains_key(path)
    }

    /// The first missing subtree from this path on.
    pub(super) fn next_missing(&self, start: &Path) -> Option<&Path> {
        self.missing.range::<Path, _>(start..).next().map(|(path, _)| path)
    }

    /// Whether the local tree is still assumed to be an earlier state.
    #[cfg(test)]
    pub(crate) fn assumes_earlier_state(&self) -> bool {
        self.earlier.is_some()
    }

    /// Whether the tree is complete.
    pub fn is_complete(&self) -> bool {
        self.complete.is_some()
    }

    /// Returns the complete tree, which shares unchanged nodes with `base`.
    #[expect(
        clippy::result_large_err,
        reason = "an incomplete download is returned, so that it can continue"
    )]
    pub fn finish(self) -> Result<Tree, TreeDownload> {
        match &self.complete {
            Some(root) => Ok(Tree::with_root(root.clone(), self.target)),
            None => Err(self),
        }
    }

    /// Continues with another target, and reuses the downloaded data.
    ///
    /// A branch that is kept brings its cuts back, for all sources. So if the cuts of a branch are
    /// unconfirmed, only its complete slots are kept.
    pub fn retarget(self, target: Digest, cuts: &Cuts) -> TreeDownload {
        let TreeDownload { open, local, earlier, complete, parts, bytes, target: former, .. } =
            self;
        let mut local = local;
        if let Some(root) = complete {
            local.clear();
            let piece = Piece::Whole(Node::Branch(root));
            local.insert(Path::root(), LocalPiece { digest: former, piece });
        }
        for (path, open) in open {
            open.save(path.clone(), &mut local);
            if cuts.is_unconfirmed(&path) {
                local.remove(&path);
            }
        }
        TreeDownload { parts, bytes, ..TreeDownload::begin(target, local, earlier) }
    }

    /// The progress so far.
    pub fn progress(&self) -> DownloadProgress {
        DownloadProgress { parts: self.parts, bytes: self.bytes, missing: self.missing.len() }
    }

    /// Adds the items of a verified part. `parent_depth` is the depth of the parent branch.
    fn add_items(&mut self, path: &Path, parent_depth: usize, part: &Part, digests: &Digests) {
        // The depths of the open branches on the path to the item.
        let mut parents: Vec<usize> = Vec::new();
        // The depth of the last subtree that was available locally.
        let mut found: Option<usize> = None;
        let mut digests = digests.of_items.iter().zip(&digests.of_values);
        let walked = outline::walk(&part.items, path.clone(), |path, item| {
            let (&digest, &of_value) = digests.next().expect("each item has a digest");
            found = found.filter(|found| path.depth() > *found);
            if found.is_some() {
                return Ok::<(), InvalidShape>(());
            }
            while parents.last().is_some_and(|parent| path.depth() <= *parent) {
                parents.pop();
            }
            let parent_depth = parents.last().copied().unwrap_or(parent_depth);
            self.note(path, parent_depth, digest);
            match self.add_item(path.clone(), parent_depth, item, digest, of_value) {
                Added::Open => parents.push(path.depth()),
                Added::Whole => found = Some(path.depth()),
            }
            Ok(())
        });
        walked.expect("the part was checked before");
    }

    /// Adds an item. The items below it follow.
    fn add_item(
        &mut self,
        path: Path,
        parent_depth: usize,
        item: &Item,
        digest: Digest,
        of_value: Digest,
    ) -> Added {
        match item {
            Item::Hidden(_) => self.resolve_hidden(path, parent_depth, digest),
            Item::LeafDigest { .. } => unreachable!("require_content refuses such parts"),
            Item::Leaf { key, changed, value } => {
                let entry = Entry::new(TreeValue::with_digest(value.clone(), of_value), *changed);
                let leaf = Leaf { key: key[..].into(), entry };
                self.place(path, parent_depth, Node::Leaf(Arc::new(leaf)));
            }
            Item::Branch { changed, prefix, steps } => match self.take_local(&path, digest) {
                Some(Piece::Whole(node)) => self.place(path, parent_depth, node),
                Some(Piece::BranchHead(..)) | None => {
                    let changed = *changed;
                    let prefix = prefix.clone();
                    let steps = *steps;
                    let slots = vec![Digest::default(); steps.len()];
                    self.open_branch(
                        path,
                        parent_depth,
                        digest,
                        BranchHead { changed, prefix, steps },
                        slots,
                    );
                    return Added::Open;
                }
            },
        }
        Added::Whole
    }

    /// Looks for a subtree that a part omits.
    ///
    /// If its parent has not changed since the local tree, the subtree must be available.
    /// Otherwise the local tree is not an earlier state.
    fn resolve_hidden(&mut self, path: Path, parent_depth: usize, digest: Digest) {
        let missing = self.missing.len();
        let parent = path.up_to(parent_depth);
        self.resolve(path, parent_depth, digest);
        let is_new =
            |branch: &OpenBranch| self.earlier.is_none_or(|earlier| branch.head.changed > earlier);
        if self.missing.len() > missing && !self.open.get(&parent).is_some_and(is_new) {
            self.earlier = None;
        }
    }

    /// Fills a slot with local data, or adds it to the missing subtrees.
    fn resolve(&mut self, path: Path, parent_depth: usize, digest: Digest) {
        let mut pending = vec![(path, parent_depth, digest)];
        while let Some((path, parent_depth, digest)) = pending.pop() {
            match self.take_local(&path, digest) {
                None => drop(self.missing.insert(path, Missing { digest, parent_depth })),
                Some(Piece::Whole(node)) => self.place(path, parent_depth, node),
                Some(Piece::BranchHead(head, digests)) => {
                    let below = head.steps.zip(&digests).map(|(step, digest)| {
                        (path.below(&head.prefix, step), path.depth(), *digest)
                    });
                    pending.extend(below);
                    self.open_branch(path, parent_depth, digest, head, digests);
                }
            }
        }
    }

    /// Adds a branch with empty slots. Local data at its path may fill some of them.
    fn open_branch(
        &mut self,
        path: Path,
        parent_depth: usize,
        digest: Digest,
        head: BranchHead,
        slots: Vec<Digest>,
    ) {
        let query = self.query(&path, usize::MAX);
        self.split_local(&path);
        if slots.is_empty() {
            return self.place(path, parent_depth, Node::Branch(head.into_branch(Vec::new())));
        }
        let incomplete = slots.len();
        let slots = slots.into_iter().map(|digest| (digest, None)).collect();
        self.open.insert(path, OpenBranch { digest, head, parent_depth, slots, incomplete, query });
    }

    /// Stores the digest of a slot in its parent branch.
    fn note(&mut self, path: &Path, parent_depth: usize, digest: Digest) {
        if let Some(open) = self.open.get_mut(&path.up_to(parent_depth)).filter(|_| !path.is_root())
        {
            open.slot_mut(path, parent_depth).0 = digest;
        }
    }

    /// Fills a slot with a complete subtree, and does the same for each parent that this
    /// completes.
    fn place(&mut self, mut path: Path, mut parent_depth: usize, mut node: Node) {
        while !path.is_root() {
            let parent = path.up_to(parent_depth);
            let open =
                self.open.get_mut(&parent).expect("the parent of an incomplete slot is open");
            open.slot_mut(&path, parent_depth).1 = Some(node);
            open.incomplete -= 1;
            if open.incomplete > 0 {
                return;
            }
            let open = self.open.remove(&parent).expect("the branch exists");
            path = parent;
            parent_depth = open.parent_depth;
            node = open.into_node();
        }
        match node {
            Node::Branch(root) => self.complete = Some(root),
            Node::Leaf(_) => unreachable!("the root is a branch"),
        }
    }

    /// Takes the piece with this digest from the local data at the path. Splits larger pieces on
    /// the way.
    ///
    /// A piece with another digest stays, because parts of it may be useful.
    fn take_local(&mut self, path: &Path, digest: Digest) -> Option<Piece> {
        loop {
            let near = self.local.range::<Path, _>(..=path).next_back();
            let (near, local) = near.filter(|(near, _)| near.is_prefix_of(path)).unzip();
            match (near, local) {
                (Some(near), Some(local)) if near == path => {
                    if local.digest == digest {
                        return self.local.remove(path).map(|local| local.piece);
                    }
                    return self.take_moved_leaf(path, digest);
                }
                (Some(near), Some(LocalPiece { piece: Piece::Whole(_), .. })) => {
                    let near = near.clone();
                    self.split_local(&near);
                }
                _ => return self.take_moved_leaf(path, digest),
            }
        }
    }

    /// Finds a leaf that moved up or down because neighbouring keys changed.
    fn take_moved_leaf(&mut self, path: &Path, digest: Digest) -> Option<Piece> {
        if let Some(LocalPiece { piece: Piece::Whole(Node::Branch(branch)), .. }) =
            self.local.get(path)
        {
            let is_match = |slot: &&Slot| slot.node.is_leaf() && slot.known_digest() == digest;
            return branch.slots.iter().find(is_match).map(|slot| Piece::Whole(slot.node.clone()));
        }
        let is_match = |local: &LocalPiece| {
            local.digest == digest && matches!(&local.piece, Piece::Whole(node) if node.is_leaf())
        };
        let found =
            self.local_pieces_below(path).take(MAX_SLOTS).find(|(_, local)| is_match(local));
        let leaf = found.map(|(path, _)| path.clone())?;
        self.local.remove(&leaf).map(|local| local.piece)
    }

    /// Splits a piece that is not needed as a whole. Its parts may be useful.
    fn split_local(&mut self, path: &Path) {
        match self.local.remove(path) {
            Some(LocalPiece { piece: Piece::Whole(Node::Branch(branch)), .. }) => {
                self.add_local_slots(path, &branch);
            }
            Some(LocalPiece { piece: Piece::Whole(Node::Leaf(leaf)), digest }) => {
                let piece = Piece::Whole(Node::Leaf(leaf.clone()));
                self.local.insert(Path::to_key(&leaf.key), LocalPiece { digest, piece });
            }
            Some(LocalPiece { piece: Piece::BranchHead(..), .. }) | None => {}
        }
    }

    fn add_local_slots(&mut self, path: &Path, branch: &Branch) {
        for (step, slot) in branch.steps.zip(&branch.slots) {
            let piece = Piece::Whole(slot.node.clone());
            let local = LocalPiece { digest: slot.known_digest(), piece };
            self.local.insert(path.below(&branch.prefix, step), local);
        }
    }
}

/// The result of adding an item.
enum Added {
    /// An open branch. The items of its slots follow.
    Open,
    /// A complete subtree. The items below it are not needed.
    Whole,
}

/// Refuses a part that does not show the subtree with this digest.
fn verify(path: &Path, part: &Part, digest: Digest) -> Result<Digests, PartError> {
    require_content(path, part)?;
    let digests = outline::digests_and_values(&part.items)?;
    if digests.of_items.first() == Some(&digest) {
        Ok(digests)
    } else {
        Err(PartError::WrongDigest)
    }
}

/// Refuses parts with an invalid shape or without content.
fn require_content(path: &Path, part: &Part) -> Result<(), PartError> {
    if let Some(Item::Hidden(_)) = part.items.first() {
        return Err(PartError::WithoutContent);
    }
    outline::walk(&part.items, path.clone(), |_, item| match item {
        Item::LeafDigest { .. } => Err(PartError::WithoutValue),
        Item::Hidden(_) | Item::Leaf { .. } | Item::Branch { .. } => Ok(()),
    })
}

impl BranchHead {
    fn into_branch(self, slots: Vec<Slot>) -> Arc<Branch> {
        let BranchHead { changed, prefix, steps } = self;
        Arc::new(Branch::new(changed, prefix, steps, slots))
    }
}

impl OpenBranch {
    /// The slot for a path below this branch.
    fn slot_mut(&mut self, path: &Path, own_depth: usize) -> &mut (Digest, Option<Node>) {
        let step = path
            .step(own_depth + self.head.prefix.len())
            .expect("the path of a slot is longer than that of its branch");
        &mut self.slots[self.head.steps.rank(step)]
    }

    /// The branch, after all slots are complete.
    fn into_node(self) -> Node {
        let slots = self
            .slots
            .into_iter()
            .map(|(digest, node)| Slot::with_digest(node.expect("all slots are complete"), digest));
        Node::Branch(self.head.into_branch(slots.collect()))
    }

    /// Adds the branch and its complete slots to the reusable data.
    fn save(self, path: Path, local: &mut BTreeMap<Path, LocalPiece>) {
        let mut digests = Vec::with_capacity(self.slots.len());
        for (step, (digest, node)) in self.head.steps.zip(self.slots) {
            digests.push(digest);
            if let Some(node) = node {
                let below = path.below(&self.head.prefix, step);
                clear_region(&below, local);
                local.insert(below, LocalPiece { digest, piece: Piece::Whole(node) });
            }
        }
        local.insert(
            path,
            LocalPiece { digest: self.digest, piece: Piece::BranchHead(self.head, digests) },
        );
    }
}

/// Removes all pieces in the region of the path, because a complete one replaces them.
fn clear_region(path: &Path, local: &mut BTreeMap<Path, LocalPiece>) {
    loop {
        let mut region = local.range::<Path, _>((Bound::Included(path), Bound::Unbounded));
        match region.next() {
            Some((other, _)) if path.is_prefix_of(other) => {
                let other = other.clone();
                local.remove(&other);
            }
            _ => return,
        }
    }
}
