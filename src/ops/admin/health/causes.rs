//! Conditions of the whole cluster that stop it, or soon will.

use super::runbook::Runbook;
use super::split::{self, Side, WayOut};
use super::{Awaited, Observations, Replicas, Row, clocks, links, rounded_span};
use quorate_core::size::Size;
use quorate_core::types::{Committee, ReplicaId, Span};
use quorate_message::Parameters;
use quorate_net::node_status::{
    DiskStatus, FloodSender, NodeStatus, highest_credible, is_data_full,
};
use std::collections::BTreeSet;
use std::fmt;

/// Syncs are reported from this duration, which is far above that of a working disk.
const SLOW_SYNC_MS: u64 = 200;

/// The data is reported from this percentage of its limit.
const NEARLY_FULL_PERCENT: u128 = 90;

/// What a replica can report about somebody else.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Allegation {
    Flood,
    CutLink,
    SharedKey,
}

/// How much of a limit the data takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    pub bytes: u64,
    pub limit: u64,
    /// Whether this is the quota of this client's party. Otherwise it is the whole store.
    pub is_quota: bool,
}

impl Space {
    fn cause(self) -> Option<HealthCause> {
        if is_data_full(self.bytes, self.limit) {
            return Some(HealthCause::Full(self));
        }
        let is_large = u128::from(self.bytes) * 100 >= u128::from(self.limit) * NEARLY_FULL_PERCENT;
        is_large.then_some(HealthCause::NearlyFull(self))
    }
}

impl fmt::Display for Space {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = Size(self.bytes).rounded();
        let limit = Size(self.limit).rounded();
        if self.is_quota {
            write!(out, "this client's party uses {bytes} of its quota of {limit}")
        } else {
            write!(out, "the data takes {bytes} of the store's {limit}")
        }
    }
}

/// A reason why the cluster is not healthy, beyond the problems of single replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealthCause {
    /// So many replicas report that they have no voting key that the rest is no quorum.
    KeysLost(Vec<ReplicaId>),
    /// At least `W` replicas respond, and need a state that none of them has.
    StateLost { do_all_respond: bool },
    /// `W` replicas report that no state after this checkpoint can get a quorum.
    Split { certified: u64, way_out: WayOut },
    /// The cluster waits for a checkpoint, and replicas report different states for it. The votes
    /// that are missing could still give one of them a quorum.
    DifferentStates,
    /// A detail of the two causes above.
    Side(Side),
    /// `W` replicas report a flood of TLS records or connections.
    Flood { from: FloodSender },
    /// So few replicas make this claim that all of them may be lying. So the cause does not say
    /// whom they accuse.
    Unconfirmed { claim: Allegation, reported_by: BTreeSet<ReplicaId> },
    /// The replicas that respond form groups without connections between them.
    Partition(Vec<BTreeSet<ReplicaId>>),
    /// Pairs of running replicas of which neither confirms their link.
    CutLinks(Vec<(ReplicaId, ReplicaId)>),
    /// A replica reports that it mostly waits for some of its links, which have these rates.
    SaturatedLinks { replica: ReplicaId, kbit_s: Vec<u64> },
    /// A replica reports that the syncs of its log take this long.
    SlowSyncs { replica: ReplicaId, ms: u64 },
    /// A replica reports damage in its files that it has not repaired yet.
    DiskDamage { replica: ReplicaId },
    /// A replica reports damage since its start, of which at most gaps in its archive remain.
    PastDiskDamage { replica: ReplicaId, repairs: u64, archive_gaps: u64 },
    /// At least half of the clocks differ from the median, so the median may be wrong.
    ClocksSplit,
    /// The median of the clocks is this far ahead of this host's.
    AgreedTimeSkew { ms: i64, do_replicas_agree: bool },
    /// A replica's clock differs from the median.
    ClockSkew { replica: ReplicaId, ms: i64, tolerance_ms: u64 },
    /// The data has nearly reached a limit.
    NearlyFull(Space),
    /// The data has reached a limit.
    Full(Space),
    /// The test request was not executed, and needs this first.
    Waiting(Awaited),
    /// A correct replica has waited for this many milliseconds without executing anything.
    NoProgress(u64),
    /// The view-change timeout of a correct replica has grown to this many milliseconds.
    TimeoutGrown { ms: u64 },
    /// Views fail although the timeout of a correct replica is at a ceiling of this many
    /// milliseconds.
    TimeoutCapped { ms: u64 },
    /// A replica reports that its state differed from the certified one at this checkpoint.
    PastDivergence { replica: ReplicaId, seq: u64 },
    /// Replicas keep evidence of an earlier epoch that no longer counts against a member.
    PastEvidence { accused: ReplicaId, holders: BTreeSet<ReplicaId> },
}

impl HealthCause {
    /// The name in the JSON output.
    pub fn name(&self) -> &'static str {
        match self {
            HealthCause::KeysLost(_) => "keys_lost",
            HealthCause::StateLost { .. } => "state_lost",
            HealthCause::Split { way_out: WayOut::Restore, .. } => "final_split",
            HealthCause::Split { .. } => "split",
            HealthCause::DifferentStates => "different_states",
            HealthCause::Side(_) => "side",
            HealthCause::Flood { .. }
            | HealthCause::Unconfirmed { claim: Allegation::Flood, .. } => "flood",
            HealthCause::Unconfirmed { claim: Allegation::SharedKey, .. } => "shared_key",
            HealthCause::Partition(_) => "partition",
            HealthCause::CutLinks(_)
            | HealthCause::Unconfirmed { claim: Allegation::CutLink, .. } => "cut_links",
            HealthCause::SaturatedLinks { .. } => "saturated_links",
            HealthCause::SlowSyncs { .. } => "slow_syncs",
            HealthCause::DiskDamage { .. } => "disk_damage",
            HealthCause::PastDiskDamage { .. } => "past_disk_damage",
            HealthCause::ClocksSplit => "clocks_split",
            HealthCause::AgreedTimeSkew { .. } => "agreed_time_skew",
            HealthCause::ClockSkew { .. } => "clock_skew",
            HealthCause::NearlyFull { .. } => "nearly_full",
            HealthCause::Full { .. } => "full",
            HealthCause::Waiting(_) => "waiting",
            HealthCause::NoProgress(_) => "no_progress",
            HealthCause::TimeoutGrown { .. } => "timeout_grown",
            HealthCause::TimeoutCapped { .. } => "timeout_capped",
            HealthCause::PastDivergence { .. } => "past_divergence",
            HealthCause::PastEvidence { .. } => "past_evidence",
        }
    }

    /// Whether the cluster counts as degraded. The flood of a client or an outsider costs it no
    /// tolerance, and must not let them fail the operators' health checks. Nor must this host's clock.
    pub(super) fn degrades(&self) -> bool {
        !matches!(
            self,
            HealthCause::TimeoutGrown { .. }
                | HealthCause::TimeoutCapped { .. }
                | HealthCause::PastDiskDamage { .. }
                | HealthCause::AgreedTimeSkew { do_replicas_agree: true, .. }
                | HealthCause::Flood { from: FloodSender::Client(_) | FloodSender::Address(_) }
                | HealthCause::Unconfirmed { claim: Allegation::Flood, .. }
        )
    }

    pub(super) fn may_explain_stall(&self) -> bool {
        matches!(
            self,
            HealthCause::Partition(_)
                | HealthCause::CutLinks(_)
                | HealthCause::SaturatedLinks { .. }
                | HealthCause::SlowSyncs { .. }
                | HealthCause::ClocksSplit
                | HealthCause::ClockSkew { .. }
                | HealthCause::Waiting(Awaited::Checkpoint)
        )
    }

    fn runbook(&self) -> Runbook {
        match self {
            HealthCause::KeysLost(_) | HealthCause::StateLost { .. } => Runbook::LostQuorum,
            HealthCause::Split { .. } | HealthCause::DifferentStates | HealthCause::Side(_) => {
                Runbook::SplitCluster
            }
            HealthCause::Flood { .. }
            | HealthCause::Unconfirmed { claim: Allegation::Flood, .. } => Runbook::Flood,
            HealthCause::Unconfirmed { claim: Allegation::SharedKey, .. } => {
                Runbook::ImpersonatedReplica
            }
            HealthCause::CutLinks(_)
            | HealthCause::Unconfirmed { claim: Allegation::CutLink, .. } => {
                Runbook::ReplicaNotReady
            }
            HealthCause::Partition(_) | HealthCause::Waiting(_) | HealthCause::NoProgress(_) => {
                Runbook::NoProgress
            }
            HealthCause::SaturatedLinks { .. }
            | HealthCause::SlowSyncs { .. }
            | HealthCause::TimeoutGrown { .. } => Runbook::SlowCluster,
            HealthCause::TimeoutCapped { .. } => Runbook::NoProgress,
            HealthCause::DiskDamage { .. } | HealthCause::PastDiskDamage { .. } => {
                Runbook::DamagedFiles
            }
            HealthCause::ClocksSplit
            | HealthCause::ClockSkew { .. }
            | HealthCause::AgreedTimeSkew { .. } => Runbook::ClockSkew,
            HealthCause::NearlyFull { .. } | HealthCause::Full { .. } => Runbook::OutOfSpace,
            HealthCause::PastDivergence { .. } => Runbook::DivergedReplica,
            HealthCause::PastEvidence { .. } => Runbook::FaultyReplica,
        }
    }

    /// The cause as a sentence, with its runbook.
    pub fn describe(&self, replicas: &Replicas) -> String {
        match self {
            HealthCause::Side(_) => self.sentence(replicas),
            _ => format!("{}; see {}", self.sentence(replicas), self.runbook()),
        }
    }

    fn sentence(&self, replicas: &Replicas) -> String {
        match self {
            HealthCause::KeysLost(lost) => format!(
                "replicas {} report that they have lost their voting keys, and the rest is no \
                 quorum. This does not end by itself: stop them and put their data back, or \
                 restore the cluster",
                replicas.names(lost.iter().copied())
            ),
            HealthCause::StateLost { do_all_respond: true } => String::from(
                "the state of every replica is damaged or lost, so none can fetch it from another. \
                 This does not end by itself, so delete nothing. If they have diverged right after \
                 an upgrade, start the previous release. Otherwise, restore the cluster",
            ),
            HealthCause::StateLost { do_all_respond: false } => String::from(
                "no replica that responds has the state, so none can fetch it: start or reconnect \
                 the others. Restore the cluster only if they have lost it, too",
            ),
            HealthCause::Split { certified, way_out } => format!(
                "the replicas last agreed on their state at batch {certified}. {}",
                way_out.describe(replicas)
            ),
            HealthCause::DifferentStates => String::from(
                "replicas report different states for one checkpoint: agree on one release, and \
                 run all replicas with it, including any that is down",
            ),
            HealthCause::Side(side) => side.describe(replicas),
            HealthCause::Flood { from } => {
                let sender = match *from {
                    FloodSender::Replica(id) => format!("replica {}", replicas.name(ReplicaId(id))),
                    FloodSender::Client(id) => format!("client {id}"),
                    FloodSender::Address(address) => format!("the address {address}"),
                };
                format!("{sender} has sent a flood of TLS records or connections")
            }
            HealthCause::Unconfirmed { claim, reported_by } => format!(
                "replica {} reports {}, which is not confirmed: its own /status has the details",
                replicas.names(reported_by.iter().copied()),
                match claim {
                    Allegation::Flood => "a flood of TLS records or connections",
                    Allegation::CutLink => "a cut link to a peer",
                    Allegation::SharedKey => "two processes with the TLS key of a peer",
                }
            ),
            HealthCause::Partition(sides) => {
                let sides = sides
                    .iter()
                    .map(|side| format!("{{{}}}", replicas.names(side.iter().copied())));
                format!(
                    "the replicas report a network partition into {}: restore the connections. A \
                     partition puts no data at risk",
                    sides.collect::<Vec<_>>().join(" and ")
                )
            }
            HealthCause::CutLinks(links) => {
                let links = links.iter().map(|(first, second)| {
                    format!("{} and {}", replicas.name(*first), replicas.name(*second))
                });
                format!(
                    "there is no working link between replicas {}: check their addresses and \
                     firewalls before you stop any replica",
                    links.collect::<Vec<_>>().join(", ")
                )
            }
            HealthCause::SaturatedLinks { replica, kbit_s } => {
                let rates = kbit_s.iter().map(|rate| format!("{:.1}", *rate as f64 / 1e3));
                format!(
                    "replica {} reports saturated links to {} of its peers, at {} Mbit/s: either \
                     end can be the limit",
                    replicas.name(*replica),
                    kbit_s.len(),
                    rates.collect::<Vec<_>>().join(", ")
                )
            }
            HealthCause::SlowSyncs { replica, ms } => format!(
                "replica {} takes {} to sync its log, which delays writes: check its disk",
                replicas.name(*replica),
                rounded_span(*ms)
            ),
            HealthCause::DiskDamage { replica } => format!(
                "replica {} has damaged files that it has not repaired: do not restart it",
                replicas.name(*replica)
            ),
            HealthCause::PastDiskDamage { replica, repairs, archive_gaps } => format!(
                "replica {} has found damaged files (repairs: {repairs}, gaps in its archive: \
                 {archive_gaps}): check its disk",
                replicas.name(*replica)
            ),
            HealthCause::ClocksSplit => String::from(
                "no majority of the clocks agrees, so the agreed time may be wrong: compare all \
                 clocks with a time source",
            ),
            HealthCause::AgreedTimeSkew { ms, .. } => format!(
                "the agreed time follows the replicas' clocks, which are {} this host's: compare \
                 both with a time source",
                describe_offset(*ms)
            ),
            HealthCause::ClockSkew { replica, ms, tolerance_ms } => format!(
                "the clock of replica {} is {} the median, and clocks must agree within {}: \
                 synchronise them",
                replicas.name(*replica),
                describe_offset(*ms),
                rounded_span(*tolerance_ms)
            ),
            HealthCause::NearlyFull(space) | HealthCause::Full(space) => format!(
                "{space}, and writes that do not fit are refused: delete data, or raise data_bytes \
                 with 'quorate config set'"
            ),
            HealthCause::PastDivergence { replica, seq } => format!(
                "replica {} reports that its state differed from the certified one at checkpoint \
                 {seq}, so it may have given wrong results",
                replicas.name(*replica)
            ),
            HealthCause::PastEvidence { accused, holders } => format!(
                "the replica that had the number {accused} in an earlier epoch signed conflicting \
                 messages: if it was repaired or replaced, run 'quorate evidence dismiss --against \
                 {accused} --config /etc/quorate/config/replica.toml' on the host of replica {}",
                replicas.names(holders.iter().copied())
            ),
            HealthCause::TimeoutGrown { ms } => format!(
                "several views ended without progress, so the view-change timeout has grown to {}: \
                 an outage, slow links or a hostile party can cause that, and it shrinks again by \
                 itself",
                Span::milliseconds(*ms)
            ),
            HealthCause::TimeoutCapped { ms } => format!(
                "views have ended without progress although the view-change timeout is at its \
                 ceiling of {}. If that goes on while all replicas run, the links or disks may be \
                 too slow for this ceiling, and all parties should raise max_view_change_timeout",
                Span::milliseconds(*ms)
            ),
            HealthCause::Waiting(awaited) => format!("the cluster is waiting for {awaited}"),
            HealthCause::NoProgress(ms) => {
                format!(
                    "nothing has been executed for {} although requests are pending",
                    rounded_span(*ms)
                )
            }
        }
    }
}

fn describe_offset(ms: i64) -> String {
    let direction = if ms < 0 { "behind" } else { "ahead of" };
    format!("{} {direction}", rounded_span(ms.unsigned_abs()))
}

/// Finds all causes, the most basic one first.
pub(super) fn find_causes(
    rows: &[Row],
    observed: &Observations,
    spaces: impl Iterator<Item = Space>,
    committee: Committee,
    parameters: &Parameters,
) -> Vec<HealthCause> {
    let is_available = observed.is_probe_executed;
    let statuses = || rows.iter().filter_map(|row| Some((row.id, row.answer.as_ref().ok()?)));
    let dead_end = find_dead_end(rows, committee).filter(|_| !is_available);
    let mut causes = Vec::from_iter(dead_end.clone());

    // If too few replicas respond, the cluster may well work, and only this client be cut off.
    let is_waiting =
        !is_available && dead_end.is_none() && statuses().count() >= committee.weak_quorum();
    let awaited = Awaited::find(rows, committee, parameters.window).filter(|_| is_waiting);
    causes.extend(find_disagreement(observed, awaited, committee));
    causes.extend(links::find_causes(rows, committee));
    causes.extend(rows.iter().filter_map(|row| {
        let ms = row.sync_ms().filter(|ms| *ms >= SLOW_SYNC_MS)?;
        Some(HealthCause::SlowSyncs { replica: row.id, ms })
    }));
    // A repair needs the state, so without one, nobody should wait for it.
    if !matches!(dead_end, Some(HealthCause::StateLost { .. })) {
        causes.extend(statuses().filter_map(|(replica, status)| find_damage(replica, status.disk)));
    }
    causes.extend(clocks::find_causes(&observed.clocks, committee, parameters.time_tolerance));
    causes.extend(spaces.filter_map(Space::cause));
    causes.extend(awaited.map(HealthCause::Waiting));
    let waits = statuses().map(|(_, status)| status.no_progress_ms);
    let wait = highest_credible(waits, committee.faults());
    causes.extend(wait.filter(|ms| !is_available && *ms > 0).map(HealthCause::NoProgress));
    causes.extend(statuses().filter_map(|(replica, status)| {
        Some(HealthCause::PastDivergence { replica, seq: status.diverged_at? })
    }));
    let timeout_of = |is_meant: fn(&NodeStatus) -> bool| {
        let meant = statuses().filter(|(_, status)| is_meant(status));
        highest_credible(meant.map(|(_, status)| status.view_change_timeout_ms), committee.faults())
    };
    let capped = timeout_of(|status| status.is_timeout_capped);
    let grown = timeout_of(|status| status.has_timeout_grown).filter(|_| capped.is_none());
    causes.extend(capped.map(|ms| HealthCause::TimeoutCapped { ms }));
    causes.extend(grown.map(|ms| HealthCause::TimeoutGrown { ms }));
    causes
}

/// Finds different states that keep a checkpoint from being certified, and who has them.
fn find_disagreement(
    observed: &Observations,
    awaited: Option<Awaited>,
    committee: Committee,
) -> Vec<HealthCause> {
    let sides = split::find_sides(&observed.answers);
    let cause = match split::find_split(&observed.answers, committee) {
        Some(split) => split,
        None if awaited == Some(Awaited::Checkpoint) && split::do_sides_conflict(&sides) => {
            HealthCause::DifferentStates
        }
        None => return Vec::new(),
    };
    [cause].into_iter().chain(sides.into_iter().map(HealthCause::Side)).collect()
}

/// Finds an outage that the replicas which respond cannot end, however long they run.
fn find_dead_end(rows: &[Row], committee: Committee) -> Option<HealthCause> {
    let lost = Vec::from_iter(rows.iter().filter(|row| row.has_lost_key()).map(|row| row.id));
    if lost.len() + committee.quorum() > committee.size() {
        return Some(HealthCause::KeysLost(lost));
    }

    // A replica that fetches a later state may still have that of its stable checkpoint.
    let needs_state = |status: &NodeStatus| {
        status.in_state_transfer && (status.diverged || status.executed < status.stable)
    };
    let statuses = || rows.iter().flat_map(|row| &row.answer);
    let is_lost = statuses().count() >= committee.weak_quorum()
        && statuses().any(needs_state)
        && statuses().all(|status| needs_state(status) || status.executed == 0);
    let do_all_respond = statuses().count() == committee.size();
    is_lost.then_some(HealthCause::StateLost { do_all_respond })
}

fn find_damage(replica: ReplicaId, disk: DiskStatus) -> Option<HealthCause> {
    match disk {
        DiskStatus { unrepaired: 1.., .. } => Some(HealthCause::DiskDamage { replica }),
        DiskStatus { repairs: 0, archive_gaps: 0, .. } => None,
        DiskStatus { repairs, archive_gaps, .. } => {
            Some(HealthCause::PastDiskDamage { replica, repairs, archive_gaps })
        }
    }
}
