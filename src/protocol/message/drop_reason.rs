//! Reasons for rejecting a message. The metric `quorate_rejected_messages_total` counts them by
//! cause.

use quorate_pbft::MessageError;

/// Why a message was rejected. A rejected message is counted in the metric, and has no other
/// effect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DropReason {
    // The verifier detects the following faults, for which it needs only the message.
    /// The bytes are not the canonical encoding of a message.
    Malformed,
    /// The author is not a member of the epoch.
    UnknownAuthor,
    /// The signature is invalid.
    BadSignature,
    /// The signer does not have the required role in that view.
    WrongRole,
    /// A number or view is outside its valid range, such as the sequence number 0.
    OutOfRange,
    /// The message has more items, operations or bytes than the limits allow.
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
    /// The message contradicts the end of the epoch that our cluster file proves: it has a sequence
    /// number beyond that end, or certifies another final state.
    ContradictsClusterFile,

    // The replica detects the following faults, because that takes its state.
    /// The message was forwarded, but this kind of message is accepted only from its author.
    NotFromAuthor,
    /// The message names this replica as its author.
    FromSelf,
    /// The sender is not a member, and only members may send such a message.
    NotAMember,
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
    /// A request in the batch is not signed by its client.
    ForgedRequest,
    /// The timestamp of the proposed batch is too far from this replica's clock, and too few other
    /// replicas have accepted the batch to vouch for it.
    BadTime,
    /// The primary sends empty batches faster than allowed.
    EmptyBatchTooSoon,
    /// The message belongs to another epoch.
    OtherEpoch,
    /// The announced voting key is not for the next epoch, or the key that it claims to replace is
    /// not the one that the state lists.
    WrongNextKey,
    /// The timers in a timer report are not running, or the sender has reported them already.
    WrongTimer,
    /// The message is a response that this replica did not ask for.
    Unrequested,
    /// The part of the state does not match the certificate.
    WrongPart,
    /// This replica does not have the requested data.
    NotHere,
    /// This replica cannot answer yet: it is starting, recovering or behind.
    NotReady,
    /// The client is not registered with the cluster.
    UnknownClient,
    /// The request is already executed, acknowledged or expired.
    Acknowledged,
    /// The nonce is not that of a pending query.
    WrongNonce,
    /// The certificate is not newer than the known one.
    OldCertificate,
}

impl From<MessageError> for DropReason {
    fn from(error: MessageError) -> DropReason {
        match error {
            MessageError::UnknownAuthor => DropReason::UnknownAuthor,
            MessageError::BadSignature => DropReason::BadSignature,
            MessageError::WrongRole => DropReason::WrongRole,
            MessageError::OutOfRange => DropReason::OutOfRange,
            MessageError::TooLarge => DropReason::TooLarge,
            MessageError::BadCertificate => DropReason::BadCertificate,
            MessageError::BadViewChange => DropReason::BadViewChange,
            MessageError::BadNewView => DropReason::BadNewView,
            MessageError::NoConflict => DropReason::NoConflict,
            MessageError::ContradictsProvenEnd => DropReason::ContradictsClusterFile,
            MessageError::FromSelf => DropReason::FromSelf,
            MessageError::OldView => DropReason::OldView,
            MessageError::FutureView => DropReason::FutureView,
            MessageError::ChangingViews => DropReason::ChangingViews,
            MessageError::BelowWindow => DropReason::BelowWindow,
            MessageError::AboveWindow => DropReason::AboveWindow,
            MessageError::Duplicate => DropReason::Duplicate,
            MessageError::Conflict => DropReason::Conflict,
            MessageError::NotChosen => DropReason::NotChosen,
        }
    }
}
