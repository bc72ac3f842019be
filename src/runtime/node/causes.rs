//! Names and descriptions of causes, for metrics and the status.
//!
//! The names are part of the interface: dashboards and alerts use them.

use quorate_message::Reject;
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
pub(super) fn describe_reject(reject: Reject) -> (RejectKind, &'static str) {
    use RejectKind::{Hostile, Normal};
    match reject {
        Reject::Malformed => (Hostile, "malformed"),
        Reject::UnknownAuthor => (Hostile, "unknown_author"),
        Reject::BadSignature => (Hostile, "bad_signature"),
        Reject::WrongRole => (Hostile, "wrong_role"),
        Reject::OutOfRange => (Hostile, "out_of_range"),
        Reject::TooLarge => (Hostile, "too_large"),
        Reject::WrongDigest => (Hostile, "wrong_digest"),
        Reject::RepeatedItem => (Hostile, "repeated_request"),
        Reject::BadCertificate => (Hostile, "bad_certificate"),
        Reject::BadViewChange => (Hostile, "bad_view_change"),
        Reject::BadNewView => (Hostile, "bad_new_view"),
        Reject::NoConflict => (Hostile, "false_evidence"),
        Reject::BadEpochProof => (Hostile, "bad_link"),
        Reject::ContradictsClusterFile => (Hostile, "contradicts_cluster_file"),
        Reject::NotFromAuthor => (Hostile, "not_from_author"),
        Reject::Conflict => (Hostile, "conflict"),
        Reject::NotChosen => (Hostile, "not_chosen"),
        Reject::ForgedRequest => (Hostile, "forged_request"),
        Reject::WrongPart => (Hostile, "wrong_state_part"),
        // A restarted primary may fetch a proposal that it signed before and has forgotten.
        Reject::FromSelf => (Normal, "from_self"),
        Reject::NotAMember => (Normal, "not_a_member"),
        Reject::OldView => (Normal, "old_view"),
        Reject::FutureView => (Normal, "future_view"),
        Reject::ChangingViews => (Normal, "changing_views"),
        Reject::BelowWindow => (Normal, "below_window"),
        Reject::AboveWindow => (Normal, "above_window"),
        Reject::Duplicate => (Normal, "duplicate"),
        // The clocks of correct replicas may differ by more than the tolerance.
        Reject::BadTime => (Normal, "bad_time"),
        Reject::EmptyBatchTooSoon => (Normal, "empty_batch_too_soon"),
        Reject::OtherEpoch => (Normal, "other_epoch"),
        Reject::WrongNextKey => (Normal, "wrong_next_key"),
        Reject::WrongTimer => (Normal, "wrong_timer"),
        Reject::Unrequested => (Normal, "unrequested"),
        Reject::NotHere => (Normal, "not_available"),
        Reject::NotReady => (Normal, "not_ready"),
        Reject::UnknownClient => (Normal, "unknown_client"),
        Reject::Acknowledged => (Normal, "acknowledged"),
        Reject::WrongNonce => (Normal, "wrong_nonce"),
        Reject::OldCertificate => (Normal, "old_certificate"),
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
            ("primary_unavailable", "the primary is down or far behind")
        }
        ViewChangeReason::ProvenFaulty => {
            ("faulty_primary", "there is evidence against the primary")
        }
    }
}
