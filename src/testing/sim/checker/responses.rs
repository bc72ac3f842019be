//! Checks that a real client would never disconnect a correct replica for what it sends (LI-7).

use super::{Checker, Invariant};
use quorate_core::types::{Epoch, ReplicaId};
use quorate_core::wire;
use quorate_message::{DropReason, ToClient};

impl Checker {
    /// Checks the size of a frame for a client, and the memory for decoding it.
    pub fn check_response_frame(&mut self, from: ReplicaId, frame: &[u8]) {
        if self.roster.faulty.contains(&from) {
            return;
        }
        let limit_in = |epoch| {
            let configuration = self.configuration(Epoch(epoch));
            let committee = configuration.committee().expect("a valid configuration");
            configuration.parameters.max_response_bytes(committee)
        };
        let is_within_limit =
            (0..=self.epoch_of(from).0).any(|epoch| frame.len() <= limit_in(epoch));
        let decoded = wire::decode_untrusted::<ToClient>(frame);
        if !is_within_limit || decoded.is_err() {
            let bytes = frame.len();
            let problem = format!("no client accepts these {bytes} bytes of {from:?}: {decoded:?}");
            self.fail(Invariant::Clients, problem);
        }
    }

    /// Checks why a session has rejected a message.
    pub fn check_rejected(&mut self, from: ReplicaId, message: &ToClient, reject: DropReason) {
        if reject.is_forgery() && !self.roster.faulty.contains(&from) {
            self.fail(Invariant::Clients, format!("a client blames {from:?} for {message:?}"));
        }
    }
}
