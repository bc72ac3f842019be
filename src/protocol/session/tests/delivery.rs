//! Who gets a request, and how long answers may take (NC-1, TR-2, TR-3).

use super::*;

const MEGABYTE: usize = 1 << 20;

impl TestClient {
    pub(super) fn with_defaults() -> TestClient {
        let parameters = Parameters::default();
        TestClient::with_genesis(Genesis { parameters, ..genesis(4) }, ClientSettings::default())
    }

    /// The recipient and the first number of each outgoing request.
    fn copies(&mut self) -> Vec<(u16, u64)> {
        let copies = |(to, request): (Recipient, Request)| match to {
            Recipient::One(to) => vec![(to.0, request.first.0)],
            Recipient::All => (0..4).map(|to| (to, request.first.0)).collect(),
        };
        self.requests().into_iter().flat_map(copies).collect()
    }

    /// Returns how many milliseconds pass until `has_happened` is true. It is called every ten.
    fn milliseconds_until(&mut self, mut has_happened: impl FnMut(&mut TestClient) -> bool) -> u64 {
        let mut is_over = |_: &u64| {
            self.wait(Span::milliseconds(10));
            has_happened(self)
        };
        10 * (1..3_000).find(&mut is_over).expect("it happens within the caller's timeout")
    }
}

/// K2
#[test]
fn each_replica_gets_one_copy_unless_it_is_lost() {
    let mut client = TestClient::after_submitting(&["a"]);
    assert_eq!(client.copies(), [(0, 1)]);
    assert_eq!(client.wait_for_deadline(), Span(100));
    assert_eq!(client.copies(), [(1, 1), (2, 1), (3, 1)]);
    for pause in [200, 400, 400] {
        assert_eq!(client.wait_for_deadline(), Span(pause));
        client.answer_markers(&[1]);
        assert_eq!(client.copies(), []);
    }
    client.deliver_replies([2], &executed(1, 9, "a", "fine"));
    client.wait_for_deadline();
    client.answer_markers(&[]);
    assert_eq!(client.copies(), [(0, 1), (1, 1), (3, 1)]);
    client.wait(Span(1));
    assert_eq!(client.deliver(3, ToClient::Marker(Instant(u64::MAX), List::default())), Ok(()));
    assert_eq!(client.copies(), [], "a faulty replica gets one copy for each marker");
}

#[test]
fn large_request_waits_for_a_limited_time_while_the_primary_answers() {
    for (is_answering, expected) in [(false, 670), (true, 8_510)] {
        let mut client = TestClient::with_defaults();
        let large = "x".repeat(MEGABYTE);
        for _ in 0..2 {
            _ = client.submit(&[&large]);
        }
        assert_eq!(client.copies(), [(0, 1), (0, 2)]);
        let mut copies = Vec::new();
        let waited = client.milliseconds_until(|client| {
            if is_answering {
                _ = client.deliver(0, ToClient::NotReady(READ));
            }
            copies = client.copies();
            !copies.is_empty()
        });
        assert_eq!(
            (waited, copies),
            (expected, vec![(1, 1), (2, 1), (3, 1)]),
            "only the oldest one"
        );
        client.deliver_replies(1..3, &Reply { view: View(1), ..executed(1, 9, &large, "fine") });
        assert_eq!(client.copies(), [(1, 2)], "the other one goes to the new primary");
    }
}

/// A primary that answers only after the retry, or just before it, gains no time.
#[test]
fn retry_follows_the_latency_up_to_a_limit() {
    let retry_after = |latency: fn(Span) -> Span| {
        let mut client = TestClient::with_settings(
            4,
            ClientSettings { max_retry_interval: Span(4_000), ..SETTINGS },
        );
        let mut pause = Span::ZERO;
        for number in 1..=40 {
            client.submit(&["a"]);
            pause =
                client.session.next_deadline().expect("the request has a timer").since(client.now);
            client.wait(latency(pause));
            client.deliver_replies(0..3, &executed(number, number, "a", "fine"));
        }
        pause.0
    };
    assert_eq!([retry_after(|_| Span(10)), retry_after(|_| Span(90))], [40, 100]);
    assert_eq!([retry_after(|pause| pause), retry_after(|pause| pause.minus(Span(1)))], [100, 100]);
}

#[test]
fn read_waits_for_arriving_answers_but_not_long_for_one_replica() {
    // Replicas 0 and 1 answer after a second. `E` is twelve seconds.
    for (senders, expected) in [(0..0, 1_200), (3..4, 3_000), (2..4, 12_000)] {
        let mut client = TestClient::with_defaults();
        client.read("get");
        client.wait(Span::seconds(1));
        let answer = read_answer("get", "found".into(), 1);
        for by in 0..2 {
            assert_eq!(client.deliver(by, answer.clone()), Ok(()));
        }
        let until_ordered = client.milliseconds_until(|client| {
            for from in senders.clone() {
                client.note_sending(from);
            }
            let outgoing = client.outgoing();
            outgoing.iter().any(|(_, message)| {
                matches!(message, ClientMessage::Session(_) | ClientMessage::Request(_))
            })
        });
        assert_eq!(1_000 + until_ordered, expected);
    }
}
