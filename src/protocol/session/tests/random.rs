//! Property tests: the session accepts only correct results, whatever faulty replicas send.

use super::*;
use proptest::prelude::*;
use quorate_core::types::Committee;

const OPERATIONS: u64 = 6;

/// An event. The contents of a message depend on whether its sender is faulty.
#[derive(Clone, Debug)]
enum Event {
    /// A replica replies about an operation. A faulty one sends the nonsense.
    Tell { replica: u16, number: u64, view: u64, nonsense: Nonsense },
    /// A replica refuses to queue the request. Correct ones do so only while they are behind,
    /// and these are fewer than a quorum.
    Hint { replica: u16, number: u64, is_unlisted: bool },
    /// Time passes, in microseconds.
    Wait(u64),
}

/// A false reply. There are few kinds, so that faulty replicas often agree.
#[derive(Clone, Debug)]
enum Nonsense {
    AnotherResult(u64),
    AnotherOperation,
    AnotherPlace,
    Refused(SessionRefusal),
    TheTruth,
}

fn nonsense() -> impl Strategy<Value = Nonsense> {
    prop_oneof![
        (0u64..3).prop_map(Nonsense::AnotherResult),
        Just(Nonsense::AnotherOperation),
        Just(Nonsense::AnotherPlace),
        Just(Nonsense::Refused(SessionRefusal::Unlisted)),
        Just(Nonsense::Refused(SessionRefusal::Expired)),
        Just(Nonsense::Refused(NO_ROOM)),
        Just(Nonsense::TheTruth),
    ]
}

fn event(replicas: u16) -> impl Strategy<Value = Event> {
    let number = 1..=OPERATIONS;
    // The primary of the last view is replica 5, with 6 and with 7 replicas.
    let views = prop_oneof![0u64..5, Just(u64::MAX - 10)];
    prop_oneof![
        8 => (0..replicas, number.clone(), views, nonsense()).prop_map(
            |(replica, number, view, nonsense)| Event::Tell { replica, number, view, nonsense }
        ),
        2 => (0..replicas, number, any::<bool>())
            .prop_map(|(replica, number, is_unlisted)| Event::Hint { replica, number, is_unlisted }),
        1 => (0u64..600).prop_map(Event::Wait),
    ]
}

fn operation(number: u64) -> String {
    format!("operation {number}")
}

/// The numbers of the operations in each request.
const BUNDLES: [std::ops::RangeInclusive<u64>; 3] = [1..=1, 2..=5, 6..=6];

/// The correct reply about an operation.
fn truth(number: u64) -> Reply {
    executed(number, 100 + number, &operation(number), &format!("result {number}"))
}

/// The reply of a correct replica before there was room for the operation.
fn refusal_before_truth(number: u64) -> Reply {
    refused(number, 50 + number, &operation(number), NO_ROOM)
}

fn lie(number: u64, nonsense: &Nonsense) -> Reply {
    match nonsense {
        Nonsense::AnotherResult(result) => {
            executed(number, 100 + number, &operation(number), &result.to_string())
        }
        Nonsense::AnotherOperation => executed(number, 100 + number, "another", "result"),
        Nonsense::AnotherPlace => Reply { seq: Seq(7), ..truth(number) },
        Nonsense::Refused(refusal) => refused(number, 100 + number, &operation(number), *refusal),
        Nonsense::TheTruth => truth(number),
    }
}

fn cases() -> impl Strategy<Value = (u16, Vec<Event>)> {
    prop::sample::select(vec![4u16, 6, 7])
        .prop_flat_map(|replicas| (Just(replicas), prop::collection::vec(event(replicas), 0..150)))
}

/// Checks that all reported outcomes are correct.
fn check_outcomes(
    client: &mut TestClient,
    reported: &mut Vec<Ticket>,
) -> Result<(), TestCaseError> {
    for (ticket, outcome) in client.outcomes() {
        let Ticket::Submitted(count) = ticket else { panic!("a ticket of a read") };
        let (first, last) = BUNDLES[count as usize - 1].clone().into_inner();
        match outcome {
            TicketOutcome::Done(all) => {
                let number = |index: usize| first + index as u64;
                for (index, done) in all.iter().enumerate() {
                    let reply = truth(number(index));
                    let ReplyOutcome::Executed(result) = reply.outcome else {
                        panic!("the operation was executed")
                    };
                    prop_assert_eq!(done, &Done { seq: reply.seq, result });
                }
                prop_assert_eq!(all.len() as u64, last - first + 1);
                prop_assert!(!reported.contains(&ticket), "an outcome was reported twice");
                reported.push(ticket);
            }
            TicketOutcome::Unknown { declined } => {
                prop_assert!(
                    declined.is_none_or(|refusal| refusal == NO_ROOM),
                    "no quorum refused the request"
                );
            }
            other => prop_assert!(false, "{:?} is wrong", other),
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// K1, K3, K9
    #[test]
    fn only_correct_results_are_accepted_and_in_the_end_all((replicas, events) in cases()) {
        let committee = Committee::new(replicas).expect("within the limits");
        let faults = u16::try_from(committee.faults()).expect("small");
        let behind = replicas - u16::try_from(committee.quorum()).expect("small");
        let mut client = TestClient::with_replicas(replicas);
        let mut reported = Vec::new();
        for numbers in BUNDLES {
            let operations: Vec<String> = numbers.map(operation).collect();
            let operations: Vec<&str> = operations.iter().map(String::as_str).collect();
            client.submit(&operations);
        }
        for event in events {
            match event {
                Event::Tell { replica, number, view, nonsense } => {
                    let is_faulty = replica < faults;
                    let reply = match nonsense {
                        _ if is_faulty => lie(number, &nonsense),
                        Nonsense::Refused(NO_ROOM) => refusal_before_truth(number),
                        _ => truth(number),
                    };
                    let view = if is_faulty { View(view) } else { View(view % 5) };
                    client.deliver_replies([replica], &Reply { view, ..reply });
                }
                Event::Hint { replica, number, is_unlisted } if replica < faults + behind => {
                    let refusal = if is_unlisted || replica >= faults {
                        SessionRefusal::Unlisted
                    } else {
                        SessionRefusal::Expired
                    };
                    let _ = client.deliver(replica, ToClient::Refused(Epoch::FIRST, RequestNumber(number), refusal));
                }
                Event::Hint { .. } => {}
                Event::Wait(span) => client.wait(Span(span)),
            }
            check_outcomes(&mut client, &mut reported)?;
        }
        for number in 1..=OPERATIONS {
            client.deliver_replies(faults..replicas, &truth(number));
        }
        check_outcomes(&mut client, &mut reported)?;
        prop_assert_eq!(reported.len(), 3, "the correct replicas alone are enough");
        prop_assert_eq!(client.session.acknowledged(), RequestNumber(OPERATIONS));
        prop_assert!(client.primary().0 < 5, "faulty replicas cannot change the guessed primary");
    }

    /// K1: also, versions from different times are never mixed (RD-2).
    #[test]
    fn quorum_read_returns_only_versions_that_the_state_had(
        replicas in prop::sample::select(vec![4u16, 6, 7]),
        answers in prop::collection::vec((0u16..7, 0usize..3, 0usize..3), 0..20),
    ) {
        // The value changes from x to y, and back to x.
        let versions = [("x", 1), ("y", 2), ("x", 3)];
        let lies = [("x", 2), ("z", 3), ("y", 2)];
        let committee = Committee::new(replicas).expect("within the limits");
        let mut client = TestClient::with_replicas(replicas);
        client.read("get");
        let mut correct: Vec<(u16, (&str, u64))> = Vec::new();
        for (replica, version, lie) in answers {
            let replica = replica % replicas;
            let is_faulty = usize::from(replica) < committee.faults();
            let (result, changed) = if is_faulty { lies[lie] } else { versions[version] };
            let answer = ToClient::ReadAnswer {
                number: READ,
                epoch: Epoch::FIRST,
                operation: Digest::of(b"get"),
                result: result.into(),
                changed: Seq(changed),
            };
            if client.deliver(replica, answer).is_ok() && !is_faulty {
                correct.push((replica, (result, changed)));
            }
        }
        for (_, outcome) in client.outcomes() {
            let TicketOutcome::Read(ReadResponse { result, how: ReadSource::Quorum { changed } }) = outcome else {
                panic!("unexpected outcome: {outcome:?}");
            };
            let matching = correct.iter().filter(|(_, (answer, at))| {
                result == Blob::from(*answer) && changed == Seq(*at)
            });
            prop_assert!(matching.count() >= committee.quorum() - committee.faults());
        }
    }
}
