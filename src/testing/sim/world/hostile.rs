//! Simulates hostile clients.
//!
//! They sign any request with their own keys and ignore all answers. They write only their own
//! keys, which the checker does not compare with a history.

use super::watches::draw_topic;
use super::{Task, World};
use crate::plan::{ClientAttack, ClientEdit};
use crate::recording::Participant;
use quorate_core::crypto::Signer;
use quorate_core::random::Random;
use quorate_core::types::{
    ClientId, ClientProcess, Nonce, ProcessId, ReplicaId, RequestNumber, Seq, SessionId, Span,
};
use quorate_core::wire::Blob;
use quorate_kv::KvOperation;
use quorate_kv::random_operations as operations;
use quorate_message::stream::{StreamId, WatchCredit};
use quorate_message::{ClientMessage, Command, LedgerQuery, Request, Signed};
use quorate_replica::Remote;
use quorate_state::stream::Position;
use quorate_state::tree::Path;
use std::ops::Range;
use std::rc::Rc;

/// Number of times that a hostile client attacks.
const MAX_ATTACKS: u64 = 12;

/// The same for one that tests its rights. It pauses less.
const MAX_PROBES: u64 = 40;

/// Requests of one flood.
const FLOOD: u64 = 40;

/// The largest value that a client can read without debt (WK-2), roughly.
const CHEAP_VALUE_BYTES: usize = 12_000;

/// Sessions of a burst of reads.
const BURST: u128 = 48;

/// The processes that read nothing.
const DEAF: Range<u128> = 1_000..1_032;

pub(super) fn is_deaf(remote: Remote) -> bool {
    matches!(remote, Remote::Client(client) if DEAF.contains(&client.process.0))
}

pub(super) struct Hostile {
    pub(super) id: ClientId,
    attack: ClientAttack,
    /// All keys that it ever got, each with the client in whose name it signs.
    pub(super) keys: Vec<(ClientId, Box<dyn Signer>)>,
    pub(super) random: Random,
    left: u64,
    pub(super) number: u64,
    session: SessionId,
}

impl World {
    pub(super) fn add_hostile(&mut self, nth: usize, attack: ClientAttack, mut random: Random) {
        let index = self.index_of_hostile(nth);
        let key = usize::from(self.plan.replicas) + index;
        let listed = ClientId(u32::try_from(index).unwrap_or(0));
        let id = match attack {
            ClientAttack::Unlisted => ClientId(listed.0 + 1_000),
            _ => listed,
        };
        self.record_note(Participant::Client(id), || format!("hostile: {attack:?}"));
        let left = match attack {
            ClientAttack::Vanishes => 1,
            ClientAttack::AmplifiesReads => 4,
            ClientAttack::RepeatsForever | ClientAttack::ServesItsParty => u64::MAX,
            ClientAttack::ProbesRights | ClientAttack::OpensSessions => MAX_PROBES,
            _ => MAX_ATTACKS,
        };
        let keys = vec![(id, self.plan.signatures.signer(key))];
        let latest_start = if self.plan.players.is_empty() { 2_000 } else { 1 };
        let pause = Span::milliseconds(random.below(latest_start));
        let session = SessionId::first(ProcessId(0));
        self.hostile.push(Hostile { id, attack, keys, random, left, number: 1, session });
        self.schedule_after(pause, Task::RunHostileClient { hostile: nth });
    }

    /// Returns the index of a hostile client among all clients of the genesis.
    pub(super) fn index_of_hostile(&self, nth: usize) -> usize {
        if self.plan.hostile_first { nth } else { self.clients.len() + nth }
    }

    /// Gives a hostile client the key that a change has listed, if any.
    pub(super) fn follow_edit(&mut self, nth: usize, edit: ClientEdit, key: usize) {
        let hostile = &mut self.hostile[nth];
        let id = match edit {
            ClientEdit::ReplaceKeys => hostile.id,
            // This is the number of the first added client. Keys of later ones have no effect for
            // it.
            ClientEdit::Add => ClientId(u32::try_from(self.genesis.clients.len()).unwrap_or(0)),
            ClientEdit::Revoke | ClientEdit::Restrict | ClientEdit::Slow => return,
        };
        hostile.keys.push((id, self.plan.signatures.signer(key)));
    }

    pub(super) fn run_hostile_client(&mut self, nth: usize) {
        let hostile = &mut self.hostile[nth];
        if hostile.left == 0 {
            return;
        }
        hostile.left -= 1;
        let number = hostile.number;
        let max_pause = if hostile.attack == ClientAttack::ProbesRights { 120 } else { 400 };
        let pause = Span::milliseconds(hostile.random.between(10, max_pause));
        let all: Vec<ReplicaId> = self.replicas().collect();
        match self.hostile[nth].attack {
            ClientAttack::Repeats => {
                // The later request acknowledges the earlier one, and may be ordered first.
                for number in [number + 1, number] {
                    for _ in 0..5 {
                        self.send_hostile_request(nth, number, number - 1, "again", &all);
                    }
                }
                self.hostile[nth].number += 2;
            }
            ClientAttack::RepeatsForever => {
                self.send_hostile_request(nth, number, 0, "still", &all);
            }
            ClientAttack::ReusesNumbers => {
                let value = if number.is_multiple_of(2) { "one" } else { "other" };
                self.send_hostile_request(
                    nth,
                    number.div_ceil(2),
                    number.div_ceil(2) - 1,
                    value,
                    &all,
                );
                self.hostile[nth].number += 1;
            }
            ClientAttack::Equivocates => {
                let (some, rest): (Vec<ReplicaId>, Vec<ReplicaId>) =
                    all.iter().partition(|_| self.hostile[nth].random.in_thousand(500));
                self.send_hostile_request(nth, number, number - 1, "one", &some);
                self.send_hostile_request(nth, number, number - 1, "other", &rest);
                self.hostile[nth].number += 1;
            }
            ClientAttack::Floods => {
                // Reaches half a window too far, and acknowledges earlier floods.
                let window = self.plan.parameters.client_window;
                for ahead in 0..FLOOD {
                    let first = number + 3 * ahead * window / (2 * FLOOD);
                    let some = self.hostile[nth].random.pick(&all).copied();
                    let to = if ahead % 4 == 0 { &all[..] } else { some.as_slice() };
                    self.send_hostile_request(nth, first, number - 1, "much", to);
                }
                self.hostile[nth].number += window / 2;
            }
            ClientAttack::AmplifiesReads if self.hostile[nth].left > 0 => {
                let bytes = CHEAP_VALUE_BYTES.min(self.plan.parameters.bundle_bytes as usize / 2);
                self.send_hostile_request(nth, 1, 0, &"+".repeat(bytes), &all);
            }
            ClientAttack::AmplifiesReads => {
                for process in (1..=BURST).map(ProcessId) {
                    self.hostile[nth].session = SessionId::first(process);
                    self.send_hostile_request(nth, 1, 0, "", &all);
                }
            }
            ClientAttack::ServesItsParty => return self.serve_hostile_party(nth),
            ClientAttack::ReadsNothing => self.send_unread_queries(nth),
            ClientAttack::ForgesSignatures => {
                let to = self.hostile[nth].random.pick(&all).copied();
                for first in 1..=FLOOD {
                    self.send_hostile_request(nth, first, 0, "forged", to.as_slice())
                }
            }
            ClientAttack::Vanishes => {
                let to = self.hostile[nth].random.pick(&all).copied();
                self.send_hostile_request(nth, number, 0, "once", to.as_slice());
            }
            ClientAttack::UsesLastNumbers => {
                let number = u64::MAX - self.hostile[nth].random.below(3);
                let acknowledged = match self.hostile[nth].random.below(3) {
                    0 => 0,
                    1 => number - 1,
                    _ => self.hostile[nth].random.below(number),
                };
                self.send_hostile_request(nth, number, acknowledged, "last", &all);
            }
            ClientAttack::ProbesRights => {
                self.send_hostile_request(nth, number, number - 1, "", &all);
                let Hostile { id, session, ref mut random, .. } = self.hostile[nth];
                let from = ClientProcess { client: id, process: session.process };
                let mut random = random.fork();
                self.probe_with_read(from, RequestNumber(number), "h/", &mut random);
                if number % 8 == 1 {
                    self.probe_with_stream(from, RequestNumber(number), "h/", &mut random);
                }
                self.hostile[nth].number += 1;
            }
            ClientAttack::OpensSessions => {
                let latest = self.checker.executed();
                let Hostile { random, session, .. } = &mut self.hostile[nth];
                session.process = ProcessId(u128::from(random.below(6)));
                let births = [session.valid_from.0, latest + 1, latest + 3, latest / 2, u64::MAX];
                session.valid_from = Seq(random.pick(&births).copied().unwrap_or(0));
                let first = random.between(1, 3);
                self.send_hostile_request(nth, first, 0, "session", &all);
            }
            ClientAttack::Unlisted | ClientAttack::Revokes => {
                self.send_hostile_request(nth, number, 0, "mine", &all);
                self.hostile[nth].number += 1;
            }
        }
        self.schedule_after(pause, Task::RunHostileClient { hostile: nth });
    }

    /// One replica gets queries with small responses from many processes, and another one expensive
    /// queries.
    fn send_unread_queries(&mut self, nth: usize) {
        let client = self.hostile[nth].id;
        let operation = Blob::from(KvOperation::get(b"none").to_bytes());
        self.checker.record_query(&operation);
        let stable =
            self.nodes[2].replica.as_ref().map_or(Seq::GENESIS, |replica| replica.stable());
        let expensive =
            Rc::new(ClientMessage::Ledger(Nonce(0), LedgerQuery::Part(stable, Path::root())));
        for (index, process) in DEAF.chain(DEAF).map(ProcessId).enumerate() {
            let number = RequestNumber(self.order);
            let read = Rc::new(ClientMessage::Read(number, operation.clone()));
            self.send_to_replica(ClientProcess { client, process }, ReplicaId(1), &read);
            if index % 8 == 0 {
                let from = ClientProcess { client, process: ProcessId(DEAF.start) };
                self.send_to_replica(from, ReplicaId(2), &expensive);
            }
        }
    }

    /// Sends a quorum read of keys with this prefix, within or beyond the client's rights.
    pub(super) fn probe_with_read(
        &mut self,
        from: ClientProcess,
        number: RequestNumber,
        prefix: &str,
        random: &mut Random,
    ) {
        let suffix = random.pick(&["", "a", "b", "c"]).expect("several suffixes");
        let list = KvOperation::list_prefix(format!("{prefix}{suffix}").as_bytes(), 0);
        // The model knows the size only at the latest number.
        let drawn = Some(operations::draw_probe(random, prefix))
            .filter(|drawn| *drawn != KvOperation::Size && random.in_thousand(500));
        let operation = if random.in_thousand(100) {
            operations::draw_history(random, prefix, 8)
        } else {
            drawn.unwrap_or(list).to_bytes().into()
        };
        self.checker.record_query(&operation);
        let message = Rc::new(ClientMessage::Read(number, operation));
        for to in self.replicas() {
            self.send_to_replica(from, to, &message);
        }
    }

    /// Starts a stream with so much credit that it outlives a change of the client's rights.
    pub(super) fn probe_with_stream(
        &mut self,
        from: ClientProcess,
        watch: RequestNumber,
        prefix: &str,
        random: &mut Random,
    ) {
        let grant = WatchCredit {
            stream: StreamId { watch, restarts: 0 },
            topic: draw_topic(random, &["", prefix, &format!("{prefix}a"), &format!("{prefix}b")]),
            from: Position {
                through: random.below(30),
                events: u32::from(random.in_thousand(200)),
            },
            spent: if random.in_thousand(100) { u64::MAX - 1 } else { 0 },
            credit: u64::MAX,
            is_carrier: random.in_thousand(500),
        };
        let message = Rc::new(ClientMessage::Credit(grant));
        for to in self.replicas() {
            self.send_to_replica(from, to, &message);
        }
    }

    /// Signs a request and sends it to these replicas.
    fn send_hostile_request(
        &mut self,
        nth: usize,
        first: u64,
        acknowledged: u64,
        value: &str,
        to: &[ReplicaId],
    ) {
        let hostile = &mut self.hostile[nth];
        let is_command = hostile.random.in_thousand(200);
        let mut count = 1;
        let operation = match hostile.attack {
            ClientAttack::AmplifiesReads if value.is_empty() => {
                count = (self.plan.parameters.bundle_operations as usize).div_ceil(2);
                KvOperation::get(format!("hostile{nth}").as_bytes()).to_bytes().into()
            }
            ClientAttack::ProbesRights if is_command => {
                let id = hostile.id;
                let is_forged = hostile.random.in_thousand(500);
                let mut command = self.draw_probe(id);
                if let Command::Vote(signed) = &mut command {
                    for vote in signed.votes.0.iter_mut().take(1) {
                        vote.signature.0[0] ^= u8::from(is_forged);
                    }
                }
                command.to_operation()
            }
            ClientAttack::ProbesRights if hostile.random.in_thousand(150) => {
                operations::draw_history(&mut hostile.random, "h/", 8)
            }
            ClientAttack::ProbesRights => {
                operations::draw_probe(&mut hostile.random, "h/").to_bytes().into()
            }
            ClientAttack::Revokes => {
                let victim = ClientId(u32::from(hostile.id.0 == 0));
                self.draw_attack_on(victim).to_operation()
            }
            _ => KvOperation::put(format!("hostile{nth}").as_bytes(), value.as_bytes())
                .to_bytes()
                .into(),
        };
        let hostile = &mut self.hostile[nth];
        let &(id, ref signer) = hostile.random.pick(&hostile.keys).expect("the first key stays");
        let body = Request {
            client: id,
            key: signer.key(),
            session: hostile.session,
            first: RequestNumber(first),
            acknowledged: RequestNumber(acknowledged),
            operations: vec![operation; count].into(),
        };
        let is_forged = hostile.attack == ClientAttack::ForgesSignatures;
        if hostile.attack != ClientAttack::Unlisted && !is_forged {
            self.checker.record_request(&body);
        }
        let from = body.process();
        let mut request = Signed::sign(body, &self.genesis.cluster(), signer.as_ref());
        request.signature.0[0] ^= u8::from(is_forged);
        let message = Rc::new(ClientMessage::Request(request));
        for to in to {
            self.send_to_replica(from, *to, &message);
        }
    }
}
