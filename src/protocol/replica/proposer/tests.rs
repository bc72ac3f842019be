//! NC-3, CP-4.

use super::Decision::{Propose, ProposeEvenIfEmpty, Wait};
use super::{Proposer, Situation};
use crate::ReplicaSettings;
use crate::mempool::Pool;
use quorate_core::types::{Instant, Seq, Span};
use quorate_message::Parameters;
use std::sync::LazyLock;

const START: Instant = Instant(1_000_000);

/// One small request waits at an idle primary.
fn one_request() -> Situation<'static> {
    static SETTINGS: LazyLock<ReplicaSettings> = LazyLock::new(|| ReplicaSettings {
        batching_delay: Span::milliseconds(2),
        eager_batches: 1,
        ..ReplicaSettings::default()
    });
    static PARAMETERS: LazyLock<Parameters> = LazyLock::new(Parameters::default);
    Situation {
        now: START,
        settings: &SETTINGS,
        parameters: &PARAMETERS,
        batches_in_progress: 0,
        items: 1,
        bytes: 100,
        ready_senders: 1,
        has_busy_client: false,
        first_release: None,
        median_agreement: Span::milliseconds(10),
        empty_batch_due: None,
    }
}

fn expecting(clients: usize) -> Proposer {
    let mut proposer = Proposer::default();
    proposer.delay.count_clients(Seq(1), &[], clients, &Pool::new(0));
    proposer
}

#[test]
fn lone_client_never_waits() {
    assert_eq!(expecting(1).decide(&one_request()), Propose);
}

#[test]
fn small_batch_waits_for_the_expected_clients() {
    let mut proposer = expecting(2);
    assert_eq!(proposer.decide(&one_request()), Wait);
    assert_eq!(
        proposer.decide(&Situation { items: 2, ready_senders: 2, ..one_request() }),
        Propose
    );
    assert_eq!(proposer.deadline(&one_request()), None);
}

#[test]
fn delay_ends_exactly_at_its_deadline_and_never_outlasts_agreement() {
    for (agreement, delay) in [(10, 2), (1, 1)] {
        let situation =
            Situation { median_agreement: Span::milliseconds(agreement), ..one_request() };
        let mut proposer = expecting(2);
        assert_eq!(proposer.decide(&situation), Wait);
        let due = proposer.deadline(&situation).expect("it waits for a time");
        assert_eq!(due, START.plus(Span::milliseconds(delay)));
        assert_eq!(proposer.decide(&Situation { now: Instant(due.0 - 1), ..situation }), Wait);
        assert_eq!(proposer.decide(&Situation { now: due, ..situation }), Propose);
    }
}

#[test]
fn only_a_large_batch_follows_one_in_progress() {
    let busy = Situation { batches_in_progress: 1, ..one_request() };
    let mut proposer = expecting(1);
    assert_eq!(proposer.decide(&busy), Wait);
    assert_eq!(proposer.deadline(&busy), None, "the execution of that batch will end the wait");
    assert_eq!(proposer.decide(&Situation { items: 64, ..busy }), Propose);
    assert_eq!(proposer.decide(&Situation { bytes: 64 << 10, ..busy }), Propose);
}

#[test]
fn busy_client_allows_one_more_small_batch() {
    let busy = Situation { batches_in_progress: 1, has_busy_client: true, ..one_request() };
    assert_eq!(expecting(1).decide(&busy), Propose);
    assert_eq!(expecting(1).decide(&Situation { batches_in_progress: 2, ..busy }), Wait);
}

#[test]
fn distant_replicas_allow_more_small_batches() {
    let mut proposer = expecting(1);
    proposer.delay.measure_agreement(Span::milliseconds(50));
    proposer.delay.measure_agreement(Span::milliseconds(500));
    assert_eq!(proposer.decide(&Situation { batches_in_progress: 9, ..one_request() }), Propose);
    assert_eq!(proposer.decide(&Situation { batches_in_progress: 10, ..one_request() }), Wait);
}

#[test]
fn empty_batch_is_not_held_back_once_it_is_due() {
    let due = START.plus(Span::seconds(1));
    let situation =
        Situation { batches_in_progress: 1, empty_batch_due: Some(due), ..one_request() };
    let mut proposer = expecting(2);
    assert_eq!(proposer.decide(&situation), Wait);
    assert_eq!(proposer.deadline(&situation), Some(due));
    assert_eq!(proposer.decide(&Situation { now: due, ..situation }), ProposeEvenIfEmpty);
}

#[test]
fn primary_wakes_when_a_rate_limit_ends() {
    let release = Some(START.plus(Span::seconds(1)));
    assert_eq!(
        expecting(1).deadline(&Situation { first_release: release, ..one_request() }),
        release
    );
}
