//! Executes decided batches on the replicated state (NC-9, CM-2).
//!
//! The protocol keeps data of its own in the state: the agreed time, the hash chain of executed
//! batches, the configuration of the epoch, and the plan for the next one. Each checkpoint writes
//! them into the state's tree. So its digest covers everything that later execution depends on
//! (CP-3).

use super::time_correction::TimeCorrection;
use crate::governance::{Governance, entries, staleness};
use crate::next_epoch::NextEpoch;
use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::format::{Format, VersionError};
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Epoch, ReplicaId, RequestNumber, Seq, Span, Timestamp,
};
use quorate_core::wire;
use quorate_message::batch::{ItemKey, Lane, NULL};
use quorate_message::epoch::{CONFIGURATION, PROTOCOL};
use quorate_message::origin::ClientConflict;
use quorate_message::{
    Batch, BatchItem, ChangeRecord, Command, Configuration, DropReason, ExecutedOperation,
    FutureTime, NextKey, Parameters, ReplyOutcome, Request, Subject, TimerReport, VerifiedGenesis,
};
use quorate_state::versions::KEY_HISTORY;
use quorate_state::work::{BATCH_CAP, Work};
use quorate_state::{
    Base, ClientRecord, Debt, ExecutionOutcome, ExecutionStep, Moment, NumberStatus, RawService,
    RawSnapshot, Registry, RequestLimits, RequestRef, State, StepCause, Tree,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The protocol's own data in the replicated state.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Agreed {
    /// The last executed sequence number.
    pub seq: Seq,
    /// The cluster's clock after that batch, which follows the batches' timestamps. It goes back
    /// only to correct the effect of wrong clocks (TM-6).
    pub time: Timestamp,
    /// The hash chain of all executed batches.
    pub chain: Digest,
    /// The members, voting keys and parameters of the next epoch, as agreed so far.
    pub next_epoch: NextEpoch,
    /// How many changes to the cluster, such as to its members or clients, have been executed
    /// (GV-7).
    pub changes: u64,
    pub time_correction: TimeCorrection,
}

/// The outcome of an operation, for its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OperationReply {
    /// The process that sent the operation.
    pub to: ClientProcess,
    pub number: RequestNumber,
    /// The batch that executed the operation, which may be an earlier one than the current batch.
    pub seq: Seq,
    /// The digest of the executed operation (CL-2).
    pub operation: Digest,
    /// The result, or the reason for the refusal.
    pub outcome: ReplyOutcome,
}

/// An item of an executed batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExecutedItem {
    pub key: ItemKey,
    /// The number of the last operation in the request.
    pub last: u64,
    pub operations: u64,
    pub bytes: usize,
    pub outcome: ItemOutcome,
    /// The work (a deterministic estimate of CPU time) that executing the request took. It counts
    /// towards the limit on the total work of a batch (NC-9).
    pub work: Work,
}

impl ExecutedItem {
    fn new(item: &BatchItem, outcome: ItemOutcome) -> ExecutedItem {
        let operations = item.operations();
        let bytes = wire::size(item);
        ExecutedItem {
            key: item.key(),
            last: item.last(),
            operations,
            bytes,
            outcome,
            work: Work(0),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ItemOutcome {
    Executed,
    /// All operations of the request were executed before, or have expired, so the request has no
    /// effect (CL-5).
    Repeated,
    /// The key that signed the request is not a valid key of the client that it names (CM-2).
    Unsigned,
    /// The request was not executed, because earlier requests had used up the batch's limit on
    /// execution work. It must be ordered again in a later batch (NC-9).
    Skipped,
}

/// How long a rate-limited client must wait until its operations in a lane (one of its two request
/// queues) are accepted again. `debt` measures how far the client has drained its token bucket. The
/// control lane carries lease renewals, which are accepted at a higher debt than other operations.
fn wait_in_lane(debt: Debt, lane: Lane) -> Span {
    match lane {
        Lane::Control => debt.wait_for_renewals(),
        Lane::Data => debt.wait(),
    }
}

/// The outcome of executing a batch.
#[derive(Default)]
pub struct BatchOutcome {
    /// Outcomes to report to clients.
    pub answers: Vec<OperationReply>,
    pub items: Vec<ExecutedItem>,
    pub work: Work,
    /// The executed operations and timer expiries, in order. Empty without
    /// [`Executor::start_trace`].
    pub operations: Vec<ExecutedOperation>,
    /// Whether the batch may have changed the members, voting keys or parameters that are planned
    /// for the next epoch.
    pub planned: bool,
    /// The changes to the cluster that governance commands in this batch have made.
    pub changes: Vec<ChangeRecord>,
    /// The clients that have lost a session or some stored results in this batch, because they
    /// exceeded their limits (CL-15).
    pub expired: BTreeSet<ClientId>,
    /// Whether the batch added or changed any registered client.
    pub changed_clients: bool,
    /// Whether the batch accepted a timer report, in which a replica states that timers have
    /// expired or that the cluster's clock is too far ahead.
    has_reports: bool,
    /// How far the batch set the cluster's clock back, to correct the effect of wrong clocks
    /// (TM-6).
    pub time_set_back: Span,
    /// Whether the batch started or stopped timers in the replicated state, such as those of
    /// leases, or accepted a timer report from a replica.
    pub changed_timers: bool,
    /// The keys of the tree that the service changed.
    pub changed_keys: Vec<Vec<u8>>,
    /// The state, if this batch completes a checkpoint interval.
    pub checkpoint: Option<Tree>,
}

/// Why an executor cannot begin with a state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreStateError {
    #[error("the state has no protocol data: it is damaged, or another version wrote it")]
    Unreadable,
    /// The clients of the genesis conflict with those of a base.
    #[error(transparent)]
    Clients(#[from] ClientConflict),
    #[error(transparent)]
    Version(#[from] VersionError),
}

/// The replicated state, and the service that executes operations on it. A clone is a snapshot.
#[derive(Clone)]
pub struct Executor {
    service: Arc<dyn RawService>,
    state: State,
    agreed: Agreed,
    /// The configuration of the epoch to which the next batch belongs. The state has it under
    /// [`CONFIGURATION`].
    configuration: Configuration,
    /// Whether the cluster was restored from a backup, as its genesis says. We keep this here
    /// because a state of protocol version 3 does not record it.
    is_restored: bool,
    lacks_base: bool,
}

impl Executor {
    /// Creates the first state of a new cluster. A cluster that was restored from a backup begins
    /// with the backup's data instead, so there the result is only a placeholder: see
    /// [`Executor::lacks_base`].
    pub fn genesis(genesis: &VerifiedGenesis, service: Arc<dyn RawService>) -> Executor {
        let state = State::genesis(Arc::clone(&service), limits(&genesis.parameters), []);
        let lacks_base = genesis.origin.is_some();
        let clients =
            if lacks_base { Ok(Vec::new()) } else { genesis.clients_at_start(&[], false) };
        let clients = clients.expect("only restored clients conflict with the first ones");
        Executor { lacks_base, ..Executor::first(genesis, service, state, clients) }
    }

    /// Creates the first state of a restored cluster from its **base**, the data of the backup
    /// (RS-5). The caller must have checked that the base has the digest that the genesis names.
    pub fn on_base(
        genesis: &VerifiedGenesis,
        service: Arc<dyn RawService>,
        base: Base,
    ) -> Result<Executor, RestoreStateError> {
        let named = genesis.origin.as_ref().map(|origin| origin.base);
        assert_eq!(named, Some(base.digest()), "the caller has checked the base");
        let clients = genesis.clients_at_start(base.clients(), !base.policies().is_empty())?;
        let state = State::on_base(Arc::clone(&service), limits(&genesis.parameters), base);
        Executor::first(genesis, service, state, clients).if_supported(Format::Base)
    }

    /// Whether this is only a placeholder, because the cluster was restored from a backup whose
    /// data this executor does not have. Nothing may be executed on a placeholder (RS-6).
    pub fn lacks_base(&self) -> bool {
        self.lacks_base
    }

    fn first(
        genesis: &VerifiedGenesis,
        service: Arc<dyn RawService>,
        mut state: State,
        clients: Vec<ClientRecord>,
    ) -> Executor {
        let configuration = Configuration::first(genesis);
        for (client, record) in (0..).map(ClientId).zip(clients) {
            state.set_client(client, record, Seq::GENESIS);
        }
        let start = Moment { seq: Seq::GENESIS, time: Timestamp::default() };
        state.with_registry(start, |registry| {
            registry.set_cluster(genesis.cluster());
            entries::begin(registry, &genesis.admins);
            staleness::begin(registry, &genesis.cluster());
        });
        let agreed = Agreed {
            seq: Seq::GENESIS,
            time: Timestamp::default(),
            chain: genesis.cluster().0,
            next_epoch: NextEpoch::new(&configuration, &genesis.admins),
            changes: 0,
            time_correction: TimeCorrection::default(),
        };
        let is_restored = genesis.origin.is_some();
        let mut executor =
            Executor { service, state, agreed, configuration, is_restored, lacks_base: false };
        executor.store_configuration();
        executor
    }

    /// Creates an executor of the same cluster from the tree of a checkpoint.
    pub fn replace(&self, tree: Tree) -> Result<Executor, RestoreStateError> {
        use RestoreStateError::Unreadable;
        let service = Arc::clone(&self.service);
        let state = State::from_tree(Arc::clone(&service), tree).map_err(|_| Unreadable)?;
        let agreed = &state.system(PROTOCOL).ok_or(Unreadable)?;
        let agreed = wire::decode(agreed, wire::MAX_BYTES).map_err(|_| Unreadable)?;
        let configuration = &state.system(CONFIGURATION).ok_or(Unreadable)?;
        let configuration = Configuration::from_record(configuration).ok_or(Unreadable)?;
        let is_restored = self.is_restored;
        Executor { service, state, agreed, configuration, is_restored, lacks_base: false }
            .if_supported(Format::Ledger)
    }

    /// An old backup may hold a module or a program's policy. We would refuse its calls, and so
    /// compute other states than the cluster did (PO-7).
    fn if_supported(self, format: Format) -> Result<Executor, RestoreStateError> {
        let has_policy = self.state.policies().iter().any(|entry| entry.policy.is_program());
        if has_policy || self.service.has_modules(&RawSnapshot::new(self.state.tree())) {
            let found = self.configuration.parameters.protocol_version;
            return Err(VersionError { format, found }.into());
        }
        Ok(self)
    }

    /// Returns the last executed sequence number.
    pub fn executed(&self) -> Seq {
        self.agreed.seq
    }

    /// Returns the protocol's own data.
    pub fn agreed(&self) -> &Agreed {
        &self.agreed
    }

    /// Returns the configuration of the epoch to which the next batch belongs.
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Whether a replica's announcement of its next voting key would have an effect now.
    pub fn accepts_next_key(&self, next: &NextKey, now: Timestamp) -> bool {
        self.agreed.next_epoch.accepts(next, &self.configuration, now)
    }

    /// Returns the members, keys and parameters that are planned for the epoch after `epoch`, if
    /// the state is still in `epoch`.
    pub fn plan_of(&self, epoch: Epoch) -> Option<&NextEpoch> {
        (self.configuration.epoch == epoch).then_some(&self.agreed.next_epoch)
    }

    /// Returns the members, keys and parameters that are planned for the next epoch, unless our
    /// state lags behind and is from an epoch before `epoch`. Such an outdated plan could mislead
    /// the caller, because it might list a replica that never joined and whose id now belongs to
    /// another member.
    pub fn present_plan(&self, epoch: Epoch) -> Option<&NextEpoch> {
        (self.configuration.epoch >= epoch).then_some(&self.agreed.next_epoch)
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Fills [`BatchOutcome::operations`] from now on.
    pub fn start_trace(&mut self) {
        self.state.start_trace();
    }

    /// Executes the next decided batch. The null batch has no body.
    pub fn execute(&mut self, digest: Digest, batch: Option<&Batch>) -> BatchOutcome {
        assert_eq!(batch.map_or(NULL, Batch::digest), digest, "the batch has the decided digest");
        self.agreed.seq = self.agreed.seq.next();
        self.agreed.chain = Digest::of_parts(&[&self.agreed.chain.0, &digest.0]);
        self.note_restore();

        let mut executed = BatchOutcome::default();
        let last_client_change = self.state.last_client_change();
        let last_timer_change = self.state.last_timer_change();
        if let Some(batch) = batch {
            // A new primary's clock may be behind that of the previous primary. We take the
            // maximum, so that its timestamps cannot move the cluster's clock backwards.
            self.agreed.time = self.agreed.time.max(batch.time());
            self.execute_requests_and_keys(batch, &mut executed);

            // Timer reports, which expire leases, come last, so that a lease that is renewed in
            // this batch does not expire.
            self.execute_reports(batch, &mut executed);
        }
        executed.expired = self.state.take_expired_clients();
        executed.changed_keys = self.state.take_changed_keys();
        executed.changed_timers =
            self.state.last_timer_change() != last_timer_change || executed.has_reports;
        executed.changed_clients = self.state.last_client_change() != last_client_change;
        executed.planned |= !executed.changes.is_empty();

        self.agreed.next_epoch.update_end(self.agreed.seq, self.agreed.time, &self.configuration);
        if self.configuration.is_checkpoint(self.agreed.seq) {
            self.seal(&mut executed);
        }
        executed
    }

    /// Records the store's revision in a cluster that was restored from a backup, so that the
    /// history of a key can mark the changes from before the restore (HI-5).
    ///
    /// Key histories were added by a later protocol version, and we record the revision in the
    /// first batch of an epoch that has them. The batch that switches to that version would be too
    /// early. Old releases, which lack this step, might still execute that batch, and their state
    /// would then diverge from ours.
    fn note_restore(&mut self) {
        let Agreed { seq, time, .. } = self.agreed;
        let Configuration { start, parameters, .. } = &self.configuration;
        if self.is_restored && seq == start.next() && parameters.protocol_version >= KEY_HISTORY {
            let revision = self.service.revision(&RawSnapshot::new(self.state.tree()));
            let Some(revision) = revision else { return };
            self.state
                .with_registry(Moment { seq, time }, |registry| registry.note_restore(revision));
        }
    }

    fn execute_requests_and_keys(&mut self, batch: &Batch, executed: &mut BatchOutcome) {
        for item in batch.items() {
            let earlier_work = executed.work;
            let outcome = match item {
                BatchItem::Request(request) => self.execute_request(&request.body, executed),
                BatchItem::NextKey(next) => {
                    if self.accepts_next_key(&next.body, self.agreed.time) {
                        executed.planned = true;
                        self.announce(&next.body);
                    }
                    ItemOutcome::Executed
                }
                BatchItem::TimerReport(_) => continue,
            };
            let work = executed.work.minus(earlier_work);
            executed.items.push(ExecutedItem { work, ..ExecutedItem::new(item, outcome) });
        }
    }

    fn execute_reports(&mut self, batch: &Batch, executed: &mut BatchOutcome) {
        // Leases expire only when timer reports are executed, so these reports get their own limit
        // on execution work. If they shared the limit of the requests, a busy client could use it
        // up in every batch, and no lease would ever expire.
        let cap = executed.work.plus(BATCH_CAP);
        for item in batch.items() {
            let BatchItem::TimerReport(report) = item else { continue };
            self.execute_report(&report.body, batch.time(), cap, executed);
            executed.items.push(ExecutedItem::new(item, ItemOutcome::Executed));
        }
    }

    /// Executes a replica's accepted announcement of its next voting key. A learner (a replica that
    /// was admitted but has not joined yet) becomes a member of the next epoch with its first
    /// announcement.
    fn announce(&mut self, next: &NextKey) {
        let Agreed { seq, time, chain, .. } = self.agreed;
        // When a learner joins, we invalidate the administrators' earlier proposals about the
        // membership (GV-8). Otherwise an approval to cancel the learner's admission would now
        // remove a member, and an approval to remove the learner's party would leave this replica
        // in the cluster.
        if self.agreed.next_epoch.learner(next.replica).is_some() {
            self.state.with_registry(Moment { seq, time }, |registry| {
                staleness::record(registry, chain, vec![Subject::Members].into());
            });
        }
        self.agreed.next_epoch.announce(next, time);
    }

    /// Whether a replica's report of expired timers, or of a cluster clock that is too far ahead,
    /// would have an effect now.
    pub fn accepts_report(&self, report: &TimerReport) -> bool {
        let replica = report.replica;
        let epoch = self.configuration.epoch;
        let is_open =
            |(id, started): &(u64, Seq)| self.state.lacks_report(*id, replica, epoch, *started);
        let member = self.configuration.member(replica);
        member.is_some_and(|member| member.identity == report.identity)
            && (report.ended.iter().any(is_open)
                || self.open_time(replica, report.future_time).is_some())
    }

    /// Checks whether the agreed time (the cluster's clock) is too far ahead of the replica's own
    /// `clock`, and if so returns the report that the replica must send (TM-6). Returns `None` if
    /// the report would not count, for example because the replica has sent one recently.
    ///
    /// "Too far" means more than twice `time_tolerance`. A smaller lead can occur with correct
    /// clocks, because a backup accepts timestamps up to one tolerance ahead of its clock, and that
    /// clock may itself be one tolerance ahead of ours.
    pub fn future_time(&self, by: ReplicaId, clock: Timestamp) -> Option<FutureTime> {
        let Agreed { time, time_correction, .. } = &self.agreed;
        let is_future = time.minus(self.configuration.parameters.time_tolerance.times(2)) > clock;
        self.open_time(by, is_future.then(|| time_correction.report_of(*time)))
    }

    /// Returns a replica's report that the agreed time is in the future, if the report would count
    /// now.
    fn open_time(&self, by: ReplicaId, reported: Option<FutureTime>) -> Option<FutureTime> {
        reported.filter(|time| self.agreed.time_correction.accepts(by, *time, self.agreed.time))
    }

    /// Executes a replica's report that timers have expired, stopping once the batch's work reaches
    /// `cap`. The replica will report the remaining timers again.
    fn execute_report(
        &mut self,
        report: &TimerReport,
        proposed: Timestamp,
        cap: Work,
        executed: &mut BatchOutcome,
    ) {
        if !self.accepts_report(report) {
            return;
        }
        let Some(committee) = self.configuration.committee() else { return };
        let moment = Moment { seq: self.agreed.seq, time: self.agreed.time };
        let epoch = self.configuration.epoch;
        let needed = committee.weak_quorum();
        executed.has_reports = true;
        for (id, started) in &report.ended {
            if executed.work >= cap {
                break;
            }
            self.state.report_timer(&moment, *id, (report.replica, epoch, *started), needed);
            executed.work = executed.work.plus(self.state.take_work());
        }
        self.take_operations(executed, None);
        if let Some(time) = self.open_time(report.replica, report.future_time)
            && self.agreed.time_correction.count(
                report.replica,
                time,
                moment.time,
                committee.quorum(),
            )
        {
            executed.time_set_back = executed.time_set_back.plus(self.set_time_back(proposed));
        }
    }

    /// Sets the cluster's clock back, and returns by how much. Each timestamp that the protocol has
    /// stored moves by the same step, so every wait keeps its remaining duration, and nothing that
    /// has expired becomes valid again.
    fn set_time_back(&mut self, time: Timestamp) -> Span {
        let step = std::mem::replace(&mut self.agreed.time, time).distance(time);
        self.agreed.next_epoch.set_time_back(step);
        let moment = Moment { seq: self.agreed.seq, time };
        self.state.set_time_back(moment, step);
        self.state.with_registry(moment, |registry| {
            entries::set_time_back(registry, step);
            // The expiry time of an administrator's proposal is signed, so we cannot move it.
            // Instead, all proposals so far become stale, which means that they can no longer be
            // executed.
            staleness::record(registry, self.agreed.chain, vec![Subject::Time].into());
        });
        step
    }

    /// Whether the client of a request has the key that signed it.
    pub fn is_signed(&self, request: &Request) -> bool {
        self.has_key(request.client, &request.key)
    }

    pub fn has_key(&self, client: ClientId, key: &PublicKey) -> bool {
        self.state.client(client).is_some_and(|client| client.signs_with(key, self.agreed.time))
    }

    /// Requires that the request is signed with its client's key, and that at least one of its
    /// operations may still be executed (CL-12).
    ///
    /// A session's id contains a sequence number that was recent when the client created the
    /// session. If this replica has not executed that far, it may simply be lagging, so it assumes
    /// that the session's operations may still be executed.
    pub fn require_open(&self, request: &Request) -> Result<(), DropReason> {
        if !self.is_signed(request) {
            return Err(DropReason::UnknownClient);
        }
        let is_open = |number| {
            self.state.status(request.client, request.session, RequestNumber(number))
                == NumberStatus::Open
        };
        if request.numbers().any(is_open) { Ok(()) } else { Err(DropReason::Acknowledged) }
    }

    /// Whether a request, announcement or report may still have an effect.
    pub fn is_open(&self, item: &BatchItem, now: Timestamp) -> bool {
        match item {
            BatchItem::Request(request) => self.require_open(&request.body).is_ok(),
            BatchItem::NextKey(next) => self.accepts_next_key(&next.body, now),
            BatchItem::TimerReport(report) => self.accepts_report(&report.body),
        }
    }

    /// Executes a whole request, unless the batch has already reached its limit on execution work.
    /// We need not check that limit within a request, because two other limits bound a request's
    /// cost: the client's rate limit refuses further operations after too much work (WK-2), and the
    /// space in its session bounds the size of the results (CL-8).
    fn execute_request(&mut self, request: &Request, executed: &mut BatchOutcome) -> ItemOutcome {
        match self.require_open(request) {
            Err(DropReason::UnknownClient) => ItemOutcome::Unsigned,
            Err(_) => ItemOutcome::Repeated,
            Ok(()) if executed.work >= BATCH_CAP => ItemOutcome::Skipped,
            Ok(()) => {
                match self.debt_if_limited(request.client) {
                    Some(debt) => self.apply_and_charge_for_size(request, debt, executed),
                    None => self.apply(request, executed),
                }
                executed.work = executed.work.plus(self.state.take_work());
                ItemOutcome::Executed
            }
        }
    }

    /// Executes the request of a rate-limited client, and charges the client for the space that the
    /// request takes in the ledger (WK-2). The charge adds to the client's **debt**, which is the
    /// time until its token bucket is full again.
    fn apply_and_charge_for_size(
        &mut self,
        request: &Request,
        debt: Debt,
        executed: &mut BatchOutcome,
    ) {
        let least_debt = debt.after_request(wire::size(request));
        if debt.wait() == Span::ZERO {
            self.state.set_prepaid(least_debt);
        }
        self.apply(request, executed);
        self.state.set_prepaid(Span::ZERO);

        // We charge only if the client was within its rate limit, because a correct primary does
        // not propose the request otherwise. Without this condition, a faulty primary could run up
        // the client's debt without bound. It would order the same request again and again, which
        // is possible if the request is refused for lack of space in its session.
        if wait_in_lane(debt, Lane::of(&request.operations)) == Span::ZERO {
            let moment = Moment { seq: self.agreed.seq, time: self.agreed.time };
            self.state.raise_debt(&moment, request.client, least_debt);
        }
    }

    /// If the client has a maximum rate, returns its debt at the agreed time: how long it takes
    /// until its token bucket is full again (WK-2).
    pub fn debt_if_limited(&self, client: ClientId) -> Option<Debt> {
        self.state.debt_if_limited(client, self.agreed.time)
    }

    /// Returns how long a client's requests must wait because the client has exceeded its maximum
    /// rate. Until then, a correct primary proposes nothing from `lane`, which is one of the
    /// client's two request queues (SC-4). The wait is measured from the cluster's current agreed
    /// time.
    pub fn wait_for_debt(&self, client: ClientId, lane: Lane) -> Span {
        // The replica calls this for each waiting client at each batch, so it must be fast. Most
        // clients have a full token bucket (no debt), so we test that first, and skip looking up
        // their maximum rate.
        if !self.state.has_debt(client, self.agreed.time) {
            return Span::ZERO;
        }
        self.debt_if_limited(client).map_or(Span::ZERO, |debt| wait_in_lane(debt, lane))
    }

    fn apply(&mut self, request: &Request, executed: &mut BatchOutcome) {
        let moment = Moment { seq: self.agreed.seq, time: self.agreed.time };
        let reference = RequestRef {
            client: request.client,
            key: request.key,
            session: request.session,
            first: request.first,
            acknowledged: request.acknowledged,
            operations: &request.operations,
        };
        let earlier_changes = executed.changes.len();
        let chain = self.agreed.chain;
        let Agreed { next_epoch: plan, changes: count, .. } = &mut self.agreed;
        let current = &self.configuration;
        let log = &mut executed.changes;
        let execute_command = |operation: &[u8], registry: &mut Registry<'_>| {
            // Correct replicas refuse to order a malformed command, so one can get here only if
            // more than `f` replicas are faulty. It then goes to the service, like any other bytes.
            let command = Command::from_operation(operation)?.ok()?;
            let mut governance = Governance { registry, plan, current, chain, count, log };
            Some(wire::encode(&governance.execute(command, request.client, request.key)))
        };
        for result in self.state.execute_with(&moment, reference, execute_command) {
            let (seq, operation, outcome) = match result.outcome {
                ExecutionOutcome::Executed(kept) => {
                    (kept.seq, kept.operation, ReplyOutcome::Executed(kept.result))
                }
                ExecutionOutcome::Refused(refusal) => {
                    (moment.seq, result.operation, ReplyOutcome::Refused(refusal))
                }
                // We don't answer an operation that was executed before. Its stored result is sent
                // again only when the client asks, so that the response is charged to the client's
                // own budget of CPU time (LI-2).
                ExecutionOutcome::Repeated | ExecutionOutcome::Acknowledged => continue,
            };
            let to = request.process();
            let number = result.number;
            executed.answers.push(OperationReply { to, number, seq, operation, outcome });
        }
        self.take_operations(executed, Some(earlier_changes));
    }

    /// Moves the traced steps of one batch item into `executed.operations`. A request has at most
    /// one governance command (GV-1). If that command made a change, `change` is its index in
    /// `executed.changes`.
    fn take_operations(&mut self, executed: &mut BatchOutcome, change: Option<usize>) {
        let Agreed { seq, time, .. } = self.agreed;
        for ExecutionStep { cause, writes } in self.state.take_steps() {
            let change = match (&cause, change) {
                (StepCause::Request { operation, .. }, Some(index))
                    if Command::is_one(operation) =>
                {
                    executed.changes.get(index).cloned()
                }
                _ => None,
            };
            let index = executed.operations.len() as u64;
            executed.operations.push(ExecutedOperation { seq, index, time, cause, writes, change });
        }
    }

    /// Writes the protocol's data and the sessions into the tree, and takes a snapshot of it.
    fn seal(&mut self, executed: &mut BatchOutcome) {
        let seq = self.agreed.seq;
        let record = self.state.system(CONFIGURATION).expect("each state has its configuration");
        let id = self.configuration.id_with(&record);
        if let Some(next) = self.agreed.next_epoch.begin(seq, &self.configuration, id) {
            self.state.set_limits(limits(&next.parameters), seq);
            self.configuration = next;
            self.agreed.time_correction.begin_epoch();
            self.store_configuration();
        }
        let bytes = wire::encode(&self.agreed);
        self.state.set_system(PROTOCOL, bytes.into(), self.agreed.seq);
        executed.checkpoint = Some(self.state.seal(self.agreed.seq).clone());
    }

    fn store_configuration(&mut self) {
        let record = wire::encode(&self.configuration);
        self.state.set_system(CONFIGURATION, record.into(), self.agreed.seq);
    }
}

fn limits(parameters: &Parameters) -> RequestLimits {
    RequestLimits {
        sessions: parameters.client_sessions,
        kept_bytes: parameters.client_kept_bytes,
        result_bytes: parameters.result_bytes,
        operation_bytes: parameters.bundle_bytes,
        data_bytes: parameters.data_bytes,
        party_percent: parameters.party_percent,
        history_bytes: parameters.history_bytes,
        operation_work: parameters.operation_work,
        leases: parameters.leases,
        protocol_version: parameters.protocol_version,
        added_parameters: parameters.added,
    }
}
