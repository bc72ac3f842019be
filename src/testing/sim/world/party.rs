//! The adversary as a party: its client follows the ledger, and its replicas use what they and the
//! client learn.
//!
//! The party asks for every kind of data that has signatures, and forgets nothing, not even when
//! its replica is repaired. Later, it shows replicas the certificates that it can assemble from all
//! of that. Without a byzantine replica, the client is a correct follower.

use super::{Host, Task, World};
use quorate_byzantine::ByzantineReplica;
use quorate_byzantine::signatures::{Statement, Visit, Visitor, recode};
use quorate_core::crypto::Signature;
use quorate_core::random::Random;
use quorate_core::types::{
    ClientProcess, Digest, Epoch, Nonce, ProcessId, ReplicaId, Seq, Span, View,
};
use quorate_message::{
    AdminVote, ChangeProposal, Checkpoint, ClientMessage, Commit, Endorsement, Fetch, LedgerQuery,
    LedgerRecord, LedgerResponse, PeerMessage, PrePrepare, Prepare, Signable, Signed, ToClient,
    ViewChange,
};
use std::collections::BTreeMap;
use std::rc::Rc;

pub(super) const FOLLOWER: ProcessId = ProcessId(u128::MAX);

/// The signatures for each sequence number, view and digest. Checkpoints have no view.
type Votes = BTreeMap<(Seq, Option<View>, Digest), BTreeMap<ReplicaId, Signature>>;

#[derive(Default)]
struct Knowledge {
    votes: Votes,
    /// Pre-prepares and prepares.
    earlier_votes: BTreeMap<(Seq, View, ReplicaId), PeerMessage>,
    view_changes: BTreeMap<(View, ReplicaId), Signed<ViewChange>>,
}

pub(super) struct Party {
    random: Random,
    /// The last batch that the client has from each replica.
    followed: BTreeMap<ReplicaId, Seq>,
    known: BTreeMap<Epoch, Knowledge>,
}

impl Visitor for Knowledge {
    fn signed<T: Statement>(&mut self, signed: &mut Signed<T>, _: bool) -> bool {
        let signature = signed.signature;
        if T::TAG == Commit::TAG {
            let Commit { view, seq, digest, by } = recode(&signed.body);
            self.votes.entry((seq, Some(view), digest)).or_default().insert(by, signature);
        } else if T::TAG == Checkpoint::TAG {
            let Checkpoint { seq, digest, by } = recode(&signed.body);
            self.votes.entry((seq, None, digest)).or_default().insert(by, signature);
        } else if T::TAG == ViewChange::TAG {
            let body: ViewChange = recode(&signed.body);
            self.view_changes.insert((body.view, body.by), Signed { body, signature });
        } else if T::TAG == Prepare::TAG {
            let body @ Prepare { view, seq, by, .. } = recode(&signed.body);
            self.earlier_votes
                .insert((seq, view, by), PeerMessage::Prepare(Signed { body, signature }));
        } else if T::TAG == PrePrepare::TAG {
            let body @ PrePrepare { view, seq, by, .. } = recode(&signed.body);
            self.earlier_votes
                .insert((seq, view, by), PeerMessage::Propose(Signed { body, signature }, None));
        }
        false
    }

    fn admin(&mut self, _: &ChangeProposal, _: &mut AdminVote) -> bool {
        false
    }
}

impl Party {
    pub(super) fn new(random: Random) -> Party {
        Party { random, followed: BTreeMap::new(), known: BTreeMap::new() }
    }

    pub(super) fn learn(&mut self, epoch: Epoch, message: &(impl Visit + Clone)) {
        message.clone().visit(self.known.entry(epoch).or_default());
    }

    /// Some known votes for the numbers after this one, and the certificates that the party's keys
    /// complete.
    fn recall(&mut self, sender: &ByzantineReplica, after: Seq) -> Vec<PeerMessage> {
        let known = self.known.entry(sender.epoch.number()).or_default();
        let earlier = known.earlier_votes.range((after.next(), View::FIRST, ReplicaId(0))..);
        let mut messages = Vec::from_iter(earlier.take(4).map(|(_, vote)| vote.clone()));
        messages.extend(
            known.view_changes.values().rev().take(3).cloned().map(PeerMessage::ViewChange),
        );
        // The party sometimes tries with one signature too few.
        let quorum = sender.committee().quorum() - usize::from(self.random.in_thousand(200));
        for (&(seq, view, digest), votes) in
            known.votes.range_mut((after.next(), None, Digest::default())..).take(8)
        {
            let sign = |by| match view {
                Some(view) => Some(sender.sign_as(by, Commit { view, seq, digest, by })?.signature),
                None => Some(sender.sign_as(by, Checkpoint { seq, digest, by })?.signature),
            };
            votes.extend(sender.colluders().into_iter().filter_map(|by| Some((by, sign(by)?))));
            let members = votes.iter().take(quorum);
            let members =
                Vec::from_iter(members.map(|(&by, &signature)| Endorsement { by, signature }));
            messages.extend((members.len() == quorum).then(|| match view {
                Some(view) => PeerMessage::Decided(recode((view, seq, digest, members)), None),
                None => PeerMessage::Stable(recode((seq, digest, members))),
            }));
        }
        messages.retain(|_| self.random.in_thousand(500));
        messages
    }
}

impl World {
    pub(super) fn run_party(&mut self) {
        let target = self.party.random.below(self.nodes.len() as u64) as Host;
        self.query_as_client(self.nodes[target].id);
        // Afterwards, correct replicas must catch up without this help.
        if self.healed.is_none() {
            for host in 0..self.nodes.len() {
                self.act_as_replica(host, target);
            }
        }
        let pause = Span::milliseconds(self.party.random.between(1, 80));
        self.schedule_after(pause, Task::RunParty);
    }

    fn query_as_client(&mut self, to: ReplicaId) {
        let Party { random, followed, .. } = &mut self.party;
        let after = followed.entry(to).or_default();
        if random.in_thousand(200) {
            *after = Seq(self.checker.executed().saturating_sub(random.below(40)));
        }
        let after = *after;
        let epoch = self.checker.epoch_of_batch(after.next());
        let query = match random.below(10) {
            0 | 1 => ClientMessage::Ledger(Nonce(0), LedgerQuery::State(epoch)),
            _ => ClientMessage::Ledger(
                Nonce(after.0),
                LedgerQuery::Batches { epoch, after, certified: after },
            ),
        };
        let from = ClientProcess { client: self.client_id(0), process: FOLLOWER };
        self.send_to_replica(from, to, &Rc::new(query));
    }

    fn act_as_replica(&mut self, host: Host, target: Host) {
        let (Some((sender, _)), Some(replica)) =
            (&self.nodes[host].byzantine, &self.nodes[target].replica)
        else {
            return;
        };
        let epoch = sender.epoch.number();
        let to = replica.id();
        let executed = replica.executed();
        let mut messages = self.party.recall(sender, executed);
        self.coverage.add("shown votes that the party had collected", messages.len() as u64);
        messages.push(match self.party.random.below(5) {
            0 => PeerMessage::Fetch(Fetch::Decided(executed)),
            1 => PeerMessage::Fetch(Fetch::Stable(Seq::GENESIS)),
            2 => PeerMessage::Fetch(Fetch::NewView(View::FIRST)),
            3 => PeerMessage::Fetch(Fetch::Proposal(replica.view(), executed.next())),
            _ => PeerMessage::StartQuery(Nonce(self.order)),
        });
        for mut message in messages.into_iter().filter(|_| host != target) {
            if let PeerMessage::Decided(certificate, batch) = &mut message {
                *batch = self.checker.batch(certificate.digest()).cloned();
            }
            self.transmit_altered(host, to, epoch, message);
        }
    }

    pub(super) fn deliver_to_party(&mut self, from: ReplicaId, message: ToClient) {
        match message {
            ToClient::Ledger(_, LedgerResponse::Records(records)) => {
                for record in &records {
                    self.follow_record(from, record);
                }
            }
            ToClient::Ledger(Nonce(after), LedgerResponse::Gone) => {
                self.coverage.count("ledger has a gap");
                self.party.followed.insert(from, Seq(after).next());
            }
            _ => {}
        }
    }

    fn follow_record(&mut self, from: ReplicaId, record: &LedgerRecord) {
        let checkpoint = match record {
            LedgerRecord::Decided(certificate, _) => {
                self.coverage.count("ledger batch followed");
                self.party.followed.insert(from, certificate.seq());
                return self
                    .party
                    .learn(self.checker.epoch_of_batch(certificate.seq()), certificate);
            }
            LedgerRecord::Checkpoint(certificate) | LedgerRecord::State(Some(certificate)) => {
                certificate
            }
            LedgerRecord::Epoch(proof) => &proof.certificate,
            LedgerRecord::State(None) | LedgerRecord::Part(..) | LedgerRecord::Prepared(..) => {
                return;
            }
        };
        self.party.learn(self.checker.epoch_of_batch(checkpoint.seq()), checkpoint);
    }
}
