//! Why a message does not count.

/// Why a message does not count. Such a message has no effect, unless it is a
/// [`Conflict`](MessageError::Conflict).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageError {
    // The checks find the following faults in the message itself.
    /// The author is not a member of the epoch.
    UnknownAuthor,
    /// The signature is invalid.
    BadSignature,
    /// The signer does not have the required role in that view.
    WrongRole,
    /// A number or view is outside its valid range, such as the sequence number 0.
    OutOfRange,
    /// The message has more parts than the limits allow.
    TooLarge,
    /// The certificate's members are too few, too many, repeated or unordered.
    BadCertificate,
    /// The parts of the view-change are inconsistent.
    BadViewChange,
    /// The new-view does not follow from its view-changes.
    BadNewView,
    /// The two bodies of the evidence do not conflict.
    NoConflict,
    /// The message has a sequence number beyond the proven end of the epoch, or certifies another
    /// final state.
    ContradictsProvenEnd,

    // An `Agreement` finds the following ones, because that takes its state.
    /// The message names this replica as its author.
    FromSelf,
    /// The message belongs to a view that has ended.
    OldView,
    /// This replica has not entered the view yet.
    FutureView,
    /// This replica is changing views and does not vote in this view.
    ChangingViews,
    /// The sequence number is at or below the stable checkpoint.
    BelowWindow,
    /// The sequence number is above the window.
    AboveWindow,
    /// The message was counted before.
    Duplicate,
    /// The author signed a conflicting message before. Both are kept as evidence.
    Conflict,
    /// The new-view message chose another batch for this sequence number.
    NotChosen,
}
