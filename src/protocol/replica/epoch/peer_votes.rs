//! The latest votes of each peer. We show them to that peer when it starts, so that it notices if
//! its disk has lost any (ST-4, ST-5).

use super::Epochs;
use crate::Effects;
use crate::core::Core;
use crate::deferred::DeferredAnswer;
use quorate_core::types::{Nonce, ReplicaId, View};
use quorate_core::wire;
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{
    PeerMessage, Signed, SignedVote, StartAnswer, Verified, Vote, VoteId, VoteKind,
};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct PeerVotes {
    by_peer: BTreeMap<ReplicaId, LatestVotes>,
}

/// The latest vote of each kind from one peer. The votes are in an `Arc` because they may be large.
#[derive(Clone, Default)]
struct LatestVotes(BTreeMap<VoteKind, Arc<SignedVote>>);

impl LatestVotes {
    /// Returns those of a peer's votes that we show it after its restart, so that it can check
    /// whether its disk has lost any. `entered` is the last view that we have entered.
    ///
    /// We leave out a large vote of an earlier view, such as a new-view, if the peer has signed a
    /// commit since. A disk that has lost the large vote has also lost the later commit, so showing
    /// the commit is enough (TR-8). Otherwise each former primary would get its old new-view from
    /// all peers at once, which takes seconds on a slow link.
    fn worth_showing(&self, entered: View) -> Vec<SignedVote> {
        let committed_in = self.0.get(&VoteKind::Commit).map(|commit| commit.id().view);
        let is_outdated = |view: View| view < entered && committed_in >= Some(view);
        let is_worth_showing =
            |vote: &&SignedVote| wire::size(*vote) <= SMALL_BYTES || !is_outdated(vote.id().view);
        self.0.values().map(Arc::as_ref).filter(is_worth_showing).cloned().collect()
    }
}

impl Epochs {
    /// Keeps one vote of each kind for each signer, to show it if that replica restarts (ST-5).
    pub(crate) fn keep_peer_vote<T: Vote>(&mut self, vote: &Verified<Signed<T>>)
    where
        Signed<T>: Into<SignedVote>,
    {
        let LatestVotes(latest) = self.peer_votes.by_peer.entry(vote.body.by()).or_default();
        let id = vote.body.id();

        // We keep the vote with the highest sequence number. The signer compares it with its log
        // after a restart, and log compaction deletes that vote last. It is not necessarily the
        // most recently signed vote, since a new view votes on lower sequence numbers again.
        let position = |id: VoteId| (id.seq, id.view);
        if latest.get(&id.kind).is_none_or(|latest| position(latest.id()) < position(id)) {
            latest.insert(id.kind, Arc::new(Signed::clone(vote).into()));
        }
    }

    /// Answers the query that a peer sends before it begins to vote, with that peer's latest signatures
    /// and our highest certificates. Even replicas that may not vote answer it.
    pub(crate) fn answer_start_query(
        &self,
        from: ReplicaId,
        nonce: Nonce,
        core: &Core,
        out: &mut Effects,
    ) {
        let latest = self.peer_votes.by_peer.get(&from).cloned().unwrap_or_default();
        let highest = core.agreement.highest_open_prepared().cloned();
        let stable = core.agreement.stable_certificate().cloned();
        let view = core.views().last_entered();
        out.defer_answer(DeferredAnswer::to_replica(from, core.epoch.number(), move || {
            vec![PeerMessage::StartAnswer(Box::new(StartAnswer {
                nonce,
                view,
                highest: highest.map(Verified::into_inner),
                stable: stable.map(Verified::into_inner),
                held: latest.worth_showing(view).into(),
            }))]
        }));
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for PeerVotes {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => PeerVotes {
                counted: by_peer;
            });
            inspection.one_per_replica("peers with votes", by_peer.len());
            for LatestVotes(by_kind) in by_peer.values() {
                inspection.at_most("latest votes of a peer", by_kind.len(), 6);
            }
        }
    }
}
