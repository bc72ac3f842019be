//! The bounded queues of frames for one connection (TR-1). Adding a frame never blocks.
//!
//! Bulk frames leave in pieces, and urgent frames leave before the next piece. A full queue drops
//! frames; the protocol repeats lost messages.
//!
//! View-changes and new-views are both pressing and large. They leave in pieces, ahead of the other
//! bulk frames.

use bytes::Bytes;
use quorate_core::sync::Mutex;
use quorate_core::types::View;
use quorate_core::wire::Priority;
use std::collections::VecDeque;
use std::ops::Range;
use tokio::sync::Notify;

/// Maximum frames per write.
const MAX_WRITE_FRAMES: usize = 512;

/// Maximum bytes of urgent frames per write; one larger frame is allowed.
const MAX_URGENT_BYTES: usize = 1 << 20;

/// Maximum bytes of bulk frames per write. An urgent frame may wait for them. With its length, a
/// piece fills two TLS records.
pub const PIECE_BYTES: usize = (32 << 10) - 4;

/// Capacity of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// Maximum number of frames.
    pub frames: usize,
    /// Maximum bytes; one larger frame is allowed.
    pub bytes: usize,
}

impl Capacity {
    /// For a connected replica.
    pub const PEER: Capacity = Capacity { frames: 16_384, bytes: 64 << 20 };
    /// For a disconnected replica. When it is back, it fetches the batches that it has missed, so
    /// old proposals would arrive twice.
    pub const DISCONNECTED: Capacity = Capacity { frames: 1_024, bytes: 256 << 10 };
    /// For a client's requests to a disconnected replica.
    pub const UNSENT_REQUESTS: Capacity = Capacity { frames: 1_024, bytes: 4 << 20 };
    /// For a client.
    pub const CLIENT: Capacity = Capacity { frames: 4_096, bytes: 8 << 20 };
}

/// A frame, or a part of a bulk frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    pub frame: Bytes,
    pub range: Range<usize>,
}

impl Piece {
    pub fn bytes(&self) -> &[u8] {
        &self.frame[self.range.clone()]
    }

    /// Whether the frame is complete with this piece.
    pub fn is_last(&self) -> bool {
        self.range.end == self.frame.len()
    }
}

impl From<Bytes> for Piece {
    fn from(frame: Bytes) -> Piece {
        Piece { range: 0..frame.len(), frame }
    }
}

struct Waiting {
    frame: Bytes,
    priority: Priority,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<Waiting>,
    bytes: usize,
}

impl Queue {
    fn exceeds(&self, room: Capacity) -> bool {
        self.frames.len() > room.frames || (self.bytes > room.bytes && self.frames.len() > 1)
    }

    fn insert(&mut self, place: usize, waiting: Waiting) {
        self.bytes += waiting.frame.len();
        self.frames.insert(place, waiting);
    }

    fn append(&mut self, waiting: Waiting) {
        self.insert(self.frames.len(), waiting);
    }

    fn remove(&mut self, end: fn(&mut VecDeque<Waiting>) -> Option<Waiting>) -> Bytes {
        let Waiting { frame, .. } = end(&mut self.frames).expect("the queue has a frame");
        self.bytes -= frame.len();
        frame
    }

    /// Drops the frames for views before this one, except among the first `kept` frames.
    fn drop_views_before(&mut self, latest: View, kept: usize) {
        for waiting in self.frames.split_off(kept) {
            match waiting.priority {
                Priority::ForView(view) if view < latest => self.bytes -= waiting.frame.len(),
                _ => self.frames.push_back(waiting),
            }
        }
    }
}

struct Queues {
    urgent: Queue,
    bulk: Queue,
    /// Bytes of the first bulk frame that have left.
    taken: usize,
    room: Capacity,
    dropped: u64,
}

/// A queue for each priority, each with the same capacity.
pub struct Outbox {
    queues: Mutex<Queues>,
    filled: Notify,
}

impl Outbox {
    pub fn new(room: Capacity) -> Outbox {
        let queues = Queues {
            urgent: Default::default(),
            bulk: Default::default(),
            taken: 0,
            room,
            dropped: 0,
        };
        Outbox { queues: Mutex::new(queues), filled: Notify::new() }
    }

    pub fn push(&self, frame: Bytes, priority: Priority) {
        let mut queues = self.queues.lock();
        let waiting = Waiting { frame, priority };
        match priority {
            Priority::Urgent => queues.urgent.append(waiting),
            Priority::ForView(view) => queues.add_for_view(view, waiting),
            Priority::Bulk => queues.bulk.append(waiting),
        }
        queues.drop_excess();
        drop(queues);
        self.filled.notify_one();
    }

    /// Prepares for another connection, with this capacity. A frame that has left in part starts
    /// again.
    pub fn reconnect(&self, room: Capacity) {
        let mut queues = self.queues.lock();
        queues.room = room;
        queues.taken = 0;
        queues.drop_excess();
    }

    /// Drops all frames, unless they have left in part.
    pub fn clear(&self) {
        let mut queues = self.queues.lock();
        queues.urgent = Queue::default();
        while queues.bulk.frames.len() > usize::from(queues.taken > 0) {
            queues.bulk.remove(VecDeque::pop_back);
        }
    }

    /// Waits for frames, and takes the pieces for one write.
    ///
    /// Only one task may call this.
    pub async fn take(&self) -> Vec<Piece> {
        loop {
            let taken = self.try_take();
            if !taken.is_empty() {
                return taken;
            }
            self.filled.notified().await;
        }
    }

    /// Like [`Outbox::take`], but does not wait.
    pub fn try_take(&self) -> Vec<Piece> {
        let mut queues = self.queues.lock();
        let mut pieces = Vec::new();
        queues.take_urgent(&mut pieces);
        // A marker must not overtake anything (TR-2).
        if queues.urgent.frames.is_empty() {
            queues.take_bulk(&mut pieces);
        }
        pieces
    }

    /// The size of each frame in each queue, for checks that do not trust the counters.
    pub fn sizes(&self) -> [Vec<usize>; 2] {
        let queues = self.queues.lock();
        let size = |waiting: &Waiting| waiting.frame.len();
        [&queues.urgent, &queues.bulk].map(|queue| queue.frames.iter().map(size).collect())
    }

    /// Number of queued frames, and their bytes.
    pub fn depth(&self) -> (usize, usize) {
        let Queues { urgent, bulk, .. } = &*self.queues.lock();
        (urgent.frames.len() + bulk.frames.len(), urgent.bytes + bulk.bytes)
    }

    /// Whether the queued bytes exceed a quarter of the capacity. Then responses should wait.
    pub fn is_busy(&self) -> bool {
        let Queues { urgent, bulk, room, .. } = &*self.queues.lock();
        urgent.bytes + bulk.bytes > room.bytes / 4
    }

    /// Total number of dropped frames.
    pub fn dropped(&self) -> u64 {
        self.queues.lock().dropped
    }
}

impl Queues {
    fn add_for_view(&mut self, view: View, waiting: Waiting) {
        // The receiver joins pieces until it gets a last one. So a frame that has begun to leave
        // must be completed, and no other one can leave in pieces before that.
        let has_begun = self.taken > 0;
        self.urgent.drop_views_before(view, 0);
        self.bulk.drop_views_before(view, usize::from(has_begun));

        let is_for_same_view = |other: &&Waiting| other.priority == waiting.priority;
        let place = self.bulk.frames.iter().take_while(is_for_same_view).count();
        let would_wait_for_other_frame = has_begun && place == 0;
        if waiting.frame.len() <= PIECE_BYTES || would_wait_for_other_frame {
            self.urgent.append(waiting);
        } else {
            self.bulk.insert(place, waiting);
        }
    }

    /// Later votes and statuses replace earlier ones, but a batch is useless without those before
    /// it.
    fn drop_excess(&mut self) {
        while self.urgent.exceeds(self.room) {
            self.urgent.remove(VecDeque::pop_front);
            self.dropped += 1;
        }
        while self.bulk.exceeds(self.room) {
            self.bulk.remove(VecDeque::pop_back);
            self.dropped += 1;
        }
    }

    fn take_urgent(&mut self, pieces: &mut Vec<Piece>) {
        let mut bytes = 0;
        while pieces.len() < MAX_WRITE_FRAMES
            && let Some(Waiting { frame, .. }) = self.urgent.frames.front()
            && (pieces.is_empty() || bytes + frame.len() <= MAX_URGENT_BYTES)
        {
            bytes += frame.len();
            pieces.push(self.urgent.remove(VecDeque::pop_front).into());
        }
    }

    /// Takes small frames, or one piece of a large frame.
    fn take_bulk(&mut self, pieces: &mut Vec<Piece>) {
        let mut left = PIECE_BYTES;
        while pieces.len() < MAX_WRITE_FRAMES
            && let Some(Waiting { frame, .. }) = self.bulk.frames.front()
        {
            let range = self.taken..frame.len().min(self.taken + PIECE_BYTES);
            let Some(rest) = left.checked_sub(range.len()) else { return };
            left = rest;
            self.taken = range.end;
            let frame = if range.end < frame.len() {
                frame.clone()
            } else {
                self.taken = 0;
                self.bulk.remove(VecDeque::pop_front)
            };
            pieces.push(Piece { frame, range });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Priority::{Bulk, ForView, Urgent};

    fn outbox(room: Capacity, frames: &[(usize, Priority)]) -> Outbox {
        let outbox = Outbox::new(room);
        for (bytes, priority) in frames {
            outbox.push(vec![0; *bytes].into(), *priority);
        }
        outbox
    }

    /// The sizes of the pieces of the next write.
    fn take(outbox: &Outbox) -> Vec<usize> {
        outbox.try_take().iter().map(|piece| piece.bytes().len()).collect()
    }

    /// Fault X6.
    #[test]
    fn full_outbox_drops_oldest_urgent_and_newest_bulk_frames() {
        let frames = [(1, Urgent), (2, Urgent), (3, Urgent), (50, Bulk), (60, Bulk), (4, Bulk)];
        let outbox = outbox(Capacity { frames: 2, bytes: 100 }, &frames);
        assert_eq!((outbox.dropped(), outbox.depth()), (2, (4, 59)));
        assert_eq!(take(&outbox), [2, 3, 50, 4]);
    }

    #[test]
    fn frame_larger_than_capacity_is_sent_alone() {
        let frames = [(1, Urgent), (200, Urgent), (300, Bulk), (2, Bulk)];
        assert_eq!(take(&outbox(Capacity { frames: 2, bytes: 100 }, &frames)), [200, 300]);
    }

    /// TR-1
    #[test]
    fn urgent_frame_waits_for_one_piece_at_most() {
        let outbox = outbox(Capacity::PEER, &[(2 * PIECE_BYTES + 5, Bulk), (6, Bulk)]);
        assert_eq!(take(&outbox), [PIECE_BYTES]);
        outbox.push(vec![0; 1].into(), Urgent);
        assert_eq!(take(&outbox), [1, PIECE_BYTES]);
        assert_eq!(take(&outbox), [5, 6]);
        assert_eq!(outbox.depth(), (0, 0));
    }

    /// TR-1
    #[test]
    fn messages_of_a_view_change_overtake_bulk_frames_and_let_urgent_ones_pass() {
        let outbox = outbox(Capacity::PEER, &[(9, Bulk), (PIECE_BYTES + 1, ForView(View(1)))]);
        assert_eq!(take(&outbox), [PIECE_BYTES]);
        outbox.push(vec![0; PIECE_BYTES + 2].into(), ForView(View(1)));
        assert_eq!(take(&outbox), [1]);
        assert_eq!(take(&outbox), [PIECE_BYTES]);
        outbox.push(vec![0; 3].into(), Urgent);
        assert_eq!(take(&outbox), [3, 2, 9]);
    }

    /// TR-1
    #[test]
    fn message_for_a_later_view_replaces_those_that_have_not_begun_to_leave() {
        let [first, second] = [1, 2].map(|view| ForView(View(view)));
        let frames = [(1, first), (2 * PIECE_BYTES, first), (3, Urgent), (4, Bulk), (5, second)];
        let outbox = outbox(Capacity::PEER, &frames);
        outbox.push(vec![0; 6].into(), first);
        assert_eq!(take(&outbox), [3, 5, 6, 4]);
        assert_eq!(outbox.depth(), (0, 0));
    }

    /// TR-1
    #[test]
    fn message_for_a_view_does_not_wait_for_a_batch_or_an_outdated_one_that_has_begun() {
        for begun in [Bulk, ForView(View(1))] {
            let outbox = outbox(Capacity::PEER, &[(PIECE_BYTES + 1, begun)]);
            assert_eq!(take(&outbox), [PIECE_BYTES]);
            outbox.push(vec![0; 2 * PIECE_BYTES].into(), ForView(View(2)));
            assert_eq!(take(&outbox), [2 * PIECE_BYTES, 1]);
        }
    }

    /// TR-2
    #[test]
    fn bulk_frame_overtakes_nothing() {
        let half = (MAX_URGENT_BYTES / 2, Urgent);
        let outbox = outbox(Capacity::PEER, &[half, half, half, (1, Bulk)]);
        assert_eq!(take(&outbox), [half.0, half.0]);
        assert_eq!(take(&outbox), [half.0, 1]);
    }

    #[test]
    fn new_connection_gets_whole_frames_within_its_capacity() {
        let outbox = outbox(Capacity::PEER, &[(PIECE_BYTES + 1, Bulk), (2, Bulk), (3, Bulk)]);
        assert_eq!(take(&outbox), [PIECE_BYTES]);
        outbox.reconnect(Capacity { frames: 2, bytes: usize::MAX });
        assert_eq!([take(&outbox), take(&outbox)], [vec![PIECE_BYTES], vec![1, 2]]);
    }
}
