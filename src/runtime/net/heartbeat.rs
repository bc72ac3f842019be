//! Heartbeats, from which a client learns of an outage without sending requests (TR-4).
//!
//! A client asks for them on its connection to a replica, which then sends its [`Standing`] twice a second. They are
//! no responses, so they also arrive while the client's own messages wait on a slow link, or for its budget.

use bytes::Bytes;
use quorate_core::sync::Mutex;
use std::time::{Duration, Instant};

/// Time between two heartbeats.
pub const INTERVAL: Duration = Duration::from_millis(500);

/// The frame that asks for heartbeats until the connection ends. No protocol message begins like this one, or like a
/// heartbeat: its first four bytes are the number of its kind.
pub const REQUEST: &[u8] = b"quorate heartbeats";

/// Pause after a heartbeat that came early, so that a flood of them costs the client no CPU time.
const PAUSE_AFTER_EARLY: Duration = Duration::from_millis(5);

/// What a replica claims about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It votes, and knows of nothing that keeps the cluster from executing requests. It may be in a view change.
    Serving,
    /// It votes, but hears no quorum, or has waited for longer than view changes can explain.
    Stuck,
    /// It does not vote: it is starting, has no voting key, cannot write its log, or hangs.
    NotVoting,
}

impl Standing {
    const ALL: [Standing; 3] = [Standing::Serving, Standing::Stuck, Standing::NotVoting];

    /// The heartbeat that claims this standing.
    pub fn frame(self) -> Bytes {
        Bytes::from_static(match self {
            Standing::Serving => b"quorate serving",
            Standing::Stuck => b"quorate stuck",
            Standing::NotVoting => b"quorate not voting",
        })
    }

    fn decode(frame: &[u8]) -> Option<Standing> {
        Standing::ALL.into_iter().find(|standing| standing.frame() == frame)
    }
}

/// What has arrived from a replica.
#[derive(Clone, Copy, Default, Debug)]
pub struct Heard {
    /// The number of all frames. On a slow link, a heartbeat may wait behind many others.
    pub frames: u64,
    /// The latest heartbeat, and when it arrived.
    pub heartbeat: Option<(Standing, Instant)>,
}

/// Takes the heartbeats out of the frames of one replica.
#[derive(Default)]
pub(crate) struct Listener(Mutex<Heard>);

impl Listener {
    /// Notes a frame. Returns whether it is a heartbeat, which needs no further handling.
    pub(crate) async fn on_frame(&self, frame: &[u8]) -> bool {
        self.0.lock().frames += 1;
        let Some(standing) = Standing::decode(frame) else { return false };
        let previous = self.0.lock().heartbeat.replace((standing, Instant::now()));
        if previous.is_some_and(|(_, arrived)| arrived.elapsed() < INTERVAL / 10) {
            tokio::time::sleep(PAUSE_AFTER_EARLY).await;
        }
        true
    }

    pub(crate) fn heard(&self) -> Heard {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_frames_are_counted_and_leave_the_standing_unchanged() {
        let listener = Listener::default();
        for standing in Standing::ALL {
            assert!(listener.on_frame(&standing.frame()).await);
            assert!(!listener.on_frame(b"quorate serving, or not").await);
            assert_eq!(listener.heard().heartbeat.map(|(latest, _)| latest), Some(standing));
        }
        assert_eq!(listener.heard().frames, 6);
    }

    #[tokio::test]
    async fn flood_of_heartbeats_is_read_slowly() {
        let listener = Listener::default();
        let began = Instant::now();
        for _ in 0..=20 {
            listener.on_frame(&Standing::Serving.frame()).await;
        }
        assert!(began.elapsed() >= PAUSE_AFTER_EARLY * 10);
    }
}
