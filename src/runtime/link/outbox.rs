//! A bounded queue of frames for one connection. Adding a frame never blocks.
//!
//! A full queue drops its oldest frames; the protocol repeats lost messages.

use bytes::Bytes;
use quorate_core::sync::Mutex;
use std::collections::VecDeque;
use tokio::sync::Notify;

/// Maximum frames per write.
const MAX_WRITE_FRAMES: usize = 512;

/// Maximum bytes per write; one larger frame is allowed.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// Capacity of an outbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Room {
    /// Maximum number of frames.
    pub frames: usize,
    /// Maximum bytes; one larger frame is allowed.
    pub bytes: usize,
}

impl Room {
    /// For a connected replica.
    pub const PEER: Room = Room { frames: 16_384, bytes: 64 << 20 };
    /// For a disconnected replica.
    pub const DISCONNECTED: Room = Room { frames: 1_024, bytes: 4 << 20 };
    /// For a client.
    pub const CLIENT: Room = Room { frames: 4_096, bytes: 8 << 20 };
}

struct Queue {
    frames: VecDeque<Bytes>,
    bytes: usize,
    room: Room,
    dropped: u64,
}

/// A bounded queue of frames for one connection.
pub struct Outbox {
    queue: Mutex<Queue>,
    filled: Notify,
}

impl Outbox {
    /// Creates an empty outbox.
    pub fn new(room: Room) -> Outbox {
        let queue = Queue { frames: VecDeque::new(), bytes: 0, room, dropped: 0 };
        Outbox { queue: Mutex::new(queue), filled: Notify::new() }
    }

    /// Adds a frame. Drops the oldest frames if the outbox is full.
    pub fn push(&self, frame: Bytes) {
        let mut queue = self.queue.lock();
        queue.make_room(1, frame.len());
        queue.bytes += frame.len();
        queue.frames.push_back(frame);
        drop(queue);
        self.filled.notify_one();
    }

    /// Changes the capacity. Drops the oldest frames if there are too many.
    pub fn resize(&self, room: Room) {
        let mut queue = self.queue.lock();
        queue.room = room;
        queue.make_room(0, 0);
    }

    /// Drops all frames.
    pub fn clear(&self) {
        let mut queue = self.queue.lock();
        queue.frames.clear();
        queue.bytes = 0;
    }

    /// Waits for frames and takes the oldest ones, up to the limits of one write.
    ///
    /// Only one task may call this.
    pub async fn take(&self) -> Vec<Bytes> {
        loop {
            let taken = self.try_take();
            if !taken.is_empty() {
                return taken;
            }
            self.filled.notified().await;
        }
    }

    /// Like [`Outbox::take`], but does not wait.
    pub fn try_take(&self) -> Vec<Bytes> {
        self.queue.lock().take()
    }

    /// The size of each queued frame, for checks that do not trust the counters.
    pub fn sizes(&self) -> Vec<usize> {
        self.queue.lock().frames.iter().map(Bytes::len).collect()
    }

    /// Number of queued frames, and their bytes.
    pub fn depth(&self) -> (usize, usize) {
        let queue = self.queue.lock();
        (queue.frames.len(), queue.bytes)
    }

    /// Whether the queued bytes exceed a quarter of the capacity. Then less urgent data should
    /// wait.
    pub fn is_busy(&self) -> bool {
        let queue = self.queue.lock();
        queue.bytes > queue.room.bytes / 4
    }

    /// Total number of dropped frames.
    pub fn dropped(&self) -> u64 {
        self.queue.lock().dropped
    }
}

impl Queue {
    fn make_room(&mut self, frames: usize, bytes: usize) {
        let is_full = |queue: &Queue| {
            queue.frames.len() + frames > queue.room.frames
                || queue.bytes + bytes > queue.room.bytes
        };
        while is_full(self) {
            let Some(oldest) = self.frames.pop_front() else { return };
            self.bytes -= oldest.len();
            self.dropped += 1;
        }
    }

    fn take(&mut self) -> Vec<Bytes> {
        let mut bytes = 0;
        let mut count = 0;
        for frame in self.frames.iter().take(MAX_WRITE_FRAMES) {
            bytes += frame.len();
            if count > 0 && bytes > MAX_WRITE_BYTES {
                break;
            }
            count += 1;
        }
        let taken: Vec<Bytes> = self.frames.drain(..count).collect();
        self.bytes -= taken.iter().map(Bytes::len).sum::<usize>();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(bytes: usize) -> Bytes {
        Bytes::from(vec![u8::try_from(bytes % 256).expect("a byte"); bytes])
    }

    /// Fault X6.
    #[tokio::test]
    async fn full_outbox_drops_oldest_frames() {
        let outbox = Outbox::new(Room { frames: 2, bytes: 100 });
        (1..=3).for_each(|bytes| outbox.push(frame(bytes)));
        assert_eq!(outbox.take().await, [frame(2), frame(3)]);
        assert_eq!(outbox.dropped(), 1);
        outbox.push(frame(60));
        outbox.push(frame(50));
        assert_eq!(outbox.depth(), (1, 50));
    }

    #[tokio::test]
    async fn frame_larger_than_capacity_is_sent_alone() {
        let outbox = Outbox::new(Room { frames: 2, bytes: 100 });
        outbox.push(frame(1));
        outbox.push(frame(200));
        assert_eq!(outbox.take().await, [frame(200)]);
    }

    #[tokio::test]
    async fn smaller_capacity_drops_oldest_frames() {
        let outbox = Outbox::new(Room { frames: 10, bytes: 100 });
        (1..=5).for_each(|bytes| outbox.push(frame(bytes)));
        outbox.resize(Room { frames: 2, bytes: 100 });
        assert_eq!(outbox.take().await, [frame(4), frame(5)]);
    }

    #[tokio::test]
    async fn small_frames_are_combined_and_large_ones_split() {
        let outbox = Outbox::new(Room::PEER);
        (0..3).for_each(|_| outbox.push(frame(MAX_WRITE_BYTES / 2)));
        assert_eq!(outbox.take().await.len(), 2);
        assert_eq!(outbox.take().await.len(), 1);
        assert_eq!(outbox.depth(), (0, 0));
    }
}
