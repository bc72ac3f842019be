//! Names and descriptions of causes, for metrics and the status.
//!
//! The names are part of the interface: dashboards and alerts use them.

use quorate_message::DropReason;
use quorate_replica::ViewChangeReason;

/// Whether correct replicas and clients also cause a rejection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RejectKind {
    /// The message was late, early, repeated or no longer needed. That happens in every cluster.
    Normal,
    /// No correct replica or client of this version sends such a message.
    Hostile,
}

impl RejectKind {
    /// Value of the label `kind`.
    pub(super) fn name(self) -> &'static str {
        match self {
            RejectKind::Normal => "normal",
            RejectKind::Hostile => "hostile",
        }
    }
}

/// The kind of a rejection, and its value of the label `cause`.
pub(super) fn describe_reject(reject: DropReason) -> (RejectKind, &'static str) {
    use RejectKind::{Hostile, Normal};
    match reject {
        DropReason::Malformed => (Hostile, "malformed"),
        DropReason::UnknownAuthor => (Hostile, "unknown_author"),
        DropReason::BadSignature => (Hostile, "bad_signature"),
        DropReason::WrongRole => (Hostile, "wrong_role"),
        DropReason::OutOfRange => (Hostile, "out_of_range"),
        DropReason::TooLarge => (Hostile, "too_large"),
        DropReason::WrongDigest => (Hostile, "wrong_digest"),
        DropReason::RepeatedItem => (Hostile, "repeated_request"),
        DropReason::BadCertificate => (Hostile, "bad_certificate"),
        DropReason::BadViewChange => (Hostile, "bad_view_change"),
        DropReason::BadNewView => (Hostile, "bad_new_view"),
        DropReason::NoConflict => (Hostile, "false_evidence"),
        DropReason::BadEpochProof => (Hostile, "bad_link"),
        DropReason::ContradictsClusterFile => (Hostile, "contradicts_cluster_file"),
        DropReason::NotFromAuthor => (Hostile, "not_from_author"),
        DropReason::Conflict => (Hostile, "conflict"),
        DropReason::NotChosen => (Hostile, "not_chosen"),
        DropReason::ForgedRequest => (Hostile, "forged_request"),
        DropReason::WrongPart => (Hostile, "wrong_state_part"),
        // A restarted primary may fetch a proposal that it signed before and has forgotten.
        DropReason::FromSelf => (Normal, "from_self"),
        DropReason::NotAMember => (Normal, "not_a_member"),
        DropReason::OldView => (Normal, "old_view"),
        DropReason::FutureView => (Normal, "future_view"),
        DropReason::ChangingViews => (Normal, "changing_views"),
        DropReason::BelowWindow => (Normal, "below_window"),
        DropReason::AboveWindow => (Normal, "above_window"),
        DropReason::Duplicate => (Normal, "duplicate"),
        // The clocks of correct replicas may differ by more than the tolerance.
        DropReason::BadTime => (Normal, "bad_time"),
        DropReason::EmptyBatchTooSoon => (Normal, "empty_batch_too_soon"),
        DropReason::OtherEpoch => (Normal, "other_epoch"),
        DropReason::WrongNextKey => (Normal, "wrong_next_key"),
        DropReason::WrongTimer => (Normal, "wrong_timer"),
        DropReason::Unrequested => (Normal, "unrequested"),
        DropReason::NotHere => (Normal, "not_available"),
        DropReason::NotReady => (Normal, "not_ready"),
        DropReason::UnknownClient => (Normal, "unknown_client"),
        DropReason::Acknowledged => (Normal, "acknowledged"),
        DropReason::WrongNonce => (Normal, "wrong_nonce"),
        DropReason::OldCertificate => (Normal, "old_certificate"),
    }
}

/// Why a replica complained: the value of the label `cause`, and the reason in words.
pub(super) fn describe_view_change(reason: ViewChangeReason) -> (&'static str, &'static str) {
    match reason {
        ViewChangeReason::Silence => {
            ("silence", "the primary was silent for the view-change timeout")
        }
        ViewChangeReason::Deadline => ("deadline", "the primary has missed the deadline"),
        ViewChangeReason::Joined => ("joined", "enough other replicas have complained"),
        ViewChangeReason::EndOfTerm => ("end_of_term", "the primary's term is over"),
        ViewChangeReason::Stopping => ("stopping", "the replica is the primary, and stops"),
        ViewChangeReason::CannotPropose => (
            "cannot_propose",
            "the replica is the primary, and may have forgotten a proposal in a crash",
        ),
        ViewChangeReason::PrimaryResigned => ("primary_resigned", "the primary has resigned"),
        ViewChangeReason::PrimaryUnavailable => {
            ("primary_unavailable", "the primary is down or does not vote")
        }
        ViewChangeReason::ProvenFaulty => {
            ("faulty_primary", "there is evidence against the primary")
        }
    }
}
