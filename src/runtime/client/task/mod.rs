//! The task behind a [`Client`](crate::Client): connects its callers, a session and the network.
//!
//! The [`Session`] is the protocol, and alone decides which answers to accept. It does no I/O. So
//! this task passes it the time, the callers' requests and the replicas' messages, and sends what
//! it returns. One task owns all that state, and the handles of the client talk to it through
//! channels.
//!
//! | file | contents |
//! | --- | --- |
//! | `calls` | from a caller to the session, and back |
//! | `receive` | from a replica's frame to the session |
//! | `connections` | the connections, and what their states say |
//! | `failures` | the error for a call that has no result |
//! | `members` | following the epochs |
//! | `ledger_queries` | from a ledger to one replica, and back |
//! | `liars` | reporting replicas that lie |
//! | `clock` | the session's time |

mod calls;
mod clock;
mod connections;
mod failures;
mod ledger_queries;
mod liars;
mod members;
mod receive;
#[cfg(test)]
mod tests;

pub(super) use connections::Connections;

use crate::abuse::Offence;
use crate::builder::MessageObserver;
use crate::callers::ReplyTo;
use crate::error::DisconnectedReplicas;
use crate::subscriptions::{Subscription, Subscriptions};
use calls::Calls;
pub(super) use calls::Waiting;
use clock::Clock;
use ledger_queries::LedgerQueries;
use liars::Conduct;
use members::Membership;
use quorate_core::crypto::Ed25519;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::batch::Lane;
use quorate_message::{EpochProof, LedgerQuery, LedgerResponse};
use quorate_net::{Alarm, ReceivedFrame};
use quorate_session::{Session, WatchProgress};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Interval at which a client with requests in progress looks at the state of its connections.
const CONNECTION_CHECK: Span = Span::milliseconds(50);

/// While a member is disconnected, an idle client asks for the current membership at this interval,
/// in case that member was replaced.
const MEMBER_CHECK: Duration = Duration::from_secs(5);

/// Maximum commands or frames handled before other events get a turn.
const MAX_AT_ONCE: usize = 256;

/// The channels from which the task receives. Ordinary operations have their own channel, `data`,
/// so that a backlog of writes cannot delay lease renewals and other commands (LI-6).
pub(super) struct Channels {
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) data: mpsc::Receiver<Waiting>,
    pub(super) frames: mpsc::Receiver<ReceivedFrame>,
}

/// A message from a [`Client`](super::Client) to its task.
pub(super) enum Command {
    /// A read, or a write that is not for the data lane.
    Call(Waiting),
    #[cfg_attr(not(feature = "ledger"), allow(dead_code))]
    Ledger(ReplicaId, LedgerQuery, oneshot::Sender<LedgerResponse>),
    /// A response to a ledger query has turned out to be forged.
    #[cfg_attr(not(feature = "ledger"), allow(dead_code))]
    ReportForgery(ReplicaId),
    Watch(Arc<Subscription>, ReplyTo<WatchProgress>),
    AwaitLateAnswers(oneshot::Sender<()>),
    MissingQuorum(oneshot::Sender<Option<DisconnectedReplicas>>),
    EpochProofs(oneshot::Sender<Vec<EpochProof>>),
    Close(oneshot::Sender<()>),
}

/// The state of the task.
pub(super) struct ClientTask {
    session: Session<Ed25519>,
    connections: Connections,
    clock: Clock,
    calls: Calls,
    ledger_queries: LedgerQueries,
    subscriptions: Subscriptions,
    pub(super) members: Membership,
    pub(super) conduct: Conduct,
    observer: Option<MessageObserver>,
    connection_check_due: Instant,
}

impl ClientTask {
    pub(super) fn new(
        session: Session<Ed25519>,
        connections: Connections,
        began: tokio::time::Instant,
        observer: Option<MessageObserver>,
    ) -> ClientTask {
        ClientTask {
            calls: Calls::default(),
            members: Membership::new(session.epoch()),
            session,
            connections,
            clock: Clock::new(began),
            ledger_queries: LedgerQueries::default(),
            subscriptions: Subscriptions::default(),
            conduct: Conduct::default(),
            observer,
            connection_check_due: Instant(0),
        }
    }

    /// Starts the task. This function is neither `async` nor inlined, so that the task's code is
    /// compiled at this crate's optimisation level, and not at that of the calling crate.
    #[inline(never)]
    pub(super) fn spawn(self, channels: Channels) {
        tokio::spawn(self.run(channels));
    }

    /// Runs until the client is closed or its last handle is dropped.
    async fn run(mut self, Channels { mut commands, mut data, mut frames }: Channels) {
        let mut taken = Vec::new();
        let mut taken_data = Vec::new();
        let mut alarm = Alarm::default();
        let first_check = tokio::time::Instant::now() + MEMBER_CHECK;
        let mut member_checks = tokio::time::interval_at(first_check, MEMBER_CHECK);
        member_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.advance();
            let due = self.deadline().and_then(|due| self.clock.moment_of(due));
            let takes_data = self.has_room(Lane::Data);
            let takes_commands = self.has_room(Lane::Control);
            let is_idle = self.calls.in_progress.is_empty();
            tokio::select! {
                1.. = data.recv_many(&mut taken_data, MAX_AT_ONCE), if takes_data => {
                    let now = self.clock.now();
                    for waiting in taken_data.drain(..) {
                        self.submit(now, waiting);
                    }
                }
                count = commands.recv_many(&mut taken, MAX_AT_ONCE), if takes_commands => {
                    // The last handle was dropped.
                    if count == 0 {
                        return;
                    }
                    for command in taken.drain(..) {
                        if self.on_command(command, &mut frames).await.is_break() {
                            return;
                        }
                    }
                }
                Some(frame) = frames.recv() => self.on_frames(frame, &mut frames),
                _ = member_checks.tick(), if is_idle => self.check_members(),
                () = alarm.until(due) => self.on_alarm(),
            }
        }
    }

    /// Handles a command. Sending a reply fails only if the caller no longer waits, so such errors
    /// are ignored.
    async fn on_command(
        &mut self,
        command: Command,
        frames: &mut mpsc::Receiver<ReceivedFrame>,
    ) -> ControlFlow<()> {
        match command {
            Command::Call(waiting) => self.submit(self.clock.now(), waiting),
            Command::Ledger(to, query, reply) => {
                self.ledger_queries.send(&self.connections.peers, to, query, reply);
            }
            Command::ReportForgery(by) => self.suspend(by, Offence::BadSignature),
            Command::Watch(subscription, reply) => {
                let now = self.clock.now();
                self.subscriptions.request(now, &mut self.session, &subscription, reply);
            }
            Command::AwaitLateAnswers(done) => {
                self.await_late_answers(frames).await;
                let _ = done.send(());
            }
            Command::MissingQuorum(reply) => {
                let committee = self.session.epoch().committee();
                let _ = reply.send(self.connections.missing_quorum(committee));
            }
            Command::EpochProofs(reply) => {
                let _ = reply.send(self.session.epoch_proofs());
            }
            Command::Close(done) => {
                let _ = done.send(());
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Handles a frame, and those that wait behind it.
    fn on_frames(&mut self, first: ReceivedFrame, waiting: &mut mpsc::Receiver<ReceivedFrame>) {
        self.notice_sleep();
        self.on_frame(first);
        for _ in 1..MAX_AT_ONCE {
            let Ok(frame) = waiting.try_recv() else { break };
            self.on_frame(frame);
        }
    }

    fn on_alarm(&mut self) {
        let now = self.clock.now();
        self.note_arrivals();
        let is_check_due = self.connection_check_due <= now;
        if is_check_due {
            self.discard_unwanted(now);
        }
        self.session.on_tick(now);
        if is_check_due {
            self.connection_check_due = now.plus(CONNECTION_CHECK);
            if !self.connections.was_connected() {
                self.check_refusals();
            }
            self.end_watches_if_revoked();
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let calls = self.calls.waiting.iter().map(|waiting| waiting.deadline).min();
        let is_busy = calls.is_some() || !self.calls.in_progress.is_empty();
        let connection_check = is_busy.then_some(self.connection_check_due);
        [self.session.next_deadline(), calls, connection_check].into_iter().flatten().min()
    }

    /// Tells the session which replicas are in the middle of sending a large message, so that it
    /// can extend the timeouts for their responses (TR-3).
    fn note_arrivals(&mut self) {
        self.connections.peers.for_each(|peer| {
            if let Some(at) = peer.sent_at() {
                self.session.on_sending(self.clock.instant_of(at), peer.to());
            }
        });
    }

    /// Passes requests to the session, answers callers, and sends the session's messages.
    fn advance(&mut self) {
        self.notice_sleep();
        self.follow_members();
        self.report_wrong_answers();
        self.subscriptions.deliver(self.clock.now(), &mut self.session);

        let primary = self.connections.peers.to(self.session.primary());
        let is_primary_down = primary.is_some_and(|primary| primary.is_down());
        self.session.set_primary_down(self.clock.now(), is_primary_down);
        self.submit_waiting();

        // A finished request makes room in the session for a waiting one, so we submit again after
        // each round of outcomes.
        loop {
            let outcomes = self.session.take_outcomes();
            if outcomes.is_empty() {
                break;
            }
            for (ticket, outcome) in outcomes {
                self.on_outcome(ticket, outcome);
            }
            self.submit_waiting();
        }
        for (to, message) in self.session.take_outgoing() {
            self.connections.send(to, &message);
        }
    }

    /// Tells the session if the machine was suspended, so that it confirms the membership again.
    /// The members may have been replaced meanwhile, and former members cannot be trusted.
    fn notice_sleep(&mut self) {
        if self.clock.has_slept() {
            self.session.on_clock_stopped();
        }
    }
}
