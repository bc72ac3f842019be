//! Draws commands. Each part of one is right most of the time, and otherwise wrong in any way.
//!
//! So many commands are wrong in exactly one respect, and only one check stands in their way.

use super::{Keyring, SHARED_KEYS};
use crate::checker::WEAK_KEY;
use crate::plan::Theme;
use quorate_core::crypto::{ClusterId, PublicKey, Signer};
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, Digest, ReplicaId, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::random_operations::draw_key;
use quorate_message::{
    AdminRequest, AdminVerdict, Change, ChangeProposal, ClientChange, ClientRequest, Command,
    Overview, Parameters, PartyKeys, PartyRequest, ProposalId, ReplicaRef, SignedProposal, version,
};
use quorate_state::{
    Amendment, ClientRecord, KeyRange, Owner, Policy, Protection, Reassignment, Right, Rights,
};
use std::collections::BTreeSet;

/// Prefixes for rights and policies. Some overlap, and correct clients work on `key` and `t/`.
const PREFIXES: [&str; 8] = ["p/", "p/", "p/b", "p/b", "p/ba", "p/c", "key", "t/"];

/// The first number of a learner. No host runs it, so it never joins.
const FIRST_NEW_REPLICA: u16 = 20;

const DAY: u64 = Span::seconds(86_400).0;

/// Draws all rights, or those to a few ranges.
pub(super) fn rights(random: &mut Random, theme: Theme) -> Rights {
    // A change request gets far only if most parties may take part.
    if random.in_thousand(if theme == Theme::SharedRecords { 850 } else { 500 }) {
        return Rights::default();
    }
    let right = |random: &mut Random| {
        let prefix = if random.in_thousand(200) { "" } else { pick(random, &PREFIXES) };
        let keys = KeyRange::prefix(prefix.as_bytes());
        Right { keys, read: random.in_thousand(850), write: random.in_thousand(800) }
    };
    Rights { keys: (0..random.between(0, 3)).map(|_| right(random)).collect(), ..Rights::default() }
}

fn pick<T: Clone>(random: &mut Random, from: &[T]) -> T {
    random.pick(from).expect("there is a choice").clone()
}

pub(super) struct Draw<'a> {
    pub(super) random: &'a mut Random,
    pub(super) keyring: &'a mut Keyring,
    /// All proposals that were written.
    pub(super) proposals: &'a mut Vec<ChangeProposal>,
    pub(super) theme: Theme,
    pub(super) cluster: ClusterId,
    // The state after the agreed history so far.
    pub(super) overview: Overview,
    pub(super) clients: &'a [ClientRecord],
    pub(super) policies: &'a [Protection],
}

impl Draw<'_> {
    pub(super) fn command(&mut self, sender: ClientId) -> Command {
        let earlier = self.earlier_proposal();
        match (self.random.below(40), earlier) {
            (0, _) if self.random.in_thousand(500) => {
                Command::RevokeSelf(name_of(&self.clients[sender.0 as usize]))
            }
            (0, _) => Command::RevokeSelf(self.any_name()),
            (1, _) => Command::Overview,
            (2, _) => Command::Policies,
            (3..=5, Some(proposal)) => Command::Show(proposal.id),
            (6..=19, Some(proposal)) => Command::Vote(self.votes_on(proposal)),
            _ => {
                let proposal = self.proposal();
                self.proposals.push(proposal.clone());
                Command::Vote(self.votes_on(proposal))
            }
        }
    }

    fn is_wrong(&mut self) -> bool {
        self.random.in_thousand(60)
    }

    /// Mostly one of the latest, which may still be open.
    fn earlier_proposal(&mut self) -> Option<ChangeProposal> {
        let recent = if self.random.in_thousand(800) { 4 } else { usize::MAX };
        self.random.pick(&self.proposals[self.proposals.len().saturating_sub(recent)..]).cloned()
    }

    /// Draws all votes, just enough, one too few, or any number.
    fn votes_on(&mut self, proposal: ChangeProposal) -> SignedProposal {
        let admins = proposal.admins.clone();
        let all = admins.keys.len();
        let needed = usize::from(admins.needed);
        let any = self.random.between(0, all as u64) as usize;
        let count =
            pick(self.random, &[all, all, needed, needed, needed.saturating_sub(1), 1, any]);
        let mut voters = BTreeSet::new();
        if !self.is_wrong() {
            voters.extend(admins.position(&proposal.id.proposer));
        }
        while voters.len() < count.min(all) {
            voters.insert(self.random.below(all as u64) as usize);
        }
        let withdrawals = pick(self.random, &[0, 0, 0, 0, 300]);
        let mut signed = SignedProposal::new(proposal);
        for voter in voters {
            let signer = self.keyring.get(&admins.keys[voter]).expect("actors have all keys");
            let withdraws = self.random.in_thousand(withdrawals);
            let verdict = if withdraws { AdminVerdict::Withdraw } else { AdminVerdict::Approve };
            signed.vote(verdict, &self.cluster, signer.as_ref());
        }
        signed
    }

    fn proposal(&mut self) -> ChangeProposal {
        let Overview { mut admins, mut basis, next_serials, time, .. } = self.overview.clone();
        let index = self.random.below(admins.names.len() as u64) as usize;
        let proposer = admins.names[index].clone();
        let mut serial = next_serials[index];
        if self.is_wrong() {
            serial = serial + pick(self.random, &[0, 16, 17, 1_001, 1_002]) - 1;
        }
        if self.is_wrong() {
            // The proposer lists other administrators, with whom it has enough votes.
            match self.random.below(2) {
                0 => admins.needed = 1,
                _ => admins.keys.0[0] = self.keyring.create().key(),
            }
        }
        if self.random.in_thousand(150) {
            basis = self.earlier_proposal().map_or(basis, |earlier| earlier.basis);
        } else if self.is_wrong() {
            basis.position += self.random.below(2);
            basis.chain.0[0] ^= self.random.below(2) as u8;
        }
        let lifetime = if self.is_wrong() { pick(self.random, &[0, 31 * DAY]) } else { 7 * DAY };
        let lifetime = if self.is_wrong() { self.random.below(1_000_000) } else { lifetime };
        let count = pick(self.random, &[1, 1, 1, 1, 2, 2, 4]);
        let changes = (0..count).map(|_| self.change(&proposer)).collect();
        let expires = Timestamp(time.0 + lifetime);
        ChangeProposal { id: ProposalId { proposer, serial }, expires, admins, basis, changes }
    }

    fn change(&mut self, proposer: &Name) -> Change {
        let from = self.overview.next_parameters;
        if from.protocol_version < version::LATEST && self.random.in_thousand(200) {
            let to = Parameters { protocol_version: version::LATEST, ..from };
            return Change::SetParameters { from, to };
        }
        let kinds = match self.theme {
            Theme::SharedRecords if self.policies.is_empty() => 1,
            Theme::SharedRecords => 21,
            Theme::Governance => 40,
        };
        let is_amendable = self.policies.iter().any(|set| set.policy.allows_amendments());
        if self.random.in_thousand(if is_amendable { 400 } else { 10 }) {
            return self.amend_keys();
        }
        match self.random.below(kinds) {
            0..=6 => self.set_policy(),
            7..=19 => Change::Client(self.change_client(proposer)),
            20..=21 => Change::RemoveAdmin(self.mostly(self.overview.admins.names.to_vec())),
            22..=25 => {
                let name =
                    if self.random.in_thousand(300) { proposer.clone() } else { self.new_name() };
                Change::SetAdmin(AdminRequest::new(name, self.new_key().as_ref()))
            }
            26..=27 => {
                let too_many = self.overview.admins.names.len() as u64 + 1;
                Change::SetNeeded(self.random.between(0, too_many) as u16)
            }
            28..=30 => self.add_party(),
            31..=34 => {
                let name = self.new_name();
                let identity = self.new_identity();
                let replica = ReplicaRef { id: self.new_replica_id(), name, identity };
                Change::Admit { replica, address: self.address(), replaces: self.replaced() }
            }
            35..=37 => Change::Remove(self.replica()),
            38 => Change::Move(self.replica(), self.address()),
            _ => self.set_parameters(),
        }
    }

    // Names and keys.

    /// Any name that is or was in use, or a new one.
    fn any_name(&mut self) -> Name {
        match self.random.below(8) {
            0..=1 => pick(self.random, &self.overview.admins.names),
            2..=3 => name_of(&pick(self.random, self.clients)),
            4 => self.replica().name,
            5 => Name::numbered("admin", self.random.below(4)),
            6 => Name::numbered("new", self.random.below(self.proposals.len() as u64)),
            _ => "nobody".parse().expect("a valid name"),
        }
    }

    fn mostly(&mut self, names: Vec<Name>) -> Name {
        if self.is_wrong() { self.any_name() } else { pick(self.random, &names) }
    }

    /// A name for something new. All changes of one proposal get the same.
    fn new_name(&mut self) -> Name {
        let unused = Name::numbered("new", self.proposals.len() as u64);
        if self.random.in_thousand(300) { self.any_name() } else { unused }
    }

    fn new_key(&mut self) -> Box<dyn Signer> {
        if self.is_wrong() { self.keyring.pick(self.random) } else { self.keyring.create() }
    }

    // Clients.

    fn change_client(&mut self, proposer: &Name) -> ClientChange {
        let proposer = Owner::Party(proposer.clone());
        let own = Vec::from_iter(self.clients.iter().filter(|client| client.owner == proposer));
        let own = self.random.pick(&own).copied().filter(|_| self.random.in_thousand(600));
        let client = own.cloned().unwrap_or_else(|| pick(self.random, self.clients));
        let name = self.mostly(vec![name_of(&client)]);
        // The proposer states the true owner, or claims to be it.
        let owner = pick(self.random, &[client.owner, proposer.clone()]);
        match self.random.below(10) {
            0..=1 => {
                let owner = if self.random.in_thousand(800) { proposer } else { owner };
                let name = self.new_name();
                ClientChange::Add { request: self.request(name, owner), rights: self.rights() }
            }
            2..=4 => {
                let overlap = Span::milliseconds(pick(self.random, &[0, 100, 600, 60_000]));
                ClientChange::Rotate { request: self.request(name, owner), overlap }
            }
            5..=8 => {
                let from = if self.is_wrong() { self.rights() } else { client.rights };
                ClientChange::SetRights { name, from, to: self.rights() }
            }
            _ => ClientChange::Revoke { name, owner },
        }
    }

    fn request(&mut self, name: Name, owner: Owner) -> Box<ClientRequest> {
        let signing = self.new_key();
        let other = self.new_key();
        let tls = if self.is_wrong() { &signing } else { &other };
        Box::new(ClientRequest::new(name, owner, &self.cluster, [signing.as_ref(), tls.as_ref()]))
    }

    fn rights(&mut self) -> Rights {
        let invalid_rate = self.is_wrong().then_some(0);
        Rights { max_rate: invalid_rate, ..rights(self.random, self.theme) }
    }

    // Policies.

    fn set_policy(&mut self) -> Change {
        let current = self.random.pick(self.policies).filter(|_| self.random.in_thousand(600));
        let prefix = match current {
            Some(current) => current.prefix.clone(),
            None if self.is_wrong() => {
                pick(self.random, &[vec![], vec![0xff], vec![b'p'; 257]]).into()
            }
            None if self.theme == Theme::SharedRecords => pick(self.random, &PREFIXES[..4]).into(),
            None => pick(self.random, &PREFIXES).into(),
        };
        let current = self.policies.iter().find(|current| current.prefix == prefix);
        let from = if self.is_wrong() {
            self.policy()
        } else {
            current.map(|current| current.policy.clone())
        };
        Change::SetPolicy { prefix, from, to: self.policy() }
    }

    /// The proposer guesses the keys' holders, so many of these proposals are blocked.
    fn amend_keys(&mut self) -> Change {
        let count = if self.is_wrong() { 0 } else { pick(self.random, &[1, 1, 2]) };
        let parties = self.overview.admins.names.to_vec();
        let amendment = |_| {
            let reassignment = self.random.in_thousand(500).then(|| Reassignment {
                party: self.mostly(parties.clone()),
                value: "amended".into(),
            });
            let holder = pick(self.random, self.clients).owner;
            Amendment { key: draw_key(self.random, SHARED_KEYS), holder, reassignment }
        };
        Change::AmendKeys((0..count).map(amendment).collect())
    }

    fn policy(&mut self) -> Option<Policy> {
        match self.random.below(12) {
            0 => return None,
            1 => return Some(Policy::WriteOnce),
            2..=3 => return Some(Policy::Owned),
            // A party can still propose a program, but that must have no effect (PO-7).
            4 => {
                let code = self.random.in_thousand(500).then(|| Digest::of(b"module"));
                return Some(Policy::Program { code });
            }
            _ => {}
        }
        let mut parties = self.overview.admins.names.to_vec();
        let named = pick(self.random, &[600, 1_000]);
        parties.retain(|_| self.random.in_thousand(named));
        parties.sort();
        if self.is_wrong() {
            parties.push(self.any_name());
        }
        let count = parties.len() as u64;
        let needed = if self.is_wrong() {
            pick(self.random, &[0, count + 1])
        } else {
            self.random.between(1, count)
        };
        Some(Policy::Consent { needed: needed as u16, parties: parties.into() })
    }

    // Replicas.

    /// A member, or a learner.
    fn replica(&mut self) -> ReplicaRef {
        let learner = self.random.pick(&self.overview.learners);
        let mut replica = match learner.filter(|_| self.random.in_thousand(500)) {
            Some(new) => ReplicaRef { id: new.id, name: new.name.clone(), identity: new.identity },
            None => {
                let member = pick(self.random, &self.overview.next).member;
                ReplicaRef { id: member.id, name: member.name, identity: member.identity }
            }
        };
        if self.is_wrong() {
            match self.random.below(3) {
                0 => replica.id.0 += 1,
                1 => replica.name = Name::numbered("other", 0_u64),
                _ => replica.identity = self.keyring.create().key(),
            }
        }
        replica
    }

    fn replaced(&mut self) -> Option<ReplicaRef> {
        self.random.in_thousand(500).then(|| self.replica())
    }

    fn new_replica_id(&mut self) -> ReplicaId {
        let free = FIRST_NEW_REPLICA + self.random.below(8) as u16;
        ReplicaId(if self.is_wrong() { pick(self.random, &[0, 3, 127, 128]) } else { free })
    }

    fn new_identity(&mut self) -> PublicKey {
        let wrong = [self.replica().identity, WEAK_KEY];
        if self.random.in_thousand(150) { pick(self.random, &wrong) } else { self.new_key().key() }
    }

    fn address(&mut self) -> Blob {
        let valid = pick(self.random, &["one:7100", "other:7100"]);
        if self.is_wrong() { "no-port".into() } else { valid.into() }
    }

    fn add_party(&mut self) -> Change {
        let keys = PartyKeys {
            voting: self.new_key().key(),
            replica_tls: self.new_key().key(),
            admin: self.new_key().key(),
            client_signing: self.new_key().key(),
            client_tls: self.new_key().key(),
        };
        let mut party =
            PartyRequest::unsigned(self.new_name(), self.address(), self.rights(), keys);
        let statement = party.statement();
        party.proofs = keys.map(|key| self.keyring.get(&key).expect("a new key").sign(&statement));
        let replica = self.new_replica_id();
        Change::AddParty { party: Box::new(party), replica, replaces: self.replaced() }
    }

    fn set_parameters(&mut self) -> Change {
        let current = self.overview.next_parameters;
        let more = Parameters { client_sessions: current.client_sessions + 1, ..current };
        let fewer = Parameters { client_sessions: current.client_sessions - 1, ..current };
        let invalid = Parameters { window: current.checkpoint_interval, ..current };
        let later = Parameters { added: [1; _], ..current };
        let oldest = Parameters { protocol_version: *version::SUPPORTED.start(), ..current };
        let from = if self.is_wrong() { more } else { current };
        Change::SetParameters {
            from,
            to: pick(self.random, &[current, more, fewer, invalid, later, oldest]),
        }
    }
}

fn name_of(client: &ClientRecord) -> Name {
    String::from_utf8_lossy(&client.name).parse().expect("clients have valid names")
}
