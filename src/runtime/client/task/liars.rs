//! Notices replicas that give wrong answers, so that their operators can be told.
//!
//! Correctness does not depend on this module, because the session only accepts an answer on which
//! enough replicas agree.

use super::ClientTask;
use super::receive::Oversized;
use crate::abuse::{AbuseDetector, Offences};
use quorate_core::sync::Mutex;
use quorate_core::types::{ReplicaId, RequestNumber};
use quorate_net::ReceivedFrame;
use quorate_session::WrongAnswers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// How long we wait for the remaining replicas' answers after a request has completed. We need
/// these answers only to notice replicas that lie.
const MAX_LATE_WAIT: Duration = Duration::from_millis(50);

/// Tracks misbehaviour by the replicas: wrong answers, and offences such as flooding the client.
#[derive(Default)]
pub(crate) struct Conduct {
    /// Wrong answers per replica since the client was created, shared with its handles.
    pub(crate) wrong_answers: Arc<Mutex<WrongAnswers>>,
    /// Offences per replica since the client was created, shared with its handles.
    pub(crate) offences: watch::Sender<Offences>,
    pub(super) abuse: AbuseDetector,
    pub(super) oversized: Option<Oversized>,
    /// The request number in the last reply from each replica.
    pub(super) last_replies: BTreeMap<ReplicaId, RequestNumber>,
    /// The highest request number in any reply, including tentative replies.
    pub(super) last_answered: Option<RequestNumber>,
}

impl ClientTask {
    /// Waits briefly for the replicas that had not answered yet when the last request completed.
    /// Otherwise a program that exits after one request would never notice a liar that answers
    /// last.
    pub(super) async fn await_late_answers(&mut self, frames: &mut mpsc::Receiver<ReceivedFrame>) {
        let deadline = tokio::time::Instant::now() + MAX_LATE_WAIT;
        // `timeout_at` does not fire while a frame is ready, so we also check the deadline here.
        // Otherwise a flood of frames could keep this loop running.
        while self.expects_late_answer() && tokio::time::Instant::now() < deadline {
            let Ok(Some(frame)) = tokio::time::timeout_at(deadline, frames.recv()).await else {
                break;
            };
            self.on_frame(frame);
        }
        self.report_wrong_answers();
    }

    /// Whether some reachable member has yet to answer the last operation or quorum read.
    fn expects_late_answer(&self) -> bool {
        let last = self.conduct.last_answered.as_ref();
        self.session.epoch().committee().replicas().any(|id| {
            let is_up = self.connections.peers.to(id).is_some_and(|peer| !peer.is_down());
            is_up
                && (self.conduct.last_replies.get(&id) < last || self.session.owes_read_answer(id))
        })
    }

    /// Adds new wrong answers to the totals. Logs a total each time it doubles, so that a faulty
    /// replica cannot flood the log.
    pub(super) fn report_wrong_answers(&mut self) {
        for (replica, count) in self.session.take_wrong_answers() {
            let mut totals = self.conduct.wrong_answers.lock();
            let before = totals.get(&replica).copied().unwrap_or(0);
            let total = before.saturating_add(count);
            totals.insert(replica, total);
            if total.checked_ilog2() > before.checked_ilog2() {
                tracing::warn!(
                    %replica,
                    name = self.session.epoch().member(replica).map(|member| member.name.as_str()),
                    total,
                    "a replica sent an answer that contradicts the accepted one: it is faulty, or the \
                     replicas' releases execute differently; run 'quorate status', and tell its operator"
                );
            }
        }
    }
}
