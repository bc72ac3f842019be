//! The kinds of votes. A vote is a signed message that a correct replica never contradicts by
//! signing a conflicting one.
//!
//! The table at the end of this file declares each kind once. Its order is part of the encodings of
//! [`SignedVote`] and [`Evidence`].

use super::checks::{Rules, ensure};
use super::{
    Checkable, Checkpoint, Commit, EpochContext, MessageError, NewView, PrePrepare, Prepare,
    Signable, Signed, Verified, ViewChange,
};
use bincode::{Decode, Encode};
use quorate_core::crypto::{Check, Tag};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire;

/// Identifies a vote. A correct replica signs at most one body for each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct VoteId {
    /// The kind of the vote.
    pub kind: VoteKind,
    /// The view of the vote; 0 for a checkpoint.
    pub view: View,
    /// The sequence number voted on; 0 for a view-change or new-view.
    pub seq: Seq,
}

/// The body of a vote.
pub trait Vote: Signable + PartialEq {
    /// Identifies the vote among those of its author.
    fn id(&self) -> VoteId;

    /// The digest voted for. For a view-change or new-view, this is the digest of the whole body.
    fn digest(&self) -> Digest;

    /// The replica that voted.
    fn by(&self) -> ReplicaId;

    /// Whether both votes have the same author and id, but different content (EV-1).
    fn conflicts_with(&self, other: &Self) -> bool {
        self.by() == other.by() && self.id() == other.id() && self != other
    }
}

macro_rules! vote_kinds {
    ($($kind:ident($stored:ty), $tag:literal: |$body:ident| $view:expr, $seq:expr, $digest:expr;)*) => {
        /// The kind of a vote.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum VoteKind {$(
            #[doc = concat!("A [`", stringify!($kind), "`].")]
            $kind,
        )*}

        /// A signed vote of any kind.
        #[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
        pub enum SignedVote {$(
            #[doc = concat!("A signed [`", stringify!($kind), "`].")]
            $kind(Signed<$kind>),
        )*}

        /// Two conflicting signed votes of one replica (EV-1).
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
        pub enum Evidence {$(
            #[doc = concat!("Two different [`", stringify!($kind), "`]s with the same [`VoteId`].")]
            $kind($stored, $stored),
        )*}

        impl SignedVote {
            /// Identifies the vote among those of its author.
            pub fn id(&self) -> VoteId {
                match self { $(SignedVote::$kind(vote) => vote.body.id(),)* }
            }

            /// The digest voted for.
            pub fn digest(&self) -> Digest {
                match self { $(SignedVote::$kind(vote) => vote.body.digest(),)* }
            }

            /// The replica that voted.
            pub fn by(&self) -> ReplicaId {
                match self { $(SignedVote::$kind(vote) => vote.body.by,)* }
            }
        }

        impl Checkable for SignedVote {
            type Context = EpochContext;
            type Error = MessageError;

            fn check(
                &self,
                epoch: &EpochContext,
                signatures: &mut Vec<Check>,
            ) -> Result<(), MessageError> {
                match self { $(SignedVote::$kind(vote) => vote.check(epoch, signatures),)* }
            }
        }

        impl Evidence {
            /// The authors of the two votes. They are equal in valid evidence.
            pub fn authors(&self) -> (ReplicaId, ReplicaId) {
                match self { $(Evidence::$kind(a, b) => (a.body.by, b.body.by),)* }
            }

            /// Whether the votes conflict; see [`Vote::conflicts_with`].
            pub fn is_conflict(&self) -> bool {
                match self { $(Evidence::$kind(a, b) => a.body.conflicts_with(&b.body),)* }
            }

            /// The replica that the evidence proves faulty, if it is valid.
            pub fn accused(&self) -> ReplicaId {
                self.authors().0
            }
        }

        impl Checkable for Evidence {
            type Context = EpochContext;
            type Error = MessageError;

            /// The rules for votes are not checked, because two conflicting votes prove a fault
            /// even if they are otherwise invalid.
            fn check(
                &self,
                epoch: &EpochContext,
                signatures: &mut Vec<Check>,
            ) -> Result<(), MessageError> {
                ensure(self.is_conflict(), MessageError::NoConflict)?;
                match self {$(
                    Evidence::$kind(a, b) => {
                        signatures.push(epoch.signature_of(a)?);
                        signatures.push(epoch.signature_of(b)?);
                    }
                )*}
                Ok(())
            }
        }

        $(
            impl Signable for $kind {
                const TAG: Tag = *$tag;

                type Context = EpochContext;
                type Error = MessageError;

                fn check(
                    vote: &Signed<$kind>,
                    epoch: &EpochContext,
                    signatures: &mut Vec<Check>,
                ) -> Result<(), MessageError> {
                    vote.body.rules(epoch, signatures)?;
                    signatures.push(epoch.signature_of(vote)?);
                    Ok(())
                }
            }

            impl Vote for $kind {
                fn id(&self) -> VoteId {
                    let $body = self;
                    VoteId { kind: VoteKind::$kind, view: $view, seq: $seq }
                }

                fn digest(&self) -> Digest {
                    let $body = self;
                    $digest
                }

                fn by(&self) -> ReplicaId {
                    self.by
                }
            }

            impl From<Signed<$kind>> for SignedVote {
                fn from(vote: Signed<$kind>) -> SignedVote {
                    SignedVote::$kind(vote)
                }
            }

            impl Verified<Signed<$kind>> {
                /// Evidence against the author, if this vote conflicts with an earlier one.
                pub fn conflict(&self, earlier: &Self) -> Option<Verified<Evidence>> {
                    let copy = |vote: &Self| <$stored>::from(Signed::clone(vote));
                    let evidence = || Verified(Evidence::$kind(copy(earlier), copy(self)));
                    self.body.conflicts_with(&earlier.body).then(evidence)
                }
            }
        )*
    };
}

// Each row gives a kind of vote, the type in which `Evidence` stores it, its domain tag, and
// expressions for its view, sequence number and digest.
vote_kinds! {
    PrePrepare(Signed<PrePrepare>), b"quorate1 propose":
        |body| body.view, body.seq, body.digest;
    Prepare(Signed<Prepare>), b"quorate1 prepare":
        |body| body.view, body.seq, body.digest;
    Commit(Signed<Commit>), b"quorate1 commit_":
        |body| body.view, body.seq, body.digest;
    Checkpoint(Signed<Checkpoint>), b"quorate1 checkpt":
        |body| View::FIRST, body.seq, body.digest;
    ViewChange(Box<Signed<ViewChange>>), b"quorate1 viewchg":
        |body| body.view, Seq::GENESIS, Digest::of(&wire::encode(body));
    NewView(Box<Signed<NewView>>), b"quorate1 newview":
        |body| body.view, Seq::GENESIS, Digest::of(&wire::encode(body));
}
