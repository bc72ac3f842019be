//! Draws the costs and limits of a run: the speed of links, the size of queues, and loads that fill
//! them.

use super::draw::{any_replica, one_of};
use super::{ClientAttack, CrashPoint, Fault, GOOD_NETWORK, Plan};
use crate::Options;
use quorate_core::random::Random;
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_driver::QueueLimits;
use quorate_link::Capacity;
use quorate_message::Parameters;
use quorate_replica::{Remote, ReplicaSettings};

/// Random runs with connections, per thousand.
const WITH_TCP: u64 = 250;

/// Random runs with small queues, per thousand.
const WITH_SMALL_QUEUES: u64 = 300;

/// Random runs in which files get damaged, per thousand.
const WITH_AGEING_DISKS: u64 = 200;

/// Runs with [`ClientAttack::AmplifiesReads`] at the real size of requests, per thousand. They are
/// slow.
const FULL_SIZE: u64 = 10;

/// The access of a host to the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Link {
    /// Mbit/s in each direction.
    pub mbits: u64,
    /// A segment takes the sum of both hosts' latencies.
    pub latency: Span,
}

impl Link {
    /// The slowest supported link.
    const MIN_MBITS: u64 = 5;

    const FAST: Link = Link { mbits: 1_000, latency: Span::microseconds(500) };

    pub const DISTANT: Link = Link { latency: Span::milliseconds(75), ..Link::FAST };

    pub fn time_for(self, bytes: usize) -> Span {
        Span((8 * bytes as u64).div_ceil(self.mbits))
    }

    pub fn bytes_in(self, span: Span) -> usize {
        (span.0 * self.mbits / 8) as usize
    }
}

/// A network of connections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tcp {
    /// The links of the replicas, repeated if there are more of these.
    pub replicas: Vec<Link>,
    pub clients: Link,
    pub limits: quorate_link::ConnectionLimits,
}

impl Tcp {
    /// Healing makes the links fast that are slower than the protocol supports.
    pub fn link_of(&self, host: Remote, is_healed: bool) -> Link {
        let link = match host {
            Remote::Replica(id) => self.replicas[usize::from(id.0) % self.replicas.len()],
            Remote::Client(_) => self.clients,
        };
        if is_healed && link.mbits < Link::MIN_MBITS { Link::FAST } else { link }
    }
}

pub(super) fn draw(random: &mut Random, plan: &mut Plan, options: &Options) {
    if random.in_thousand(300) {
        // Our loads are small, so only small jobs divide a batch, and overtake each other often.
        let small_jobs = |job_signatures| QueueLimits {
            inline_checks: Span::ZERO,
            job_signatures,
            ..QueueLimits::DEFAULT
        };
        let choices = [small_jobs(1), small_jobs(3), QueueLimits::FEW_CORES];
        plan.limits = one_of(random, &choices);
    }
    if let Some(mbits) = options.link_mbits {
        return put_on_slow_links(plan, mbits);
    }
    // The other kinds of runs need exact control of the messages.
    if options.directed || options.control.is_some() || plan.is_busy {
        return;
    }
    if plan.replicas == 4 && !plan.large_values && random.in_thousand(FULL_SIZE) {
        if options.behaviour.is_none() && random.in_thousand(500) {
            widen_the_window(plan);
        }
        amplify_reads(plan);
    } else if random.in_thousand(WITH_SMALL_QUEUES) {
        shrink_queues(random, plan);
        plan.hostile.extend(random.in_thousand(100).then_some(ClientAttack::ReadsNothing));
    }
    let may_add_connections =
        plan.tcp.is_none() && plan.twins.is_none() && plan.healed_network == GOOD_NETWORK;
    if may_add_connections && random.in_thousand(WITH_TCP) {
        add_connections(random, plan);
    }
    for _ in 0..random.below(2) {
        let span = Span(random.between(1, 200_000));
        let point = if random.in_thousand(700) {
            CrashPoint::FileOperation
        } else {
            CrashPoint::WritingState
        };
        add_fault(random, plan, |id| Fault::CrashAt(id, point, span));
    }
    if random.in_thousand(200) {
        add_fault(random, plan, Fault::NearlyFillDisk);
    }
    if plan.control.is_none() && random.in_thousand(WITH_AGEING_DISKS) {
        add_damage(random, plan);
    }
    plan.faults.sort();
}

/// Gives all replicas disks that stay slow, mostly the slowest that we support (M-6).
pub(super) fn slow_down_all_disks(random: &mut Random, plan: &mut Plan) {
    // A slow network needs a part of each deadline, too.
    if plan.healed_network != GOOD_NETWORK || plan.tcp.is_some() {
        return;
    }
    let ceiling = Span::seconds(3);
    let supported = ceiling.halved();
    let anywhere = Span(random.between(50_000, supported.0));
    plan.settings.max_view_change_timeout = Some(ceiling);

    // A write then takes longer than the short timeouts of some plans. Its client would never count
    // as served, and all others would send more for ever, faster than such a cluster can order.
    plan.timeout = Span::seconds(super::draw::NEVER);
    plan.slowest_sync = Some(one_of(random, &[anywhere, supported, supported]));
}

/// Lets a hostile client send a burst of small requests with large results, at their real size.
fn amplify_reads(plan: &mut Plan) {
    plan.hostile = vec![ClientAttack::AmplifiesReads];

    // On a good network, the burst arrives together, and fills a batch.
    plan.network = GOOD_NETWORK;
    plan.settings.pipeline = plan.settings.pipeline.min(3);
    let Parameters { bundle_operations, batch_items, client_sessions, .. } = Parameters::default();
    plan.parameters = Parameters {
        bundle_operations,
        batch_items,
        client_sessions,
        client_window: 16 * bundle_operations,
        ..plan.parameters
    };
}

/// Lets one party's requests reach the cap of a batch (NC-9). A correct primary proposes only a
/// window of them at once (SC-2), and that is large enough only if the replicas are far apart.
fn widen_the_window(plan: &mut Plan) {
    use_defaults_without_faults(plan);
    let limits = quorate_link::ConnectionLimits::default();
    plan.tcp = Some(Tcp { replicas: vec![Link::DISTANT], clients: Link::FAST, limits });
    plan.healed_network = GOOD_NETWORK;

    // The whole burst waits for the batch in progress. If its first request went ahead, the primary
    // would learn how much work the others are (SC-3).
    plan.settings.pipeline = 1;
}

/// Damages most disks at once, several times, and disturbs their repairs.
fn add_damage(random: &mut Random, plan: &mut Plan) {
    for _ in 0..random.between(1, 4) {
        let at = Instant(random.below(plan.heals_at.0));
        let replicas =
            Vec::from_iter((0..plan.replicas).map(ReplicaId).filter(|_| random.in_thousand(750)));
        for &id in &replicas {
            let span = Span(random.between(1, 200_000));
            let fault = match random.below(8) {
                0 | 1 => Fault::CrashAt(id, CrashPoint::FileOperation, span),
                2 => Fault::FillDisk(id, span),
                3 => Fault::NearlyFillDisk(id),
                _ => continue,
            };
            let soon = at.plus(Span(random.below(20_000)));
            plan.faults.extend((soon < plan.heals_at).then_some((soon, fault)));
        }
        let damage = if random.in_thousand(500) { Fault::Damage } else { Fault::DamageAndRestart };
        plan.faults.push((at, damage(replicas)));
    }
}

fn add_fault(random: &mut Random, plan: &mut Plan, fault: impl Fn(ReplicaId) -> Fault) {
    let id = any_replica(random, plan);
    plan.faults.push((Instant(random.below(plan.heals_at.0)), fault(id)));
}

fn shrink_queues(random: &mut Random, plan: &mut Plan) {
    plan.peer_outbox = Capacity { frames: one_of(random, &[128, 1_024]), bytes: 256 << 10 };
    plan.limits = QueueLimits {
        step_events: one_of(random, &[8, 512]),
        step_result_bytes: one_of(random, &[0, 500, 1 << 20]),
        inbox: Capacity {
            frames: one_of(random, &[4, 16]),
            bytes: one_of(random, &[2_000, 20_000]),
        },
        inbox_client_bytes: one_of(random, &[1_000, 10_000]),
        process_outbox: Capacity { frames: 32, bytes: 32 << 10 },
        client_outbox_bytes: one_of(random, &[48 << 10, 1 << 20]),
        waiting_answers: one_of(random, &[4, 16]),
        inline_bytes: one_of(random, &[500, 2_000, 64 << 10]),
        inline_signatures: one_of(random, &[2, 8, 32]),
        ..plan.limits
    };
}

fn add_connections(random: &mut Random, plan: &mut Plan) {
    let timeout = Span::milliseconds(one_of(random, &[700, 2_000, 10_000])).into();
    let kinds = random.between(1, 4);
    let limits = quorate_link::ConnectionLimits {
        replica_idle_timeout: timeout,
        message_timeout: timeout,
        ..Default::default()
    };
    let mut link = || Link {
        mbits: one_of(random, &[1, 5, 10, 100, 1_000]),
        latency: Span(one_of(random, &[200, 2_000, 10_000, 50_000])),
    };
    plan.tcp =
        Some(Tcp { replicas: (0..kinds).map(|_| link()).collect(), clients: link(), limits });
    for _ in 0..random.below(4) {
        add_fault(random, plan, Fault::ResetConnections);
    }
    if !plan.large_values && random.in_thousand(300) {
        let bytes = random.between(10_000, 40_000) as usize;
        add_fault(random, plan, |_| Fault::LargePut(bytes));
    }
}

/// Correct replicas with the default settings, a light load, and one put of 1 MB.
fn put_on_slow_links(plan: &mut Plan, mbits: u64) {
    let link = Link { mbits, ..Link::FAST };
    let limits = quorate_link::ConnectionLimits::default();
    plan.tcp = Some(Tcp { replicas: vec![link], clients: link, limits });
    use_defaults_without_faults(plan);
    plan.faults = vec![(Instant(1_000_000), Fault::LargePut(1_000_000))];
    plan.heals_at = Instant(2_000_000);
}

pub(super) fn use_defaults_without_faults(plan: &mut Plan) {
    plan.parameters = Parameters::recommended();
    plan.settings = ReplicaSettings::default();
    plan.limits = QueueLimits::DEFAULT;
    plan.retry_interval = quorate_session::ClientSettings::default().retry_interval;
    plan.byzantine_behaviours = Default::default();
    plan.twins = Default::default();
    plan.hostile = Default::default();
    plan.changes = Default::default();
    plan.has_party = Default::default();
    plan.has_lock = Default::default();
    plan.starves_threads = Default::default();
    plan.starves_watches = Default::default();
    plan.max_step_delay = Default::default();
    plan.faults = Default::default();
    plan.timeout = Span::seconds(300);
}
