//! Heartbeats, from which a client learns of an outage without sending requests (TR-4).
//!
//! A client asks for them on its connection to a replica, which then sends its [`ReplicaStanding`]
//! twice a second. They are no responses, so they also arrive while the client's own messages wait
//! on a slow link, or for its budget.

use bytes::Bytes;
use quorate_core::sync::Mutex;
use std::time::{Duration, Instant};

/// Time between two heartbeats.
pub const INTERVAL: Duration = Duration::from_millis(500);

/// The frame that asks for heartbeats until the connection ends. No protocol message begins like
/// this one, or like a heartbeat: its first four bytes are the number of its kind.
pub const REQUEST: &[u8] = b"quorate heartbeats";

/// What a replica claims about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaStanding {
    /// It votes, and knows of nothing that keeps the cluster from executing requests. It may be in
    /// a view change.
    Serving,
    /// It votes, but hears no quorum, or has waited for longer than view changes can explain.
    Stuck,
    /// It does not vote: it is starting, has no voting key, cannot write its log, or hangs.
    NotVoting,
}

impl ReplicaStanding {
    const ALL: [ReplicaStanding; 3] =
        [ReplicaStanding::Serving, ReplicaStanding::Stuck, ReplicaStanding::NotVoting];

    /// The heartbeat that claims this standing.
    pub fn frame(self) -> Bytes {
        Bytes::from_static(match self {
            ReplicaStanding::Serving => b"quorate serving",
            ReplicaStanding::Stuck => b"quorate stuck",
            ReplicaStanding::NotVoting => b"quorate not voting",
        })
    }

    /// None if the frame is no heartbeat.
    pub fn decode(frame: &[u8]) -> Option<ReplicaStanding> {
        ReplicaStanding::ALL.into_iter().find(|standing| standing.frame() == frame)
    }
}

/// What has arrived from a replica.
#[derive(Clone, Copy, Default, Debug)]
pub struct Heard {
    /// The number of all frames. On a slow link, a heartbeat may wait behind many others.
    pub frames: u64,
    /// The latest heartbeat, and when it arrived.
    pub heartbeat: Option<(ReplicaStanding, Instant)>,
}

/// Notes the heartbeats among the frames of one replica.
#[derive(Default)]
pub(crate) struct Listener(Mutex<Heard>);

impl Listener {
    pub(crate) fn on_frame(&self, frame: &[u8]) {
        let mut heard = self.0.lock();
        heard.frames += 1;
        if let Some(standing) = ReplicaStanding::decode(frame) {
            heard.heartbeat = Some((standing, Instant::now()));
        }
    }

    pub(crate) fn heard(&self) -> Heard {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_frames_are_counted_and_leave_the_standing_unchanged() {
        let listener = Listener::default();
        for standing in ReplicaStanding::ALL {
            listener.on_frame(&standing.frame());
            listener.on_frame(b"quorate serving, or not");
            assert_eq!(listener.heard().heartbeat.map(|(latest, _)| latest), Some(standing));
        }
        assert_eq!(listener.heard().frames, 6);
    }
}
