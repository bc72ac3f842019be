//! Scenarios for the hand-over between epochs.

use super::Scenario;
use crate::check::Expected::{self, Holds, Violates};
use crate::epochs::{
    Change, Epochs, FaultBound, NO_FALSE_REPLY, NO_SECOND_COMMIT, NO_STALE_READ, ONE_DECISION,
    PROGRESS, Rules, describe,
};

/// Four members of two epochs. Each epoch may have two conflicting batches.
///
/// One member may turn byzantine and be repaired, and another one after it has left the epoch.
const AGREEMENT: Epochs = Epochs {
    members: 4,
    changes: &[Change::None],
    write_in: &[0, 1],
    late_keys: false,
    batches: [2; 3],
    bound: FaultBound::Service,
    faults: 2,
    may_lose_disk: false,
    may_repair: true,
    reader: false,
    progress: false,
    min_links: 0,
    rules: Rules::SERVICE,
};

const DISKS: Epochs = Epochs { may_lose_disk: true, ..AGREEMENT };

/// A client reads while another client writes in the second epoch.
const CLIENTS: Epochs = Epochs { reader: true, write_in: &[1], batches: [1; 3], ..AGREEMENT };

/// From each state the next epoch must be able to open.
const PROGRESSING: Epochs = Epochs {
    progress: true,
    min_links: 2,
    write_in: &[],
    batches: [1; 3],
    late_keys: true,
    ..DISKS
};

/// The same with `f = 2`.
const SEVEN: Epochs = Epochs {
    members: 7,
    min_links: 3,
    faults: 3,
    late_keys: false,
    may_repair: false,
    ..PROGRESSING
};

const THREE_EPOCHS: &[Change] = &[Change::None, Change::None];
const REPLACE: &[Change] = &[Change::Replace(3, 4)];

/// Replica 4 takes the place of replica 3.
const fn replacing(model: Epochs) -> Epochs {
    Epochs { changes: REPLACE, may_repair: false, rules: Rules::LATER, ..model }
}

pub fn all() -> Vec<Scenario> {
    [service(), limits(), later(), long()].into_iter().flatten().collect()
}

fn scenario(name: &'static str, model: Epochs, expected: Expected) -> Scenario {
    Scenario::new(name, model, expected, describe)
}

fn without(model: Epochs, leave_out: fn(&mut Rules)) -> Epochs {
    let mut rules = model.rules;
    leave_out(&mut rules);
    Epochs { rules, ..model }
}

/// The rules of the service.
fn service() -> Vec<Scenario> {
    let first = Epochs { batches: [2, 1, 1], write_in: &[0], ..DISKS };
    let second = Epochs { batches: [1, 2, 1], write_in: &[1], ..DISKS };
    let late = Epochs { late_keys: true, batches: [2, 1, 1], write_in: &[], ..AGREEMENT };
    let three = Epochs {
        changes: THREE_EPOCHS,
        faults: 3,
        late_keys: false,
        may_repair: false,
        ..PROGRESSING
    };
    vec![
        scenario("clients", CLIENTS, Holds),
        scenario("agreement-first", first, Holds),
        scenario("agreement-second", second, Holds),
        scenario("agreement-late-key", late, Holds),
        scenario("progress", PROGRESSING, Holds),
        scenario("progress-three-epochs", three, Holds),
        scenario("progress-seven", SEVEN, Holds),
    ]
}

/// Faults that the service does not tolerate, and rules that it needs.
fn limits() -> Vec<Scenario> {
    let late = Epochs {
        bound: FaultBound::UntilNextEpoch,
        late_keys: true,
        batches: [2, 1, 1],
        write_in: &[],
        ..AGREEMENT
    };
    let read = Epochs { bound: FaultBound::WithoutReads, ..CLIENTS };
    let erasure = without(AGREEMENT, |rules| rules.erase_keys = false);
    let new_key = without(DISKS, |rules| rules.new_key_after_loss = false);
    vec![
        scenario("limit-late-key", late, Violates(ONE_DECISION)),
        scenario("limit-long-read", read, Violates(NO_FALSE_REPLY)),
        scenario("limit-two-links", Epochs { min_links: 2, ..SEVEN }, Violates(PROGRESS)),
        scenario("without-erasure", erasure, Violates(ONE_DECISION)),
        scenario("without-new-key", new_key, Violates(NO_SECOND_COMMIT)),
    ]
}

/// Rules for epochs with other members.
fn later() -> Vec<Scenario> {
    let agreement = Epochs { batches: [2, 1, 1], write_in: &[0], ..replacing(AGREEMENT) };
    let clients = replacing(CLIENTS);
    let progress = replacing(PROGRESSING);
    let grow = Epochs { changes: &[Change::Add(4)], ..replacing(PROGRESSING) };
    let old_quorum = without(grow, |rules| rules.close_by_old_quorum = false);
    let serving = without(progress.clone(), |rules| rules.serve_until_open = false);
    let confirmation = without(clients.clone(), |rules| rules.confirm_epoch = false);
    let reads = without(clients.clone(), |rules| rules.no_reads_while_closing = false);
    let closing = without(clients, |rules| rules.no_confirmation_while_closing = false);
    vec![
        scenario("members-agreement", agreement, Holds),
        scenario("members-progress", progress, Holds),
        scenario("members-without-old-quorum", old_quorum, Violates(PROGRESS)),
        scenario("members-without-removed-replica", serving, Violates(PROGRESS)),
        scenario("members-without-confirmation", confirmation, Violates(NO_FALSE_REPLY)),
        scenario("members-without-silence-to-reads", reads, Violates(NO_STALE_READ)),
        scenario("members-without-silence-about-epoch", closing, Violates(NO_FALSE_REPLY)),
    ]
}

/// More states than a default run should explore.
fn long() -> Vec<Scenario> {
    let three = |model| Epochs { changes: THREE_EPOCHS, ..model };
    let agreement = Epochs { batches: [2, 1, 1], write_in: &[], ..AGREEMENT };
    vec![
        scenario("long-agreement", DISKS, Holds),
        scenario("long-agreement-three-epochs", three(agreement), Holds),
        scenario("long-progress-three-epochs", three(PROGRESSING), Holds),
        scenario("long-members-clients", replacing(CLIENTS), Holds),
    ]
}
