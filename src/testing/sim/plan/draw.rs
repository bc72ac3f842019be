//! Draws a random plan from a seed.

use super::change::draw_changes;
use super::{
    CLIENT_ATTACKS, CRASH_POINTS, ClientAttack, Control, Fault, GOOD_NETWORK, NetworkConditions,
    Plan, Stage,
};
use crate::Options;
use quorate_byzantine::behaviours;
use quorate_core::model::Signatures;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, Instant, ReplicaId, Span};
use quorate_driver::QueueLimits;
use quorate_link::Capacity;
use quorate_message::Parameters;
use quorate_replica::ReplicaSettings;
use quorate_state::REPLY_OVERHEAD;

/// One in this many seeds uses real signatures.
const REAL_SIGNATURES_EVERY: u64 = 100;

/// Maximum replicas of a cluster whose network stays slow; larger ones take long to simulate.
const MAX_SLOW_CLUSTER: u16 = 6;

/// A client timeout that no run reaches, in seconds.
pub(super) const NEVER: u64 = 100_000;

/// Runs with `f` byzantine replicas, per thousand. Other runs have any number up to `f`.
const F_BYZANTINE: u64 = 150;

/// Faults that hit replicas which are faulty already, per thousand.
const HITS_FAULTY: u64 = 120;

/// Keeps proven-faulty primaries in half of the runs. Otherwise their attacks would end early.
fn keeps_faulty_primaries(seed: u64) -> bool {
    seed % 6 < 3
}

/// Numbers of behaviours of a byzantine replica, drawn evenly.
const BEHAVIOUR_COUNTS: [u64; 6] = [1, 1, 2, 3, 4, 6];

pub(super) fn plan(random: &mut Random, options: &Options) -> Plan {
    let drawn = [4, 4, 4, 4, 4, 4, 4, 4, 4, 5, 6, 7, 7, 10];
    let replicas = options.replicas.unwrap_or(one_of(random, &drawn));
    let max_faulty = (u64::from(replicas) - 1) / 3;
    let mut plan = Plan {
        replicas,
        parameters: parameters(random),
        settings: settings(random),
        clients: u32::try_from(random.between(1, 4)).unwrap_or(1),
        siblings: 0,
        operations: 0,
        is_busy: false,
        max_pause: Span::milliseconds(300),
        retry_interval: Span::milliseconds(500),
        keys: random.between(1, 6),
        hostile: hostile(random),
        hostile_first: random.in_thousand(500),
        timeout: Span::seconds(if random.in_thousand(200) { random.between(3, 15) } else { NEVER }),
        large_values: random.in_thousand(300),
        has_lock: random.in_thousand(300),
        skips_key_wait: options.directed || options.seed % 8 != 3,
        limits: QueueLimits::DEFAULT,
        peer_outbox: Capacity::PEER,
        tcp: None,
        has_hostile_party: false,
        enforces_worst_case: false,
        is_large_cluster: false,
        target_release: None,
        has_party: random.in_thousand(400),
        sends_bad_signatures: random.in_thousand(150),
        starves_threads: random.in_thousand(500),
        starves_watches: true,
        max_step_delay: Span(if random.in_thousand(500) { random.between(200, 3_000) } else { 0 }),
        slowest_sync: None,
        byzantine_behaviours: Vec::new(),
        players: Default::default(),
        moves: Vec::new(),
        keeps_faulty_primaries: keeps_faulty_primaries(options.seed),
        behaviour_period: Span::milliseconds(random.between(100, 1_500)),
        twins: None,
        faults: Vec::new(),
        changes: Vec::new(),
        authority: None,
        focus: [ReplicaId(0); 2],
        isolates_recovering: false,
        phases: Vec::new(),
        network: network_conditions(random),
        healed_network: GOOD_NETWORK,
        heals_at: Instant(random.between(2, 7) * 1_000_000),
        signatures: match options.seed % REAL_SIGNATURES_EVERY {
            0 => Signatures::Real,
            _ => Signatures::Modelled,
        },
        control: options.control,
    };
    if replicas <= MAX_SLOW_CLUSTER && random.in_thousand(100) {
        // Replicas must adapt to a slow network, even with a short first view-change timeout.
        plan.healed_network.max_delay = Span::milliseconds(random.between(100, 400));
        plan.timeout = Span::seconds(NEVER);
        plan.settings.view_change_timeout = Span::milliseconds(random.between(50, 300));
        // An operator sets these to match the network.
        plan.settings.status_interval = plan.healed_network.max_delay;
        plan.settings.fetch_timeout = plan.healed_network.max_delay.times(2);
        plan.settings.pipeline = plan.settings.pipeline.max(3);
    }
    if options.seed.is_multiple_of(2) && plan.hostile.contains(&ClientAttack::Floods) {
        plan.parameters.client_window = 256;
    }
    if plan.large_values {
        limits_in_bytes(random, &mut plan.parameters, replicas);
    }
    plan.operations = random.between(8, 26) / u64::from(plan.clients) + 4;
    match options.control {
        None => {
            let byzantine = if options.behaviour.is_some() || random.in_thousand(F_BYZANTINE) {
                max_faulty
            } else {
                random.between(0, max_faulty)
            };
            let correct =
                draw_byzantine(random, &mut plan, byzantine, options.behaviour.as_deref());
            let has_room = byzantine < max_faulty && !correct.is_empty();
            if has_room && options.behaviour.is_none() && random.in_thousand(150) {
                plan.twins = random.pick(&correct).copied();
            }
            let others =
                correct.into_iter().filter(|id| plan.twins != Some(*id)).collect::<Vec<_>>();
            add_faults(random, &mut plan, &others);
            let uses_state_transfer = |(_, behaviour): &(ReplicaId, &str)| {
                STATE_TRANSFER.contains(behaviour) || *behaviour == EPOCHS[0]
            };
            let needs_transfer = plan.byzantine_behaviours.iter().any(uses_state_transfer)
                && random.in_thousand(500);
            if needs_transfer || random.in_thousand(COMBINED) {
                add_combined_faults(random, &mut plan, &others, needs_transfer);
            }
            if random.in_thousand(INTERRUPTED) {
                let replica = one_of(random, &others);
                let within = plan.heals_at.0 / 2;
                add_interrupted_recovery(random, &mut plan, replica, Span(within));
            }
            if options.behaviour.is_none() && random.in_thousand(MOVING) {
                add_moving_fault(random, &mut plan, &others);
            }
            if NEW_PRIMARIES.iter().any(|name| plan.has_behaviour(name))
                && !options.seed.is_multiple_of(3)
            {
                // Each replica becomes the primary of a new view in turn.
                plan.settings.term = Span::milliseconds(200);
                plan.settings.view_change_timeout = Span::milliseconds(100);
                plan.parameters.checkpoint_interval = 4;
                plan.parameters.window = 12;
            }
        }
        Some(Control::Equivocators) => {
            plan.keeps_faulty_primaries = true;
            draw_byzantine(random, &mut plan, max_faulty + 1, Some("two-faced"));
        }
        Some(Control::LyingDisks) => lying_disks(random, &mut plan),
    }
    if options.seed % 50 == 7 && options.control.is_none() && options.behaviour.is_none() {
        starve_a_client(&mut plan);
        if options.seed % 100 == 7 {
            // Clients send several requests at once, and the cluster has room for few results.
            plan.byzantine_behaviours = vec![(ReplicaId(0), "stale-proposer")];
            plan.parameters.client_kept_bytes = 2 * (plan.parameters.result_bytes + REPLY_OVERHEAD);
        }
    } else if options.control.is_none() && random.in_thousand(SHARED_KEYS) {
        share_keys(random, &mut plan);
    }
    plan.faults.sort();
    if options.control.is_none() {
        plan.changes = draw_changes(options.seed, &plan, plan.heals_at);
    }
    plan
}

/// Runs in which processes share a client, per thousand.
const SHARED_KEYS: u64 = 400;

/// Lets several processes use one client that has few sessions, and restarts them.
fn share_keys(random: &mut Random, plan: &mut Plan) {
    plan.siblings = u32::try_from(random.between(1, 3)).unwrap_or(1).min(plan.clients - 1);
    plan.parameters.client_sessions = one_of(random, &[1, 2, 2, 3, 3, 8]);
    for _ in 0..random.between(1, 6) {
        let process = u32::try_from(random.below(u64::from(plan.siblings) + 1)).unwrap_or(0);
        let at = Instant(random.below(plan.heals_at.0));
        plan.faults.push((at, Fault::ClientRestarts(ClientId(process))));
    }
}

pub(super) fn one_of<T: Copy>(random: &mut Random, from: &[T]) -> T {
    *random.pick(from).expect("there is a choice")
}

pub(super) fn any_replica(random: &mut Random, plan: &Plan) -> ReplicaId {
    ReplicaId(random.below(plan.replicas.into()) as u16)
}

pub(super) fn any_client(random: &mut Random, plan: &Plan) -> ClientId {
    ClientId(random.below(plan.clients.into()) as u32)
}

fn parameters(random: &mut Random) -> Parameters {
    let checkpoint_interval = one_of(random, &[2, 4, 4, 8, 16]).max(1);
    let window = checkpoint_interval * random.between(2, 4);
    Parameters {
        checkpoint_interval,
        window,
        batch_items: random.between(1, 8),
        client_window: one_of(random, &[12, 16, 32, 64]).max(12),
        bundle_operations: 8,
        recovery_spacing: Span::milliseconds(one_of(random, &[100, 300, 1_000, 4_000])),
        time_tolerance: Span::milliseconds(random.between(500, 10_000)),
        history_bytes: one_of(random, &[2_000, 8_000, 1 << 20]),
        ..Parameters::default()
    }
}

/// Sets limits that values of a few hundred bytes reach.
fn limits_in_bytes(random: &mut Random, parameters: &mut Parameters, replicas: u16) {
    // Administrators need the overview. It lists each member twice, and three more may join.
    let overview_bytes = 1_024 + 256 * (u64::from(replicas) + 3);
    parameters.result_bytes = overview_bytes.max(3_072);
    parameters.client_kept_bytes =
        (parameters.result_bytes + REPLY_OVERHEAD) * random.between(2, 4);
    parameters.bundle_bytes = 2_048;
    parameters.batch_bytes = random.between(2_500, 6_000);
}

fn settings(random: &mut Random) -> ReplicaSettings {
    ReplicaSettings {
        view_change_timeout: Span::milliseconds(random.between(150, 1_000)),
        max_view_change_timeout: Some(Span::seconds(8)),
        term: Span::milliseconds(one_of(random, &[100, 1_000, 3_000, 10_000, 20_000])),
        status_interval: Span::milliseconds(random.between(50, 200)),
        fetch_timeout: Span::milliseconds(random.between(50, 300)),
        pipeline: random.between(1, 8),
        eager_batches: random.between(1, 8),
        batching_delay: Span::milliseconds(one_of(random, &[0, 1, 10, 100])),
        shared_checks_min_requests: one_of(random, &[1, 1, 2, 4, usize::MAX]),
        shared_checks_timeout: Span::milliseconds(random.between(10, 200)),
        vote_reservation: one_of(random, &[0, 2, 4, 16, 64]),
        // Each batch counts at least 4 KiB.
        replay_bytes: one_of(random, &[1, 40 << 10, 160 << 10, 1 << 30]),
        tentative_threshold: Span::milliseconds(one_of(random, &[0, 0, 10, 1_000])),
    }
}

fn network_conditions(random: &mut Random) -> NetworkConditions {
    match random.below(4) {
        0 => NetworkConditions { max_delay: Span::milliseconds(10), ..GOOD_NETWORK },
        1 => NetworkConditions {
            lost: random.below(100),
            duplicated: 50,
            replayed: 10,
            max_delay: Span::milliseconds(30),
        },
        2 => NetworkConditions {
            lost: random.below(300),
            duplicated: 100,
            replayed: 20,
            max_delay: Span::milliseconds(100),
        },
        _ => NetworkConditions {
            lost: random.below(50),
            duplicated: 20,
            replayed: 50,
            max_delay: Span::milliseconds(500),
        },
    }
}

/// Runs with a further hostile client that tests its rights, per thousand.
const PROBING: u64 = 120;

fn hostile(random: &mut Random) -> Vec<ClientAttack> {
    let count = random.below(4).saturating_sub(1);
    let probes = random.in_thousand(PROBING).then_some(ClientAttack::ProbesRights);
    (0..count).filter_map(|_| random.pick(&CLIENT_ATTACKS).copied()).chain(probes).collect()
}

/// Runs in which all byzantine behaviours have one theme, per thousand.
const THEMED: u64 = 300;

/// Themes: behaviours that strengthen each other, or that need the same situation.
const STATE_TRANSFER: [&str; 6] = [
    "state-poisoner",
    "state-ager",
    "state-flooder",
    "state-trickler",
    "state-denier",
    "certificate-forger",
];
const CLIENT_FACING: [&str; 8] = [
    "exaggerator",
    "stuffer",
    "client-liar",
    "client-deceiver",
    "client-conspirator",
    "client-refuser",
    "epoch-forger",
    "client-denier",
];
const VIEW_CHANGES: [&str; 7] = [
    "hider",
    "inventor",
    "certificate-forger",
    "bogus-new-view",
    "stale-new-view",
    "two-new-views",
    "partial-new-view",
];
/// Behaviours of the primary of a new view.
const NEW_PRIMARIES: [&str; 5] =
    ["bogus-new-view", "stale-new-view", "two-new-views", "partial-new-view", FORGER];
const EPOCHS: [&str; 4] = ["epoch-ender", "impostor", "double-voter", "vote-replayer"];
const PROPOSALS: [&str; 8] = [
    "equivocating",
    "two-faced",
    "forged-request",
    "forging-together",
    "wrong-digest",
    "sequence-jumper",
    "withholder",
    "double-voter",
];

/// The behaviour that attacks every kind of message, and so belongs to every theme.
const FORGER: &str = "signature-forger";

/// Byzantine replicas that have this behaviour besides the drawn ones, per thousand.
const FORGING: u64 = 150;

/// Draws the byzantine replicas, and returns the others.
fn draw_byzantine(
    random: &mut Random,
    plan: &mut Plan,
    count: u64,
    behaviour: Option<&str>,
) -> Vec<ReplicaId> {
    let roles = behaviours();
    let chosen = roles.iter().find(|role| Some(role.name) == behaviour).map(|role| role.name);
    let themes: [&[&str]; 5] =
        [&STATE_TRANSFER, &CLIENT_FACING, &VIEW_CHANGES, &EPOCHS, &PROPOSALS];
    let theme = if random.in_thousand(THEMED) { one_of(random, &themes) } else { &[] };
    let names: Vec<&str> = roles.iter().map(|role| role.name).collect();
    let names: Vec<&str> = names
        .into_iter()
        .filter(|name| theme.is_empty() || theme.contains(name) || *name == FORGER)
        .collect();
    let mut candidates: Vec<ReplicaId> = (0..plan.replicas).map(ReplicaId).collect();
    for _ in 0..count {
        // Early primaries are chosen more often: their attacks do the most harm.
        let many = candidates.len() as u64;
        let index = random.below(many).min(random.below(many));
        let replica = candidates.remove(usize::try_from(index).unwrap_or(0));
        if let Some(chosen) = chosen {
            plan.byzantine_behaviours.push((replica, chosen));
            continue;
        }
        if random.in_thousand(FORGING) {
            plan.byzantine_behaviours.push((replica, FORGER));
        }
        for _ in 0..one_of(random, &BEHAVIOUR_COUNTS) {
            let entry = (replica, random.pick(&names).copied().unwrap_or("silent"));
            if !plan.byzantine_behaviours.contains(&entry) {
                plan.byzantine_behaviours.push(entry);
            }
        }
    }
    candidates
}

/// The first primary ignores one client. The others never pause, and nothing else fails.
fn starve_a_client(plan: &mut Plan) {
    plan.byzantine_behaviours = vec![(ReplicaId(0), "censor")];
    plan.twins = None;
    plan.faults.clear();
    plan.hostile.clear();
    plan.settings.term = Span::seconds(600);
    plan.network = GOOD_NETWORK;
    plan.healed_network = GOOD_NETWORK;
    plan.settings.view_change_timeout = Span::milliseconds(500);
    plan.settings.max_view_change_timeout = Some(Span::seconds(1));
    plan.clients = plan.clients.max(3);
    plan.is_busy = true;
    plan.max_pause = Span::milliseconds(20);
}

/// Makes all disks lose the data that they synced since the last crash. The first contents remain,
/// because a replica without its voting key does not vote.
fn lying_disks(random: &mut Random, plan: &mut Plan) {
    for id in (0..plan.replicas).map(ReplicaId) {
        plan.faults.push((Instant(100_000), Fault::IgnoreSyncs(id)));
    }
    for _ in 0..3 {
        let at = Instant(random.between(500_000, plan.heals_at.0 - 1));
        plan.faults.push((at, Fault::CrashAll));
        for id in (0..plan.replicas).map(ReplicaId) {
            plan.faults.push((at.plus(Span(1)), Fault::IgnoreSyncs(id)));
        }
    }
}

/// Draws faults, most of them at correct replicas.
fn add_faults(random: &mut Random, plan: &mut Plan, correct: &[ReplicaId]) {
    let faulty: Vec<ReplicaId> = plan.byzantine().into_iter().chain(plan.twins).collect();
    for _ in 0..random.between(0, 9) {
        let at = Instant(random.below(plan.heals_at.0));
        let targets = if random.in_thousand(HITS_FAULTY) { &faulty } else { correct };
        let replica = random.pick(targets).copied().unwrap_or(one_of(random, correct));
        let span = Span::milliseconds(random.between(10, 3_000));
        let draw = match random.below(21) {
            20 => byzantine_fault,
            0..=5 => process_fault,
            6..=10 => disk_fault,
            11..=15 => network_fault,
            16..=17 => clock_fault,
            _ => client_fault,
        };
        let sequence = draw(random, plan, replica, span);
        plan.faults.extend(sequence.into_iter().map(|(delay, fault)| (at.plus(delay), fault)));
    }
}

/// Runs in which a fault is planned to move to another replica, per thousand.
const MOVING: u64 = 700;

/// Lets one replica misbehave for a while, and another one right after its repair (M-4).
fn add_moving_fault(random: &mut Random, plan: &mut Plan, correct: &[ReplicaId]) {
    let at = random.between(plan.heals_at.0 / 4, plan.heals_at.0 - 1);
    let next = one_of(random, correct);
    if plan.byzantine_behaviours.is_empty() && random.in_thousand(700) {
        let first = ReplicaId((next.0 + 1) % plan.replicas);
        let fault = Fault::TurnByzantine(first, any_behaviours(random));
        plan.faults.push((Instant(random.below(at)), fault));
    }
    plan.faults.push((Instant(at), Fault::MoveTo(next, any_behaviours(random))));
}

fn any_behaviours(random: &mut Random) -> Vec<&'static str> {
    let all = behaviours();
    (0..random.between(1, 2)).filter_map(|_| random.pick(&all).map(|role| role.name)).collect()
}

/// Runs with a combined fault, per thousand.
const COMBINED: u64 = 200;

/// Adds faults that do more harm together than alone.
fn add_combined_faults(
    random: &mut Random,
    plan: &mut Plan,
    correct: &[ReplicaId],
    needs_transfer: bool,
) {
    let replica = one_of(random, correct);
    let other = one_of(random, correct);
    let begin = Instant(random.below(plan.heals_at.0 / 2));
    let step = Span(random.between(plan.heals_at.0 / 20, plan.heals_at.0 / 6));
    let small = Span::milliseconds(random.between(50, 500));
    let island = vec![replica];
    let sequence = match if needs_transfer { random.between(3, 4) } else { random.below(5) } {
        // One replica loses its disk several times.
        0 => (0..random.between(2, 3))
            .map(|turn| (step.times(turn), Fault::LoseDisk(replica)))
            .collect(),
        // Two replicas lose their disks at nearly the same time.
        1 => vec![(NOW, Fault::LoseDisk(replica)), (small, Fault::LoseDisk(other))],
        // An epoch ends while a replica is disconnected.
        2 => vec![
            (NOW, Fault::Partition(island)),
            (small, Fault::CrashPrimary(step)),
            (step, Fault::LoseDisk(other)),
            (step.times(3), Fault::HealNetwork),
        ],
        // A replica is far behind when the view changes.
        3 => vec![
            (NOW, Fault::Partition(island)),
            (step.times(2), Fault::HealNetwork),
            (step.times(2), Fault::CrashPrimary(small)),
        ],
        // A replica is disconnected for long.
        _ => vec![(NOW, Fault::Partition(island)), (step.times(3), Fault::HealNetwork)],
    };
    plan.operations *= 2;
    plan.faults.extend(sequence.into_iter().map(|(delay, fault)| (begin.plus(delay), fault)));
}

/// Runs in which a recovery is interrupted, per thousand.
pub(super) const INTERRUPTED: u64 = 300;

/// Adds a fault within this time, and stops or crashes of the replica while it recovers from it.
pub(super) fn add_interrupted_recovery(
    random: &mut Random,
    plan: &mut Plan,
    replica: ReplicaId,
    within: Span,
) {
    let begin = Instant(random.below(within.0));
    let short = Span(random.between(1, 50_000));
    let (stage, sequence) = match random.below(6) {
        0 => (Stage::Started, vec![(NOW, Fault::CrashAll)]),
        1 | 2 => {
            let point = one_of(random, &CRASH_POINTS);
            (Stage::Started, vec![(NOW, Fault::CrashAt(replica, point, short))])
        }
        3 => (Stage::Fetching, vec![(NOW, Fault::LoseDisk(replica))]),
        4 => {
            (Stage::Fetching, vec![(NOW, Fault::Crash(replica)), (within, Fault::Restart(replica))])
        }
        _ => {
            // An epoch may end meanwhile. The replica then begins the next one without its state.
            let other = ReplicaId((replica.0 + 1) % plan.replicas);
            (
                Stage::Fetching,
                vec![
                    (NOW, Fault::Recover(other)),
                    (short, Fault::Partition(vec![replica])),
                    (within, Fault::HealNetwork),
                ],
            )
        }
    };
    let stages = [stage, stage, Stage::Started, Stage::Voting];
    for turn in 0..random.between(1, 3) {
        let stage = if turn == 0 { stage } else { one_of(random, &stages) };
        let most = one_of(random, &[1, 3_000, 30_000]);
        let delay = random.below(most);
        let down = random.between(1, 50_000);
        let end =
            if random.in_thousand(500) { Fault::Stop(replica) } else { Fault::Crash(replica) };
        let faults = vec![(Span(delay), end), (Span(delay + down), Fault::Restart(replica))];
        plan.faults.push((begin, Fault::When(replica, stage, faults)));
    }
    plan.faults.extend(
        sequence.into_iter().map(|(delay, fault)| (begin.plus(delay).plus(Span(1)), fault)),
    );
}

/// Faults with their delays; often a fault and its end.
type FaultSequence = Vec<(Span, Fault)>;

/// No delay.
const NOW: Span = Span(0);

fn process_fault(random: &mut Random, _: &Plan, replica: ReplicaId, span: Span) -> FaultSequence {
    let point = one_of(random, &CRASH_POINTS);
    match random.below(10) {
        0 => vec![(NOW, Fault::Crash(replica)), (span, Fault::Restart(replica))],
        1 => vec![(NOW, Fault::Stop(replica)), (span, Fault::Restart(replica))],
        2..=4 => vec![(NOW, Fault::CrashAt(replica, point, span))],
        5 => vec![(NOW, Fault::CrashPrimary(span))],
        6 => vec![(NOW, Fault::PausePrimary(span))],
        7 => vec![(NOW, Fault::Pause(replica, span))],
        8 => {
            let many = random.between(2, 6);
            let each = Span(span.0 / many / 2 + 1);
            let crash = |turn: u64| (each.times(2 * turn), Fault::Crash(replica));
            let restart = |turn: u64| (each.times(2 * turn + 1), Fault::Restart(replica));
            (0..many).flat_map(|turn| [crash(turn), restart(turn)]).collect()
        }
        _ => {
            let many = random.between(1, 3);
            (0..many).map(|turn| (Span(span.0 / 4 * turn), Fault::CrashAll)).collect()
        }
    }
}

/// Makes a replica byzantine for a while, then repairs it.
fn byzantine_fault(random: &mut Random, _: &Plan, replica: ReplicaId, span: Span) -> FaultSequence {
    let behaviours = any_behaviours(random);
    vec![(NOW, Fault::TurnByzantine(replica, behaviours)), (span, Fault::Repair(replica))]
}

fn disk_fault(random: &mut Random, _: &Plan, replica: ReplicaId, span: Span) -> FaultSequence {
    match random.below(12) {
        0 | 1 => vec![(NOW, Fault::LoseDisk(replica))],
        2 => vec![(NOW, Fault::LoseDiskUnnoticed(replica))],
        3 | 4 => vec![(NOW, Fault::CopyDisk(replica)), (span, Fault::RestoreBackup(replica))],
        5 => vec![(NOW, Fault::Damage(vec![replica]))],
        6 => vec![(NOW, Fault::DamageAndRestart(vec![replica]))],
        7 | 8 => {
            let again = (span.times(2), Fault::Restart(replica));
            vec![(NOW, Fault::IgnoreSyncs(replica)), (span, Fault::Crash(replica)), again]
        }
        9 => vec![(NOW, Fault::FailSync(replica))],
        10 => vec![(NOW, Fault::FillDisk(replica, span))],
        _ => vec![(NOW, Fault::SlowDisk(replica))],
    }
}

fn some_replicas(random: &mut Random, replicas: u16) -> Vec<ReplicaId> {
    let many = random.between(1, u64::from(replicas) - 1);
    (0..replicas).map(ReplicaId).filter(|_| random.below(u64::from(replicas)) < many).collect()
}

fn network_fault(
    random: &mut Random,
    plan: &Plan,
    replica: ReplicaId,
    span: Span,
) -> FaultSequence {
    let other = any_replica(random, plan);
    let island = some_replicas(random, plan.replicas);
    let until_healed = |fault: Fault| vec![(NOW, fault), (span, Fault::HealNetwork)];
    match random.below(9) {
        0 | 1 => until_healed(Fault::Partition(island)),
        2 => until_healed(Fault::Bridge(other, island)),
        3 => until_healed(Fault::IsolateInTurn(Span(span.0 / random.between(2, 8) + 1))),
        4 => until_healed(Fault::CutOneWay(replica, other)),
        5 => {
            let client = any_client(random, plan);
            if random.in_thousand(500) {
                until_healed(Fault::CutClient(client, island))
            } else {
                let all_but_one = (0..plan.replicas).map(ReplicaId).filter(|id| *id != other);
                until_healed(Fault::CutClient(client, all_but_one.collect()))
            }
        }
        6 => vec![(NOW, Fault::HoldMessages(span))],
        _ => vec![(NOW, Fault::Replay(random.between(10, 200)))],
    }
}

fn clock_fault(random: &mut Random, plan: &Plan, replica: ReplicaId, span: Span) -> FaultSequence {
    let tolerated = plan.parameters.time_tolerance.0;
    match random.below(5) {
        0 => {
            // An hour, or about as much as the protocol tolerates.
            let most = one_of(random, &[3_600_000_000, tolerated, tolerated / 2]).max(1);
            let jump = i64::try_from(random.below(2 * most)).unwrap_or(0)
                - i64::try_from(most).unwrap_or(0);
            vec![(NOW, Fault::ClockJump(replica, jump)), (span, Fault::ClockJump(replica, -jump))]
        }
        1 => vec![(NOW, Fault::WallRate(replica, 0))],
        2 => {
            let rate = one_of(random, &[500, 900, 1_100, 2_000, 10_000]);
            vec![(NOW, Fault::WallRate(replica, rate))]
        }
        3 => {
            // One bad time source for all, which moves the agreed time (TM-6).
            const HOUR: i64 = 3_600_000_000;
            let jump =
                |id| [(NOW, Fault::ClockJump(id, HOUR)), (span, Fault::ClockJump(id, -HOUR))];
            (0..plan.replicas).map(ReplicaId).flat_map(jump).collect()
        }
        _ => vec![(NOW, Fault::ClockRate(replica, random.between(500, 2_000)))],
    }
}

fn client_fault(random: &mut Random, plan: &Plan, _: ReplicaId, span: Span) -> FaultSequence {
    let client = any_client(random, plan);
    match random.below(4) {
        0 | 1 => vec![(NOW, Fault::ClientRestarts(client))],
        2 => {
            let again = |after: u64| (Span(span.0 / 8 * after), Fault::ClientRestarts(client));
            (0..random.between(2, 5)).map(again).collect()
        }
        _ => vec![(NOW, Fault::ClientGivesUp(client))],
    }
}
