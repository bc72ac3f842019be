//! Checks that a server keeps the order of each client's connection (TR-2).

use bytes::Bytes;
use quorate_core::types::ClientProcess;
use quorate_core::wire;
use quorate_message::{ClientMessage, Signed, VerifiedClientMessage};
use std::collections::{BTreeMap, VecDeque};

/// The frames of each process that have arrived after the last one that the replica has got.
#[derive(Default)]
pub(super) struct Arrivals(BTreeMap<ClientProcess, VecDeque<Bytes>>);

impl Arrivals {
    pub(super) fn note(&mut self, from: ClientProcess, frame: Bytes) {
        self.0.entry(from).or_default().push_back(frame);
    }

    /// Notes an input of the replica. Returns false if a later message has overtaken it. The server
    /// may drop messages.
    pub(super) fn take(&mut self, from: ClientProcess, message: &VerifiedClientMessage) -> bool {
        let frame = wire::encode(&match message {
            VerifiedClientMessage::Request(request) => {
                ClientMessage::Request(Signed::clone(request))
            }
            VerifiedClientMessage::Marker(sent, session) => ClientMessage::Marker(*sent, *session),
            VerifiedClientMessage::Read(number, read) => ClientMessage::Read(*number, read.clone()),
            // The other messages have no signature either, and go the same way as markers and
            // reads.
            _ => return true,
        });
        let arrived = self.0.entry(from).or_default();
        std::iter::from_fn(|| arrived.pop_front()).any(|earlier| earlier == frame)
    }
}
