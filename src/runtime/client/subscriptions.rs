//! Connects each caller's `Watch` with the corresponding watch in the session.

use super::callers::ReplyTo;
use super::error::Error;
use quorate_core::crypto::Ed25519;
use quorate_core::types::Instant;
use quorate_message::stream::MAX_CREDIT;
use quorate_session::{Session, WatchId, WatchProgress};
use quorate_state::stream::{Position, Topic};
use std::sync::{Arc, Weak};

/// A caller's handle of a watch. The watch starts with the first request for its progress, and ends
/// after the handle is dropped.
pub(super) struct Subscription {
    pub(super) topic: Topic,
    pub(super) from: Position,
}

struct Open {
    subscription: Weak<Subscription>,
    id: WatchId,
    /// Where to send the watch's next progress, if the caller is currently waiting for it.
    reply: Option<ReplyTo<WatchProgress>>,
}

/// The watches that are open in the session. The session limits how many there can be.
#[derive(Default)]
pub(super) struct Subscriptions(Vec<Open>);

impl Subscriptions {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that a caller waits for the progress of its watch.
    pub(super) fn request(
        &mut self,
        now: Instant,
        session: &mut Session<Ed25519>,
        subscription: &Arc<Subscription>,
        reply: ReplyTo<WatchProgress>,
    ) {
        let handle = Arc::downgrade(subscription);
        if let Some(open) = self.0.iter_mut().find(|open| open.subscription.ptr_eq(&handle)) {
            open.reply = Some(reply);
            return;
        }
        self.cancel_dropped(session);
        match session.watch(now, subscription.topic.clone(), subscription.from, MAX_CREDIT) {
            Ok(id) => self.0.push(Open { subscription: handle, id, reply: Some(reply) }),
            Err(error) => drop(reply.send(Err(Error::InvalidRequest(error)))),
        }
    }

    /// Answers the callers whose watches have made progress.
    pub(super) fn deliver(&mut self, now: Instant, session: &mut Session<Ed25519>) {
        self.cancel_dropped(session);
        for open in self.0.iter_mut().filter(|open| open.reply.is_some()) {
            if let Some(progress) = session.take_progress(now, open.id)
                && let Some(reply) = open.reply.take()
            {
                // An error means that the caller has dropped its watch.
                let _ = reply.send(Ok(progress));
            }
        }
    }

    /// Sends an error to all callers that wait.
    pub(super) fn fail(&mut self, error: &Error) {
        let waiting = self.0.iter_mut().filter_map(|open| open.reply.take());
        for reply in waiting {
            drop(reply.send(Err(error.clone())));
        }
    }

    fn cancel_dropped(&mut self, session: &mut Session<Ed25519>) {
        let dropped = self.0.extract_if(.., |open| open.subscription.strong_count() == 0);
        for open in dropped {
            session.cancel_watch(open.id);
        }
    }
}
