//! Computes the members and parameters of each epoch from the agreed history (EP-3 to EP-12).
//!
//! The model shares encodings with the replicas, but no rule.

mod changes;
mod governance;
mod staleness;

use super::clients::Clients;
use governance::Governance;
pub(super) use governance::Occasion;
use quorate_core::crypto::{PublicKey, SigningDomain};
use quorate_core::invariants::Scale;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, Epoch, ReplicaId, Seq, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_message::{
    Admins, CommandRefusal, Configuration, Genesis, Learner, Member, NextKey,
    NextMember as Summary, Parameters, ReplicaRef,
};
use quorate_state::{Denial, Owner};
use staleness::{ChangeLog, Event};
use std::collections::{BTreeMap, BTreeSet};

/// For so long, an epoch waits for the keys of all members, in microseconds. A quorum is enough
/// then.
const KEY_WAIT: u64 = 120_000_000;

/// The only invalid key in simulations. It has a small order, so anybody can sign with it.
pub const WEAK_KEY: PublicKey = PublicKey([0; 32]);

/// Computes `f` for a number of members.
pub(super) fn max_faulty(members: usize) -> usize {
    let mut faulty = 0;
    while 3 * (faulty + 1) < members {
        faulty += 1;
    }
    faulty
}

/// Computes the smallest quorum: any two share a correct replica.
pub(super) fn quorum(members: usize) -> usize {
    let is_enough = |quorum: &usize| 2 * quorum > members + max_faulty(members);
    (0..=members).find(is_enough).unwrap_or(members)
}

/// Computes the id for which the votes of an epoch are signed.
pub(super) fn id_of(configuration: &Configuration) -> SigningDomain {
    if configuration.epoch == Epoch::FIRST {
        return configuration.previous;
    }
    SigningDomain(Digest::of_parts(&[b"quorate1 epoch__", &wire::encode(configuration)]))
}

/// A member of the next epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
struct NextMember {
    name: Name,
    owner: Owner,
    identity: PublicKey,
    key: PublicKey,
    address: Blob,
    has_announced: bool,
    has_new_disk: bool,
    /// Agreed time at which a lost disk of the replica last ended an epoch, and the pause until the
    /// next one may.
    last_loss: Option<(u64, u64)>,
}

/// The next epoch, as agreed so far.
#[derive(Clone, Debug)]
struct Draft {
    members: BTreeMap<ReplicaId, NextMember>,
    learners: Vec<Learner>,
    /// The number of members in the genesis.
    first: usize,
    /// The replicas that left with the epoch before.
    left: Vec<ReplicaId>,
    /// The identity keys of all replicas that were ever members.
    identities: BTreeSet<PublicKey>,
    /// How many replicas were admitted and have not joined, also if that was cancelled.
    admissions: usize,
    parameters: Parameters,
}

type Planned = (Option<PublicKey>, bool, Option<Timestamp>);

/// The model of all epochs.
#[derive(Debug, Clone)]
pub struct Members {
    /// Configurations of the epochs that have begun.
    epochs: Vec<Configuration>,
    draft: Draft,
    genesis: Genesis,
    clients: Clients,
    governance: Governance,
    change_log: ChangeLog,
    /// Agreed time of the first change that ends the current epoch.
    changed_at: Option<u64>,
    /// Last number of the current epoch, once it is known.
    end: Option<u64>,
}

impl NextMember {
    fn new(Member { name, identity, key, address, .. }: Member, owner: Owner) -> NextMember {
        NextMember {
            name,
            owner,
            identity,
            key,
            address,
            has_announced: false,
            has_new_disk: false,
            last_loss: None,
        }
    }

    fn to_member(&self, id: ReplicaId) -> Member {
        let NextMember { name, identity, key, address, .. } = self.clone();
        Member { id, name, identity, key, address }
    }

    fn summary(&self, id: ReplicaId) -> Summary {
        Summary {
            member: self.to_member(id),
            owner: self.owner.clone(),
            has_announced: self.has_announced,
        }
    }
}

impl Draft {
    fn new(first: &Configuration, admins: &Admins) -> Draft {
        let members = first.members.iter().map(|member| {
            let is_owner = |party: &&Name| **party == member.name || admins.names.len() == 1;
            let owner =
                admins.names.iter().find(is_owner).cloned().map_or(Owner::Nobody, Owner::Party);
            (member.id, NextMember::new(member.clone(), owner))
        });
        Draft {
            members: members.collect(),
            learners: Vec::new(),
            first: first.members.len(),
            left: Vec::new(),
            admissions: 0,
            identities: first.members.iter().map(|member| member.identity).collect(),
            parameters: first.parameters,
        }
    }

    /// The members that are new, have lost their disk, or have moved.
    fn absent(&self, present: &Configuration) -> BTreeSet<ReplicaId> {
        let is_absent = |(id, next): &(&ReplicaId, &NextMember)| {
            let has_moved = |old: &Member| old.id == **id && old.address != next.address;
            next.has_new_disk || present.members.iter().any(has_moved)
        };
        self.members.iter().filter(is_absent).map(|(id, _)| *id).collect()
    }

    /// Checks the limits for the next epoch.
    fn check(&self, present: &Configuration) -> Result<(), CommandRefusal> {
        if !(4..=100).contains(&self.members.len()) {
            return Err(CommandRefusal::Size);
        }
        let too_many = |max: usize| {
            Err(CommandRefusal::TooManyChanges(u16::try_from(max).unwrap_or(u16::MAX)))
        };
        let leaving = present.members.iter().filter(|old| !self.members.contains_key(&old.id));
        if leaving.count() > max_faulty(present.members.len()) {
            return too_many(max_faulty(present.members.len()));
        }
        if self.absent(present).len() > max_faulty(self.members.len()) {
            return too_many(max_faulty(self.members.len()));
        }
        if self.parameters.client_sessions < present.parameters.client_sessions
            || self.parameters.protocol_version < present.parameters.protocol_version
        {
            return Err(CommandRefusal::Parameters);
        }
        self.check_parameters()
    }

    /// The simulator changes only these parameters.
    fn check_parameters(&self) -> Result<(), CommandRefusal> {
        let Parameters { checkpoint_interval, window, client_sessions, .. } = self.parameters;
        if checkpoint_interval == 0 || window < 2 * checkpoint_interval || client_sessions == 0 {
            return Err(CommandRefusal::Parameters);
        }
        Ok(())
    }

    /// Adds a learner that has copied the state, and removes the member that it replaces.
    fn join(&mut self, next: &NextKey) -> bool {
        let is_named = |learner: &Learner| {
            (learner.id, learner.identity, learner.identity)
                == (next.replica, next.identity, next.replaces)
        };
        let Some(index) = self.learners.iter().position(is_named) else { return false };
        let Learner { id, name, owner, identity, address, replaces } = self.learners.remove(index);
        if let Some(replaced) = replaces {
            self.members.remove(&replaced);
        }
        let member = Member { id, name, identity, key: next.key, address };
        let joined = NextMember {
            has_announced: true,
            has_new_disk: true,
            ..NextMember::new(member, owner)
        };
        self.members.insert(id, joined);
        self.identities.insert(identity);
        self.admissions -= 1;
        next.disk_was_lost
    }

    /// Finds a member, or a learner.
    fn find(&self, id: ReplicaId) -> Result<ReplicaRef, CommandRefusal> {
        let member = self.members.get(&id).map(|member| (&member.name, member.identity));
        let learner = self.learners.iter().find(|learner| learner.id == id);
        let found = member.or(learner.map(|learner| (&learner.name, learner.identity)));
        let (name, identity) = found.ok_or(CommandRefusal::NotAMember(id))?;
        Ok(ReplicaRef { id, name: name.clone(), identity })
    }

    fn remove(&mut self, id: ReplicaId, present: &Configuration) -> Result<(), CommandRefusal> {
        self.find(id)?;
        let is_present = present.members.iter().any(|member| member.id == id);
        if self.members.remove(&id).is_some() && !is_present {
            return Err(CommandRefusal::Joining(id));
        }
        self.learners.retain(|learner| learner.id != id);
        let replacing = self.learners.iter_mut().filter(|new| new.replaces == Some(id));
        for new in replacing {
            new.replaces = None;
        }
        Ok(())
    }

    fn cancel_admissions(&mut self, party: &Name) {
        self.learners.retain(|learner| learner.owner != Owner::Party(party.clone()));
    }

    fn move_member(&mut self, id: ReplicaId, address: &Blob) -> Result<(), CommandRefusal> {
        require_port(address)?;
        self.members.get_mut(&id).ok_or(CommandRefusal::NotAMember(id))?.address = address.clone();
        Ok(())
    }

    fn admit(&mut self, new: Learner, present: &Configuration) -> Result<(), CommandRefusal> {
        require_port(&new.address)?;
        let is_free = (self.first..128).contains(&usize::from(new.id.0))
            && !self.left.contains(&new.id)
            && self.find(new.id).is_err()
            && present.members.iter().all(|member| member.id != new.id);
        if !is_free {
            return Err(CommandRefusal::InUse(new.id));
        }
        let is_admitted = self.learners.iter().any(|learner| learner.identity == new.identity);
        if is_admitted || self.identities.contains(&new.identity) || new.identity == WEAK_KEY {
            return Err(CommandRefusal::BadKey(new.id));
        }
        if let Some(old) = new.replaces {
            if !self.members.contains_key(&old) {
                return Err(CommandRefusal::NotAMember(old));
            }
            if self.learners.iter().any(|other| other.replaces == Some(old)) {
                return Err(CommandRefusal::Replaced(old));
            }
        }
        self.require_unused(&new.name, new.replaces)?;
        if self.learners.len() >= self.members.len() {
            return Err(CommandRefusal::TooManyChanges(0));
        }
        self.learners.push(new);
        self.admissions += 1;
        if self.members.len() + self.learners.iter().filter(|new| new.replaces.is_none()).count()
            < 4
        {
            return Err(CommandRefusal::Size);
        }
        self.check_parameters()
    }

    /// Requires that no replica has this name, except the one that is replaced.
    fn require_unused(
        &self,
        name: &Name,
        replaced: Option<ReplicaId>,
    ) -> Result<(), CommandRefusal> {
        let members = self.members.iter().map(|(id, member)| (*id, &member.name));
        for (id, used) in members.chain(self.learners.iter().map(|other| (other.id, &other.name))) {
            if used == name && replaced != Some(id) {
                return Err(CommandRefusal::NameInUse(id));
            }
        }
        Ok(())
    }
}

/// Simulated addresses are wrong in no other way.
fn require_port(address: &Blob) -> Result<(), CommandRefusal> {
    if address.contains(&b':') { Ok(()) } else { Err(CommandRefusal::Address) }
}

impl Members {
    /// Starts with epoch 0.
    pub fn new(genesis: &Genesis) -> Members {
        let keys = genesis.identities.iter().zip(&genesis.replicas);
        let members = (0u16..).zip(keys).map(|(id, (identity, key))| Member {
            id: ReplicaId(id),
            name: genesis.replica_names[usize::from(id)].clone(),
            identity: *identity,
            key: *key,
            address: Blob::default(),
        });
        let first = Configuration {
            epoch: Epoch::FIRST,
            previous: genesis.cluster().domain(),
            start: Seq(0),
            members: members.collect(),
            primary: ReplicaId(0),
            parameters: genesis.parameters,
        };
        Members {
            draft: Draft::new(&first, &genesis.admins),
            epochs: vec![first],
            genesis: genesis.clone(),
            clients: Clients::new(genesis),
            governance: Governance::new(&genesis.admins),
            change_log: ChangeLog::new(genesis.cluster().0),
            changed_at: None,
            end: None,
        }
    }

    /// Returns a model of the same cluster in epoch 0.
    pub fn begun_anew(&self) -> Members {
        Members::new(&self.genesis)
    }

    /// Begins a batch. `chain` is the hash chain that includes it.
    pub fn begin_batch(&mut self, chain: Digest) {
        self.change_log.chain = chain;
    }

    /// For each member of the next epoch: its key, whether it has announced that, and when it may
    /// lose a disk again.
    pub fn planned(&self) -> Vec<(ReplicaId, Planned)> {
        let plan = |(id, next): (&ReplicaId, &NextMember)| {
            let loss = next.last_loss.filter(|_| !next.has_new_disk);
            let recovery = loss.map(|(at, pause)| Timestamp(at + pause));
            (*id, (Some(next.key), next.has_announced, recovery))
        };
        self.draft.members.iter().map(plan).collect()
    }

    /// The number of executed changes (GV-7).
    pub fn changes(&self) -> u64 {
        self.governance.executed
    }

    /// The largest sizes of all epochs, because a replica may still be in an earlier one.
    pub fn scale(&self) -> Scale {
        let largest = |of: fn(&Parameters) -> u64| {
            self.epochs.iter().map(|epoch| of(&epoch.parameters)).max().unwrap_or(0) as usize
        };
        Scale {
            replicas: self.draft.identities.len() + self.draft.admissions,
            clients: self.clients.records().len(),
            epochs: self.epochs.len(),
            window: largest(|parameters| parameters.window),
            checkpoints: largest(|parameters| parameters.window / parameters.checkpoint_interval)
                + 3,
            client_window: largest(|parameters| parameters.client_window),
            bundle_bytes: largest(|parameters| parameters.bundle_bytes),
        }
    }

    pub fn parties(&self) -> BTreeSet<String> {
        self.governance.admins.names.iter().map(ToString::to_string).collect()
    }

    pub fn has_admins(&self) -> bool {
        !self.genesis.admins.keys.is_empty()
    }

    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    pub fn clients_mut(&mut self) -> &mut Clients {
        &mut self.clients
    }

    /// Returns why a client may not execute an operation at this time.
    pub fn refuse(&mut self, client: ClientId, operation: &[u8], time: u64) -> Option<Denial> {
        let version = self.present().parameters.protocol_version;
        self.clients.refusal(client, operation, time, version)
    }

    /// The protocol version after a number. The last batch of an epoch switches it.
    pub fn version_after(&self, seq: u64) -> u16 {
        let epoch = self.epochs.iter().rfind(|epoch| epoch.start.0 <= seq);
        epoch.expect("the first epoch starts at 0").parameters.protocol_version
    }

    /// Returns the configuration of the current epoch.
    pub fn present(&self) -> &Configuration {
        &self.epochs[self.epochs.len() - 1]
    }

    /// Returns the configuration of an epoch, if it has begun.
    pub fn epoch(&self, epoch: Epoch) -> Option<&Configuration> {
        usize::try_from(epoch.0).ok().and_then(|index| self.epochs.get(index))
    }

    /// Returns the last number of the current epoch, if it is known.
    pub fn end(&self) -> Option<u64> {
        self.end
    }

    /// Returns the current epoch and the members without a key for the next, if its end waits for
    /// them.
    pub fn missing_keys(&self) -> Option<(Epoch, Vec<ReplicaId>)> {
        self.changed_at.filter(|_| self.end.is_none())?;
        let missing = self.draft.members.iter().filter(|(_, member)| !member.has_announced);
        Some((self.present().epoch, missing.map(|(id, _)| *id).collect()))
    }

    /// Executes the announcement of a voting key, if it has an effect (EP-3, EP-5, EP-6).
    pub fn announce(&mut self, next: &NextKey, time: u64) {
        let present = &self.epochs[self.epochs.len() - 1];
        let max = max_faulty(self.draft.members.len());
        let absent = self.draft.absent(present);
        let Some(member) = self.draft.members.get_mut(&next.replica) else {
            let mut draft = self.draft.clone();
            if draft.join(next) && draft.check(present).is_ok() {
                self.draft = draft;
                self.change_log.push(Event::Joined);
                self.changed_at.get_or_insert(time);
            }
            return;
        };
        if (member.key, member.identity) != (next.replaces, next.identity) {
            return;
        }
        let is_rested = member.last_loss.is_none_or(|(at, pause)| time - at >= pause);
        let is_accepted = if next.disk_was_lost {
            member.has_new_disk
                || (is_rested && (absent.len() < max || absent.contains(&next.replica)))
        } else {
            !member.has_announced
        };
        if !is_accepted {
            return;
        }
        member.key = next.key;
        member.has_announced = true;
        if next.disk_was_lost && !member.has_new_disk {
            const DAY: u64 = 86_400 * 1_000_000;
            let recent = member.last_loss.filter(|(at, _)| time - at < 30 * DAY);
            let doubled = recent.map_or(0, |(_, pause)| (2 * pause).min(7 * DAY));
            let pause = doubled.max(self.draft.parameters.recovery_spacing.0);
            member.has_new_disk = true;
            member.last_loss = Some((time, pause));
            self.changed_at.get_or_insert(time);
        }
    }

    /// Ends the batch `at`. It may determine the end of the epoch (EP-16), or be that end (EP-7).
    pub fn end_batch(&mut self, at: u64, time: u64) {
        let present = self.present();
        let start = present.start.0;
        let interval = present.parameters.checkpoint_interval;
        let window = present.parameters.window;
        if let Some(changed_at) = self.changed_at.filter(|_| self.end.is_none()) {
            let announced =
                self.draft.members.values().filter(|member| member.has_announced).count();
            let all = self.draft.members.len();
            let is_quorum = announced >= (all + (all - 1) / 3 + 1).div_ceil(2);
            let wait = KEY_WAIT + 2 * present.parameters.time_tolerance.0;
            if announced == all || (is_quorum && time >= changed_at + wait) {
                let intervals = (at + window - start).div_ceil(interval);
                self.end = Some(start + intervals * interval);
            }
        }
        if self.end == Some(at) {
            self.begin_epoch(at);
        }
    }

    fn begin_epoch(&mut self, start: u64) {
        let members = self.draft.members.iter().map(|(id, member)| member.to_member(*id));
        let present = self.present();
        let epoch = present.epoch.0 + 1;
        // The next primary in turn that has the state and did not move.
        let ids: Vec<ReplicaId> = self.draft.members.keys().copied().collect();
        let turns = (0..ids.len()).map(|turn| ids[(epoch as usize + turn) % ids.len()]);
        let absent = self.draft.absent(present);
        let has_stayed = |id: &ReplicaId| !absent.contains(id);
        let next = Configuration {
            epoch: Epoch(epoch),
            primary: turns.into_iter().find(has_stayed).expect("a quorum has the state"),
            previous: id_of(present),
            start: Seq(start),
            members: members.collect(),
            parameters: self.draft.parameters,
        };
        let left = present.members.iter().map(|member| member.id);
        self.draft.left = left.filter(|id| !self.draft.members.contains_key(id)).collect();
        self.epochs.push(next);
        self.changed_at = None;
        self.end = None;
        for member in self.draft.members.values_mut() {
            member.has_announced = false;
            member.has_new_disk = false;
        }
    }
}
