//! The clients of hostile parties. They know the state of all replicas, and spare their own primaries.
//! `bounds` checks how little that gains.

use super::{Task, World};
use crate::plan::Action;
use quorate_core::random::Random;
use quorate_core::types::{
    ClientProcess, ProcessId, ReplicaId, RequestNumber, Seq, SessionId, Span,
};
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, LeaseId, LeaseOperation};
use quorate_message::{ClientMessage, Request, Signed};
use std::rc::Rc;

/// The prefix of the keys that the hostile parties' clients have the right to use.
pub(super) const OWN_PREFIX: &[u8] = b"h/";

const PAUSE: Span = Span::milliseconds(100);

/// The requests that are kept waiting at a correct primary.
const BACKLOG: usize = 30;

/// This session comes last in every round of sessions, and never expires.
const LAST_SESSION: SessionId =
    SessionId { process: ProcessId(u128::MAX), valid_from: Seq(u64::MAX) };

/// The hostile parties' lease IDs begin here, above those of all other clients.
const FIRST_LEASE: u64 = 1 << 32;

/// The nested keys, and the size of their values. Many more levels would put the client into debt
/// (WK-2), which the checker's model does not count.
const LEVELS: u64 = 150;
const LEVEL_BYTES: usize = 20_000;

/// The pause between two requests that fill a window.
const FILLING_PAUSE: Span = Span::milliseconds(1);

/// Batches take most of a run's time, so a client that fills windows gives up after so many stable
/// checkpoints.
const MAX_CHECKPOINTS: u64 = 6;

/// The number of nested keys that such a client overwrites in turn.
const FILLED_LEVELS: u64 = 16;

/// A request before it is signed.
struct Draft {
    session: SessionId,
    first: u64,
    acknowledged: u64,
    operations: Vec<Blob>,
}

impl Draft {
    /// A request that acknowledges all lower numbers.
    fn new(session: SessionId, first: u64, operations: Vec<Blob>) -> Draft {
        Draft { session, first, acknowledged: first - 1, operations }
    }

    /// Any numbers, lane, session and size.
    fn arbitrary(random: &mut Random, executed: u64) -> Draft {
        let births = [1, executed / 64 * 64, executed + 1, executed + 3, u64::MAX];
        let valid_from = Seq(*random.pick(&births).expect("several"));
        let session = SessionId { process: ProcessId(random.below(8).into()), valid_from };
        let acknowledged = *random.pick(&[0, 1, executed, u64::MAX - 600]).expect("several");
        let operations = match random.below(200) {
            0 => vec![put_of(random.below(1 << 20))],
            1..5 => vec![Blob::default(); random.between(1, 256) as usize],
            5..100 => vec![Blob::from("control"); random.between(1, 3) as usize],
            _ => (0..random.between(1, 3)).map(|_| put_of(random.below(8 << 10))).collect(),
        };
        Draft { session, first: acknowledged + random.between(1, 4), acknowledged, operations }
    }
}

fn put_of(bytes: u64) -> Blob {
    KvOperation::put(OWN_PREFIX, &vec![b'+'; bytes as usize]).to_bytes().into()
}

fn nested_put(level: u64, bytes: usize) -> Blob {
    let key = [OWN_PREFIX, &vec![b'a'; level as usize]].concat();
    KvOperation::put(&key, &vec![b'+'; bytes]).to_bytes().into()
}

impl World {
    /// The first client deposes correct primaries, the second tries anything, and the third shapes
    /// the tree.
    pub(super) fn serve_hostile_party(&mut self, nth: usize) {
        if self.healed.is_some() {
            return;
        }
        if !self.plan.players.is_empty() {
            return self.fill_window(nth);
        }
        self.schedule_after(PAUSE, Task::RunHostileClient { hostile: nth });

        // In the last quarter, arbitrary requests meet a cluster that is nearly idle.
        let is_calm = self.now.0 > self.plan.heals_at.0 / 4 * 3;
        if nth == 2 {
            self.write_nested_key(nth);
        } else if nth == 0 && !is_calm {
            self.depose_correct_primary(nth);
        } else if !is_calm || self.hostile[nth].random.in_thousand(50) {
            self.send_arbitrary_request(nth);
        }
    }

    /// Plays [`Action::FillWindow`]. The client sends a request only when the primary has room for
    /// another batch, because requests that wait would share one.
    fn fill_window(&mut self, nth: usize) {
        if self.witness().stable().0 >= MAX_CHECKPOINTS * self.plan.parameters.checkpoint_interval {
            return;
        }
        self.schedule_after(FILLING_PAUSE, Task::RunHostileClient { hostile: nth });
        let value_bytes = self.actions(None).find_map(|action| match action {
            Action::FillWindow { value_bytes } => Some(*value_bytes),
            _ => None,
        });
        let Some(value_bytes) = value_bytes else { return };
        let primary = self.witness().epoch().committee().primary(self.witness().view());
        let Some(replica) = &self.nodes[usize::from(primary.0)].replica else { return };
        let settings = &self.plan.settings;
        let is_ally = self.plan.players.contains(&primary);
        let room = if is_ally { settings.pipeline } else { settings.eager_batches };
        if replica.memory_usage().waiting as u64 >= room {
            return;
        }

        let first = self.hostile[nth].number;
        self.hostile[nth].number += 1;
        let draft = Draft {
            session: SessionId::first(ProcessId(0)),
            first,
            acknowledged: first.saturating_sub(4 * settings.pipeline),
            operations: vec![nested_put(first % FILLED_LEVELS, value_bytes)],
        };
        self.send_draft(nth, draft, &[primary]);
    }

    /// Writes `a`, `aa`, `aaa` and so on, and then the longest key again and again. A download
    /// learns of each level only from the one above, so it can ask for only one part at a time.
    fn write_nested_key(&mut self, nth: usize) {
        let number = self.hostile[nth].number;
        self.hostile[nth].number += 1;
        let level = number.min(LEVELS);
        let put = nested_put(level, if level < LEVELS { LEVEL_BYTES } else { 1 });
        let draft = Draft::new(SessionId::first(ProcessId(0)), number, vec![put]);
        self.send_draft(nth, draft, &Vec::from_iter(self.replicas()));
    }

    fn send_arbitrary_request(&mut self, nth: usize) {
        let mut random = self.hostile[nth].random.fork();
        let some = Vec::from_iter(self.replicas().filter(|_| random.in_thousand(600)));
        let draft = if random.in_thousand(200) {
            // The reports of these leases compete with those of the honest clients' leases.
            let lease = FIRST_LEASE + self.order;
            let ttl = Span::seconds(random.between(2, 20));
            let grant = KvOperation::Lease(LeaseOperation::Grant(LeaseId(lease), ttl));
            self.renewed.insert(lease);
            Draft::new(self.new_hostile_session(nth), 1, vec![grant.to_bytes().into()])
        } else {
            Draft::arbitrary(&mut random, self.checker.executed())
        };
        self.send_draft(nth, draft, &some);
    }

    /// Makes a request of its own miss the deadline (VC-2).
    fn depose_correct_primary(&mut self, nth: usize) {
        let primary = self.observed_primary();
        if !self.plan.byzantine().contains(&primary) {
            self.keep_round_from_ending(nth, primary);
            let starving = Draft::new(LAST_SESSION, 1, vec![Blob::default()]);
            self.send_draft(nth, starving, &Vec::from_iter(self.replicas()));
        }
    }

    /// Gives the primary ever new sessions to serve before [`LAST_SESSION`]. Each request fills a
    /// window of work (SC-2), and has no effect, because its session is not born yet.
    fn keep_round_from_ending(&mut self, nth: usize, primary: ReplicaId) {
        let Some(replica) = &self.nodes[usize::from(primary.0)].replica else { return };
        for _ in replica.memory_usage().waiting..BACKLOG {
            let session =
                SessionId { valid_from: LAST_SESSION.valid_from, ..self.new_hostile_session(nth) };
            self.send_draft(nth, Draft::new(session, 1, vec![Blob::default(); 256]), &[primary]);
        }
    }

    fn new_hostile_session(&mut self, nth: usize) -> SessionId {
        self.hostile[nth].number += 1;
        let process = ProcessId(self.hostile[nth].number.into());
        SessionId { process, valid_from: Seq(self.checker.executed() + 1) }
    }

    fn send_draft(&mut self, nth: usize, draft: Draft, to: &[ReplicaId]) {
        let client = self.hostile[nth].id;
        let (_, signer) = &self.hostile[nth].keys[0];
        let body = Request {
            client,
            key: signer.key(),
            session: draft.session,
            first: RequestNumber(draft.first),
            acknowledged: RequestNumber(draft.acknowledged),
            operations: draft.operations.into(),
        };
        self.checker.record_request(&body);
        let request = Signed::sign(body, &self.genesis.cluster(), signer.as_ref());
        let message = Rc::new(ClientMessage::Request(request));

        // A replica would not accept a connection for each of so many sessions.
        let from = ClientProcess { client, process: ProcessId(0) };
        for to in to {
            self.send_to_replica(from, *to, &message);
        }
    }
}
