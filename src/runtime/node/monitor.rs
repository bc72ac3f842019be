//! The monitor: derives metrics and log lines from the inputs and effects of the replica. It
//! decides nothing.

use super::causes::describe_view_change;
use super::metrics::{Metrics, Phase, Sender};
use super::progress::{Position, Progress};
use super::proposals::Proposals;
use super::waits::Waits;
use quorate_core::types::{Instant, ReplicaId, Seq, Span, View};
use quorate_message::{ActiveEpoch, DropReason, VerifiedPeerMessage};
use quorate_net::node_status::{NodeStatus, SinceStart, ViewChangeStatus};
use quorate_replica::{Input, Notice, Record, Replica, Split, ViewChangeReason};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// Maximum batches whose times are kept: the size of the largest window.
const MAX_TIMED: usize = 1 << 18;

/// Number of syncs whose median is reported. One slow sync says nothing about a disk.
const MEASURED_SYNCS: usize = 5;

/// The latest messages of a peer.
#[derive(Clone, Copy, Default)]
pub(super) struct LatestFromPeer {
    /// When its last message arrived, or a part of a large one.
    pub(super) received_at: Option<Instant>,
    /// View, executed number and stable checkpoint in its last status.
    pub(super) status: Option<(u64, u64, u64)>,
    /// How long this replica had been ahead of that status when it arrived.
    pub(super) behind: Option<Span>,
}

/// When a batch was proposed, and when it entered its current phase.
#[derive(Clone, Copy)]
struct BatchTimes {
    proposed: Instant,
    phase_began: Instant,
}

/// The monitor of one replica.
pub(super) struct Monitor {
    metrics: Arc<Metrics>,
    times: BTreeMap<Seq, BatchTimes>,
    peers: BTreeMap<ReplicaId, LatestFromPeer>,
    /// View, reason and time of the last view change that this replica asked for.
    last_view_change: Option<(u64, &'static str, Instant)>,
    /// The executed number at which the replica waits, and since when.
    waiting: Option<(u64, Instant)>,
    /// The foreign key that was last logged.
    foreign_key: Option<String>,
    /// Whether a split was logged, and its end was not.
    is_split: bool,
    progress: Progress,
    latest_syncs: VecDeque<Span>,
    pub(super) waits: Waits,
    pub(super) proposals: Proposals,
    pub(super) since_start: SinceStart,
}

impl Monitor {
    pub(super) fn new(metrics: Arc<Metrics>) -> Monitor {
        metrics.start_time_seconds.set(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64());
        Monitor {
            metrics,
            times: Default::default(),
            peers: Default::default(),
            last_view_change: None,
            waiting: None,
            foreign_key: None,
            is_split: false,
            progress: Default::default(),
            latest_syncs: Default::default(),
            waits: Default::default(),
            proposals: Default::default(),
            since_start: Default::default(),
        }
    }

    pub(super) fn on_sync(&mut self, took: Span) {
        self.metrics.log_sync_seconds.observe(seconds(took));
        self.latest_syncs.push_front(took);
        self.latest_syncs.truncate(MEASURED_SYNCS);
    }

    pub(super) fn median_sync(&self) -> Option<Span> {
        let mut sorted = Vec::from(self.latest_syncs.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }

    pub(super) fn record_progress(&mut self, now: Instant, status: &NodeStatus) {
        let view = (status.epoch, status.view, status.active);
        self.progress.record(now, Position { view, executed: status.executed });
        if self.waits.oldest_ms() > 2 * status.view_change_timeout_ms {
            self.metrics.long_waits.inc();
        }
    }

    /// Returns how long requests or a view change have waited while nothing was executed. Unlike
    /// the timers of the protocol, this does not restart with each view.
    pub(super) fn measure_wait(&mut self, now: Instant, replica: &Replica) -> Span {
        let is_waiting = replica.memory_usage().waiting > 0 || !replica.is_active();
        let executed = replica.executed().0;
        let earlier = self.waiting.filter(|(then, _)| *then == executed);
        self.waiting = is_waiting.then(|| earlier.unwrap_or((executed, now)));
        self.waiting.map_or(Span::ZERO, |(_, since)| now.since(since))
    }

    /// Logs each key that someone else has announced in this replica's name.
    pub(super) fn report_foreign_key(&mut self, status: &NodeStatus) {
        if let Some(key) = &status.foreign_key
            && self.foreign_key != status.foreign_key
        {
            tracing::error!(
                %key,
                "someone else has announced a voting key in this replica's name: its TLS key was \
                 copied, or its data is an old copy; if the key may be stolen, run 'quorate member \
                 replace'"
            );
            self.foreign_key = Some(key.clone());
        }
    }

    /// Logs the beginning and the end of a split.
    pub(super) fn report_split(&mut self, split: Option<&Split>) {
        match split {
            Some(split) if !self.is_split => tracing::error!(
                last_agreed = %split.certified,
                checkpoint = %split.seq,
                signers = ?split.signers,
                own_release = env!("CARGO_PKG_VERSION"),
                "the cluster is split: the replicas have computed different states, and none has a \
                 quorum, so writes will stop; compare their releases with 'quorate status', and \
                 see \"Split cluster\" in docs/guides/runbooks.md"
            ),
            None if self.is_split => tracing::info!("the split has ended"),
            _ => {}
        }
        self.is_split = split.is_some();
    }

    /// The latest messages of a peer.
    pub(super) fn latest_from(&self, peer: ReplicaId) -> LatestFromPeer {
        self.peers.get(&peer).copied().unwrap_or_default()
    }

    /// The last view change that this replica asked for.
    pub(super) fn last_view_change(&self, now: Instant) -> Option<ViewChangeStatus> {
        let (view, reason, at) = self.last_view_change?;
        let ago_ms = milliseconds(now.since(at));
        Some(ViewChangeStatus { view, reason: reason.to_owned(), ago_ms })
    }

    /// Observes an input before the replica handles it.
    pub(super) fn on_input(&mut self, now: Instant, input: &Input) {
        if let Input::Sending(from) = input {
            self.peers.entry(*from).or_default().received_at = Some(now);
        }
        let Input::Peer { from, epoch, message } = input else { return };
        let latest = self.peers.entry(*from).or_default();
        latest.received_at = Some(now);
        match &**message {
            VerifiedPeerMessage::Status(status) => {
                latest.status = Some((status.view.0, status.executed.0, status.stable.0));
                let view = (epoch.0, status.view.0, status.active);
                let position = Position { view, executed: status.executed.0 };
                latest.behind = Some(self.progress.time_ahead_of(now, position));
            }
            VerifiedPeerMessage::Part(.., part) => {
                self.metrics.state_transfer_received_parts.inc();
                self.metrics.state_transfer_received_bytes.inc_by(part.encoded_bytes() as u64);
            }
            _ => {}
        }
    }

    /// Observes records before they are written. They show the phase of each batch.
    pub(super) fn on_records(&mut self, now: Instant, records: &[Record]) {
        for record in records {
            match record {
                Record::PrePrepare(proposal, _) => self.on_proposal(now, proposal.body.seq),
                Record::Prepare(vote) => self.on_proposal(now, vote.body.seq),
                Record::Prepared(certificate, _) => {
                    self.end_phase(now, certificate.seq(), Phase::Prepare)
                }
                Record::Decided(_, Some(batch)) => {
                    self.metrics.batch_requests.observe(batch.items().len() as f64)
                }
                Record::Decided(_, None)
                | Record::Checkpoint(_)
                | Record::Stable(_)
                | Record::ViewChange(_)
                | Record::NewView(..)
                | Record::Evidence(_)
                | Record::Epoch(..)
                | Record::Reserved(..)
                | Record::Complaint(_) => {}
            }
        }
    }

    fn on_proposal(&mut self, now: Instant, seq: Seq) {
        if self.times.len() < MAX_TIMED {
            self.times.insert(seq, BatchTimes { proposed: now, phase_began: now });
        }
    }

    fn end_phase(&mut self, now: Instant, seq: Seq, phase: Phase) {
        if let Some(times) = self.times.get_mut(&seq) {
            self.metrics.observe_phase(phase, seconds(now.since(times.phase_began)));
            times.phase_began = now;
        }
    }

    fn on_executed(&mut self, now: Instant, seq: Seq) {
        self.metrics.entries_executed.inc();
        self.end_phase(now, seq, Phase::Execute);
        if let Some(times) = self.times.remove(&seq) {
            self.metrics.observe_phase(Phase::Total, seconds(now.since(times.proposed)));
        }
    }

    /// Observes a notice of the replica.
    pub(super) fn on_notice(&mut self, now: Instant, notice: &Notice, epoch: &ActiveEpoch) {
        match notice {
            Notice::Worked(..) => {}
            Notice::Skipped(seq, _) => {
                tracing::debug!(seq = seq.0, "a batch reached its cap of work")
            }
            Notice::TimeSetBack(step) => tracing::warn!(
                step_ms = milliseconds(*step),
                "set the agreed time back, because wrong clocks had moved it into the future: check \
                 the time sources; all proposals are closed, and previous client keys may have expired early"
            ),
            Notice::Rejected(from, reject) => self.on_rejected(*from, *reject),
            Notice::Decided(seq, _, view) => {
                tracing::trace!(%seq, %view, "decided a batch");
                self.end_phase(now, *seq, Phase::Commit);
            }
            Notice::Executed(seq, _) => {
                tracing::trace!(%seq, "executed a batch");
                self.on_executed(now, *seq);
            }
            Notice::Stable(seq, digest) => {
                tracing::debug!(%seq, %digest, "checkpoint is stable");
                self.metrics.stable_checkpoints.inc();
                self.times = self.times.split_off(&seq.next());
            }
            Notice::Complains { wanted, why, .. } => self.on_complaint(now, *wanted, *why),
            Notice::AsksForView { asked: view, .. } => tracing::debug!(%view, "sent a view-change"),
            Notice::Entered(view) => {
                tracing::info!(%view, "entered a view");
                self.metrics.views_entered.inc();
            }
            Notice::Evidence(evidence) => {
                let replica = evidence.accused();
                tracing::warn!(
                    %replica,
                    name = epoch.member(replica).map(|member| member.name.as_str()),
                    "a replica signed two conflicting messages: it is byzantine, or two processes \
                     run with its keys; 'quorate evidence list' shows the messages"
                );
            }
            Notice::Diverged { seq, certified, own } => {
                self.since_start.diverged_at.get_or_insert(seq.0);
                tracing::error!(
                    %seq, %certified, %own,
                    "the state of this replica differs from the one that a quorum certified: fetching \
                     the certified state"
                );
            }
            Notice::WrongValue(stable) => tracing::error!(
                %stable,
                "a value in the state of this replica does not match its digest: fetching the \
                 certified state"
            ),
            Notice::TransferBegan(seq) => {
                tracing::info!(%seq, "started a state transfer");
                self.metrics.state_transfers.inc();
            }
            Notice::TransferDone(seq) => {
                self.since_start.fetched = Some(seq.0);
                tracing::info!(%seq, "finished the state transfer");
            }
            Notice::TransferOvertaken(seq) => {
                tracing::info!(%seq, "ended the state transfer: the missing batches have arrived");
            }
            Notice::Changed(record) => {
                tracing::info!(seq = %record.applied.seq, "executed {record}")
            }
            Notice::MissedChanges(count) => tracing::warn!(
                count,
                "the state transfer skipped changes that this replica cannot log: see the logs of \
                 the other replicas"
            ),
            Notice::MayVote => tracing::info!("the replica votes"),
            Notice::RolledBack => tracing::error!(
                "this replica's log lacks signatures that peers hold, or is older than its state: \
                 its disk lost data, or two processes run with its keys"
            ),
            Notice::BeganEpoch(epoch, start) => tracing::info!(%epoch, %start, "began an epoch"),
            Notice::AwaitsNextEpoch => tracing::info!(
                "this replica has no voting key for the current epoch: it copies the state, asks the \
                 others for a new epoch, and votes from then on"
            ),
            Notice::StartAnswers(count, needed) => {
                tracing::debug!(count, needed, "a peer answered the start query");
            }
        }
    }

    fn on_complaint(&mut self, now: Instant, view: View, reason: ViewChangeReason) {
        let (_, words) = describe_view_change(reason);
        tracing::info!(%view, reason = words, "asks for a view change");
        self.metrics.count_view_change(reason);
        self.last_view_change = Some((view.0, words, now));
    }

    fn on_rejected(&self, from: Option<ReplicaId>, reject: DropReason) {
        let sender = from.map_or(Sender::Clients, Sender::Peer);
        self.metrics.count_rejected(sender, reject);
        tracing::trace!(?from, ?reject, "rejected a message");
    }
}

/// Converts a span to milliseconds.
pub(super) fn milliseconds(span: Span) -> u64 {
    span.0 / 1_000
}

fn seconds(span: Span) -> f64 {
    span.0 as f64 / 1e6
}
