//! Receives the frames of the replicas. Up to `f` replicas may be faulty, and may try to exhaust
//! this client's memory or CPU time (LI-7).
//!
//! A frame passes through these steps, each of which bounds the cost of the next:
//!
//! 1. The connection reads no frame above the limit of the cluster's parameters.
//! 2. A response that nobody waits for is dropped after its first bytes.
//! 3. Decoding takes memory in proportion to the frame.
//! 4. The session checks the content. A bad signature or proof ends the connection, so it is paid
//!    for only once.
//!
//! The sender is charged for each frame, and the [abuse detector](crate::abuse) decides when that
//! becomes a flood.

use super::ClientTask;
use crate::abuse::{Offence, cost_of};
use quorate_core::types::{Instant, ReplicaId};
use quorate_core::wire;
use quorate_message::{ResponseHead, ToClient};
use quorate_net::ReceivedFrame;
use quorate_net::heartbeat::ReplicaStanding;
use quorate_net::peer_connection::AbuseError;
use quorate_session::{Ticket, TicketOutcome};
use std::time::Duration;

/// A frame that exceeded the size limit. Its sender is only blamed once we know that our limit is
/// not out of date.
pub(super) struct Oversized {
    from: ReplicaId,
    bytes: usize,
    /// The read that tells whether our epoch, and therefore our size limit, is still current.
    check: Ticket,
}

impl ClientTask {
    pub(super) fn on_frame(
        &mut self,
        ReceivedFrame { from, tls_key, frame, reads, .. }: ReceivedFrame,
    ) {
        // The membership may have changed while the frame was queued, so we check that its sender
        // is still a member.
        if self.session.epoch().member(from).is_none_or(|member| member.identity != tls_key) {
            tracing::debug!(%from, "dropped a message of a replica that has left");
            return;
        }
        let now = self.clock.now();
        if self.conduct.abuse.is_suspended(now, tls_key) {
            return;
        }
        let frame = match frame {
            Ok(frame) => frame,
            Err(AbuseError::Oversized { claimed }) => return self.check_limit(now, from, claimed),
            Err(AbuseError::TlsFlood) => return self.count_offence(from, Offence::TlsFlood),
        };
        match self.take_frame(now, from, &frame) {
            Ok(bytes) => self.conduct.abuse.charge(from, cost_of(bytes, reads)),
            Err(offence) => self.suspend(from, offence),
        }
        for replica in self.conduct.abuse.find_floods(now, self.session.epoch().committee()) {
            self.suspend(replica, Offence::Flood);
        }
    }

    /// Passes a frame to whoever waits for it. Returns how many bytes count towards the sender's
    /// traffic in flood detection.
    fn take_frame(&mut self, now: Instant, from: ReplicaId, frame: &[u8]) -> Result<u64, Offence> {
        let bytes = frame.len() as u64;
        // This frame is a heartbeat, which the connection has already processed.
        if ReplicaStanding::decode(frame).is_some() {
            return Ok(bytes);
        }
        let head = ResponseHead::of(frame).map_err(|_| Offence::Malformed)?;
        if let ResponseHead::Reply(_, number) = head {
            self.conduct.last_replies.insert(from, number);
        }
        if let ResponseHead::Reply(_, number) | ResponseHead::Tentative(_, number) = head
            && self.session.expects(from, head)
        {
            self.conduct.last_answered = self.conduct.last_answered.max(Some(number));
        }
        let is_expected = match head {
            ResponseHead::Ledger(nonce) => self.ledger_queries.expects(from, nonce),
            _ => self.session.expects(from, head),
        };
        if !is_expected {
            // This is no offence: a correct replica often answers after enough others have.
            return Ok(bytes);
        }
        let message: ToClient = wire::decode_untrusted(frame).map_err(|_| Offence::Malformed)?;
        if let Some(observer) = &self.observer {
            observer(from, &message);
        }

        // The abuse detector suspects a replica that sends far more than the others, so we must not
        // count extra traffic that we asked for. Ledger records count as nothing, because we
        // request them from one replica at a time. For a large watch event, some replicas send the
        // event and the others only its digest, so we count the digest at the size of the event.
        let charged = match message {
            ToClient::Ledger(nonce, response) => {
                self.ledger_queries.on_response(from, nonce, response);
                return Ok(0);
            }
            ToClient::Page(ref page) => page.cost().max(bytes),
            _ => bytes,
        };
        match self.session.on_message(now, from, message) {
            Ok(()) => Ok(charged),
            Err(reject) if reject.is_forgery() => Err(Offence::BadSignature),
            Err(reject) => {
                tracing::trace!(%from, ?reject, "rejected a message");
                Ok(charged)
            }
        }
    }

    /// Asks for the current epoch before blaming the sender of an oversized frame, because the
    /// administrators may have raised the size limit in a later epoch. Meanwhile the sender can do
    /// little harm: the frame has closed its connection, which reconnects with a growing backoff.
    fn check_limit(&mut self, now: Instant, from: ReplicaId, bytes: usize) {
        if self.conduct.oversized.is_none() {
            self.conduct.oversized =
                self.ask_for_epoch(now).map(|check| Oversized { from, bytes, check });
        }
    }

    /// If `ticket` is the read that [`ClientTask::check_limit`] started, we now know whether our
    /// size limit was out of date. The sender of the oversized frame is disconnected if the frame
    /// also exceeds the limit of the current epoch.
    pub(super) fn on_limit_checked(&mut self, ticket: Ticket, outcome: &TicketOutcome) {
        let Some(frame) = self.conduct.oversized.take_if(|frame| frame.check == ticket) else {
            return;
        };
        let is_epoch_current = matches!(outcome, TicketOutcome::Each(_));
        if is_epoch_current && frame.bytes > self.session.max_response_bytes() {
            self.suspend(frame.from, Offence::Oversized);
        }
    }

    fn count_offence(&self, replica: ReplicaId, offence: Offence) {
        self.conduct
            .offences
            .send_modify(|offences| *offences.entry((replica, offence)).or_default() += 1);
    }

    /// Disconnects a member for a while, and names it in the log and the metrics.
    pub(super) fn suspend(&mut self, replica: ReplicaId, offence: Offence) {
        let now = self.clock.now();
        let Some(member) = self.session.epoch().member(replica) else { return };
        let Some(length) = self.conduct.abuse.suspend(now, member.identity) else { return };
        if let Some(peer) = self.connections.peers.to(replica) {
            peer.suspend(Duration::from(length), offence);
        }
        self.count_offence(replica, offence);
        tracing::warn!(
            %replica,
            name = member.name.as_str(),
            cause = offence.name(),
            "disconnected a replica for {length}: {offence}; tell its operator"
        );
    }
}
