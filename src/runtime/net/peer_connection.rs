//! A permanent connection to one replica, which is restored after each failure.
//!
//! Frames to send wait in an outbox, even while the peer is unreachable. They are not interpreted.

use super::{Connection, ConnectionRefusal, DialError, DisconnectCause, Disconnection, Endpoint};
use crate::heartbeat::{self, Heard};
use crate::saturation::Saturation;
use crate::{FrameError, FrameReader};
use bytes::Bytes;
use quorate_core::crypto::PublicKey;
use quorate_core::sync::Mutex;
use quorate_core::types::{ReplicaId, Span};
use quorate_link::{Backoff, Capacity, Outbox};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum bytes of received frames per connection that are not processed yet; one larger frame is
/// allowed. The frames of other replicas may have to wait behind them.
const MAX_RECEIVED_BYTES: usize = 4 << 20;

/// Where the connections of a client put the frames of the replicas.
#[derive(Clone)]
pub struct FrameSink {
    frames: mpsc::Sender<ReceivedFrame>,
    max_frame_bytes: Arc<AtomicUsize>,
}

impl FrameSink {
    pub fn new(frames: mpsc::Sender<ReceivedFrame>, max_frame_bytes: usize) -> FrameSink {
        FrameSink { frames, max_frame_bytes: Arc::new(AtomicUsize::new(max_frame_bytes)) }
    }

    /// Changes the limit, also for open connections.
    pub fn set_max_frame_bytes(&self, bytes: usize) {
        self.max_frame_bytes.store(bytes, Ordering::Relaxed);
    }

    fn max_frame_bytes(&self) -> usize {
        self.max_frame_bytes.load(Ordering::Relaxed)
    }
}

/// A received frame. It counts against the connection's limit until it is dropped.
pub struct ReceivedFrame {
    /// The sender.
    pub from: ReplicaId,
    /// The sender's TLS key. Later, another replica may have the same number.
    pub tls_key: PublicKey,
    pub frame: Result<Bytes, AbuseError>,
    /// The number of reads that the frame took: one for each TLS record.
    pub reads: usize,
    _permit: OwnedSemaphorePermit,
}

/// What a replica has sent instead of a frame. Its connection has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AbuseError {
    /// A frame above the recipient's limit, which was not read.
    Oversized {
        /// Its bytes, as far as they were announced.
        claimed: usize,
    },
    /// Too many TLS records with little or no data. The replica is suspended already (LI-8).
    TlsFlood,
}

/// A pause in which there is no connection, and its reason.
struct Suspension {
    length: Duration,
    why: Disconnection,
}

/// State of the connection to a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConnectionState {
    /// The first attempt to connect is pending.
    Dialing,
    /// The connection is established.
    Connected,
    /// There is no connection, for this reason.
    Unreachable(Disconnection),
    /// One side refuses the other, for this reason, which does not pass by itself.
    Refused(Disconnection),
    /// The replica has proved its own TLS key, and does not list ours.
    KeyRefused(Disconnection),
}

/// A permanent connection to one replica.
pub struct PeerConnection {
    to: ReplicaId,
    outbox: Arc<Outbox>,
    /// The capacity of the outbox while there is no connection.
    idle_room: Capacity,
    state: Mutex<ConnectionState>,
    /// Whether this connection or another one of the same node was ever connected.
    was_connected: Arc<AtomicBool>,
    capacity: Arc<Semaphore>,
    /// When the replica was last found to be sending (TR-3).
    sent_at: Arc<Mutex<Option<Instant>>>,
    saturation: Mutex<Saturation>,
    heartbeats: heartbeat::Listener,
    /// A suspension that has not begun yet. `suspended` tells the connection's task about it.
    suspension: Mutex<Option<Suspension>>,
    suspended: Notify,
}

impl PeerConnection {
    /// Creates a connection. [`PeerConnection::run`] connects it.
    pub fn new(
        to: ReplicaId,
        idle_room: Capacity,
        was_connected: Arc<AtomicBool>,
    ) -> PeerConnection {
        PeerConnection {
            to,
            outbox: Arc::new(Outbox::new(idle_room)),
            idle_room,
            state: Mutex::new(ConnectionState::Dialing),
            was_connected,
            capacity: Arc::new(Semaphore::new(MAX_RECEIVED_BYTES)),
            sent_at: Arc::default(),
            saturation: Mutex::default(),
            heartbeats: heartbeat::Listener::default(),
            suspension: Mutex::default(),
            suspended: Notify::new(),
        }
    }

    /// The replica at the other end.
    pub fn to(&self) -> ReplicaId {
        self.to
    }

    /// The queue of frames to send.
    pub fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }

    /// The state of the connection.
    pub fn state(&self) -> ConnectionState {
        self.state.lock().clone()
    }

    /// Whether the connection has closed, or an attempt to connect has failed.
    pub fn is_down(&self) -> bool {
        !matches!(*self.state.lock(), ConnectionState::Dialing | ConnectionState::Connected)
    }

    /// When the replica was last found to be sending (TR-3).
    pub fn sent_at(&self) -> Option<Instant> {
        *self.sent_at.lock()
    }

    /// What has arrived from the replica (TR-4).
    pub fn heard(&self) -> Heard {
        self.heartbeats.heard()
    }

    /// The rate at which the replica takes data, if that limits the sender.
    pub fn saturated_kbit_per_second(&self) -> Option<u64> {
        self.saturation.lock().kbit_per_second(Instant::now())
    }

    /// Ends the connection, and opens no other one for this long.
    pub fn suspend(&self, length: Duration, offence: impl Display) {
        let message = format!("disconnected for {}: {offence}", Span::from(length));
        let why = Disconnection::new(DisconnectCause::Suspended, message);
        *self.suspension.lock() = Some(Suspension { length, why });
        self.suspended.notify_one();
    }

    /// Connects and reconnects forever, and passes received frames to the recipient.
    ///
    /// Without a recipient, any frame from the replica ends the connection.
    pub async fn run(&self, endpoint: &Endpoint, recipient: Option<FrameSink>) -> ! {
        loop {
            tokio::select! {
                biased;
                () = self.suspended.notified() => {}
                never = self.stay_connected(endpoint, recipient.as_ref()) => never,
            }
            let suspension = self.suspension.lock().take();
            if let Some(Suspension { length, why }) = suspension {
                self.set_disconnected(ConnectionState::Unreachable(why));
                tokio::time::sleep(length).await;
            }
        }
    }

    async fn stay_connected(&self, endpoint: &Endpoint, recipient: Option<&FrameSink>) -> ! {
        let mut backoff = Backoff::default();
        loop {
            let mut lasted = Span::ZERO;
            match endpoint.dial(self.to).await {
                Ok(connection) => {
                    let start = Instant::now();
                    tracing::info!(peer = endpoint.label(self.to), "connected");
                    self.set_connected();
                    let reason = self.transfer(connection, recipient).await;
                    self.report_disconnected(
                        endpoint,
                        ConnectionState::Unreachable(Disconnection::new(
                            DisconnectCause::Ended,
                            format!("the connection ended: {reason}"),
                        )),
                    );
                    lasted = start.elapsed().into();
                }
                Err(error) => self.report_disconnected(endpoint, state_after(&error)),
            }
            self.wait_while_suspended(endpoint, recipient).await;
            let pause = backoff.next_pause(lasted, getrandom::u64().unwrap_or(0));
            tokio::time::sleep(pause.into()).await;
        }
    }

    /// If the replica has flooded this node, tells the recipient, and waits until the endpoint
    /// would dial it again.
    async fn wait_while_suspended(&self, endpoint: &Endpoint, recipient: Option<&FrameSink>) {
        let Some(length) = endpoint.suspension_of(self.to) else { return };
        let why = "it is suspended for some seconds, because it has sent a flood";
        let why = Disconnection::new(DisconnectCause::Suspended, why);
        self.set_disconnected(ConnectionState::Unreachable(why));
        if let Some(recipient) = recipient
            && let Some(tls_key) = endpoint.directory().key_of(self.to)
        {
            let flood = self.received(tls_key, Err(AbuseError::TlsFlood), 0).await;
            // An error means that this node is stopping.
            let _ = recipient.frames.send(flood).await;
        }
        tokio::time::sleep(length).await;
    }

    /// Transfers frames in both directions until the connection ends, and returns the reason.
    async fn transfer(&self, connection: Connection, recipient: Option<&FrameSink>) -> String {
        let Connection { tls_key, mut reader, mut writer, .. } = connection;
        let sent_at = Arc::clone(&self.sent_at);
        reader.observe_arrivals(move || *sent_at.lock() = Some(Instant::now()));
        let reading = async {
            if let Some(recipient) = recipient {
                return self.receive_all(tls_key, &mut reader, recipient).await;
            }
            match reader.closed().await {
                Ok(true) => "the peer closed it".to_owned(),
                Ok(false) => "the peer sent an unexpected message".to_owned(),
                Err(error) => error.to_string(),
            }
        };
        let writing = async {
            loop {
                let pieces = self.outbox.take().await;
                let began = Instant::now();
                if let Err(error) = writer.write_pieces(&pieces).await {
                    return error.to_string();
                }
                let bytes = pieces.iter().map(|piece| piece.range.len()).sum();
                self.saturation.lock().on_written(bytes, began, Instant::now());
            }
        };
        tokio::select! {
            reason = reading => reason,
            reason = writing => reason,
        }
    }

    /// Passes frames to the recipient until the connection ends, and returns the reason.
    async fn receive_all(
        &self,
        tls_key: PublicKey,
        reader: &mut FrameReader,
        recipient: &FrameSink,
    ) -> String {
        loop {
            reader.set_limit(recipient.max_frame_bytes());
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => return "the peer closed it".to_owned(),
                // A new epoch has raised the limit while we waited for this frame.
                Err(FrameError::TooLarge { claimed, .. })
                    if claimed <= recipient.max_frame_bytes() =>
                {
                    continue;
                }
                Err(error @ FrameError::TooLarge { claimed, .. }) => {
                    let oversized =
                        self.received(tls_key, Err(AbuseError::Oversized { claimed }), 0).await;
                    // An error means that this node is stopping.
                    let _ = recipient.frames.send(oversized).await;
                    return error.to_string();
                }
                Err(error) => return error.to_string(),
            };
            self.heartbeats.on_frame(&frame);
            let received = self.received(tls_key, Ok(frame), reader.reads_of_last()).await;
            if recipient.frames.send(received).await.is_err() {
                return "this node is stopping".to_owned();
            }
        }
    }

    /// Waits until the connection's limit allows this frame.
    pub async fn received(
        &self,
        tls_key: PublicKey,
        frame: Result<Bytes, AbuseError>,
        reads: usize,
    ) -> ReceivedFrame {
        let bytes = frame.as_ref().map_or(0, Bytes::len).min(MAX_RECEIVED_BYTES);
        let bytes = u32::try_from(bytes).expect("the limit fits in 32 bits");
        let _permit = Arc::clone(&self.capacity)
            .acquire_many_owned(bytes)
            .await
            .expect("the semaphore is never closed");
        ReceivedFrame { from: self.to, tls_key, frame, reads, _permit }
    }

    pub fn set_connected(&self) {
        self.was_connected.store(true, Ordering::SeqCst);
        self.outbox.reconnect(Capacity::PEER);
        self.set_state(ConnectionState::Connected);
    }

    /// Sets the state and logs its reason, unless it is unchanged.
    fn report_disconnected(&self, endpoint: &Endpoint, state: ConnectionState) {
        if self.state() == state {
            return;
        }
        if let ConnectionState::Unreachable(why)
        | ConnectionState::Refused(why)
        | ConnectionState::KeyRefused(why) = &state
        {
            tracing::info!(peer = endpoint.label(self.to), %why, "not connected");
        }
        self.set_disconnected(state);
    }

    pub fn set_disconnected(&self, state: ConnectionState) {
        self.outbox.reconnect(self.idle_room);
        self.set_state(state);
    }

    fn set_state(&self, state: ConnectionState) {
        *self.state.lock() = state;
    }
}

/// The state of a connection after a failed attempt to connect.
pub fn state_after(error: &DialError) -> ConnectionState {
    let reason = Disconnection::from(error);
    match error {
        DialError::Unknown(_) | DialError::Unreachable { .. } => {
            ConnectionState::Unreachable(reason)
        }
        DialError::Refused { refusal, .. } => match refusal {
            // Temporary reasons.
            ConnectionRefusal::HandshakeFailed(_)
            | ConnectionRefusal::NotListedYet
            | ConnectionRefusal::HandshakeTimeout
            | ConnectionRefusal::HandshakeEvicted
            | ConnectionRefusal::HandshakeFlood
            | ConnectionRefusal::Suspended
            | ConnectionRefusal::TooManyConnectionsOfClient(..)
            | ConnectionRefusal::TooManyConnections(_)
            | ConnectionRefusal::TooManyReconnects => ConnectionState::Unreachable(reason),
            ConnectionRefusal::KeyRefused(_) => ConnectionState::KeyRefused(reason),
            _ => ConnectionState::Refused(reason),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    /// Fault K1: a replica that sends faster than this node processes cannot fill its memory.
    #[test]
    fn bytes_of_unprocessed_frames_are_limited() {
        let connection = PeerConnection::new(ReplicaId(1), Capacity::DISCONNECTED, Arc::default());
        let frame = Bytes::from(vec![0; MAX_RECEIVED_BYTES / 2]);
        let mut context = Context::from_waker(Waker::noop());
        let mut receive = |bytes: &Bytes| match pin!(connection.received(
            PublicKey([0; 32]),
            Ok(bytes.clone()),
            1
        ))
        .poll(&mut context)
        {
            Poll::Ready(received) => Some(received),
            Poll::Pending => None,
        };
        let first = receive(&frame).expect("there is room");
        let second = receive(&frame).expect("there is room");
        assert!(receive(&Bytes::from_static(b"x")).is_none());
        drop(first);
        assert!(receive(&Bytes::from_static(b"x")).is_some());
        drop(second);
        let larger = Bytes::from(vec![0; MAX_RECEIVED_BYTES + 1]);
        assert!(receive(&larger).is_some(), "a single larger frame is allowed");
    }
}
