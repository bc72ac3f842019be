//! Reasons for rejecting a message. The metric `quorate_rejected_messages_total` counts them by
//! cause.

/// Why a message was rejected. A rejected message has no other effect than this count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Reject {
    // Found by the verifier, without state.
    /// The bytes are not the canonical encoding of a message.
    Malformed,
    /// The author is not listed in the genesis.
    UnknownAuthor,
    /// The signature is invalid.
    BadSignature,
    /// The signer does not have the required role in that view.
    WrongRole,
    /// The number or view is too high or zero.
    OutOfRange,
    /// More items, operations or bytes than the genesis allows.
    TooLarge,
    /// The batch does not match the digest.
    WrongDigest,
    /// The batch contains an item twice.
    RepeatedItem,
    /// The certificate's members are too few, too many, repeated or unordered.
    BadCertificate,
    /// The parts of the view-change are inconsistent.
    BadViewChange,
    /// The new-view does not follow from its view-changes.
    BadNewView,
    /// The two bodies of the evidence do not conflict.
    NoConflict,
    /// The epoch proof does not prove the configuration of the next epoch.
    BadEpochProof,
    /// The cluster file proves that the epoch ended before this number, or with another state.
    ContradictsClusterFile,

    // Found by the replica, with its state.
    /// The sender is not the author, and the message must come directly.
    NotFromAuthor,
    /// The message names this replica as its author.
    FromSelf,
    /// The sender is not a member, and only members may send such a message.
    NotAMember,
    /// The view is over.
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
    /// The new-view chose another batch for this number.
    NotChosen,
    /// A request in the batch is not signed by its client.
    ForgedRequest,
    /// The proposed time is too far from this replica's clock, and too few replicas accepted it.
    BadTime,
    /// The primary sends empty batches faster than allowed.
    EmptyBatchTooSoon,
    /// The message belongs to another epoch.
    OtherEpoch,
    /// The announced voting key is not for the next epoch, or replaces another key than the listed
    /// one.
    WrongNextKey,
    /// The reported timers do not run, or the replica has reported them already.
    WrongTimer,
    /// This replica did not ask for that.
    Unrequested,
    /// The part of the state does not match the certificate.
    WrongPart,
    /// This replica does not have the requested data.
    NotHere,
    /// This replica cannot answer yet: it is starting, recovering or behind.
    NotReady,
    /// The client is not listed.
    UnknownClient,
    /// The request is already executed, acknowledged or expired.
    Acknowledged,
    /// The nonce is not that of a pending query.
    WrongNonce,
    /// The certificate is not newer than the known one.
    OldCertificate,
}
