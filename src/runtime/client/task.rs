//! The task that drives a session: passes it the time, messages and requests, and sends what it
//! returns. The session alone decides which answers to accept.

mod receive;

use super::builder::MessageObserver;
use super::bundling::Bundler;
use super::callers::{Call, Pending, ReplyTo, share_results};
use super::error::{DisconnectedReplicas, Error};
use super::guard::{Guard, Offence, Offences};
use super::ledger::LedgerQueries;
use super::subscriptions::{Subscription, Subscriptions};
use bytes::Bytes;
use quorate_config::FileFollower;
use quorate_core::crypto::Ed25519;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Epoch, Instant, ReplicaId, RequestNumber, Span};
use quorate_core::wire::{self, Blob};
use quorate_message::batch::Lane;
use quorate_message::{ActiveEpoch, EpochProof, LedgerQuery, LedgerResponse, Member};
use quorate_net::{
    Alarm, ConnectionState, DisconnectCause, Disconnection, Endpoint, PeerConnections, Received,
};
use quorate_session::outcome::{Done, ReadFailure, Recipient, SubmitError, Ticket, TicketOutcome};
use quorate_session::{Query, Session, WatchProgress, WrongAnswers};
use quorate_state::{Refusal, clients};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{mpsc, oneshot, watch};

/// Interval at which a client with open requests looks at the state of its connections.
const CONNECTION_CHECK: Span = Span::milliseconds(50);

/// Interval at which an idle client asks for the current members while one of them is disconnected.
const MEMBER_CHECK: Duration = Duration::from_secs(5);

/// Maximum wait for answers that are only compared with the accepted one.
const MAX_LATE_WAIT: Duration = Duration::from_millis(50);

/// Maximum difference between the clocks that does not count as sleep, in milliseconds.
const MAX_CLOCK_DRIFT_MS: u128 = 5_000;

/// How far the wall clock is ahead of the clock of the deadlines, in milliseconds.
fn clock_offset(began: tokio::time::Instant) -> i128 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let signed = |time: Duration| i128::try_from(time.as_millis()).unwrap_or(i128::MAX);
    signed(wall) - signed(began.elapsed())
}

/// Maximum commands or frames handled before other events get a turn.
const MAX_AT_ONCE: usize = 256;

/// Operations that may share a request with those of other callers.
pub(super) struct Submission {
    pub(super) operations: Vec<Blob>,
    pub(super) deadline: Instant,
    pub(super) reply: ReplyTo<Vec<Done>>,
}

/// What the driver receives. Data has its own channel, so that a backlog of it blocks nothing else (LI-6).
pub(super) struct Channels {
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) data: mpsc::Receiver<Submission>,
    pub(super) frames: mpsc::Receiver<Received>,
}

/// A message from a [`Client`](super::Client) to its driver.
pub(super) enum Command {
    /// Operations of the control lane.
    Submit(Submission),
    Call {
        call: Call,
        deadline: Instant,
    },
    Ledger(ReplicaId, LedgerQuery, oneshot::Sender<LedgerResponse>),
    /// A response to a ledger query has turned out to be forged.
    ReportForgery(ReplicaId),
    Watch(Arc<Subscription>, ReplyTo<WatchProgress>),
    AwaitLateAnswers(oneshot::Sender<()>),
    EpochProofs(oneshot::Sender<Vec<EpochProof>>),
    Close(oneshot::Sender<()>),
}

/// A call that the session has no room for yet.
struct Waiting {
    call: Call,
    deadline: Instant,
}

/// The connections of a client to the replicas.
pub(super) struct Connections {
    pub(super) peers: Arc<PeerConnections>,
    pub(super) endpoint: Endpoint,
    /// Receives the frames of all replicas.
    pub(super) recipient: quorate_net::Recipient,
}

impl Connections {
    /// Connects to the members of an epoch, and disconnects from all others.
    fn follow(&self, epoch: &ActiveEpoch) {
        self.endpoint.directory().set_replicas(epoch.members.iter().map(Member::contact), epoch);
        self.peers.update_from_directory(&self.endpoint, Some(&self.recipient));
    }
}

/// The state of the driver task.
pub(super) struct Driver {
    session: Session<Ed25519>,
    connections: Connections,
    /// The epoch whose members this client has followed, and whether they have confirmed it.
    followed: (Epoch, bool),
    began: tokio::time::Instant,
    clock_offset: i128,
    observer: Option<MessageObserver>,
    waiting: VecDeque<Waiting>,
    /// One for each lane: a lease renewal must not share a request with data that is held back (LI-6).
    bundlers: [Bundler; Lane::ALL.len()],
    ledger_queries: LedgerQueries,
    subscriptions: Subscriptions,
    in_progress: BTreeMap<Ticket, Pending>,
    /// The tickets in progress that came from a bundler, and when they did.
    bundles: BTreeMap<Ticket, (Lane, Instant)>,
    /// When the bundler was last asked for a bundle.
    last_bundling: Instant,
    connection_check_due: Instant,
    pub(super) cluster_file: Option<FileFollower>,
    /// The last read by which an idle client has asked for the current members.
    member_check: Option<Ticket>,
    /// The number in the last reply of each replica.
    last_replies: BTreeMap<ReplicaId, RequestNumber>,
    /// The followed epoch, shared with the client.
    pub(super) epoch: Arc<Mutex<Arc<ActiveEpoch>>>,
    /// The totals since the start, shared with the client.
    pub(super) wrong_answers: Arc<Mutex<WrongAnswers>>,
    guard: Guard,
    oversized: Option<receive::Oversized>,
    /// The totals since the start, shared with the client.
    pub(super) offences: watch::Sender<Offences>,
}

impl Driver {
    pub(super) fn new(
        session: Session<Ed25519>,
        connections: Connections,
        began: tokio::time::Instant,
        observer: Option<MessageObserver>,
    ) -> Driver {
        Driver {
            epoch: Arc::new(Mutex::new(Arc::clone(session.epoch()))),
            last_replies: BTreeMap::new(),
            followed: (session.epoch().number(), false),
            bundlers: Lane::ALL.map(|_| Bundler::new(&session.epoch().parameters)),
            session,
            connections,
            began,
            clock_offset: clock_offset(began),
            observer,
            waiting: VecDeque::new(),
            ledger_queries: LedgerQueries::default(),
            subscriptions: Subscriptions::default(),
            in_progress: BTreeMap::new(),
            bundles: BTreeMap::new(),
            last_bundling: Instant(0),
            connection_check_due: Instant(0),
            cluster_file: None,
            member_check: None,
            wrong_answers: Arc::new(Mutex::new(WrongAnswers::new())),
            guard: Guard::default(),
            oversized: None,
            offences: watch::Sender::default(),
        }
    }

    /// Starts the task. This is not `async` and never inlined, so the task is compiled with this crate's
    /// optimisation, and not with that of the caller.
    #[inline(never)]
    pub(super) fn spawn(self, channels: Channels) {
        tokio::spawn(self.run(channels));
    }

    /// Runs until the client is closed or its last handle is dropped.
    async fn run(mut self, Channels { mut commands, mut data, mut frames }: Channels) {
        let mut closed = None;
        let mut taken = Vec::new();
        let mut taken_data = Vec::new();
        let mut alarm = Alarm::default();
        let first_check = tokio::time::Instant::now() + MEMBER_CHECK;
        let mut member_checks = tokio::time::interval_at(first_check, MEMBER_CHECK);
        member_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        'until_closed: loop {
            self.advance();
            let due = self.deadline().and_then(|due| self.moment(due));
            tokio::select! {
                1.. = data.recv_many(&mut taken_data, MAX_AT_ONCE), if self.has_room(Lane::Data) => {
                    taken_data.drain(..).for_each(|submission| self.push(Lane::Data, submission));
                }
                count = commands.recv_many(&mut taken, MAX_AT_ONCE), if self.has_room(Lane::Control) => {
                    for command in taken.drain(..) {
                        match command {
                            Command::Submit(submission) => self.push(Lane::Control, submission),
                            Command::Call { call, deadline } => {
                                self.waiting.push_back(Waiting { call, deadline });
                            }
                            Command::Ledger(to, query, reply) => {
                                self.ledger_queries.send(&self.connections.peers, to, query, reply);
                            }
                            Command::ReportForgery(by) => self.suspend(by, Offence::BadSignature),
                            Command::Watch(subscription, reply) => {
                                let now = self.now();
                                let session = &mut self.session;
                                self.subscriptions.request(now, session, &subscription, reply);
                            }
                            Command::AwaitLateAnswers(done) => {
                                self.await_late_answers(&mut frames).await;
                                let _ = done.send(());
                            }
                            Command::EpochProofs(reply) => {
                                let _ = reply.send(self.session.epoch_proofs());
                            }
                            Command::Close(done) => {
                                closed = Some(done);
                                break 'until_closed;
                            }
                        }
                    }
                    if count == 0 {
                        break;
                    }
                }
                Some(frame) = frames.recv() => {
                    self.notice_sleep();
                    self.on_frame(frame);
                    for _ in 1..MAX_AT_ONCE {
                        let Ok(frame) = frames.try_recv() else { break };
                        self.on_frame(frame);
                    }
                }
                _ = member_checks.tick(), if self.in_progress.is_empty() => self.check_members(),
                () = alarm.until(due) => {
                    let now = self.now();
                    self.note_arrivals();
                    self.session.on_tick(now);
                    if self.connection_check_due <= now {
                        self.connection_check_due = now.plus(CONNECTION_CHECK);
                        if !self.was_connected() {
                            self.check_refusals();
                        }
                        self.end_watches_if_revoked();
                    }
                }
            }
        }
        if let Some(done) = closed {
            // An error means that the caller no longer waits for the end.
            let _ = done.send(());
        }
    }

    fn now(&self) -> Instant {
        Instant(Span::from(self.began.elapsed()).0)
    }

    fn moment(&self, due: Instant) -> Option<tokio::time::Instant> {
        self.began.checked_add(Duration::from_micros(due.0))
    }

    fn deadline(&self) -> Option<Instant> {
        let waiting = self.waiting.iter().map(|waiting| waiting.deadline).min();
        let due =
            |lane| self.bundlers[lane as usize].due(self.last_bundling, self.bundles_in(lane));
        let bundle = Lane::ALL.into_iter().filter_map(due).min();
        let is_idle = waiting.is_none() && bundle.is_none() && self.in_progress.is_empty();
        let check = (!is_idle).then_some(self.connection_check_due);
        [self.session.next_deadline(), waiting, bundle, check].into_iter().flatten().min()
    }

    /// Whether the driver accepts more requests.
    fn has_room(&self, lane: Lane) -> bool {
        self.waiting.is_empty() && self.bundlers[lane as usize].has_room()
    }

    fn push(&mut self, lane: Lane, Submission { operations, deadline, reply }: Submission) {
        let now = self.now();
        self.bundler(lane).push(now, operations, deadline, reply);
    }

    /// Tells the session which replicas are sending large messages (TR-3).
    fn note_arrivals(&mut self) {
        for peer in self.connections.peers.all() {
            if let Some(at) = peer.sent_at() {
                let at = Span::from(at.saturating_duration_since(self.began.into_std()));
                self.session.on_sending(Instant(at.0), peer.to());
            }
        }
    }

    /// Passes requests to the session, answers callers, and sends the session's messages.
    fn advance(&mut self) {
        self.notice_sleep();
        self.follow_members();
        self.report_wrong_answers();
        self.subscriptions.deliver(self.now(), &mut self.session);
        let primary = self.connections.peers.to(self.session.primary());
        self.session.set_primary_down(self.now(), primary.is_some_and(|primary| primary.is_down()));
        self.submit_waiting();
        // A finished bundle makes room for the next one.
        loop {
            let outcomes = self.session.take_outcomes();
            if outcomes.is_empty() {
                break;
            }
            outcomes.into_iter().for_each(|(ticket, outcome)| self.on_outcome(ticket, outcome));
            self.submit_waiting();
        }
        for (to, message) in self.session.take_outgoing() {
            let frame = Bytes::from(wire::encode(&message));
            let priority = message.priority(frame.len());
            match to {
                Recipient::All => {
                    self.connections
                        .peers
                        .for_each(|peer| peer.outbox().push(frame.clone(), priority));
                }
                Recipient::One(id) => {
                    if let Some(peer) = self.connections.peers.to(id) {
                        peer.outbox().push(frame, priority);
                    }
                }
            }
        }
    }

    async fn await_late_answers(&mut self, frames: &mut mpsc::Receiver<Received>) {
        let deadline = tokio::time::Instant::now() + MAX_LATE_WAIT;
        // The timeout alone would not end a flood of frames.
        while self.expects_late_answer() && tokio::time::Instant::now() < deadline {
            let Ok(Some(frame)) = tokio::time::timeout_at(deadline, frames.recv()).await else {
                break;
            };
            self.on_frame(frame);
        }
        self.report_wrong_answers();
    }

    /// Whether a member that is not down has not answered the last operation or quorum read.
    fn expects_late_answer(&self) -> bool {
        let last = self.last_replies.values().max();
        self.session.epoch().committee().replicas().any(|id| {
            let is_up = self.connections.peers.to(id).is_some_and(|peer| !peer.is_down());
            is_up && (self.last_replies.get(&id) < last || self.session.owes_read_answer(id))
        })
    }

    /// Adds new wrong answers to the totals. Logs a total each time it doubles, so that a faulty replica cannot
    /// flood the log.
    fn report_wrong_answers(&mut self) {
        for (replica, count) in self.session.take_wrong_answers() {
            let mut totals = self.wrong_answers.lock();
            let before = totals.get(&replica).copied().unwrap_or(0);
            let total = before.saturating_add(count);
            totals.insert(replica, total);
            if total.checked_ilog2() > before.checked_ilog2() {
                tracing::warn!(
                    %replica,
                    name = self.session.epoch().member(replica).map(|member| member.name.as_str()),
                    total,
                    "a replica sent an answer that contradicts the agreed history, and was \
                     outvoted: it is faulty; tell its operator"
                );
            }
        }
    }

    /// Notices if the clock of the deadlines stood still, as it does while the machine sleeps. The
    /// members may have changed meanwhile, and the previous ones may have turned faulty.
    fn notice_sleep(&mut self) {
        let offset = clock_offset(self.began);
        if offset.abs_diff(self.clock_offset) > MAX_CLOCK_DRIFT_MS {
            self.session.on_clock_stopped();
            self.clock_offset = offset;
        }
    }

    /// Connects to the members of a new epoch, and saves its proof once they have confirmed it (EP-14).
    fn follow_members(&mut self) {
        let epoch = self.session.epoch();
        let is_confirmed =
            self.followed == (epoch.number(), true) || self.session.is_confirmed(self.now());
        if self.followed != (epoch.number(), is_confirmed) {
            self.followed = (epoch.number(), is_confirmed);
            self.bundlers.iter_mut().for_each(|bundler| bundler.begin_epoch(&epoch.parameters));
            self.connections.recipient.set_max_frame_bytes(self.session.max_response_bytes());
            self.connections.follow(epoch);
            *self.epoch.lock() = Arc::clone(epoch);
            let file = self.cluster_file.as_mut().filter(|_| is_confirmed);
            if let Some(Err(error)) =
                file.map(|file| file.follow(epoch, self.session.epoch_proofs()))
            {
                tracing::warn!("{error}");
            }
        }
    }

    /// Sends a read whose answers name the current epoch, if a member may have left or moved. Otherwise an idle
    /// client would lose the cluster when all replicas are replaced.
    fn check_members(&mut self) {
        let now = self.now();
        if let Some(previous) = self.member_check.take() {
            self.session.abandon(now, previous);
        }
        if self.connections.peers.all().iter().any(|peer| peer.is_down()) {
            self.member_check = self.ask_for_epoch(now);
        }
    }

    /// Starts a read that succeeds only in the current epoch. None if too many reads are open.
    fn ask_for_epoch(&mut self, now: Instant) -> Option<Ticket> {
        let empty_page = clients::query(ClientId(u32::MAX));
        self.session.ask(now, Query::Each, empty_page).ok()
    }

    fn submit_waiting(&mut self) {
        let now = self.now();
        while let Some(Waiting { call, deadline }) = self.waiting.pop_front() {
            if deadline <= now {
                let is_read = call.is_read();
                call.fail(if is_read {
                    self.error_of_unanswered_read()
                } else {
                    self.error_of_unsent()
                });
                continue;
            }
            let submitted = self.submit_call(now, &call);
            if submitted.is_err_and(is_temporary) {
                self.waiting.push_front(Waiting { call, deadline });
                break;
            }
            self.on_submitted(submitted, Pending::Call(call));
        }
        Lane::ALL.into_iter().for_each(|lane| self.submit_bundles(lane, now));
    }

    fn submit_call(&mut self, now: Instant, call: &Call) -> Result<Ticket, SubmitError> {
        match call {
            Call::SubmitWithReceipts(operations, _) => {
                self.session.submit_with_receipts(now, operations.clone())
            }
            Call::Read(query, operation, _) | Call::ReadEach(query, operation, _) => {
                self.session.ask(now, *query, operation.clone())
            }
            Call::ReadProved(operation, freshness, _) => {
                self.session.read_proved(now, operation.clone(), *freshness)
            }
        }
    }

    fn bundler(&mut self, lane: Lane) -> &mut Bundler {
        &mut self.bundlers[lane as usize]
    }

    fn bundles_in(&self, lane: Lane) -> usize {
        self.bundles.values().filter(|(of, _)| *of == lane).count()
    }

    fn submit_bundles(&mut self, lane: Lane, now: Instant) {
        self.last_bundling = now;
        while let Some(reply) = self.bundler(lane).take_late(now) {
            let _ = reply.send(Err(self.error_of_unsent()));
        }
        while let in_progress = self.bundles_in(lane)
            && let Some((operations, callers)) = self.bundler(lane).take_bundle(now, in_progress)
        {
            let submitted = self.session.submit(now, operations);
            if submitted.is_err_and(is_temporary) {
                self.bundler(lane).put_back(callers);
                return;
            }
            self.bundles.extend(submitted.map(|ticket| (ticket, (lane, now))));
            self.on_submitted(submitted, Pending::Bundle(callers));
        }
    }

    /// Remembers the callers of an accepted request, or sends them the error.
    fn on_submitted(&mut self, submitted: Result<Ticket, SubmitError>, pending: Pending) {
        match submitted {
            Ok(ticket) => drop(self.in_progress.insert(ticket, pending)),
            Err(error) => pending.fail(Error::InvalidRequest(error)),
        }
    }

    /// Removes a finished request, and returns its callers.
    fn take_pending(&mut self, ticket: Ticket) -> Option<Pending> {
        self.bundles.remove(&ticket);
        self.in_progress.remove(&ticket)
    }

    fn on_outcome(&mut self, ticket: Ticket, outcome: TicketOutcome) {
        self.on_limit_checked(ticket, &outcome);
        if matches!(outcome, TicketOutcome::Unknown { .. }) {
            self.session.abandon(self.now(), ticket);
        }
        let sent = self.bundles.get(&ticket).copied();
        let Some(pending) = self.take_pending(ticket) else { return };
        match (outcome, pending) {
            (TicketOutcome::Done(done), Pending::Bundle(callers)) => {
                if let Some((lane, sent)) = sent {
                    let now = self.now();
                    self.bundler(lane).on_done(now, sent, callers.len());
                }
                share_results(callers, done);
            }
            (
                TicketOutcome::Receipted { done, receipts },
                Pending::Call(Call::SubmitWithReceipts(_, reply)),
            ) => drop(reply.send(Ok((done, receipts)))),
            (
                TicketOutcome::Read(response),
                Pending::Call(Call::Read(.., reply) | Call::ReadProved(.., reply)),
            ) => drop(reply.send(Ok(response))),
            (TicketOutcome::Each(responses), Pending::Call(Call::ReadEach(.., reply))) => {
                drop(reply.send(Ok(responses)));
            }
            (failure, pending) => pending.fail(self.error_of(failure)),
        }
    }

    /// The error for an outcome that is not the result that its caller waits for.
    fn error_of(&mut self, outcome: TicketOutcome) -> Error {
        match outcome {
            TicketOutcome::Unknown { declined } => self.error_of_unknown(declined),
            TicketOutcome::NotSent => self.error_of_unsent(),
            TicketOutcome::ReadFailure(ReadFailure::TimedOut) => self.error_of_unanswered_read(),
            TicketOutcome::ReadFailure(ReadFailure::Declined(Refusal::Unlisted)) => {
                Error::NotAuthorised(Refusal::Unlisted.to_string())
            }
            TicketOutcome::ReadFailure(failure) => Error::ReadFailure(failure),
            TicketOutcome::Done(_)
            | TicketOutcome::Receipted { .. }
            | TicketOutcome::Read(_)
            | TicketOutcome::Each(_) => Error::Unreadable,
        }
    }

    /// The error for an unknown outcome. If the client never had a connection, nothing was sent.
    fn error_of_unknown(&mut self, declined: Option<Refusal>) -> Error {
        if self.discard_if_never_connected() {
            return self.error_of_unsent();
        }
        let declined = self.revocation().map(|_| Refusal::Unlisted).or(declined);
        Error::Unknown { declined, missing: self.missing() }
    }

    /// Returns whether the client never had a connection. If so, discards all queued messages.
    ///
    /// A caller can then rely on the error that nothing was sent, also when a connection opens
    /// later. The session repeats the requests whose callers still wait.
    fn discard_if_never_connected(&mut self) -> bool {
        if !self.was_connected() {
            drop(self.session.take_outgoing());
            self.connections.peers.for_each(|peer| peer.outbox().clear());
        }
        !self.was_connected()
    }

    /// Whether there ever was a connection to any replica.
    fn was_connected(&self) -> bool {
        self.connections.peers.were_connected()
    }

    /// The reasons of the replicas that refuse this client.
    fn refusals(&self) -> Vec<Disconnection> {
        let peers = self.connections.peers.all();
        peers
            .iter()
            .filter_map(|peer| match peer.state() {
                ConnectionState::Refused(why) | ConnectionState::KeyRefused(why) => Some(why),
                ConnectionState::Dialing
                | ConnectionState::Connected
                | ConnectionState::Unreachable(_) => None,
            })
            .collect()
    }

    /// The error if a quorum refuses this client's key. Other refusals may pass, or come from outsiders.
    fn revocation(&self) -> Option<Error> {
        // Before the first connection, the known members may have been replaced.
        if !self.was_connected() && self.is_quorum_left() {
            return None;
        }
        let committee = self.session.epoch().committee();
        let peers = committee.replicas().filter_map(|member| self.connections.peers.to(member));
        let mut reasons = peers.filter_map(|peer| {
            let ConnectionState::KeyRefused(why) = peer.state() else { return None };
            Some(why)
        });
        let why = reasons.nth(committee.quorum() - 1)?;
        Some(Error::NotAuthorised(why.to_string()))
    }

    /// Watches have no deadline, and replicas send a revoked client nothing.
    fn end_watches_if_revoked(&mut self) {
        if !self.subscriptions.is_empty()
            && let Some(error) = self.revocation()
        {
            self.subscriptions.fail(&error);
        }
    }

    /// Whether the replicas that have not refused this client could form a quorum.
    fn is_quorum_left(&self) -> bool {
        let left = self.connections.peers.all().len().saturating_sub(self.refusals().len());
        left >= self.session.epoch().committee().quorum()
    }

    fn error_of_unanswered_read(&self) -> Error {
        self.revocation().unwrap_or_else(|| Error::NoQuorum { missing: self.missing() })
    }

    fn error_of_unsent(&self) -> Error {
        self.revocation().unwrap_or_else(|| Error::NotSent { missing: self.missing() })
    }

    /// Fails all requests at once if a quorum refuses this client, and no other quorum is left.
    ///
    /// Fewer replicas may be behind or faulty. The connections also lead to replicas that were
    /// replaced, so the first attempt of each connection must have ended: one member is enough to
    /// learn the others.
    fn check_refusals(&mut self) {
        let reasons = self.refusals();
        let quorum = self.session.epoch().committee().quorum();
        let peers = self.connections.peers.all();
        if reasons.len() >= quorum
            && !self.is_quorum_left()
            && peers.iter().all(|peer| peer.state() != ConnectionState::Dialing)
            && self.discard_if_never_connected()
            && let Some(why) = reasons.first()
        {
            self.refuse_all(&Error::NotAuthorised(why.to_string()));
        }
    }

    /// Fails all requests.
    fn refuse_all(&mut self, error: &Error) {
        let now = self.now();
        for ticket in self.in_progress.keys().copied().collect::<Vec<_>>() {
            self.session.abandon(now, ticket);
            if let Some(pending) = self.take_pending(ticket) {
                pending.fail(error.clone());
            }
        }
        self.waiting.drain(..).for_each(|waiting| waiting.call.fail(error.clone()));
        self.subscriptions.fail(error);
        for reply in self.bundlers.iter_mut().flat_map(Bundler::take_all) {
            let _ = reply.send(Err(error.clone()));
        }
        drop(self.session.take_outgoing());
    }

    fn missing(&self) -> DisconnectedReplicas {
        let peers = self.connections.peers.all();
        let missing = peers.iter().filter_map(|peer| {
            let why = match peer.state() {
                ConnectionState::Connected => return None,
                ConnectionState::Dialing => {
                    Disconnection::new(DisconnectCause::Dialing, "no answer yet")
                }
                ConnectionState::Unreachable(why)
                | ConnectionState::Refused(why)
                | ConnectionState::KeyRefused(why) => why,
            };
            Some((peer.to(), self.connections.endpoint.label(peer.to()), why))
        });
        DisconnectedReplicas(missing.collect())
    }
}

/// Whether the session may accept the same request later.
fn is_temporary(error: SubmitError) -> bool {
    match error {
        SubmitError::QueueFull { .. }
        | SubmitError::QueueTooLarge { .. }
        | SubmitError::TooManyReads(_)
        | SubmitError::OutcomesNotTaken(_) => true,
        SubmitError::Empty
        | SubmitError::TooManyWatches(_)
        | SubmitError::TooManyOperations { .. }
        | SubmitError::TooManyBytes { .. }
        | SubmitError::NoSuchProof => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::callers::Receipts;
    use quorate_core::crypto::{PublicKey, SecretKey};
    use quorate_core::types::{Nonce, ProcessId, Seq, SessionId, View};
    use quorate_core::wire::List;
    use quorate_kv::KeyValue;
    use quorate_message::{Genesis, Parameters, Reply, ReplyOutcome, ToClient, VerifiedGenesis};
    use quorate_net::{Directory, Identity, Limits, PeerConnection, Principal};
    use quorate_session::{Settings, Setup};

    const PROCESS: ProcessId = ProcessId(7);

    fn key(seed: u8) -> SecretKey {
        SecretKey::from_seed(&[seed; 32])
    }

    fn genesis() -> Arc<VerifiedGenesis> {
        let replicas: List<PublicKey> = (0..4).map(|replica| key(replica).public()).collect();
        let genesis = Genesis {
            name: b"test".to_vec().into(),
            replica_names: quorate_core::name::Name::sequence("replica", 4),
            client_profiles: quorate_message::ClientProfile::sequence(1),
            replicas,
            identities: (20..24).map(|replica| key(replica).public()).collect(),
            admins: Default::default(),
            clients: vec![key(9).public()].into(),
            client_identities: vec![key(30).public()].into(),
            parameters: Parameters::default(),
            origin: None,
        };
        genesis.checked().expect("a valid genesis")
    }

    fn session(genesis: &Arc<VerifiedGenesis>) -> Session<Ed25519> {
        let setup = Setup {
            client: ClientId(0),
            signer: Box::new(key(9)),
            genesis: Arc::clone(genesis),
            service: Arc::new(KeyValue),
            scheme: Ed25519,
        };
        Session::new(setup, Settings::default(), PROCESS)
    }

    /// Four replicas, none of them connected.
    fn connections() -> Connections {
        let tls_key = key(30);
        let directory = Directory::new(genesis(), vec!["127.0.0.1:1".to_owned(); 4]);
        let identity = Identity::new(Principal::Client(ClientId(0)), tls_key);
        let endpoint =
            Endpoint::new(directory.expect("valid members"), identity, Limits::default());
        Connections {
            peers: Arc::new(PeerConnections::idle((0..4).map(ReplicaId))),
            endpoint: endpoint.expect("a listed key"),
            recipient: quorate_net::Recipient::new(mpsc::channel(1).0, wire::MAX_BYTES),
        }
    }

    fn driver(connections: Connections) -> Driver {
        let genesis = genesis();
        // The driver's time stands still until then, so no bundle becomes due on a slow machine.
        let began = tokio::time::Instant::now() + Duration::from_secs(3_600);
        Driver::new(session(&genesis), connections, began, None)
    }

    fn connected_driver() -> Driver {
        let connections = connections();
        connections.peers.for_each(PeerConnection::set_connected);
        driver_with_session(connections)
    }

    fn driver_with_session(connections: Connections) -> Driver {
        let mut driver = driver(connections);
        // The session starts so late that it is never idle in a test.
        let ticket =
            driver.session.submit(LATER, vec![Blob::from("x")]).expect("within the limits");
        for replica in (0..3).map(ReplicaId) {
            let nonce = Nonce(8);
            let epoch = Epoch::FIRST;
            let view = View(0);
            let answer = ToClient::Session { nonce, epoch, executed: Seq(0), bound: Seq(0), view };
            driver.session.on_message(LATER, replica, answer).expect("the query is open");
        }
        driver.session.abandon(LATER, ticket);
        driver.session.take_outgoing();
        driver
    }

    /// K9: the retry and the deadline are due in one step, as after a suspended machine wakes up.
    #[tokio::test]
    async fn request_reported_as_not_sent_is_never_sent() {
        let mut driver = driver_with_session(connections());
        let mut answer = submit(&mut driver);
        driver.session.on_tick(LATER.plus(Span::seconds(60)));
        driver.advance();
        let received = answer.try_recv();
        assert!(matches!(received, Ok(Err(Error::NotSent { .. }))), "{received:?}");
        driver.session.on_tick(LATER.plus(Span::seconds(120)));
        driver.advance();
        for peer in driver.connections.peers.all() {
            assert_eq!(peer.outbox().depth().0, 0, "a message waits for a connection");
        }
    }

    #[tokio::test]
    async fn refusals_fail_a_request_only_if_no_quorum_is_left() {
        assert!(is_failed_by_refusals(3, 1, 0));
        assert!(!is_failed_by_refusals(2, 2, 0), "one may be faulty, and one behind");
        assert!(!is_failed_by_refusals(3, 0, 1), "three may have been replaced");
        assert!(!is_failed_by_refusals(3, 3, 0), "a quorum of later members may be restarting");
        assert!(is_failed_by_refusals(4, 2, 0));
    }

    #[tokio::test]
    async fn refusals_of_replaced_replicas_do_not_turn_an_outage_into_a_revocation() {
        let error_at_deadline = |unreachable| {
            let peers = peers_in_states(3, unreachable, 0);
            driver(Connections { peers, ..connections() }).error_of_unknown(None)
        };
        assert!(matches!(error_at_deadline(3), Error::NotSent { .. }));
        assert!(matches!(error_at_deadline(1), Error::NotAuthorised(_)));
    }

    /// So many connections in each state.
    fn peers_in_states(refused: u16, unreachable: u16, dialing: u16) -> Arc<PeerConnections> {
        let peers = PeerConnections::idle((0..refused + unreachable + dialing).map(ReplicaId));
        let why = Disconnection::new(DisconnectCause::Ended, "any reason");
        peers.for_each(|peer| {
            if peer.to().0 < refused {
                peer.set_disconnected(ConnectionState::KeyRefused(why.clone()));
            } else if peer.to().0 < refused + unreachable {
                peer.set_disconnected(ConnectionState::Unreachable(why.clone()));
            }
        });
        Arc::new(peers)
    }

    /// Whether a request fails at once, with this many connections in each state.
    fn is_failed_by_refusals(refused: u16, unreachable: u16, dialing: u16) -> bool {
        let mut driver = driver(connections());
        let mut answer = submit(&mut driver);
        driver.connections.peers = peers_in_states(refused, unreachable, dialing);
        driver.check_refusals();
        matches!(answer.try_recv(), Ok(Err(Error::NotAuthorised(_))))
    }

    type Receiver<T> = oneshot::Receiver<Result<T, Error>>;

    /// A time that the driver does not reach in a test.
    const LATER: Instant = Instant(1 << 40);

    fn submit(driver: &mut Driver) -> Receiver<Vec<Done>> {
        let (reply, receiver) = oneshot::channel();
        driver.bundler(Lane::Control).push(LATER, vec![Blob::from("x")], Instant(u64::MAX), reply);
        driver.advance();
        receiver
    }

    fn submit_with_receipts(driver: &mut Driver) -> Receiver<(Vec<Done>, Receipts)> {
        let (reply, receiver) = oneshot::channel();
        let call = Call::SubmitWithReceipts(vec![Blob::from("x")], reply);
        driver.waiting.push_back(Waiting { call, deadline: Instant(u64::MAX) });
        driver.advance();
        receiver
    }

    /// Delivers the replies of `W` replicas about a number.
    fn deliver_replies(driver: &mut Driver, number: u64) {
        for replica in (0..2).map(ReplicaId) {
            let reply = Reply {
                client: ClientId(0),
                number: RequestNumber(number),
                view: View(0),
                seq: Seq(number),
                operation: SessionId::first(PROCESS).digest_of(&key(9).public(), b"x"),
                outcome: ReplyOutcome::Executed(Blob::from("fine")),
            };
            driver
                .session
                .on_message(LATER, replica, ToClient::Reply(reply))
                .expect("the operation is open");
        }
        driver.advance();
    }

    fn sent_to_primary(driver: &Driver) -> usize {
        driver.connections.peers.to(ReplicaId(0)).expect("a member").outbox().depth().0
    }

    #[tokio::test]
    async fn waiting_operations_are_sent_when_the_bundle_in_progress_ends() {
        let mut driver = connected_driver();
        let mut first = submit(&mut driver);
        let mut others = [submit(&mut driver), submit(&mut driver)];
        assert_eq!(sent_to_primary(&driver), 1, "the others wait");
        deliver_replies(&mut driver, 2);
        assert!(matches!(first.try_recv(), Ok(Ok(_))));
        assert_eq!(sent_to_primary(&driver), 2, "the others form one bundle");
        deliver_replies(&mut driver, 3);
        deliver_replies(&mut driver, 4);
        others.iter_mut().for_each(|other| {
            assert!(matches!(other.try_recv(), Ok(Ok(_))));
        });
        assert_eq!(driver.deadline(), None);
    }

    #[tokio::test]
    async fn requests_with_receipts_are_not_bundled_and_delay_no_others() {
        let mut driver = connected_driver();
        for _ in 0..8 {
            drop(submit_with_receipts(&mut driver));
        }
        assert_eq!(sent_to_primary(&driver), 8);
        drop(submit(&mut driver));
        assert_eq!(sent_to_primary(&driver), 9);
    }
}
