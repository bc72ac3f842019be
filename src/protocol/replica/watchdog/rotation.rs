//! Which primaries a backup passes over, without waiting for a timeout (VC-21).
//!
//! The faulty replicas can end a view as soon as one correct replica has complained about it. So
//! a backup must pass over a primary only for a fact that they cannot bring about for a correct
//! one. In particular, it is no reason that the primary lags, because its predecessor can arrange
//! that. Two faulty replicas could then hand the role to each other for ever.

use crate::ViewChangeReason;

/// What a backup knows about the primary of its view.
pub(super) struct PrimaryFacts {
    /// The primary has signed conflicting messages.
    pub(super) is_accused: bool,
    /// The primary has complained about its own view.
    pub(super) has_resigned: bool,
    /// The primary's connection has closed.
    pub(super) is_disconnected: bool,
    /// We still wait for the new-view, and no recent status has shown that the primary may vote.
    pub(super) is_absent: bool,
}

impl PrimaryFacts {
    /// Returns why there is no point in waiting for this primary.
    pub(super) fn reason_to_pass_over(&self) -> Option<ViewChangeReason> {
        if self.is_accused {
            Some(ViewChangeReason::ProvenFaulty)
        } else if self.has_resigned {
            Some(ViewChangeReason::PrimaryResigned)
        } else if self.is_disconnected || self.is_absent {
            Some(ViewChangeReason::PrimaryUnavailable)
        } else {
            None
        }
    }
}
