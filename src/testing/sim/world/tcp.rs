//! Simulates connections: ordered bytes, latency, a byte rate for each host, finite buffers and
//! resets.
//!
//! A partition or a host without power loses nothing. Its connections stall, until they time out.

use super::{Host, Task, World};
use crate::plan::Tcp;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_core::wire::Priority;
use quorate_link::limits::SENDING_INTERVAL;
use quorate_link::{Backoff, Capacity, PIECE_BYTES};
use quorate_message::transport::SMALL_BYTES;
use quorate_replica::Remote;
use std::collections::{BTreeMap, VecDeque};

/// Maximum bytes that travel together.
const SEGMENT_BYTES: usize = 16 << 10;

/// The buffers of a stream hold this much more than a full link has in flight.
const SPARE_BUFFER_BYTES: usize = 32 << 10;

/// Time between two checks for timeouts, resets and attempts to connect.
const CHECK_INTERVAL: Span = Span::milliseconds(20);

const MIN_RETRANSMISSION: Span = Span::milliseconds(200);

/// Three round trips: TCP, TLS and the hello.
const HANDSHAKE_LATENCIES: u64 = 6;

/// Who has dialled, and whom. Only connections of clients carry frames in both directions.
pub(super) type Ends = (Remote, ReplicaId);

/// The sender and the receiver of a stream.
pub(super) type Path = (Remote, Remote);

#[derive(Default)]
pub(super) struct Connections {
    all: BTreeMap<Ends, Connection>,
    streams: BTreeMap<Path, Stream>,
    /// When each host has sent, and received, all segments so far.
    busy_until: BTreeMap<Remote, [Instant; 2]>,
}

#[derive(Default)]
struct Connection {
    /// Since when it is open, and the numbers of the processes at both ends.
    open: Option<(Instant, [u64; 2])>,
    backoff: Backoff,
    dial_at: Instant,
    /// No bytes flow before this time: the end of the handshake, or the next retransmission.
    flows_from: Instant,
    /// The pause between retransmissions. It doubles during an outage.
    retransmission: Span,
}

/// A frame, or a piece of one (TR-1).
struct Frame {
    /// None for all pieces but the last one.
    delivery: Option<Task>,
    bytes: usize,
    priority: Priority,
}

#[derive(Default)]
struct Stream {
    /// The frames that have not arrived completely.
    frames: VecDeque<Frame>,
    /// Bytes of the next written frame that have gone ahead as pieces.
    written_ahead: usize,
    /// When the receiver may be told again that a large frame is arriving.
    report_due: Instant,
    unsent: usize,
    in_flight: usize,
    /// The bytes of the first frame that have arrived.
    arrived: usize,
    /// When the current write began, and its bytes.
    write: (Instant, usize),
    last_arrival: Instant,
}

impl Stream {
    /// Adds a frame. An urgent one overtakes the bulk frames that have not begun to leave.
    fn add(&mut self, frame: Frame, now: Instant) {
        if self.unsent == 0 {
            self.write = (now, 0);
        }
        let mut place = self.frames.len();
        let mut behind = 0;
        while frame.priority == Priority::Urgent
            && let Some(last) = place.checked_sub(1).map(|last| &self.frames[last])
            && last.priority == Priority::Bulk
            && behind + last.bytes <= self.unsent
        {
            place -= 1;
            behind += last.bytes;
        }
        self.unsent += frame.bytes;
        self.write.1 += frame.bytes;
        self.frames.insert(place, frame);
    }
}

fn ends_of(path: Path) -> Ends {
    match path {
        (from, Remote::Replica(to)) => (from, to),
        (Remote::Replica(from), to) => (to, from),
        _ => unreachable!("clients do not connect to each other"),
    }
}

fn paths_of((from, to): Ends) -> impl Iterator<Item = Path> {
    let to = Remote::Replica(to);
    let directions = if let Remote::Client(_) = from { 2 } else { 1 };
    [(from, to), (to, from)].into_iter().take(directions)
}

/// Runs with connections have no twins.
fn host_of(id: ReplicaId) -> Host {
    usize::from(id.0)
}

impl World {
    fn tcp(&self) -> &Tcp {
        self.plan.tcp.as_ref().expect("only such runs have connections")
    }

    fn processes_of(&self, (from, to): Ends) -> [u64; 2] {
        [from, Remote::Replica(to)].map(|end| match end {
            Remote::Replica(id) => self.nodes[host_of(id)].process,
            Remote::Client(_) => 0,
        })
    }

    /// Since when the current processes of both ends are connected.
    fn open_since(&self, ends: Ends) -> Option<Instant> {
        let (since, processes) = self.connections.all.get(&ends)?.open?;
        (processes == self.processes_of(ends)).then_some(since)
    }

    fn is_reachable(&self, (from, to): Ends) -> bool {
        let is_up = |id| !self.nodes[host_of(id)].is_dark;
        let is_linked = match from {
            Remote::Replica(from) => {
                // Acknowledgements need the other direction.
                is_up(from)
                    && [(from, to), (to, from)].iter().all(|link| !self.links.cut.contains(link))
            }
            Remote::Client(from) => !self.links.cut_clients.contains(&(from.client, to)),
        };
        is_linked && is_up(to) && self.links.holds_until <= self.now
    }

    /// Whether a connection's writer would take further frames from its outbox.
    pub(super) fn can_write(&self, from: Host, to: Remote) -> bool {
        let path = (Remote::Replica(self.nodes[from].id), to);
        self.plan.tcp.is_none()
            || (self.open_since(ends_of(path)).is_some()
                && self.connections.streams.get(&path).is_none_or(|stream| stream.unsent == 0))
    }

    fn stream_mut(&mut self, path: Path) -> &mut Stream {
        self.connections.all.entry(ends_of(path)).or_default();
        self.connections.streams.entry(path).or_default()
    }

    /// Writes a piece of a replica's frame that is not its last one.
    pub(super) fn write_piece(&mut self, path: Path, bytes: usize) {
        let now = self.now;
        self.stream_mut(path).add(Frame { delivery: None, bytes, priority: Priority::Urgent }, now);
        self.send_segments(path);
    }

    /// Notes how much of the next frame was written as pieces.
    pub(super) fn set_written_ahead(&mut self, path: Path, bytes: usize) {
        self.stream_mut(path).written_ahead = bytes;
    }

    /// Writes a replica's frame of this size. `delivery` runs when its last byte arrives.
    pub(super) fn write_frame(&mut self, path: Path, bytes: usize, delivery: Task) {
        let now = self.now;
        let stream = self.stream_mut(path);
        let bytes = bytes.saturating_sub(std::mem::take(&mut stream.written_ahead)).max(1);
        // The outbox has decided the order.
        stream.add(Frame { delivery: Some(delivery), bytes, priority: Priority::Urgent }, now);
        self.send_segments(path);
    }

    /// Writes a client's frame. The stream stands in for its outbox.
    pub(super) fn write_client_frame(
        &mut self,
        path: Path,
        bytes: usize,
        priority: Priority,
        delivery: Task,
    ) {
        let now = self.now;
        let stream = self.stream_mut(path);
        if stream.frames.len() < Capacity::UNSENT_REQUESTS.frames {
            let pieces = (bytes - 1) / PIECE_BYTES;
            for _ in 0..pieces {
                stream.add(Frame { delivery: None, bytes: PIECE_BYTES, priority }, now)
            }
            stream.add(
                Frame { delivery: Some(delivery), bytes: bytes - pieces * PIECE_BYTES, priority },
                now,
            );
            self.send_segments(path);
        }
    }

    /// Sends as much as the receiver's window allows.
    fn send_segments(&mut self, path @ (from, to): Path) {
        if self.connections.streams.get(&path).is_none_or(|stream| stream.unsent == 0) {
            return;
        }
        let ends = ends_of(path);
        let Some(since) = self.open_since(ends).filter(|_| self.is_reachable(ends)) else { return };
        if self.now < self.connections.all[&ends].flows_from {
            return;
        }
        let [sender, receiver] =
            [from, to].map(|end| self.tcp().link_of(end, self.healed.is_some()));
        let latency = sender.latency.plus(receiver.latency);
        let window = SPARE_BUFFER_BYTES + sender.bytes_in(latency).min(receiver.bytes_in(latency));
        let process = self.nodes[host_of(ends.1)].running.as_ref();
        let socket = process.and_then(|process| process.sockets.get(&from));
        let unread = socket.map_or(0, |socket| socket.borrow().unread_bytes);
        while let Connections { streams, busy_until, .. } = &mut self.connections
            && let Some(stream) = streams.get_mut(&path)
            && stream.unsent > 0
            && stream.in_flight + unread < window
        {
            let bytes = stream.unsent.min(SEGMENT_BYTES);
            stream.unsent -= bytes;
            stream.in_flight += bytes;
            for (direction, (end, link)) in [(from, sender), (to, receiver)].into_iter().enumerate()
            {
                let until = &mut busy_until.entry(end).or_default()[direction];
                *until = self.now.max(*until).plus(link.time_for(bytes));
                stream.last_arrival = stream.last_arrival.max(until.plus(latency));
            }
            let at = stream.last_arrival;
            self.schedule_at(at, Task::ReceiveSegment { path, since, bytes });
        }
    }

    pub(super) fn receive_segment(&mut self, path: Path, since: Instant, bytes: usize) {
        let ends = ends_of(path);
        let Some((opened, processes)) = self.connections.all[&ends].open else { return };
        // What a process has sent still arrives after its end.
        let receiver = usize::from(path.0 == ends.0);
        if opened != since || processes[receiver] != self.processes_of(ends)[receiver] {
            return;
        }
        let stream = self.connections.streams.get_mut(&path).expect("the connection is open");
        stream.in_flight -= bytes;
        stream.arrived += bytes;
        let is_large = |first: &Frame| first.delivery.is_none() || first.bytes > SMALL_BYTES;
        if stream.frames.front().is_some_and(is_large) && stream.report_due <= self.now {
            stream.report_due = self.now.plus(SENDING_INTERVAL.into());
            self.report_sending(path);
        }
        while let Some(stream) = self.connections.streams.get_mut(&path)
            && stream.frames.front().is_some_and(|frame| frame.bytes <= stream.arrived)
            && let Some(frame) = stream.frames.pop_front()
        {
            stream.arrived -= frame.bytes;
            if let Some(delivery) = frame.delivery {
                self.run_task(delivery);
            }
        }
        self.send_segments(path);
        if let Remote::Replica(id) = path.0 {
            self.flush_outboxes(host_of(id), usize::MAX);
        }
    }

    /// Tells a receiver that a large frame is arriving (TR-3).
    fn report_sending(&mut self, path: Path) {
        match path {
            (Remote::Replica(from), Remote::Replica(to)) => {
                if let Some(process) = &self.nodes[host_of(to)].running {
                    process.server.note_sending(from);
                }
                self.wake_at(host_of(to), self.now);
            }
            (Remote::Replica(from), Remote::Client(to)) => self.note_sending_to_client(from, to),
            (Remote::Client(_), _) => {}
        }
    }

    /// Continues the streams whose window a process may have opened by reading.
    pub(super) fn resume_senders_to(&mut self, host: Host) {
        let own = Remote::Replica(self.nodes[host].id);
        let stalled = self
            .connections
            .streams
            .iter()
            .filter(|(path, stream)| stream.unsent > 0 && path.1 == own);
        for path in Vec::from_iter(stalled.map(|(path, _)| *path)) {
            self.send_segments(path);
        }
    }

    /// Loses all bytes in flight, and tells both ends.
    pub(super) fn reset_connection(&mut self, ends: Ends) {
        let Some(connection) = self.connections.all.get_mut(&ends) else { return };
        let Some((since, _)) = connection.open.take() else { return };
        let pause = connection.backoff.next_pause(self.now.since(since), self.links.random.any());
        connection.dial_at = self.now.plus(pause);
        for path in paths_of(ends) {
            _ = self.connections.streams.remove(&path);
        }
        self.log(|| format!("the connection {ends:?} is reset"));
        self.resize_outbox(ends, Capacity::DISCONNECTED);
        self.close_socket(ends.0, host_of(ends.1));
    }

    pub(super) fn reset_connections_of(&mut self, id: ReplicaId) {
        for ends in Vec::from_iter(self.connections.all.keys().copied()) {
            if (ends.1 == id || ends.0 == Remote::Replica(id)) && self.links.random.in_thousand(700)
            {
                self.reset_connection(ends);
            }
        }
    }

    fn resize_outbox(&self, (from, to): Ends, room: Capacity) {
        let (Remote::Replica(from), planned) = (from, self.plan.peer_outbox) else { return };
        if let Some(outbox) =
            self.nodes[host_of(from)].running.as_ref().and_then(|process| process.peers.get(&to))
        {
            outbox.reconnect(if room.bytes < planned.bytes { room } else { planned });
        }
    }

    pub(super) fn check_connections(&mut self) {
        for node in &self.nodes {
            for to in node.running.iter().flat_map(|process| process.peers.keys()) {
                self.connections.all.entry((Remote::Replica(node.id), *to)).or_default();
            }
        }
        for ends in Vec::from_iter(self.connections.all.keys().copied()) {
            match self.connections.all[&ends].open {
                None => self.dial(ends),
                Some(_) if self.open_since(ends).is_none() && self.is_reachable(ends) => {
                    self.reset_connection(ends);
                }
                Some((since, _)) if paths_of(ends).any(|path| self.has_timed_out(path, since)) => {
                    self.coverage.count("fault connection timed out");
                    self.reset_connection(ends);
                }
                Some(_) => self.retransmit(ends),
            }
            for path in paths_of(ends) {
                self.send_segments(path);
            }
        }
        for host in 0..self.nodes.len() {
            self.check_queues(host);
            self.flush_outboxes(host, usize::MAX);
        }
        self.schedule_after(CHECK_INTERVAL, Task::CheckConnections);
    }

    fn retransmit(&mut self, ends: Ends) {
        let is_reachable = self.is_reachable(ends);
        let connection = self.connections.all.get_mut(&ends).expect("a known connection");
        if connection.flows_from <= self.now {
            let doubled = connection.retransmission.times(2).max(MIN_RETRANSMISSION);
            connection.retransmission = if is_reachable { Span::ZERO } else { doubled };
            connection.flows_from = self.now.plus(connection.retransmission);
        }
    }

    fn has_timed_out(&self, path: Path, opened: Instant) -> bool {
        let Some(stream) = self.connections.streams.get(&path) else { return false };
        let exceeds = |since: Instant, limit| self.now.since(since.max(opened)) > Span::from(limit);
        let limits = &self.tcp().limits;
        let (began, bytes) = stream.write;
        let is_between_replicas = matches!(path, (Remote::Replica(_), Remote::Replica(_)));
        (stream.unsent > 0 && exceeds(began, limits.transfer_timeout(bytes)))
            || (is_between_replicas && exceeds(stream.last_arrival, limits.replica_idle_timeout))
    }

    fn dial(&mut self, ends @ (from, to): Ends) {
        let (is_dialling, is_listed) = match from {
            Remote::Replica(from) => {
                (self.is_running(host_of(from)), self.are_connected(host_of(from), to))
            }
            Remote::Client(_) => (true, true),
        };
        let is_accepted = is_listed && self.is_running(host_of(to)) && self.is_reachable(ends);
        let processes = self.processes_of(ends);
        let [near, far] = [from, Remote::Replica(to)]
            .map(|end| self.tcp().link_of(end, self.healed.is_some()).latency);
        let connection = self.connections.all.get_mut(&ends).expect("a known connection");
        if !is_dialling {
            *connection = Connection::default();
        } else if connection.dial_at <= self.now && is_accepted {
            connection.open = Some((self.now, processes));
            connection.flows_from = self.now.plus(near.plus(far).times(HANDSHAKE_LATENCIES));
            self.resize_outbox(ends, Capacity::PEER);
        } else if connection.dial_at <= self.now {
            let pause = connection.backoff.next_pause(Span::ZERO, self.links.random.any());
            connection.dial_at = self.now.plus(pause);
        }
    }
}
