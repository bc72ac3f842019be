//! Conditions of the whole cluster that stop it, or soon will.

use super::startup::may_be_connecting;
use super::{ReplicaProblem, Replicas, Row, rounded_span};
use quorate_client::internal::ClockOffset;
use quorate_core::types::{Committee, ReplicaId, Span};
use quorate_message::Parameters;
use quorate_net::status::{
    DiskStatus, FloodSender, NotReady, ReportedParticipation, highest_credible, is_data_full,
};
use std::collections::{BTreeMap, BTreeSet};

/// A clock is reported if it is off by the time tolerance divided by this.
const SKEW_DIVISOR: u64 = 4;

/// Syncs are reported from this duration, which is far above that of a working disk.
const SLOW_SYNC_MS: u64 = 200;

/// The data is reported from this percentage of its limit.
const NEARLY_FULL_PERCENT: u128 = 90;

const NO_PROOF: &str = "This is no proof: see \"Long waits\" in docs/guides/runbooks.md";

/// A reason why the cluster is not healthy, beyond the problems of single replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealthCause {
    /// So many replicas report that they have no voting key that the rest is no quorum.
    KeysLost(Vec<ReplicaId>),
    /// Replicas report a flood of TLS records or connections. Fewer than `W` may all be lying.
    Flood { from: FloodSender, reported_by: BTreeSet<ReplicaId> },
    /// The replicas that respond form groups without connections between them.
    Partition(Vec<BTreeSet<ReplicaId>>),
    /// Pairs of running replicas of which at least one does not confirm their link.
    CutLinks(Vec<(ReplicaId, ReplicaId)>),
    /// A replica reports that it mostly waits for its links to these peers, each with its rate in
    /// kbit/s.
    SaturatedLinks { replica: ReplicaId, to: Vec<(ReplicaId, u64)> },
    /// A replica reports that the syncs of its log take this long.
    SlowSyncs { replica: ReplicaId, ms: u64 },
    /// A replica reports damage in its files that it has not repaired yet.
    DiskDamage { replica: ReplicaId },
    /// A replica reports damage since its start, of which at most gaps in its archive remain.
    PastDiskDamage { replica: ReplicaId, repairs: u64, archive_gaps: u64 },
    /// At least half of the clocks differ from the median, so the median may be wrong.
    ClocksSplit,
    /// A replica's clock differs from the median.
    ClockSkew { replica: ReplicaId, ms: i64, tolerance_ms: u64 },
    /// The service's data has nearly reached its limit.
    NearlyFull { bytes: u64, limit: u64 },
    /// The service's data has reached its limit.
    Full { bytes: u64, limit: u64 },
    /// A correct replica has waited for this many milliseconds without executing anything.
    NoProgress(u64),
    /// The view-change timeout of a correct replica has grown to this many milliseconds.
    TimeoutGrown { ms: u64 },
    /// The requests of a party have waited long under more than `f` primaries.
    SlowParty { party: String, primaries: BTreeSet<ReplicaId> },
    /// The requests of more than `f` other parties have waited long under one primary.
    SlowPrimary { primary: ReplicaId, parties: Vec<String> },
    /// The same for so few parties that they may have caused it themselves.
    LongWaits { primary: ReplicaId, parties: Vec<String> },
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
            HealthCause::Flood { .. } => "flood",
            HealthCause::Partition(_) => "partition",
            HealthCause::CutLinks(_) => "cut_links",
            HealthCause::SaturatedLinks { .. } => "saturated_links",
            HealthCause::SlowSyncs { .. } => "slow_syncs",
            HealthCause::DiskDamage { .. } => "disk_damage",
            HealthCause::PastDiskDamage { .. } => "past_disk_damage",
            HealthCause::ClocksSplit => "clocks_split",
            HealthCause::ClockSkew { .. } => "clock_skew",
            HealthCause::NearlyFull { .. } => "nearly_full",
            HealthCause::Full { .. } => "full",
            HealthCause::NoProgress(_) => "no_progress",
            HealthCause::TimeoutGrown { .. } => "timeout_grown",
            HealthCause::SlowParty { .. } => "slow_party",
            HealthCause::SlowPrimary { .. } => "slow_primary",
            HealthCause::LongWaits { .. } => "long_waits",
            HealthCause::PastDivergence { .. } => "past_divergence",
            HealthCause::PastEvidence { .. } => "past_evidence",
        }
    }

    /// Whether the cluster counts as degraded. The flood of a client or an outsider costs it no
    /// tolerance, and must not let them fail the operators' health checks.
    pub(super) fn degrades(&self) -> bool {
        !self.is_about_the_past()
            && !matches!(
                self,
                HealthCause::Flood { from: FloodSender::Client(_) | FloodSender::Address(_), .. }
            )
    }

    pub fn may_explain_stall(&self) -> bool {
        !self.is_about_the_past()
            && !matches!(
                self,
                HealthCause::NoProgress(_)
                    | HealthCause::Flood { .. }
                    | HealthCause::PastDivergence { .. }
                    | HealthCause::PastEvidence { .. }
            )
    }

    /// These are hints that stay for a while, and say nothing about the tolerance now.
    fn is_about_the_past(&self) -> bool {
        matches!(
            self,
            HealthCause::TimeoutGrown { .. }
                | HealthCause::SlowParty { .. }
                | HealthCause::SlowPrimary { .. }
                | HealthCause::LongWaits { .. }
                | HealthCause::PastDiskDamage { .. }
        )
    }

    pub fn describe(&self, replicas: &Replicas) -> String {
        match self {
            HealthCause::KeysLost(lost) => format!(
                "replicas {} report that they have lost their voting keys, and the rest is no \
                 quorum. This does not end by itself: stop them and put their data back, or \
                 follow \"Lost quorum\" in docs/guides/restore.md",
                replicas.names(lost.iter().copied())
            ),
            HealthCause::Flood { from, reported_by } => {
                let sender = match *from {
                    FloodSender::Replica(id) => format!("replica {}", replicas.name(ReplicaId(id))),
                    FloodSender::Client(id) => format!("client {id}"),
                    FloodSender::Address(address) => format!("the address {address}"),
                };
                format!(
                    "{sender} has sent a flood of TLS records or connections, according to replica \
                     {}: see \"Flood\" in docs/guides/runbooks.md",
                    replicas.names(reported_by.iter().copied())
                )
            }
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
            HealthCause::SaturatedLinks { replica, to } => {
                let links = to.iter().map(|(peer, kbit_s)| {
                    format!("{} at {:.1} Mbit/s", replicas.name(*peer), *kbit_s as f64 / 1e3)
                });
                format!(
                    "the link from replica {} is saturated, to {}: add bandwidth or write less; see \
                     \"Saturated link\" in docs/guides/runbooks.md",
                    replicas.name(*replica),
                    links.collect::<Vec<_>>().join(", to ")
                )
            }
            HealthCause::SlowSyncs { replica, ms } => format!(
                "replica {} takes {} to sync its log, which delays writes: check its disk",
                replicas.name(*replica),
                rounded_span(*ms)
            ),
            HealthCause::DiskDamage { replica } => format!(
                "replica {} has damaged files, and is repairing them: do not restart it meanwhile; \
                 see \"Damaged files\" in docs/guides/runbooks.md",
                replicas.name(*replica)
            ),
            HealthCause::PastDiskDamage { replica, repairs, archive_gaps } => format!(
                "replica {} has found damaged files (repairs: {repairs}, gaps in its archive: \
                 {archive_gaps}): check its disk; see \"Damaged files\" in docs/guides/runbooks.md",
                replicas.name(*replica)
            ),
            HealthCause::ClocksSplit => {
                "no majority of the clocks agrees, so the named ones may be right: \
                                   compare all clocks, also this host's, with a time source"
                    .to_owned()
            }
            HealthCause::ClockSkew { replica, ms, tolerance_ms } => format!(
                "the clock of replica {} is {} {} the median, and clocks must agree within {}: \
                 synchronise them",
                replicas.name(*replica),
                rounded_span(ms.unsigned_abs()),
                if *ms < 0 { "behind" } else { "ahead of" },
                rounded_span(*tolerance_ms)
            ),
            HealthCause::NearlyFull { bytes, limit } | HealthCause::Full { bytes, limit } => {
                format!(
                    "the data takes {bytes} of {limit} bytes, and writes that do not fit are refused: \
                 delete data, or raise data_bytes with 'quorate config set'"
                )
            }
            HealthCause::PastDivergence { replica, seq } => format!(
                "replica {} reports that its state differed from the certified one at checkpoint \
                 {seq}, so it may have given wrong results: follow \"Diverged replica\" in \
                 docs/guides/runbooks.md",
                replicas.name(*replica)
            ),
            HealthCause::PastEvidence { accused, holders } => format!(
                "replica {accused} signed conflicting messages in an earlier epoch: see 'quorate \
                 evidence list'. If it was repaired or replaced, run 'quorate evidence dismiss \
                 --against {accused}' on the host of replica {}",
                replicas.names(holders.iter().copied())
            ),
            HealthCause::TimeoutGrown { ms } => format!(
                "several primaries were too slow, so the view-change timeout has grown: if your \
                 links or disks need that long, set view_change_timeout to {} on all replicas",
                Span::milliseconds(*ms)
            ),
            HealthCause::SlowParty { party, primaries } => format!(
                "the requests of {party} have waited long under the primaries {}, so {party} \
                 probably sends more than they can order, or attacks them. {NO_PROOF}",
                replicas.names(primaries.iter().copied())
            ),
            HealthCause::SlowPrimary { primary, parties } => format!(
                "replica {} is probably a slow primary: the requests of {} have waited long in its \
                 turns. {NO_PROOF}",
                replicas.name(*primary),
                parties.join(", ")
            ),
            HealthCause::LongWaits { primary, parties } => format!(
                "the requests of {} have waited long in the turns of replica {}, which either side \
                 can cause. {NO_PROOF}",
                parties.join(", "),
                replicas.name(*primary)
            ),
            HealthCause::NoProgress(ms) => {
                format!(
                    "nothing has been executed for {} although requests are pending",
                    rounded_span(*ms)
                )
            }
        }
    }
}

/// Finds all causes, the most basic one first.
pub fn find_causes(
    rows: &[Row],
    data_bytes: Option<u64>,
    is_available: bool,
    committee: Committee,
    parameters: &Parameters,
) -> Vec<HealthCause> {
    let mut causes = Vec::new();
    let statuses = || rows.iter().filter_map(|row| Some((row.id, row.answer.as_ref().ok()?)));
    let lost: Vec<ReplicaId> = statuses()
        .filter(|(_, status)| status.participation == ReportedParticipation::AwaitingNextEpoch)
        .map(|(id, _)| id)
        .collect();
    if !is_available && lost.len() + committee.quorum() > committee.size() {
        causes.push(HealthCause::KeysLost(lost));
    }
    causes.extend(find_floods(rows));
    let sides = find_sides(rows);
    let links: Vec<_> = sides.iter().flat_map(|side| find_cut_links(rows, side)).collect();
    if sides.len() > 1 {
        causes.push(HealthCause::Partition(sides));
    }
    if !links.is_empty() {
        causes.push(HealthCause::CutLinks(links));
    }
    causes.extend(rows.iter().filter_map(|row| {
        let saturated = |peer| Some((peer, row.peer(peer)?.saturated_kbit_s?));
        let to: Vec<_> = committee.replicas().filter_map(saturated).collect();
        (!to.is_empty()).then_some(HealthCause::SaturatedLinks { replica: row.id, to })
    }));
    causes.extend(rows.iter().filter_map(|row| {
        let ms = row.sync_ms().filter(|ms| *ms >= SLOW_SYNC_MS)?;
        Some(HealthCause::SlowSyncs { replica: row.id, ms })
    }));
    causes.extend(statuses().filter_map(|(replica, status)| find_damage(replica, status.disk)));
    let tolerance_ms = parameters.time_tolerance.0 / 1_000;
    causes.extend(rows.iter().filter_map(|row| {
        let ClockOffset { ms, error_ms } = row.clock?;
        let is_skewed = ms.unsigned_abs().saturating_sub(error_ms) > tolerance_ms / SKEW_DIVISOR;
        is_skewed.then_some(HealthCause::ClockSkew { replica: row.id, ms, tolerance_ms })
    }));
    let skewed =
        causes.iter().filter(|cause| matches!(cause, HealthCause::ClockSkew { .. })).count();
    if skewed > 0 && 2 * skewed >= rows.iter().filter(|row| row.clock.is_some()).count() {
        causes.push(HealthCause::ClocksSplit);
    }
    let limit = parameters.data_bytes;
    let is_large =
        |bytes: &u64| u128::from(*bytes) * 100 >= u128::from(limit) * NEARLY_FULL_PERCENT;
    causes.extend(data_bytes.filter(is_large).map(|bytes| {
        if is_data_full(bytes, limit) {
            HealthCause::Full { bytes, limit }
        } else {
            HealthCause::NearlyFull { bytes, limit }
        }
    }));
    let waits = statuses().map(|(_, status)| status.no_progress_ms);
    let wait = highest_credible(waits, committee.faults());
    causes.extend(wait.filter(|ms| !is_available && *ms > 0).map(HealthCause::NoProgress));
    causes.extend(statuses().filter_map(|(replica, status)| {
        Some(HealthCause::PastDivergence { replica, seq: status.diverged_at? })
    }));
    causes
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

fn find_floods(rows: &[Row]) -> impl Iterator<Item = HealthCause> {
    let mut reports: BTreeMap<FloodSender, BTreeSet<ReplicaId>> = BTreeMap::new();
    for row in rows {
        for from in row.flooded_by() {
            reports.entry(from).or_default().insert(row.id);
        }
    }
    reports.into_iter().map(|(from, reported_by)| HealthCause::Flood { from, reported_by })
}

/// The cut links within one side. A replica that hangs or does not vote is silent for another
/// reason.
fn find_cut_links(rows: &[Row], side: &BTreeSet<ReplicaId>) -> Vec<(ReplicaId, ReplicaId)> {
    let is_running = |row: &&Row| match row.problem {
        Some(ReplicaProblem::NotReady(reason)) => {
            matches!(reason, NotReady::CutOff { .. } | NotReady::NoProgress(_))
        }
        _ => true,
    };
    let ends = || rows.iter().filter(|row| side.contains(&row.id)).filter(is_running);
    let pairs = ends().flat_map(|first| ends().map(move |second| (first, second)));
    let cut = pairs.filter(|(first, second)| first.id < second.id && !first.is_linked_to(second));
    cut.map(|(first, second)| (first.id, second.id)).collect()
}

/// Groups the replicas that respond by their connections. A connection counts unless one of its
/// ends denies it, so a faulty replica can neither hide a partition nor separate two correct
/// replicas.
fn find_sides(rows: &[Row]) -> Vec<BTreeSet<ReplicaId>> {
    let mut sides: Vec<Vec<&Row>> = Vec::new();
    // A replica that is starting has had no time to connect.
    for row in rows.iter().filter(|row| row.answer.is_ok() && !may_be_connecting(row)) {
        let is_connected =
            |other: &&Row| !row.cannot_reach(other.id) && !other.cannot_reach(row.id);
        let (joined, apart): (Vec<_>, Vec<_>) =
            sides.into_iter().partition(|side| side.iter().any(is_connected));
        sides = apart;
        sides.push(joined.into_iter().flatten().chain([row]).collect());
    }
    let mut sides: Vec<BTreeSet<ReplicaId>> =
        sides.iter().map(|side| side.iter().map(|row| row.id).collect()).collect();
    sides.sort();
    sides
}

/// Returns each clock's offset from the median. The local clock only chooses between two middle
/// ones. Among `2f + 1` clocks, the median lies between two correct ones. With fewer, the result is
/// empty.
pub fn offsets_from_median(
    clocks: &BTreeMap<ReplicaId, ClockOffset>,
    committee: Committee,
) -> BTreeMap<ReplicaId, ClockOffset> {
    if clocks.len() <= 2 * committee.faults() {
        return BTreeMap::new();
    }
    let mut sorted: Vec<ClockOffset> = clocks.values().copied().collect();
    sorted.sort_by_key(|clock| clock.ms);
    let lower = sorted[(sorted.len() - 1) / 2];
    let upper = sorted[sorted.len() / 2];
    let median = std::cmp::min_by_key(lower, upper, |clock| clock.ms.unsigned_abs());
    let from_median = |clock: &ClockOffset| ClockOffset {
        ms: clock.ms.saturating_sub(median.ms),
        error_ms: clock.error_ms.saturating_add(median.error_ms),
    };
    clocks.iter().map(|(id, clock)| (*id, from_median(clock))).collect()
}
