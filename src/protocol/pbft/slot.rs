//! A slot: the proposal and the votes for one sequence number in the current view.
//!
//! Whether the slot is prepared or committed is computed from these, never stored.

use super::tally::Tally;
use crate::{
    Commit, CommitCertificate, PrePrepare, Prepare, PreparedCertificate, Signed, Verified,
};
use quorate_core::types::{Committee, Digest, Seq, View};

/// The proposal and the votes for one sequence number in the current view.
#[derive(Clone, Default, Debug)]
#[cfg_attr(test, derive(Hash))]
pub struct Slot {
    pub(crate) proposal: Option<Verified<Signed<PrePrepare>>>,
    pub(crate) prepares: Tally<Prepare>,
    pub(crate) commits: Tally<Commit>,
}

impl Slot {
    /// The accepted proposal.
    pub fn proposal(&self) -> Option<&Verified<Signed<PrePrepare>>> {
        self.proposal.as_ref()
    }

    /// The prepares for any digest, this replica's included.
    pub fn prepares(&self) -> &Tally<Prepare> {
        &self.prepares
    }

    /// The commits for any digest, this replica's included.
    pub fn commits(&self) -> &Tally<Commit> {
        &self.commits
    }

    /// The digest of the accepted proposal.
    pub fn digest(&self) -> Option<Digest> {
        self.proposal.as_ref().map(|proposal| proposal.body.digest)
    }

    /// Whether a quorum has voted for the accepted proposal: the primary by its pre-prepare, and
    /// the others by their prepares (MS-3).
    pub fn is_prepared(&self, committee: Committee) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| {
            let primary = proposal.body.by;
            let prepares = self.prepares.matching(proposal.body.digest);
            prepares.filter(|vote| vote.body.by != primary).count() >= committee.quorum() - 1
        })
    }

    /// The prepared certificate, if the slot is prepared.
    pub(crate) fn prepared(&self, committee: Committee) -> Option<Verified<PreparedCertificate>> {
        let proposal = self.proposal.as_ref()?;
        let matching = self.prepares.matching(proposal.body.digest);
        PreparedCertificate::new(committee, proposal, matching)
    }

    /// The commit certificate, if a quorum of commits match. The commits need not match the
    /// proposal in this slot, because a faulty primary might have sent us a different batch than it
    /// sent the others.
    pub(crate) fn committed(
        &self,
        committee: Committee,
        view: View,
        seq: Seq,
    ) -> Option<Verified<CommitCertificate>> {
        if self.commits.held() < committee.quorum() {
            return None;
        }
        self.commits.digests().find_map(|digest| {
            let matching = self.commits.matching(digest);
            CommitCertificate::new(committee, view, seq, digest, matching)
        })
    }
}

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Slot {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Slot {
                nested: prepares, commits;
                single: proposal;
            });
        }
    }
}
