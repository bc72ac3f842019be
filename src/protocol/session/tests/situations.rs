//! Runs the other tests again, in a session that has a past.
//!
//! A test is easiest to read in view 0 of epoch 0, but many mistakes show only later. So a
//! [`TestClient`] can stand between the test and a session that is further on. It translates: the
//! test still speaks of replicas 0 to 3 in view 0, and its assertions stay as they are.
//!
//! `QUORATE_SITUATION` selects one of these for all tests of a process:
//!
//! | value | the session |
//! | --- | --- |
//! | `later-view` | knows of a view with another primary |
//! | `later-epoch` | has followed the cluster into an epoch in which all members are new |
//! | `epoch-after-N` | follows it there in the middle of the test, after N messages |

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "they start the tests, and the session itself stays free of I/O"
)]

use super::epochs::{epoch_proof_at, next, voting_key};
use super::*;
use quorate_message::stream::{Page, WatchCredit};
use quorate_message::{ActiveEpoch, ReceiptBody, Signed};
use std::mem::take;
use std::process::Command;

const VARIABLE: &str = "QUORATE_SITUATION";

/// Tests that choose their epochs themselves, or use a session only to get a receipt of epoch 0.
const NEVER: &[&str] = &[
    "::epochs::",
    "::situations::",
    "changed_receipt_is_rejected_with_exact_reason",
    "receipts_prove_executed_operations",
    "receipt_with_any_flipped_bit_is_rejected",
    "faulty_replicas_cannot_forge_a_receipt",
];

/// Tests that name the replicas that the nonce selects. Those replicas do not move on with the
/// primary.
const NOT_IN_LATER_VIEW: &[&str] = &["::watches::", "earlier_data_is_read_from_few_replicas"];

/// A new epoch rightly changes what these tests observe.
const NOT_ACROSS_EPOCHS: &[&str] = &[
    // In a new epoch the session asks everybody at once, and these tests count who is asked, and
    // when.
    "earlier_data_is_read_from_few_replicas",
    "large_request_waits_for_a_limited_time",
    "outcome_is_unknown_after_timeout_until_replies_arrive",
    "replica_that_cannot_sign_yet_triggers_one_early_retry",
    "retry_follows_the_latency",
    // In a new epoch the session chooses new carriers, and grants new credit.
    "carriers",
    "credit_returns_within_a_revision",
    // One of this test's liars would be a former member.
    "only_final_replies_can_be_wrong_answers",
    // The repeated refusal would also refuse this test's second request.
    "bundle_with_receipts_is_signed_again_whole",
];

/// These tests take most of the time.
const SLOW: &[&str] =
    &["::random::", "::callers::", "receipts_are_valid", "too_many_untaken", "large_lies"];

#[test]
fn quick_tests_pass_in_some_situations() {
    run_tests("later-view", &[NOT_IN_LATER_VIEW, SLOW].concat());
    run_tests("epoch-after-1", &[NOT_ACROSS_EPOCHS, SLOW].concat());
}

#[test]
#[ignore = "slow without optimization"]
fn tests_pass_in_all_situations() {
    run_tests("later-view", NOT_IN_LATER_VIEW);
    run_tests("later-epoch", &[]);
    for messages in 0..=12 {
        let slow = if messages % 4 == 2 { &[] } else { SLOW };
        run_tests(&format!("epoch-after-{messages}"), &[NOT_ACROSS_EPOCHS, slow].concat());
    }
}

/// The control: the tests run, and their fixture looks at the situation.
#[test]
#[ignore = "slow without optimization"]
#[should_panic = "unknown situation"]
fn unknown_situation_fails_the_tests() {
    run_tests("unknown", SLOW);
}

fn run_tests(situation: &str, left_out: &[&str]) {
    let output = Command::new(std::env::current_exe().expect("this test has a file"))
        .args(NEVER.iter().chain(left_out).flat_map(|name| ["--skip", name]))
        .arg("--quiet")
        .env(VARIABLE, situation)
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("this test can run");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "with {VARIABLE}={situation}:\n{report}");
}

/// How the cluster that the session sees differs from the one that the test describes.
pub(super) struct Situation {
    /// The session's names for the test's replicas 0, 1 and so on.
    members: Vec<ReplicaId>,
    /// The session's name for the test's view 0.
    first_view: View,
    /// The session's epoch, if that is one ahead of the test's.
    later_epoch: Option<Arc<ActiveEpoch>>,
    /// The watches whose streams that epoch has restarted.
    restarted: Vec<RequestNumber>,
    /// Whether the later epoch has restarted the query for `valid_from`, which takes the next
    /// nonce.
    has_skipped_nonce: bool,
    messages_until_next_epoch: Option<usize>,
    /// What the replicas have said before the next epoch begins.
    said: Vec<(u16, ToClient)>,
    /// What the session had sent the replicas by then, unless the test has taken it.
    untaken: Vec<(Recipient, ClientMessage)>,
}

impl Situation {
    pub(super) fn initial(epoch: &ActiveEpoch) -> Situation {
        Situation {
            members: epoch.committee().replicas().collect(),
            first_view: View::FIRST,
            later_epoch: None,
            restarted: Vec::new(),
            has_skipped_nonce: false,
            messages_until_next_epoch: None,
            said: Vec::new(),
            untaken: Vec::new(),
        }
    }

    /// The session's name for a replica of the test. In a later epoch, a former member plays the
    /// stranger.
    pub(super) fn member(&self, replica: u16) -> ReplicaId {
        let stranger = ReplicaId(if self.later_epoch.is_some() { 0 } else { replica });
        self.members.get(usize::from(replica)).copied().unwrap_or(stranger)
    }

    /// The test's name for a member.
    pub(super) fn role(&self, member: ReplicaId) -> ReplicaId {
        let role = self.members.iter().position(|known| *known == member);
        ReplicaId(role.expect("the session deals only with current members") as u16)
    }
}

impl TestClient {
    pub(super) fn enter_situation(&mut self) {
        let Ok(name) = std::env::var(VARIABLE) else { return };
        match name.as_str() {
            "later-view" => self.enter_later_view(),
            "later-epoch" => self.enter_next_epoch(),
            _ => {
                let count = name.strip_prefix("epoch-after-").and_then(|count| count.parse().ok());
                self.situation.messages_until_next_epoch = Some(count.expect("unknown situation"));
            }
        }
    }

    /// Each replica has led twice, and now replica 1 leads.
    fn enter_later_view(&mut self) {
        let Situation { members, first_view, .. } = &mut self.situation;
        *first_view = View(2 * members.len() as u64 + 1);
        members.rotate_left(1);
        for member in members {
            self.session.views.record(*member, *first_view);
        }
    }

    /// Replaces all members, and lets each successor repeat what its predecessor has said.
    ///
    /// That brings a correct session back to where the test has left it. One that remembers any of
    /// the old answers counts it twice, and so accepts a result too early (EP-19).
    fn enter_next_epoch(&mut self) {
        self.situation.untaken = self.outgoing();
        let before = Arc::clone(self.session.epoch());
        let mut configuration = next(&before);
        for member in &mut configuration.members.0 {
            member.id.0 += before.members.len() as u16;
            member.key = voting_key(configuration.epoch, member.id.0).public();
        }
        configuration.primary = configuration.members[0].id;
        let proof = epoch_proof_at(configuration.start, &before, &configuration);

        // The session takes proofs only from a replica that has mentioned a later epoch.
        let mention = ToClient::Refused(configuration.epoch, RequestNumber(0), NO_ROOM);
        let mut tell = |message| self.session.on_message(self.now, ReplicaId(0), message);
        assert_eq!(tell(mention), Err(DropReason::OtherEpoch));
        assert_eq!(tell(ToClient::EpochProofs(vec![proof].into())), Ok(()));
        self.session.on_tick(self.now);

        self.situation.members = self.session.epoch().committee().replicas().collect();
        self.situation.later_epoch = Some(Arc::clone(self.session.epoch()));
        for (_, message) in self.session.take_outgoing() {
            match message {
                ClientMessage::Credit(grant) => self.situation.restarted.push(grant.stream.watch),
                ClientMessage::Session(_) => self.situation.has_skipped_nonce = true,
                _ => {}
            }
        }
        for (replica, message) in take(&mut self.situation.said) {
            // The request that this message answers may have ended meanwhile.
            let _ = self.deliver(replica, message);
        }
    }

    pub(super) fn deliver(&mut self, replica: u16, message: ToClient) -> Result<(), DropReason> {
        if self.situation.messages_until_next_epoch.take_if(|count| *count == 0).is_some() {
            self.enter_next_epoch();
        }
        let from = self.situation.member(replica);
        let verdict = self.session.on_message(self.now, from, self.translate(message.clone()));
        if let Some(count) = &mut self.situation.messages_until_next_epoch {
            *count -= 1;
            self.situation.said.extend(verdict.is_ok().then_some((replica, message)));
        }
        verdict
    }

    fn translate(&self, mut message: ToClient) -> ToClient {
        let Situation { first_view, later_epoch, restarted, .. } = &self.situation;
        if let ToClient::Reply(Reply { view, .. })
        | ToClient::Tentative(Reply { view, .. }, _)
        | ToClient::Session { view, .. } = &mut message
        {
            view.0 = view.0.saturating_add(first_view.0);
        }
        if let ToClient::ReadAnswer { epoch, .. }
        | ToClient::Session { epoch, .. }
        | ToClient::Page(Page { epoch, .. })
        | ToClient::Tentative(_, epoch)
        | ToClient::Receipt(epoch, _)
        | ToClient::Refused(epoch, ..) = &mut message
        {
            epoch.0 += u64::from(later_epoch.is_some());
        }
        match &mut message {
            ToClient::Page(page) if restarted.contains(&page.stream.watch) => {
                page.stream.restarts += 1;
            }
            ToClient::Session { nonce, .. } if self.situation.has_skipped_nonce => {
                nonce.0 = nonce.0.wrapping_add(1);
            }
            ToClient::Receipt(_, receipt) if self.situation.member(0) != ReplicaId(0) => {
                **receipt = self.sign_again(receipt);
            }
            _ => {}
        }
        message
    }

    /// A forgery stays one: the successor of whoever has signed the receipt signs it again.
    fn sign_again(&self, receipt: &Signed<ReceiptBody>) -> Signed<ReceiptBody> {
        let epoch = self.session.epoch();
        let has_signed =
            |by: &u16| *receipt == Signed::sign(receipt.body, &epoch.cluster(), &replica_key(*by));
        let signer = (0..epoch.members.len() as u16).find(has_signed).expect("a member has signed");
        let key = voting_key(epoch.number(), self.situation.member(signer).0);
        let body = ReceiptBody { by: self.situation.member(receipt.body.by.0), ..receipt.body };
        Signed::sign(body, epoch.id(), &key)
    }

    /// Takes the outgoing messages.
    pub(super) fn outgoing(&mut self) -> Vec<(Recipient, ClientMessage)> {
        let mut outgoing = self.session.take_outgoing();
        for (to, message) in &mut outgoing {
            if let Recipient::One(to) = to {
                *to = self.situation.role(*to);
            }
            match message {
                ClientMessage::Credit(WatchCredit { stream, .. }) => {
                    stream.restarts -= u64::from(self.situation.restarted.contains(&stream.watch));
                }
                ClientMessage::Session(nonce) if self.situation.has_skipped_nonce => {
                    nonce.0 = nonce.0.wrapping_sub(1);
                }
                _ => {}
            }
        }
        // The session sends the copies of a message in the order of its own names for the replicas.
        if self.situation.first_view > View::FIRST {
            for copies in outgoing.chunk_by_mut(|(_, one), (_, other)| one == other) {
                copies.sort_by_key(
                    |(to, _)| if let Recipient::One(to) = to { Some(*to) } else { None },
                );
            }
        }
        [take(&mut self.situation.untaken), outgoing].concat()
    }
}
