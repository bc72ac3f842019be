//! Tests of quorum reads, and of ordered reads after a failed one.

use super::*;

fn answer(result: &str, changed: u64) -> ToClient {
    read_answer("get", result.into(), changed)
}

/// Takes the outgoing messages. Returns whether the read was among them as an ordered request.
fn is_ordered(client: &mut TestClient) -> bool {
    let requests = client.requests();
    requests.iter().any(|(_, request)| *request.operations == [Blob::from("get")])
}

#[test]
fn read_accepts_matching_answers_of_quorum() {
    let mut client = TestClient::new();
    let ticket = client.read("get");
    let asked = (Recipient::All, ClientMessage::Read(READ, "get".into()));
    assert_eq!(client.outgoing(), [asked]);
    for replica in 0..2 {
        assert_eq!(client.deliver(replica, answer("x", 7)), Ok(()));
    }
    assert_eq!(client.outcomes(), []);
    assert_eq!(client.deliver(3, answer("x", 7)), Ok(()));
    let read = ReadResponse { result: "x".into(), how: ReadSource::Quorum { changed: Seq(7) } };
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Read(read)));
    assert_eq!(client.deliver(2, answer("x", 7)), Err(DropReason::Unrequested));
    assert_eq!(client.session.next_deadline(), None);
}

/// RD-9: two of four replicas are enough, unless one of them is silent or lies.
#[test]
fn earlier_data_is_read_from_few_replicas() {
    let query = || ClientMessage::Read(READ, "get".into());
    let one = |replica| (Recipient::One(ReplicaId(replica)), query());
    let read = |client: &mut TestClient| {
        let ticket = client.session.ask(
            client.now,
            Query::Past,
            "get".into(),
            client.session.deadline_from(client.now),
        );
        assert_eq!(client.outgoing(), [one(3), one(0)]);
        ticket.expect("within the limits")
    };
    let mut client = TestClient::new();
    let ticket = read(&mut client);
    client.deliver(3, answer("x", 0)).expect("asked");
    client.deliver(0, answer("x", 0)).expect("asked");
    assert_eq!(client.only_outcome().0, ticket);

    let mut client = TestClient::new();
    read(&mut client);
    client.deliver(3, answer("x", 0)).expect("asked");
    client.deliver(0, answer("a lie", 0)).expect("asked");
    assert_eq!(client.outgoing(), [one(1), one(2)]);

    // A faulty replica that was not asked cannot have the others asked early.
    let mut client = TestClient::new();
    read(&mut client);
    for unasked in [answer("a lie", 0), ToClient::NotReady(READ)] {
        assert_eq!(client.deliver(1, unasked), Err(DropReason::Unrequested));
    }
    assert_eq!(client.outgoing(), []);

    // Replica 0 is not slow if the others are asked early because of replica 3.
    let mut client = TestClient::new();
    read(&mut client);
    client.deliver(3, ToClient::NotReady(READ)).expect("asked");
    for later in [1, 2] {
        client.deliver(later, answer("x", 0)).expect("asked");
    }
    assert!(matches!(client.only_outcome().1, TicketOutcome::Read(_)));
    client.outgoing();
    client
        .session
        .ask(client.now, Query::Past, "get".into(), client.session.deadline_from(client.now))
        .expect("within the limits");
    let asked = client.outgoing().into_iter().map(|(to, _)| to);
    assert_eq!(asked.collect::<Vec<_>>(), [0, 1].map(|id| Recipient::One(ReplicaId(id))));

    // Replica 0 is slow only if a replica that was asked later answers before it.
    for (second, asked_next) in [(2, [1, 2]), (0, [0, 1])] {
        let mut client = TestClient::new();
        read(&mut client);
        client.deliver(3, answer("x", 0)).expect("asked");
        client.wait_for_deadline();
        assert_eq!(client.outgoing(), [one(1), one(2)]);
        client.deliver(second, answer("x", 0)).expect("asked");
        assert!(matches!(client.only_outcome().1, TicketOutcome::Read(_)));
        client
            .session
            .ask(client.now, Query::Past, "get".into(), client.session.deadline_from(client.now))
            .expect("within the limits");
        let asked = client.outgoing().into_iter().map(|(to, _)| to);
        assert_eq!(asked.collect::<Vec<_>>(), asked_next.map(|id| Recipient::One(ReplicaId(id))));
    }
}

/// K1
#[test]
fn read_counts_first_answer_of_each_replica() {
    let mut client = TestClient::new();
    client.read("get");
    assert_eq!(client.deliver(0, answer("a lie", 7)), Ok(()));
    assert_eq!(client.deliver(0, answer("x", 7)), Err(DropReason::Duplicate));
    assert_eq!(client.deliver(0, ToClient::NotReady(READ)), Err(DropReason::Duplicate));
    assert_eq!(client.deliver(1, answer("x", 7)), Ok(()));
    assert_eq!(client.deliver(2, answer("x", 7)), Ok(()));
    assert_eq!(client.outcomes(), []);
}

/// Each answer is kept until the read ends, so a liar must not choose its size.
#[test]
fn separate_answers_must_be_small() {
    let mut client = TestClient::with_defaults();
    client
        .session
        .ask(client.now, crate::Query::Each, "get".into(), client.session.deadline_from(client.now))
        .expect("a small query");

    assert_eq!(client.deliver(0, answer(&"x".repeat(1_024), 7)), Ok(()));
    assert_eq!(client.deliver(1, answer(&"x".repeat(1_025), 7)), Err(DropReason::TooLarge));
}

#[test]
fn rejects_wrong_or_oversized_read_answers() {
    let mut client = TestClient::new();
    client.read("get");
    let other = read_answer("other", "x".into(), 7);
    assert_eq!(client.deliver(0, other), Err(DropReason::WrongDigest));
    assert_eq!(client.deliver(0, answer(&"x".repeat(257), 7)), Err(DropReason::TooLarge));
    assert_eq!(
        client.deliver(0, ToClient::NotReady(RequestNumber(7))),
        Err(DropReason::Unrequested)
    );
}

/// K4
#[test]
fn read_numbers_wrap_around() {
    let mut client = TestClient::new();
    assert_eq!(client.read("get"), Ticket::Read(RequestNumber(u64::MAX)));
    assert_eq!(client.read("get"), Ticket::Read(RequestNumber(0)));
}

/// RD-2: otherwise answers from before and after a change, and a change back, would count as equal.
#[test]
fn equal_results_with_different_change_numbers_do_not_match() {
    let mut client = TestClient::new();
    let ticket = client.read("get");
    for (replica, changed) in [(0, 3), (1, 7)] {
        assert_eq!(client.deliver(replica, answer("x", changed)), Ok(()));
    }
    assert_eq!(client.deliver(2, answer("x", 7)), Ok(()));
    assert!(!is_ordered(&mut client), "replica 3 can still complete a quorum");
    assert_eq!(client.deliver(3, answer("x", 8)), Ok(()));
    assert_eq!(client.outcomes(), []);
    assert!(is_ordered(&mut client));
    client.deliver_replies(0..3, &executed(1, 9, "get", "x"));
    let read = ReadResponse { result: "x".into(), how: ReadSource::Ordered { seq: Seq(9) } };
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Read(read)));
}

/// K8
#[test]
fn read_is_ordered_if_too_few_replicas_are_ready() {
    let mut client = TestClient::new();
    client.read("get");
    assert_eq!(client.deliver(0, ToClient::NotReady(READ)), Ok(()));
    assert!(!is_ordered(&mut client));
    assert_eq!(client.deliver(1, ToClient::NotReady(READ)), Ok(()));
    assert!(is_ordered(&mut client));
}

/// K8
#[test]
fn read_without_answers_is_ordered_after_timeout() {
    let mut client = TestClient::new();
    client.read("get");
    client.outgoing();
    assert_eq!(client.wait_for_deadline(), SETTINGS.first_answer_timeout(crate::Query::Latest));
    assert!(is_ordered(&mut client));
    assert_eq!(client.deliver(0, answer("x", 7)), Err(DropReason::Unrequested));
}

/// K8
#[test]
fn read_timeout_starts_with_the_answers_of_a_weak_quorum() {
    for early in [answer("x", 7), ToClient::NotReady(READ)] {
        let mut client = TestClient::new();
        client.read("get");
        client.outgoing();
        assert_eq!(client.deliver(0, early), Ok(()));
        client.wait(SETTINGS.read_timeout.times(2));
        assert!(
            !is_ordered(&mut client),
            "a faulty replica may have answered long before the others can"
        );
        assert_eq!(client.deliver(1, answer("x", 7)), Ok(()));
        assert_eq!(client.wait_for_deadline(), SETTINGS.read_timeout);
        assert!(is_ordered(&mut client));
    }
}

#[test]
fn unanswered_read_fails_and_frees_its_number() {
    let mut client = TestClient::new();
    let ticket = client.read("get");
    client.wait(SETTINGS.first_answer_timeout(crate::Query::Latest));
    client.wait(SETTINGS.timeout);
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::ReadFailure(ReadFailure::TimedOut)));
    assert_eq!(client.session.acknowledged(), RequestNumber(1));
}

#[test]
fn refused_ordered_read_reports_reason() {
    let mut client = TestClient::new();
    let ticket = client.read("get");
    client.wait(SETTINGS.first_answer_timeout(crate::Query::Latest));
    for replica in 0..2 {
        assert_eq!(client.deliver(replica, expired(1)), Ok(()));
    }
    let failure = ReadFailure::Declined(SessionRefusal::Expired);
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::ReadFailure(failure)));
}

#[test]
fn number_of_open_reads_is_limited() {
    let mut client = TestClient::new();
    for _ in 0..MAX_READS {
        client.read("get");
    }
    let over = Err(SubmitError::TooManyReads(MAX_READS));
    assert_eq!(client.session.read(client.now, "get".into()), over);
    client.wait(SETTINGS.read_timeout);
    assert_eq!(client.session.read(client.now, "get".into()), over, "the reads are being ordered");
    client.wait(SETTINGS.timeout);
    client.read("get");
}

/// LI-7
#[test]
fn large_lies_in_many_reads_take_bounded_memory_and_the_reads_succeed() {
    const MEBIBYTE: usize = 1 << 20;
    let parameters = Parameters::default();
    let mut client = TestClient::with_genesis(Genesis { parameters, ..genesis(4) }, SETTINGS);
    let large_answer = |ticket: &Ticket, byte: u8| {
        let Ticket::Read(number) = *ticket else { panic!("a read") };
        let operation = Digest::of(b"get");
        let result = vec![byte; MEBIBYTE].into();
        ToClient::ReadAnswer { number, epoch: Epoch::FIRST, operation, result, changed: Seq(1) }
    };
    let tickets: Vec<Ticket> = (0..40).map(|_| client.read("get")).collect();
    for ticket in &tickets {
        assert_eq!(client.deliver(3, large_answer(ticket, b'!')), Ok(()));
    }
    assert_eq!(client.session.reads.kept_bytes(), 16 * MEBIBYTE);

    let last = tickets.last().expect("there are reads");
    for by in 0..3 {
        assert_eq!(client.deliver(by, large_answer(last, b'x')), Ok(()));
    }
    let (_, TicketOutcome::Read(read)) = client.only_outcome() else { panic!("a result") };
    assert!(*read.result == [b'x'; MEBIBYTE]);
}

/// LI-7
#[test]
fn only_the_first_answer_of_a_replica_to_a_recent_read_is_worth_decoding() {
    let mut client = TestClient::new();
    let expects = |client: &TestClient, by| {
        client
            .session
            .expects(client.situation.member(by), quorate_message::ResponseHead::ReadAnswer(READ))
    };
    assert!(!expects(&client, 0));
    client.read("get");
    for by in 0..4 {
        assert!(expects(&client, by), "the last one may turn out to lie");
        let _ = client.deliver(by, answer("x", 7));
        assert!(!expects(&client, by));
    }
}
