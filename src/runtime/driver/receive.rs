//! Takes the frames of a connection, checks everything but their signatures, and puts them into the
//! inbox.
//!
//! The [pool](crate::pool) then checks the signatures of many clients together. Only a message that is
//! much work by itself is checked here, on another thread, where its cost is measured. Each message is
//! charged to its sender's budget first; a sender beyond its budget gets only spare time.
//!
//! The connection decides how a message is decoded: as a replica's, or as a client's. A message
//! that cannot be decoded, or has a bad signature, ends the connection. Other rejected messages are
//! only counted.

use crate::budget::{cost_of_bytes, cost_of_message, cost_of_reading, cost_of_signatures};
use crate::event::{Event, input_of, principal_of};
use crate::inbox::{Closed, Weight};
use crate::{MessageSource, Server};
use bytes::Bytes;
use quorate_core::types::{ClientId, Principal, ReplicaId, Span};
use quorate_core::wire::{Blob, MIN_SHARED_BYTES};
use quorate_message::{DropReason, PeerMessage};
use quorate_replica::{Input, Remote};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Estimated cost of answering a peer's query in the event loop, which may search a whole window.
const QUERY_COST: Span = Span::microseconds(100);

/// Estimated cost of reading one TLS record of a longer frame, without its bytes.
const PART_COST: Span = Span::microseconds(2);

/// Why the server ends a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("it sent an invalid message: it runs another version, or is byzantine")]
    Malformed,
    #[error("it sent a bad signature: its keys are mixed up, or it is byzantine")]
    BadSignature,
    #[error("this node stops")]
    Shutdown,
}

impl From<Closed> for ReceiveError {
    fn from(_: Closed) -> ReceiveError {
        ReceiveError::Shutdown
    }
}

impl Server {
    /// Runs a connection until it fails, or its principal sends a bad signature on any connection
    /// (LI-4).
    ///
    /// For each frame, `connection` calls [`Server::admit`] and then [`Server::receive`].
    pub async fn supervise<E: From<ReceiveError>>(
        &self,
        from: Principal,
        connection: impl Future<Output = Result<Infallible, E>>,
    ) -> E {
        let mut bad_signatures = self.budgets.bad_signatures(from);
        let Err(reason) = tokio::select! {
            biased;
            _ = bad_signatures.changed() => Err(ReceiveError::BadSignature.into()),
            result = connection => result,
        };
        if let Principal::Replica(id) = from {
            let event = Event::Input(Input::Disconnected(id));
            // This fails only if the server stops.
            let _ = self.inbox.put(from.into(), event, Weight::default()).await;
        }
        reason
    }

    /// Charges for a read that has completed no frame, and waits for the sender's turn. Otherwise
    /// a sender could keep this thread busy with frames that never end.
    pub async fn admit_part(&self, from: Principal, bytes: usize) {
        // A replica pays for its bytes at the end, when we know whether they are relayed. It can
        // abandon few frames, because it has one connection, and opens few new ones.
        let cost = match from {
            Principal::Replica(_) => PART_COST,
            Principal::Client(_) => PART_COST.plus(cost_of_bytes(bytes)),
        };
        self.budgets.charge(from.into(), cost);
        self.budgets.wait_for_turn(from.into()).await;
    }

    /// Charges for the read that has completed a frame, and waits for the sender's turn.
    pub async fn admit(&self, from: Principal) {
        self.budgets.charge(from.into(), cost_of_reading(0));
        self.budgets.wait_for_turn(from.into()).await;
    }

    /// Charges a client for a frame that the node handles itself.
    pub fn charge_for_frame(&self, from: ClientId, bytes: usize) {
        self.budgets.charge(MessageSource::Client(from), cost_of_message(bytes));
    }

    /// Tells the replica that a part of a large frame has arrived (TR-3), unless the peer's queue
    /// is full.
    pub fn note_sending(&self, from: ReplicaId) {
        let event = Event::Input(Input::Sending(from));
        // This fails only if the server stops.
        let _ = self.inbox.try_put(MessageSource::Peer(from), event, Weight::default());
    }

    /// Puts the message of a frame into the inbox, and waits while the sender's queue is full.
    pub async fn receive(&self, from: Remote, frame: Bytes) -> Result<(), ReceiveError> {
        self.receive_prepaid(from, frame, 0).await
    }

    /// Like [`Server::receive`], for a client that has paid for some bytes in [`Server::admit_part`].
    pub async fn receive_prepaid(
        &self,
        from: Remote,
        frame: Bytes,
        prepaid_bytes: usize,
    ) -> Result<(), ReceiveError> {
        if let Remote::Replica(id) = from
            && PeerMessage::is_relay(&frame)
        {
            return self.receive_relayed(id, frame).await;
        }
        let source = principal_of(from).into();
        match self.check(source, from, frame, prepaid_bytes).await {
            Ok((event, weight)) => {
                let place = self.inbox.reserve(source, weight).await?;
                self.submit_message(place, event);
                Ok(())
            }
            Err(reject) => self.reject(source, reject),
        }
    }

    /// Computes a response that does not involve the replica, at the client's expense.
    pub async fn respond<T: Send + 'static>(
        &self,
        to: ClientId,
        compute: impl FnOnce() -> (Bytes, T) + Send + 'static,
    ) -> (Bytes, T) {
        let (response, rest) = self.run_long_work(MessageSource::Client(to), compute).await;
        self.budgets.charge(MessageSource::Client(to), cost_of_message(response.len()));
        (response, rest)
    }

    /// Drops the request if the peer has relayed too many. While a request waits, its backups offer
    /// it again.
    async fn receive_relayed(&self, from: ReplicaId, frame: Bytes) -> Result<(), ReceiveError> {
        self.budgets.charge(MessageSource::Peer(from), cost_of_reading(frame.len()));
        let source = MessageSource::Relayed(from);
        if !self.budgets.excess(source).is_zero() {
            self.platform.count_dropped_relay();
            return Ok(());
        }
        let (event, weight) = match self.check(source, Remote::Replica(from), frame, 0).await {
            Ok(checked) => checked,
            Err(reject) => return self.reject(source, reject),
        };
        match self.inbox.try_reserve(source, weight)? {
            Some(place) => self.submit_message(place, event),
            None => self.platform.count_dropped_relay(),
        }
        Ok(())
    }

    fn reject(&self, from: MessageSource, reject: DropReason) -> Result<(), ReceiveError> {
        self.platform.count_rejected(from.principal(), reject);
        match reject {
            DropReason::Malformed => Err(ReceiveError::Malformed),
            DropReason::BadSignature => Err(ReceiveError::BadSignature),
            _ => Ok(()),
        }
    }

    /// Decodes a message, checks it and charges its sender. Signatures that are little work are
    /// left for later, to be checked together with others.
    async fn check(
        &self,
        from: MessageSource,
        sender: Remote,
        frame: Bytes,
        prepaid_bytes: usize,
    ) -> Result<(Event, Weight), DropReason> {
        let principal = from.principal();
        let verifier = self.verifier();

        // A packed message takes the time and memory of what it unpacks to. So we count that for
        // the sender's budget, for the choice of a thread, and for its room in the inbox.
        let bytes = match principal {
            Principal::Replica(_) => PeerMessage::max_unpacked_bytes(&frame, verifier.epoch()),
            Principal::Client(_) => frame.len(),
        };
        self.budgets.charge(from, cost_of_message(bytes.saturating_sub(prepaid_bytes)));
        let decode = move || {
            with_lent_buffer(frame, |frame| match principal {
                Principal::Replica(_) => verifier.decode_peer(frame),
                Principal::Client(_) => verifier.decode_client(frame),
            })
        };
        let message = if bytes <= self.limits.inline_bytes {
            decode()?
        } else {
            self.run_long_work(from, decode).await?
        };
        if message.signed_bytes() <= self.limits.inline_bytes
            && message.signatures() <= self.limits.inline_signatures
        {
            let query = if message.is_query() { QUERY_COST } else { Span::ZERO };
            let work = cost_of_signatures(message.signatures()).plus(query);
            self.budgets.charge(from, work);
            let work = cost_of_message(message.signed_bytes()).plus(work);
            return Ok((Event::Unverified(sender, message), Weight { bytes, work }));
        }
        let verifier = self.verifier();
        let budgets = Arc::clone(&self.budgets);
        let verify = move || {
            let (_, verdict) = verifier.verify_messages(vec![((), message)]).remove(0);
            // The budget is charged here, because the connection may be closed already.
            if verdict.is_err() {
                budgets.punish_bad_signature(principal);
            }
            verdict
        };
        let verified = self.run_long_work(from, verify).await?;
        Ok((Event::Input(input_of(sender, verified)), Weight { bytes, work: cost_of_message(0) }))
    }

    /// Runs work on another thread and charges the sender for it, or else in spare time. At most one piece of work runs
    /// for each sender, even if the sender reconnects.
    async fn run_long_work<T: Send + 'static>(
        &self,
        from: MessageSource,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let budgets = Arc::clone(&self.budgets);
        let permit = budgets.long_work_permit(from).await;
        let spare_thread = budgets.wait_for_thread(from).await;
        let is_spare = spare_thread.is_some();
        let (done, result) = oneshot::channel();
        let run = Box::new(move || {
            let result = if is_spare { work() } else { budgets.measure(from, work) };
            drop(spare_thread);
            drop(permit);
            drop(done.send(result));
        });
        if is_spare {
            self.platform.spawn_spare(run);
        } else {
            self.platform.spawn_blocking(run);
        }
        result.await.expect("the work neither panics nor is aborted")
    }
}

/// Decodes a frame. A large value that fills it keeps its buffer, and is not copied.
fn with_lent_buffer<T>(frame: Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    // A frame that came in one piece shares its buffer with the next ones.
    if frame.len() < MIN_SHARED_BYTES || !frame.is_unique() {
        return decode(&frame);
    }
    let frame = Blob::from_buffer(frame.into());
    frame.lend(|| decode(&frame))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_value_keeps_a_frames_buffer_unless_other_frames_are_in_it() {
        let is_shared = |frame: Bytes| {
            let received = frame.as_ptr();
            with_lent_buffer(frame, |bytes| Blob::from(bytes)).as_ptr() == received
        };
        assert!(is_shared(vec![7; MIN_SHARED_BYTES].into()));

        let two_frames = Bytes::from(vec![7; 2 * MIN_SHARED_BYTES]);
        assert!(!is_shared(two_frames.slice(..MIN_SHARED_BYTES)));
        let first_frame = two_frames.slice(..MIN_SHARED_BYTES);
        drop(two_frames);
        assert!(!is_shared(first_frame), "the buffer is still twice as large");
    }
}
