//! The events that the event loop handles.

use quorate_core::types::Principal;
use quorate_message::{ReceivedMessage, UnverifiedMessage};
use quorate_replica::{Input, Remote};
use quorate_storage::StorageError;

pub(crate) enum Event {
    /// A message whose signatures are not checked yet.
    Unverified(Remote, UnverifiedMessage),
    Input(Input),
    /// A checkpoint's state was not written.
    SaveFailed(StorageError),
}

pub(crate) fn input_of(from: Remote, message: ReceivedMessage) -> Input {
    match (from, message) {
        (Remote::Replica(from), ReceivedMessage::Peer(epoch, message)) => {
            Input::Peer { from, epoch, message }
        }
        (Remote::Client(from), ReceivedMessage::Client(message)) => Input::Client { from, message },
        (Remote::Replica(_), ReceivedMessage::Client(_))
        | (Remote::Client(_), ReceivedMessage::Peer(..)) => {
            unreachable!("connections decode messages by the kind of their sender")
        }
    }
}

/// The replica or client that pays for the work of a connection.
pub(crate) fn principal_of(remote: Remote) -> Principal {
    match remote {
        Remote::Replica(id) => Principal::Replica(id),
        Remote::Client(process) => Principal::Client(process.client),
    }
}
