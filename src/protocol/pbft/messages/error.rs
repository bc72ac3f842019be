//! Why a message does not count.

/// Why a message does not count. Such a message has no effect, unless it is a
/// [`Conflict`](MessageError::Conflict), which may be reported as evidence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant is described by its message")]
pub enum MessageError {
    // The checks find the following faults in the message itself.
    #[error("the author is not a member of the epoch")]
    UnknownAuthor,
    #[error("the signature is invalid")]
    BadSignature,
    #[error("the signer does not have the required role in that view")]
    WrongRole,
    #[error("a number or view is outside its valid range, such as the sequence number 0")]
    OutOfRange,
    #[error("the message has more parts than the limits allow")]
    TooLarge,
    #[error("the certificate's members are too few, too many, repeated or unordered")]
    BadCertificate,
    #[error("the parts of the view-change are inconsistent")]
    BadViewChange,
    #[error("the new-view does not follow from its view-changes")]
    BadNewView,
    #[error("the two bodies of the evidence do not conflict")]
    NoConflict,
    #[error(
        "the message goes beyond the proven end of the epoch, or certifies another final state"
    )]
    ContradictsProvenEnd,

    // An `Agreement` finds the following ones, because that takes its state.
    #[error("the message names this replica as its author")]
    FromSelf,
    #[error("the message belongs to a view that has ended")]
    OldView,
    #[error("this replica has not entered the view yet")]
    FutureView,
    #[error("this replica is changing views and does not vote in this view")]
    ChangingViews,
    #[error("the sequence number is at or below the stable checkpoint")]
    BelowWindow,
    #[error("the sequence number is above the window")]
    AboveWindow,
    #[error("the message was counted before")]
    Duplicate,
    #[error("the author signed a conflicting message before")]
    Conflict,
    #[error("the new-view message chose another batch for this sequence number")]
    NotChosen,
}
