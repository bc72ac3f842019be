//! Computes the members and parameters of each epoch from the agreed history (EP-3 to EP-12).
//!
//! The model shares encodings with the replicas, but no rule.

mod governance;
mod history;

use super::clients::Clients;
use governance::Governance;
use history::{Event, History};
use quorate_core::crypto::{PublicKey, SigningDomain};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, Epoch, ReplicaId, Seq};
use quorate_core::wire::{self, Blob};
use quorate_message::{
    Change, CommandRefusal, Configuration, Genesis, Learner, Member, NextKey,
    NextMember as Summary, Parameters,
};
use quorate_state::{Denial, Owner};
use std::collections::BTreeMap;

/// For so long, an epoch waits for the keys of all members, in microseconds. A quorum is enough then.
const KEY_WAIT: u64 = 120_000_000;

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
    parameters: Parameters,
}

/// The model of all epochs.
#[derive(Debug)]
pub struct Members {
    /// Configurations of the epochs that have begun.
    epochs: Vec<Configuration>,
    draft: Draft,
    genesis: Genesis,
    clients: Clients,
    governance: Governance,
    history: History,
    /// Agreed time of the first change that ends the current epoch.
    changed_at: Option<u64>,
    /// Last number of the current epoch, once it is known.
    end: Option<u64>,
}

impl NextMember {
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
    fn new(first: &Configuration) -> Draft {
        let members = first.members.iter().map(|member| {
            let Member { id, name, identity, key, address } = member.clone();
            let (has_announced, has_new_disk, last_loss) = (false, false, None);
            // No simulated replica has the name of a party, and there is never a single administrator.
            let owner = Owner::Nobody;
            (
                id,
                NextMember {
                    name,
                    owner,
                    identity,
                    key,
                    address,
                    has_announced,
                    has_new_disk,
                    last_loss,
                },
            )
        });
        Draft {
            members: members.collect(),
            learners: Vec::new(),
            first: first.members.len(),
            left: Vec::new(),
            parameters: first.parameters,
        }
    }

    fn new_disks(&self) -> usize {
        self.members.values().filter(|member| member.has_new_disk).count()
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
        let has_moved = |old: &&Member| {
            self.members
                .get(&old.id)
                .is_some_and(|new| !new.has_new_disk && new.address != old.address)
        };
        let moved = present.members.iter().filter(has_moved).count();
        if self.new_disks() + moved > max_faulty(self.members.len()) {
            return too_many(max_faulty(self.members.len()));
        }
        // The simulator changes only these two parameters.
        let Parameters { checkpoint_interval, window, .. } = self.parameters;
        if checkpoint_interval == 0 || window < 2 * checkpoint_interval {
            return Err(CommandRefusal::Parameters);
        }
        Ok(())
    }

    /// Adds an admitted replica that has copied the state, and removes the member that it replaces.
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
        let (has_announced, has_new_disk, last_loss) = (true, true, None);
        let key = next.key;
        let joined = NextMember {
            name,
            owner,
            identity,
            key,
            address,
            has_announced,
            has_new_disk,
            last_loss,
        };
        self.members.insert(id, joined);
        next.disk_was_lost
    }

    fn change(
        &mut self,
        change: &Change,
        by: &Owner,
        present: &Configuration,
    ) -> Result<(), CommandRefusal> {
        match change {
            Change::Admit { replica, address, replaces } => {
                let replaces = replaces.as_ref().map(|old| old.id);
                if let Some(old) = replaces.filter(|old| !self.members.contains_key(old)) {
                    return Err(CommandRefusal::NotAMember(old));
                }
                let (name, identity, address) =
                    (replica.name.clone(), replica.identity, address.clone());
                return self.admit(
                    &Learner {
                        id: replica.id,
                        name,
                        owner: by.clone(),
                        identity,
                        address,
                        replaces,
                    },
                    present,
                );
            }
            Change::Remove(replica) => {
                let id = &replica.id;
                let is_present = present.members.iter().any(|member| member.id == *id);
                if self.members.contains_key(id) && !is_present {
                    return Err(CommandRefusal::Joining(*id));
                }
                let was_member = self.members.remove(id).is_some();
                let learners = self.learners.len();
                self.learners.retain(|learner| learner.id != *id);
                let replacing = self.learners.iter_mut().filter(|new| new.replaces == Some(*id));
                replacing.for_each(|new| new.replaces = None);
                if !was_member && learners == self.learners.len() {
                    return Err(CommandRefusal::NotAMember(*id));
                }
            }
            Change::SetParameters { to, .. } => self.parameters = *to,
            other => unreachable!("no simulated operator proposes {other:?}"),
        }
        Ok(())
    }

    fn admit(&mut self, new: &Learner, present: &Configuration) -> Result<(), CommandRefusal> {
        let present = present.members.iter().map(|member| (member.id, member.identity));
        let next = self.members.iter().map(|(id, member)| (*id, member.identity));
        let learners = self.learners.iter().map(|learner| (learner.id, learner.identity));
        let known: Vec<_> = present.chain(next).chain(learners).collect();
        let is_free =
            (self.first..128).contains(&usize::from(new.id.0)) && !self.left.contains(&new.id);
        if !is_free || known.iter().any(|(id, _)| *id == new.id) {
            return Err(CommandRefusal::InUse(new.id));
        }
        if known.iter().any(|(_, key)| *key == new.identity) {
            return Err(CommandRefusal::BadKey(new.id));
        }
        let is_replaced =
            |old: &ReplicaId| self.learners.iter().any(|other| other.replaces == Some(*old));
        if let Some(replaced) = new.replaces.filter(is_replaced) {
            return Err(CommandRefusal::Replaced(replaced));
        }
        let members = self.members.iter().map(|(id, member)| (*id, &member.name));
        for (id, name) in members.chain(self.learners.iter().map(|other| (other.id, &other.name))) {
            if *name == new.name && new.replaces != Some(id) {
                return Err(CommandRefusal::NameInUse(id));
            }
        }
        if self.learners.len() >= self.members.len() {
            return Err(CommandRefusal::TooManyChanges(0));
        }
        self.learners.push(new.clone());
        Ok(())
    }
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
            draft: Draft::new(&first),
            epochs: vec![first],
            genesis: genesis.clone(),
            clients: Clients::new(genesis),
            governance: Governance::new(&genesis.admins),
            history: History::new(genesis.cluster().0),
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
        self.history.chain = chain;
    }

    pub fn has_admins(&self) -> bool {
        !self.genesis.admins.keys.is_empty()
    }

    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Returns why a client may not execute an operation at this time.
    pub fn refuse(&mut self, client: ClientId, operation: &[u8], time: u64) -> Option<Denial> {
        self.clients.refusal(client, operation, time)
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

    /// Returns the current epoch and the members without a key for the next, if its end waits for them.
    pub fn missing_keys(&self) -> Option<(Epoch, Vec<ReplicaId>)> {
        self.changed_at.filter(|_| self.end.is_none())?;
        let missing = self.draft.members.iter().filter(|(_, member)| !member.has_announced);
        Some((self.present().epoch, missing.map(|(id, _)| *id).collect()))
    }

    /// Executes the announcement of a voting key, if it has an effect (EP-3, EP-5, EP-6).
    pub fn announce(&mut self, next: &NextKey, time: u64) {
        let present = &self.epochs[self.epochs.len() - 1];
        let max = max_faulty(self.draft.members.len());
        let new_disks = self.draft.new_disks();
        let Some(member) = self.draft.members.get_mut(&next.replica) else {
            let mut draft = self.draft.clone();
            if draft.join(next) && draft.check(present).is_ok() {
                self.draft = draft;
                self.history.push(Event::Joined);
                self.changed_at.get_or_insert(time);
            }
            return;
        };
        if (member.key, member.identity) != (next.replaces, next.identity) {
            return;
        }
        let is_rested = member.last_loss.is_none_or(|(at, pause)| time - at >= pause);
        let is_accepted = if next.disk_was_lost {
            member.has_new_disk || is_rested && new_disks < max
        } else {
            !member.has_announced
        };
        if !is_accepted {
            return;
        }
        (member.key, member.has_announced) = (next.key, true);
        if next.disk_was_lost && !member.has_new_disk {
            let doubled = member.last_loss.map_or(0, |(_, pause)| 2 * pause);
            let pause = doubled.max(self.draft.parameters.recovery_spacing.0);
            (member.has_new_disk, member.last_loss) = (true, Some((time, pause)));
            self.changed_at.get_or_insert(time);
        }
    }

    /// Ends the batch `at`. It may determine the end of the epoch (EP-16), or be that end (EP-7).
    pub fn end_batch(&mut self, at: u64, time: u64) {
        let present = self.present();
        let (start, interval) = (present.start.0, present.parameters.checkpoint_interval);
        let window = present.parameters.window;
        if let Some(changed_at) = self.changed_at.filter(|_| self.end.is_none()) {
            let members = self.draft.members.values();
            let announced = members.filter(|member| member.has_announced).count();
            let all = self.draft.members.len();
            let is_quorum = announced >= (all + (all - 1) / 3 + 1).div_ceil(2);
            let wait = KEY_WAIT + 2 * present.parameters.time_tolerance.0;
            if announced == all || is_quorum && time >= changed_at + wait {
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
        let has_stayed = |id: &ReplicaId| {
            let next = &self.draft.members[id];
            let moved = |old: &Member| old.id == *id && old.address != next.address;
            !next.has_new_disk && !present.members.iter().any(moved)
        };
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
        (self.changed_at, self.end) = (None, None);
        for member in self.draft.members.values_mut() {
            (member.has_announced, member.has_new_disk) = (false, false);
        }
    }
}
