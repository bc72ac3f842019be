//! The session: the protocol of one process of a client, without input and output (see [`super`]).

use super::confirmation::Confirmation;
use super::epochs::Epochs;
use super::new_session::NewSessionQuery;
use super::outcome::{Recipient, SubmitError, Ticket, TicketOutcome};
use super::output::Output;
use super::queue::{Sharing, Submission};
use super::reads::{MAX_READS, Query, Reads};
use super::receipt_collection::ReceiptCollector;
use super::requests::{Config, RequestSigner, Requests};
use super::settings::ClientSettings;
use super::views::Views;
use super::watches::{WatchId, WatchProgress, Watches};
use super::wrong_answers::WrongAnswers;
use quorate_core::crypto::{Scheme, Signer};
use quorate_core::types::{
    ClientId, Committee, Epoch, Instant, ProcessId, ReplicaId, RequestNumber, SessionId, Span, View,
};
use quorate_core::wire::Blob;
use quorate_message as message;
use quorate_message::batch::Lane;
use quorate_message::stream::Page;
use quorate_message::transport::{MAX_OFFERED, SMALL_BYTES};
use quorate_message::{
    ActiveEpoch, ClientMessage, DropReason, EpochProof, Parameters, ReceiptBody, ResponseHead,
    Signed, ToClient, VerifiedGenesis,
};
use quorate_state::SessionRefusal;
use quorate_state::stream::{Position, Topic};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum outcomes that the caller has not taken. Above it, the session accepts no requests.
pub const MAX_OUTCOMES: usize = 8_192;

/// How long the operations of a caller that has gone stay in the queue.
const MAX_UNWANTED: Span = Span::seconds(1);

/// Maximum answers of one replica that wait for a confirmation.
const MAX_UNCONFIRMED: usize = 512;

/// Whether a message is accepted because enough members send the same. That is safe only while
/// these are still the members, so it must wait for their confirmation (EP-14).
fn counts_members(message: &ToClient) -> bool {
    match message {
        ToClient::Reply(_)
        | ToClient::Tentative(..)
        | ToClient::ReadAnswer { .. }
        | ToClient::Refused(..)
        | ToClient::Session { .. } => true,
        // A marker says that all earlier replies have arrived or are lost (TR-2). So it must wait
        // as long as they do.
        ToClient::Marker(..) => true,
        // A watch keeps its pages within their credit, and compares them only with a confirmation.
        ToClient::Page(_)
        | ToClient::NotReady(_)
        | ToClient::Receipt(..)
        | ToClient::EpochProofs(_)
        | ToClient::Ledger(..)
        | ToClient::Confirmed(..) => false,
    }
}

/// The answers of one replica that have arrived before the members confirmed their epoch.
#[derive(Default)]
struct UnconfirmedAnswers {
    messages: Vec<ToClient>,
    /// The bytes of their results, and of those that were dropped.
    bytes: usize,
}

/// The identity of a client and the cluster that it uses.
pub struct Setup<S> {
    pub client: ClientId,
    /// Signs requests with the client's key.
    pub signer: Box<dyn Signer>,
    /// The genesis of the cluster.
    pub genesis: Arc<VerifiedGenesis>,
    /// The signature scheme of the cluster.
    pub scheme: S,
}

/// The protocol state of one process of a client.
///
/// The caller provides the time, delivers messages, and sends what the session returns:
///
/// ```no_run
/// use quorate_session::{Recipient, Session};
/// use quorate_core::crypto::Ed25519;
/// use quorate_message::ClientMessage;
/// use quorate_core::types::Instant;
///
/// /// Call this after each request and message, and when `next_deadline` has passed.
/// fn drive(
///     session: &mut Session<Ed25519>,
///     now: Instant,
///     send: impl Fn(Recipient, ClientMessage),
/// ) {
///     session.on_tick(now);
///     for (to, message) in session.take_outgoing() {
///         send(to, message);
///     }
///     for (ticket, outcome) in session.take_outcomes() {
///         println!("{ticket:?}: {outcome:?}");
///     }
/// }
/// ```
pub struct Session<S> {
    client: ClientId,
    committee: Committee,
    confirmation: Confirmation,
    unconfirmed: BTreeMap<ReplicaId, UnconfirmedAnswers>,
    settings: ClientSettings,
    epochs: Epochs<S>,
    new_session: NewSessionQuery,
    /// Whether it asks for `valid_from` in advance.
    stays_ready: bool,
    /// How many tickets were given for submitted operations.
    submissions: u64,
    pub(super) views: Views,
    pub(super) requests: Requests,
    pub(super) reads: Reads,
    watches: Watches,
    receipts: ReceiptCollector,
    out: Output,
}

impl<S: Scheme> Session<S> {
    /// Creates the state of a process. Its id must be random, and its connections must name it
    /// (CL-2).
    pub fn new(setup: Setup<S>, settings: ClientSettings, process: ProcessId) -> Session<S> {
        let Setup { client, signer, genesis, scheme } = setup;
        let committee = genesis.committee();
        let session = SessionId::first(process);
        let nonce = process.first_nonce();
        let author = RequestSigner { client, session, cluster: genesis.cluster(), signer };
        let parameters = genesis.parameters;
        let config = Config { committee, parameters, settings };
        let can_change = !genesis.admins.keys.is_empty();
        let mut session = Session {
            client,
            committee,
            confirmation: Confirmation::new(can_change, nonce, settings.retry_interval),
            unconfirmed: BTreeMap::new(),
            settings,
            epochs: Epochs::new(ActiveEpoch::first(genesis), scheme, settings.retry_interval),
            new_session: NewSessionQuery::new(nonce, settings),
            stays_ready: false,
            submissions: 0,
            views: Views::default(),
            requests: Requests::new(author, config),
            reads: Reads::new(committee, settings, nonce, parameters.max_extension(committee)),
            watches: Watches::new(committee, nonce),
            receipts: ReceiptCollector::new(client, committee, settings),
            out: Output::default(),
        };
        if session.epoch().number() > Epoch::FIRST {
            session.begin_epoch(Instant(0));
        }
        session
    }

    /// Keeps a recent `valid_from` between operations, so that one after a pause need not wait for
    /// it (CL-16). After the first operation, a timer then always runs.
    pub fn stay_ready(&mut self) {
        self.stays_ready = true;
    }

    fn renewal_due(&self) -> Option<Instant> {
        self.requests.renewal_due().filter(|_| self.stays_ready)
    }

    /// The acknowledged number: all operations up to it are answered or abandoned.
    pub fn acknowledged(&self) -> RequestNumber {
        self.requests.acknowledged()
    }

    /// The latest epoch that the session knows. The caller connects to its members.
    pub fn epoch(&self) -> &Arc<ActiveEpoch> {
        self.epochs.latest()
    }

    /// The epoch proofs from epoch 0 to the latest epoch.
    pub fn epoch_proofs(&self) -> Vec<EpochProof> {
        self.epochs.epoch_proofs_to(self.epoch().number()).0
    }

    fn parameters(&self) -> &Parameters {
        &self.epochs.latest().parameters
    }

    /// Whether the members of the latest known epoch have confirmed it.
    pub fn is_confirmed(&self, now: Instant) -> bool {
        self.confirmation.is_valid(now)
    }

    /// The replica that this session takes for the primary.
    pub fn primary(&self) -> ReplicaId {
        self.views.primary(self.committee)
    }

    /// Queues operations that are executed in order, under one signature. They may share their
    /// request with those of other callers. Call [`Session::send_due`] after the last submission
    /// that is at hand.
    ///
    /// Each caller has its own `deadline`. If the operations have no result by then, their outcome
    /// is [`TicketOutcome::Unknown`], or [`TicketOutcome::NotSent`] if they are still unsigned.
    pub fn submit_shared(
        &mut self,
        now: Instant,
        operations: Vec<Blob>,
        deadline: Instant,
    ) -> Result<Ticket, SubmitError> {
        let sharing = Sharing::InLane(Lane::of(&operations));
        self.enqueue(now, sharing, operations, deadline)
    }

    /// Like [`Session::submit_shared`], for a read that settles the unknown outcomes of all tickets
    /// that were abandoned before this call.
    ///
    /// The read's request has to acknowledge their numbers. If one of their bundles is still open
    /// for another caller, or follows an open one, the read therefore waits for that bundle to end.
    pub fn submit_settling(
        &mut self,
        now: Instant,
        read: Blob,
        deadline: Instant,
    ) -> Result<Ticket, SubmitError> {
        let unsettled = self.requests.unsettled;
        if unsettled <= self.requests.acknowledged() {
            return self.submit_shared(now, vec![read], deadline);
        }
        self.enqueue(now, Sharing::After(unsettled), vec![read], deadline)
    }

    fn enqueue(
        &mut self,
        now: Instant,
        sharing: Sharing,
        operations: Vec<Blob>,
        deadline: Instant,
    ) -> Result<Ticket, SubmitError> {
        let submission = self.admit(now, operations, deadline)?;
        let ticket = submission.ticket;
        self.requests.queue.push(Submission { sharing, ..submission });
        Ok(ticket)
    }

    /// Whether the queue of this lane is below its limits. If not, take no more callers for it.
    ///
    /// [`Session::submit_shared`] still accepts those that you have taken. They would otherwise need
    /// a queue of their own, in which a lease renewal could get stuck behind data (SC-4).
    pub fn has_room(&self, lane: Lane) -> bool {
        self.requests.queue.check_room(Sharing::InLane(lane)).is_ok()
    }

    /// Sends the queued operations that need not wait any longer.
    pub fn send_due(&mut self, now: Instant) {
        self.advance(now);
    }

    /// Removes the queued operations of callers that have gone, such as in an outage, and returns
    /// their tickets. Recent ones are still sent, as when a process exits right after a write.
    pub fn discard_unsent(
        &mut self,
        now: Instant,
        has_gone: impl Fn(Ticket) -> bool,
    ) -> Vec<Ticket> {
        self.requests.queue.remove(|waiting| {
            waiting.submitted.plus(MAX_UNWANTED) <= now && has_gone(waiting.ticket)
        })
    }

    /// Submits operations in a request of their own, which waits for no other caller.
    pub fn submit(&mut self, now: Instant, operations: Vec<Blob>) -> Result<Ticket, SubmitError> {
        self.requests.queue.check_room(Sharing::Alone)?;
        let submission = self.admit(now, operations, self.deadline_from(now))?;
        Ok(self.send_alone(now, submission))
    }

    /// Like [`Session::submit`], and requests a receipt for each operation (CL-11).
    ///
    /// If the bundle is executed, its outcome is [`TicketOutcome::Receipted`]. It comes when the
    /// receipts are complete, or at the deadline without them.
    pub fn submit_with_receipts(
        &mut self,
        now: Instant,
        operations: Vec<Blob>,
        deadline: Instant,
    ) -> Result<Ticket, SubmitError> {
        self.requests.queue.check_room(Sharing::Alone)?;
        let submission = self.admit(now, operations, deadline)?;
        Ok(self.send_alone(now, Submission { wants_receipts: true, ..submission }))
    }

    /// The deadline of a call that begins now, and has the timeout of the settings.
    pub fn deadline_from(&self, now: Instant) -> Instant {
        now.plus(self.settings.timeout)
    }

    fn admit(
        &mut self,
        now: Instant,
        operations: Vec<Blob>,
        deadline: Instant,
    ) -> Result<Submission, SubmitError> {
        self.requests.check_limits(&operations)?;
        self.check_outcomes_taken()?;
        self.submissions += 1;
        let ticket = Ticket::Submitted(self.submissions);
        Ok(Submission::alone(ticket, operations, now, deadline))
    }

    fn send_alone(&mut self, now: Instant, submission: Submission) -> Ticket {
        let ticket = submission.ticket;
        self.requests.queue.push(submission);
        self.advance(now);
        ticket
    }

    /// The numbers of the open request with a ticket's operations, and the first of its own.
    #[cfg(any(test, feature = "testing"))]
    pub fn numbers_of(&self, ticket: Ticket) -> Option<(std::ops::RangeInclusive<u64>, u64)> {
        self.requests.numbers_of(ticket)
    }

    /// Starts a quorum read (RD-2). If the replicas do not agree in time, the read is ordered.
    ///
    /// The caller must make sure that the operation does not write.
    pub fn read(&mut self, now: Instant, operation: Blob) -> Result<Ticket, SubmitError> {
        self.ask(now, Query::Latest, operation, self.deadline_from(now))
    }

    /// Starts a read. The kind of the query decides whom it asks, and which answers are enough.
    pub fn ask(
        &mut self,
        now: Instant,
        query: Query,
        operation: Blob,
        deadline: Instant,
    ) -> Result<Ticket, SubmitError> {
        self.check_read(&operation)?;
        let ticket = self.reads.ask(now, query, operation, deadline, &mut self.out);
        self.confirm_if_busy(now);
        Ok(ticket)
    }

    /// Starts a watch of the events after a position (RD-8). Each stream gets this credit, up to
    /// [`MAX_CREDIT`](message::stream::MAX_CREDIT).
    pub fn watch(
        &mut self,
        now: Instant,
        topic: Topic,
        from: Position,
        credit: u64,
    ) -> Result<WatchId, SubmitError> {
        let id = self.watches.start(now, topic, from, credit, &mut self.out)?;
        self.confirm_if_busy(now);
        Ok(id)
    }

    /// Takes what a watch has learned since the last call. Its streams pause while the caller takes
    /// nothing.
    pub fn take_progress(&mut self, now: Instant, id: WatchId) -> Option<WatchProgress> {
        let progress = self.watches.take_progress(id)?;
        self.accept_events(now, [id]);
        Some(progress)
    }

    pub fn cancel_watch(&mut self, id: WatchId) {
        self.watches.cancel(id, &mut self.out);
    }

    /// Compares the streams of these watches, if the epoch is confirmed (EP-14).
    fn accept_events(&mut self, now: Instant, ids: impl IntoIterator<Item = WatchId>) {
        if self.confirmation.is_valid(now) {
            for id in ids {
                self.watches.accept_events(id, &mut self.out);
            }
            self.watches.check_carriers(now, &self.reads.arrivals, &mut self.out);
            self.reads.on_watch_advanced(self.watches.reached(), &mut self.out);
        }
    }

    /// Gives up a read or a caller's operations, so that their outcome is not reported. Their
    /// numbers can be acknowledged once nobody else waits for the same bundle. Returns false if
    /// they are not open.
    ///
    /// Once [`Session::acknowledged`] has passed its numbers and a later request was executed,
    /// the bundle was executed before that request or never will be.
    pub fn abandon(&mut self, now: Instant, ticket: Ticket) -> bool {
        let was_open = match ticket {
            Ticket::Submitted(_) => self.requests.abandon(ticket) || self.receipts.abandon(ticket),
            Ticket::Read(number) => self.reads.abandon(number) || self.requests.abandon(ticket),
        };
        self.advance(now);
        was_open
    }

    /// Maximum bytes of a message from a correct replica. The ledger has batches of all epochs, so
    /// each one counts.
    pub fn max_response_bytes(&self) -> usize {
        let limit = |epoch: &ActiveEpoch| epoch.parameters.max_response_bytes(epoch.committee());
        self.epochs.all().map(limit).max().expect("there is a first epoch")
    }

    /// Whether a message with this beginning can be of any use. If not, the caller need not decode
    /// it (LI-7).
    pub fn expects(&self, from: ReplicaId, head: ResponseHead) -> bool {
        match head {
            ResponseHead::Reply(client, number) => {
                client == self.client && self.requests.expects_reply(number)
            }
            ResponseHead::Tentative(client, number) => {
                client == self.client && self.requests.expects_tentative_reply(number)
            }
            ResponseHead::ReadAnswer(number) => self.reads.expects_answer(from, number),
            ResponseHead::EpochProofs => self.epochs.expects_proofs(from),
            ResponseHead::Page(stream) => self.watches.expects_page(from, stream),
            ResponseHead::Marker => self.requests.has_open(),
            ResponseHead::Ledger(_) => false,
            // These messages have only a few fields of fixed size. Decoding one costs no more than
            // reading its head, so dropping it early would save nothing.
            ResponseHead::NotReady
            | ResponseHead::Refused
            | ResponseHead::Session
            | ResponseHead::Receipt
            | ResponseHead::Confirmed => true,
        }
    }

    /// Handles a message of a replica. A rejected message has no effect.
    pub fn on_message(
        &mut self,
        now: Instant,
        from: ReplicaId,
        message: ToClient,
    ) -> Result<(), DropReason> {
        // Only members count towards a quorum. A replica that we do not know may belong to a later
        // epoch, and can still lead us there.
        let may_be_later = matches!(message, ToClient::EpochProofs(_) | ToClient::Confirmed(..));
        if !may_be_later && !self.committee.has(from) {
            return Err(DropReason::UnknownAuthor);
        }
        self.requests.delivery.note_heard(from, now);
        if message.result_bytes() > SMALL_BYTES {
            self.on_sending(now, from);
        }
        if let ToClient::ReadAnswer { epoch, .. }
        | ToClient::Session { epoch, .. }
        | ToClient::Page(Page { epoch, .. })
        | ToClient::Tentative(_, epoch)
        | ToClient::Refused(epoch, ..) = &message
        {
            self.require_latest(now, from, *epoch)?;
        }
        if !self.confirmation.is_valid(now) && counts_members(&message) {
            self.keep_until_confirmed(from, message);
            return Ok(());
        }

        let verdict = match message {
            ToClient::Reply(reply) => {
                if reply.client == self.client {
                    self.views.record(from, reply.view);
                }
                self.requests.on_reply(now, from, reply, &mut self.out)
            }
            ToClient::Tentative(reply, _) => {
                self.requests.on_tentative_reply(now, from, reply, &mut self.out)
            }
            ToClient::Refused(_, number, SessionRefusal::Expired) => self.on_expired(from, number),
            ToClient::Refused(_, number, refusal) => {
                self.requests.on_not_queued(from, number, refusal, &mut self.out)
            }
            ToClient::ReadAnswer { result, .. }
                if result.len() as u64 > self.parameters().result_bytes =>
            {
                Err(DropReason::TooLarge)
            }
            ToClient::ReadAnswer { number, operation, result, changed, .. } => {
                let answer = (result, changed);
                self.reads.on_answer(now, from, number, operation, answer, &mut self.out)
            }
            ToClient::Page(page) => {
                let id = WatchId(page.stream.watch);
                self.watches
                    .on_page(from, page, &mut self.out)
                    .map(|()| self.accept_events(now, [id]))
            }
            // We look up each open request in the marker's list, so a faulty replica could waste
            // our time with a long one.
            ToClient::Marker(_, waiting) if waiting.len() > MAX_OFFERED => {
                Err(DropReason::TooLarge)
            }
            ToClient::Marker(sent, waiting) => {
                self.requests.on_marker(now, from, sent, &waiting, &mut self.out);
                Ok(())
            }
            ToClient::Ledger(..) => Err(DropReason::Unrequested),
            ToClient::NotReady(number) => self.on_not_ready(now, from, number),
            ToClient::Receipt(epoch, receipt) => self.on_receipt(now, from, epoch, *receipt),
            ToClient::EpochProofs(epoch_proofs) => self.on_epoch_proofs(now, from, epoch_proofs.0),
            ToClient::Confirmed(epoch, signed) => self.on_confirmed(now, from, epoch, signed),
            ToClient::Session { nonce, executed, bound, view, .. } => {
                self.views.record(from, view);
                self.new_session.add(from, nonce, (executed, bound), self.committee).map(
                    |valid_from| {
                        if let Some(valid_from) = valid_from {
                            self.requests.begin_session(now, valid_from);
                        }
                    },
                )
            }
        };
        self.advance(now);
        verdict
    }

    /// Keeps an answer, so that it can count as soon as the epoch is confirmed. An answer that is
    /// dropped here is asked for again.
    fn keep_until_confirmed(&mut self, from: ReplicaId, message: ToClient) {
        // An idle session expects no answers.
        if !self.is_busy() {
            return;
        }
        let max_bytes = self.parameters().client_kept_bytes;
        let kept = self.unconfirmed.entry(from).or_default();
        kept.bytes = kept.bytes.saturating_add(message.result_bytes());
        if kept.messages.len() < MAX_UNCONFIRMED && kept.bytes as u64 <= max_bytes {
            kept.messages.push(message);
        }
    }

    /// Rejects an answer from another epoch than the latest known one. Two quorums of different
    /// epochs need not share a correct replica.
    fn require_latest(
        &mut self,
        now: Instant,
        from: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), DropReason> {
        if epoch < self.epochs.latest().number() {
            return Err(DropReason::OtherEpoch);
        }
        self.epochs.verifier(now, from, epoch, &mut self.out).map(drop)
    }

    /// Handles a member's confirmation. The one that completes a quorum lets waiting answers count.
    fn on_confirmed(
        &mut self,
        now: Instant,
        from: ReplicaId,
        epoch: Epoch,
        signed: Signed<message::Confirmation>,
    ) -> Result<(), DropReason> {
        if signed.body.client != self.client || signed.body.by != from {
            return Err(DropReason::NotFromAuthor);
        }
        self.require_latest(now, from, epoch)?;
        self.confirmation.require_open(from, signed.body.nonce)?;
        let signed = self.epochs.verifier(now, from, epoch, &mut self.out)?.verify(signed)?;
        // The signature is that of a member.
        self.confirmation.add(from, signed.body.nonce, self.committee)?;
        if self.confirmation.is_valid(now) {
            for (from, kept) in std::mem::take(&mut self.unconfirmed) {
                for message in kept.messages {
                    // Rejected messages have no effect.
                    let _ = self.on_message(now, from, message);
                }
            }
            self.accept_events(now, self.watches.ids());
        }
        Ok(())
    }

    /// Counts a report of an expiry, and ends the session after `W` of them (CL-13).
    ///
    /// One faulty replica must not make our outcomes unknown. But one correct replica is enough,
    /// however far behind it is, because an expiry is permanent.
    fn on_expired(&mut self, from: ReplicaId, number: RequestNumber) -> Result<(), DropReason> {
        if self.requests.count_expiry(from, number)? >= self.committee.weak_quorum() {
            self.requests.end_session(&mut self.out);
            self.receipts.expire(&mut self.out);
        }
        Ok(())
    }

    /// Notes whether the primary's connection is closed. Meanwhile requests go to all replicas
    /// (NC-1).
    pub fn set_primary_down(&mut self, now: Instant, is_down: bool) {
        if self.requests.delivery.set_primary_down(is_down) {
            self.requests.retry_now(now);
        }
    }

    /// Notes that a part of a large message arrived from a replica at this time (TR-3).
    pub fn on_sending(&mut self, at: Instant, from: ReplicaId) {
        if self.committee.has(from) {
            self.reads.arrivals.note_sending(from, at);
        }
    }

    /// Notes that the clock stood still. The members may have changed, and the session may have
    /// been evicted.
    pub fn on_clock_stopped(&mut self) {
        self.confirmation.begin_epoch();
        self.requests.mark_idle();
    }

    /// Runs expired timers. Call it when [`Session::next_deadline`] has passed.
    pub fn on_tick(&mut self, now: Instant) {
        self.requests.on_tick(now, &mut self.out);
        self.reads.on_tick(now, &mut self.out);
        self.watches.on_tick(now, &self.reads.arrivals, &mut self.out);
        self.confirm_if_busy(now);
        self.receipts.on_tick(now, self.requests.may_be_expired(), &mut self.out);
        self.advance(now);
    }

    /// When the next timer expires; `None` if no timer runs.
    pub fn next_deadline(&self) -> Option<Instant> {
        let confirmation = self.confirmation.due().filter(|_| self.is_busy());
        let deadlines = [
            self.requests.next_deadline(self.new_session.due().is_none()),
            self.reads.next_deadline(),
            self.watches.next_deadline(),
            self.receipts.next_deadline(),
            self.new_session.due().or(self.renewal_due()),
            confirmation,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Takes the messages to send, in order.
    pub fn take_outgoing(&mut self) -> Vec<(Recipient, ClientMessage)> {
        std::mem::take(&mut self.out.outgoing)
    }

    /// Takes the outcomes since the last call, in order.
    pub fn take_outcomes(&mut self) -> Vec<(Ticket, TicketOutcome)> {
        std::mem::take(&mut self.out.outcomes)
    }

    /// Whether a replica has not answered the last quorum read that has ended.
    pub fn owes_read_answer(&self, replica: ReplicaId) -> bool {
        self.reads.accepted.awaits(replica)
    }

    /// Takes the counts of answers that have contradicted the agreed history since the last call.
    pub fn take_wrong_answers(&mut self) -> WrongAnswers {
        std::mem::take(&mut self.out.wrong_answers)
    }

    fn check_outcomes_taken(&self) -> Result<(), SubmitError> {
        let untaken = self.out.outcomes.len();
        if untaken >= MAX_OUTCOMES {
            return Err(SubmitError::OutcomesNotTaken(untaken));
        }
        Ok(())
    }

    fn check_read(&self, operation: &Blob) -> Result<(), SubmitError> {
        self.requests.check_limits(std::slice::from_ref(operation))?;
        self.check_outcomes_taken()?;
        let open = self.reads.open() + self.requests.reads();
        if open >= MAX_READS {
            return Err(SubmitError::TooManyReads(open));
        }
        Ok(())
    }

    /// Handles proofs of later epochs. Receipts of these epochs were rejected before, so asks for
    /// them again.
    fn on_epoch_proofs(
        &mut self,
        now: Instant,
        from: ReplicaId,
        epoch_proofs: Vec<EpochProof>,
    ) -> Result<(), DropReason> {
        self.epochs.on_epoch_proofs(now, from, epoch_proofs, &mut self.out)?;
        self.begin_epoch(now);
        Ok(())
    }

    /// Forgets all answers so far, and asks the new members. Answers of different epochs never
    /// count together, because each epoch may have `f` faulty members of its own (EP-19).
    fn begin_epoch(&mut self, now: Instant) {
        let latest = Arc::clone(self.epochs.latest());

        // Replicas name views as if all belonged to epoch 0, so that replies need not name their
        // epoch.
        self.committee = latest.committee().for_clients();
        self.confirmation.begin_epoch();
        self.unconfirmed.clear();
        self.views = Views::since(latest.committee().view_for_clients(View::FIRST));
        self.requests.begin_epoch(now, self.committee, latest.parameters);
        self.reads.begin_epoch(self.committee, latest.max_extension(), &mut self.out);
        self.watches.begin_epoch(now, self.committee, &mut self.out);
        self.receipts.begin_epoch(now, self.committee, latest.number());
        self.new_session.cancel();
    }

    /// Handles the message that a replica cannot answer a read, or sign a receipt, now.
    fn on_not_ready(
        &mut self,
        now: Instant,
        from: ReplicaId,
        number: RequestNumber,
    ) -> Result<(), DropReason> {
        match self.reads.on_not_ready(now, from, number, &mut self.out) {
            Err(DropReason::Unrequested) if self.receipts.is_needed(number) => {
                self.receipts.schedule_early_retry(now, number);
                Ok(())
            }
            verdict => verdict,
        }
    }

    fn on_receipt(
        &mut self,
        now: Instant,
        from: ReplicaId,
        epoch: Epoch,
        receipt: Signed<ReceiptBody>,
    ) -> Result<(), DropReason> {
        self.receipts.require_expected(from, epoch, &receipt.body)?;
        let receipt = self.epochs.verifier(now, from, epoch, &mut self.out)?.verify(receipt)?;
        self.receipts.add(receipt, &self.epochs, &mut self.out);
        Ok(())
    }

    /// Whether the session waits for answers that need a confirmation.
    fn is_busy(&self) -> bool {
        self.requests.has_open()
            || self.reads.open() > 0
            || !self.watches.is_empty()
            || self.new_session.due().is_some()
    }

    fn confirm_if_busy(&mut self, now: Instant) {
        if self.is_busy() {
            self.confirmation.ask_if_due(now, &mut self.out);
        }
    }

    /// Does all work that became possible: requests receipts, orders failed quorum reads, and
    /// sends queued bundles.
    fn advance(&mut self, now: Instant) {
        self.confirm_if_busy(now);
        for bundle in self.requests.take_executed() {
            self.receipts.request(now, bundle, &mut self.out);
        }
        for first in self.receipts.take_closed() {
            self.requests.release(first);
        }
        for read in self.reads.take_to_order() {
            let operations = vec![read.operation];
            self.requests.queue.push(Submission::alone(
                read.ticket,
                operations,
                now,
                read.deadline,
            ));
        }
        self.requests.expire_queued(now, &mut self.out);
        if self.requests.needs_session(now) || self.renewal_due().is_some_and(|due| due <= now) {
            self.new_session.ask_if_due(now, &mut self.out);
        } else {
            self.new_session.cancel();
            self.requests.send_queued(now, self.views.primary(self.committee), &mut self.out);
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl<S: Scheme> Invariants for Session<S> {
        fn check_invariants(&self, inspection: &mut Inspection) {
            inspection.members = Some(self.epochs.latest().committee().for_clients());
            fields!(inspection, self => Session {
                counted: unconfirmed;
                nested: confirmation, epochs, new_session, views, requests, reads, watches, receipts,
                    out;
                fixed: client, committee, settings, stays_ready, submissions;
            });
            inspection.is_current("the session's committee", *committee);
            inspection.only_members("senders of unconfirmed answers", unconfirmed.keys());
            for UnconfirmedAnswers { messages: waiting, bytes: _ } in unconfirmed.values() {
                inspection.at_most(
                    "unconfirmed answers of a replica",
                    waiting.len(),
                    MAX_UNCONFIRMED,
                );
                let bytes = waiting.iter().map(ToClient::result_bytes).sum();
                inspection.at_most(
                    "unconfirmed bytes",
                    bytes,
                    self.parameters().client_kept_bytes as usize,
                );
            }
        }
    }
}
