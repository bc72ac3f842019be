//! Changes the members and parameters of the running cluster (EP-10).
//!
//! A correct client submits the commands of the administrator. An admitted replica starts with an
//! empty disk. A removed one stops when the others do not need it any more.

use super::replicas::{Membership, Node};
use super::{Host, Purpose, Task, World};
use crate::plan::{ClientAttack, ClientEdit, MemberChange, Plan};
use quorate_core::model::public_keys;
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, Digest, Epoch, ReplicaId, Span};
use quorate_core::wire::{self, Blob, List};
use quorate_message::{
    Admins, Change, Command, CommandRefusal, CommandResult, Learner, Parameters, SignedCommand,
};
use quorate_state::{ClientChange, ClientKeys, ClientRecord, KeyRange, Right, Rights};
use std::collections::BTreeSet;

/// Indexes of the keys of possible administrators. Three are listed, and at least two must sign.
pub(super) const ADMIN_KEYS: [usize; 4] = [60, 61, 62, 63];

/// Commands without effect that test the administrators' authority after each executed one.
const PROBES: usize = 2;

/// Index of the first permanent key of an admitted replica. Lower ones belong to the genesis.
const FIRST_NEW_KEY: usize = 32;

/// Index of the first key of a client that is added, or gets new keys.
const FIRST_CLIENT_KEY: usize = 64;

/// Time after which a command is submitted again.
const TRY_AGAIN: Span = Span::milliseconds(100);

/// Progress of a planned change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Progress {
    /// The command is not executed yet.
    Open,
    /// The command was executed in this epoch, and takes effect in the next one.
    Executed(Epoch),
    /// The change has taken effect, or has become impossible.
    Done,
}

/// A planned change and its state.
pub(super) struct PlannedChange {
    change: MemberChange,
    progress: Progress,
    /// The digest of the last executed command, once the client knows it.
    after: Option<Digest>,
    /// The replica that the change admits.
    admitted: Option<ReplicaId>,
}

impl PlannedChange {
    pub(super) fn new(change: MemberChange) -> PlannedChange {
        PlannedChange { change, progress: Progress::Open, after: None, admitted: None }
    }
}

/// Returns the administrators in the genesis; none if nothing changes.
pub(super) fn admins(plan: &Plan) -> Admins {
    if plan.changes.is_empty() {
        return Admins::default();
    }
    admins_without(3, 2)
}

fn admins_without(without: u8, needed: u8) -> Admins {
    let listed = ADMIN_KEYS.into_iter().filter(|key| *key != ADMIN_KEYS[usize::from(without % 4)]);
    Admins::numbered(listed.map(|key| public_keys(key + 1)[key]).collect(), needed.into())
}

/// Draws rights to a few keys.
pub(super) fn draw_rights(random: &mut Random, may_manage: bool) -> Rights {
    let may_write = random.in_thousand(800);
    let right = |prefix, read, write| Right {
        keys: KeyRange::prefix(prefix),
        read,
        write: write && may_write,
    };
    let mut keys = vec![
        right(b"h/a", true, random.in_thousand(500)),
        right(b"h/b", true, true),
        right(b"h/c", false, true),
    ];
    keys.extend(random.in_thousand(150).then(|| right(b"", true, false)));
    let is_manager = may_manage && random.in_thousand(400);
    Rights { keys: keys.into(), is_manager, ..Rights::default() }
}

impl World {
    /// Signs a command with the keys that have these indexes.
    pub(super) fn sign_command(&self, command: Command, keys: &[usize]) -> SignedCommand {
        let signers = keys.iter().map(|key| self.plan.signatures.signer(*key));
        let mut signatures: Vec<_> = signers
            .map(|signer| (signer.key(), command.sign(&self.genesis.cluster(), signer.as_ref())))
            .collect();
        signatures.sort_by_key(|(key, _)| *key);
        SignedCommand { command, signatures: signatures.into() }
    }

    /// Draws a command that any of the possible administrators have signed, listed or not.
    ///
    /// It names a wrong previous command. So its refusal tells whether the signatures were enough, and
    /// only a manager's change of this client's rights has an effect.
    pub(super) fn draw_probe(&mut self, client: Option<ClientId>) -> SignedCommand {
        let random = &mut self.links.random;
        let signs = if client.is_some() && random.in_thousand(600) { 0 } else { 650 };
        let keys: Vec<usize> =
            ADMIN_KEYS.into_iter().filter(|_| random.in_thousand(signs)).collect();
        let own = client.map(|id| ClientChange::SetRights(id, draw_rights(random, true)));
        let mut changes = Vec::from_iter(own.map(Change::Client));
        if changes.is_empty() || random.in_thousand(400) {
            let [without, .., needed] = random.any().to_le_bytes();
            changes.push(Change::SetAdmins(admins_without(without, 2 + needed % 2)));
        }
        self.sign_command(Command { after: Digest([1; 32]), changes: changes.into() }, &keys)
    }

    /// Returns the index of a replica's permanent key.
    pub(super) fn identity_index(&self, id: ReplicaId) -> usize {
        let is_new = id.0 >= self.plan.replicas;
        usize::from(id.0) + if is_new { FIRST_NEW_KEY } else { 0 }
    }

    /// Whether all planned changes have taken effect.
    pub(super) fn has_changed_members(&self) -> bool {
        self.changes.iter().all(|planned| planned.progress == Progress::Done)
    }

    /// Submits the command of a planned change. The client first asks for the last command.
    pub(super) fn change_members(&mut self, index: usize) {
        let PlannedChange { change, progress, after, .. } = self.changes[index];
        if progress != Progress::Open {
            return;
        }
        // A member may leave only after earlier replicas have joined: `f` must not decrease.
        let is_early = self.changes[..index].iter().any(|other| other.progress != Progress::Done);
        if is_early && matches!(change, MemberChange::Remove(_)) {
            return self.retry_change(index);
        }
        let signed = match after {
            None => {
                let command = Command { after: Digest::default(), changes: List::default() };
                SignedCommand { command, signatures: List::default() }
            }
            Some(after) => {
                self.log(|| format!("** the administrator commands {change:?}"));
                let changes = vec![self.describe_change(index)].into();
                self.sign_command(Command { after, changes }, &ADMIN_KEYS)
            }
        };
        let client = index % self.clients.len();
        if !self.submit_extra(client, Purpose::Command(index), vec![signed.to_operation()]) {
            self.retry_change(index);
        }
    }

    /// Submits the command of a change again later.
    pub(super) fn retry_change(&mut self, index: usize) {
        self.changes[index].after = None;
        self.schedule_after(TRY_AGAIN, Task::ChangeMembers { change: index });
    }

    fn describe_change(&mut self, index: usize) -> Change {
        match self.changes[index].change {
            MemberChange::SetWindow { checkpoint_interval, window } => {
                let parameters = self.plan.parameters;
                Change::SetParameters(Parameters { checkpoint_interval, window, ..parameters })
            }
            MemberChange::SetAdmins { without, needed } => {
                Change::SetAdmins(admins_without(without, needed))
            }
            MemberChange::Remove(id) => Change::Remove(id),
            MemberChange::Client(edit, hostile) => {
                Change::Client(self.describe_edit(index, edit, hostile))
            }
            MemberChange::Admit(replaces) => {
                let id = match self.changes[index].admitted {
                    Some(id) => id,
                    None => self.add_replica(index),
                };
                let identity = self.plan.signatures.identity(self.identity_index(id)).0;
                let address = Blob::from(format!("replica{}:7100", id.0).as_str());
                let name = Name::numbered("replica", id.0);
                Change::Admit(Learner { id, name, identity, address, replaces })
            }
        }
    }

    fn describe_edit(&mut self, index: usize, edit: ClientEdit, hostile: usize) -> ClientChange {
        let id = ClientId(u32::try_from(self.index_of_hostile(hostile)).unwrap_or(0));
        let keys = FIRST_CLIENT_KEY + 2 * index;
        let [signing, tls] = [keys, keys + 1].map(|key| public_keys(key + 1)[key]);
        match edit {
            ClientEdit::Add => {
                let keys = vec![ClientKeys { signing, tls, until: None }].into();
                let name = Blob::from(format!("new-{index}").as_str());
                ClientChange::Add(ClientRecord { name, keys, ..ClientRecord::default() })
            }
            ClientEdit::Revoke => ClientChange::Revoke(id),
            ClientEdit::ReplaceKeys => {
                ClientChange::ReplaceKeys(id, signing, tls, Span::milliseconds(300))
            }
            ClientEdit::Restrict => {
                // Other hostile managers would revoke correct clients.
                let may_manage = self.plan.hostile[hostile] == ClientAttack::ProbesRights;
                ClientChange::SetRights(id, draw_rights(&mut self.links.random, may_manage))
            }
            ClientEdit::Slow => {
                let max_rate = Some(2);
                ClientChange::SetRights(id, Rights { max_rate, ..Rights::default() })
            }
        }
    }

    /// Adds the host of a new replica. Its id is the index of the host.
    fn add_replica(&mut self, index: usize) -> ReplicaId {
        let id = ReplicaId(u16::try_from(self.nodes.len()).unwrap_or(u16::MAX));
        let random = self.links.random.fork();
        let mut node = Node::joining(id, random);
        if self.healed.is_some() {
            // The wall clocks may have skipped a wait.
            node.clock = self.nodes[0].clock;
        }
        self.nodes.push(node);
        self.changes[index].admitted = Some(id);
        let identity = self.plan.signatures.identity(self.identity_index(id)).0;
        self.checker.add_replica(id, identity);
        id
    }

    /// Handles the result of a command; none if it was not executed.
    pub(super) fn finish_command(&mut self, index: usize, result: Option<Blob>) {
        let Some(result) = result else { return self.retry_change(index) };
        let decoded = wire::decode::<CommandResult>(&result, wire::MAX_BYTES);
        let PlannedChange { change, after, admitted, .. } = self.changes[index];
        let overview = match decoded {
            Ok(Ok(overview)) if after.is_none() => {
                self.changes[index].after = Some(overview.last_command);
                return self.change_members(index);
            }
            Ok(Ok(overview)) => Some(overview),
            Ok(Err(
                CommandRefusal::Outdated
                // Until the epoch ends, too few may be administrators of both epochs.
                | CommandRefusal::Signatures { .. }
                | CommandRefusal::Joining(_)
                | CommandRefusal::TooManyChanges(_),
            )) => {
                self.coverage.count("command refused for now");
                return self.retry_change(index);
            }
            // An earlier attempt was executed, and the client did not learn its result.
            Ok(Err(
                CommandRefusal::InUse(_)
                | CommandRefusal::NotAMember(_)
                | CommandRefusal::Client(_)
                | CommandRefusal::Replaced(_),
            )) => None,
            other => {
                let problem = format!("the command {change:?} has the result {other:?}");
                return self.checker.fail_client(problem);
            }
        };
        self.coverage.count(&format!("command {}", change.name()));
        for _ in 0..PROBES {
            let probe = self.draw_probe(None).to_operation();
            self.submit_extra(index % self.clients.len(), Purpose::Check, vec![probe]);
        }
        let is_immediate = matches!(change, MemberChange::Client(..));
        if let MemberChange::Client(edit, hostile) = change {
            self.coverage.count_once("run a changed client");
            self.follow_edit(hostile, edit, FIRST_CLIENT_KEY + 2 * index);
        }
        let ending = overview.filter(|overview| overview.is_ending && !is_immediate);
        let ending = ending.map(|overview| overview.configuration.epoch);
        self.changes[index].progress = match (admitted, ending) {
            // The change takes effect when the replica has joined.
            (Some(_), _) => Progress::Executed(Epoch(u64::MAX)),
            (None, Some(epoch)) => Progress::Executed(epoch),
            (None, None) => Progress::Done,
        };
        if let Some(host) = admitted.map(|id| usize::from(id.0))
            && !self.is_running(host)
        {
            self.start(host, false);
        }
        self.update_changes();
    }

    /// Finishes the changes that have taken effect.
    fn update_changes(&mut self) {
        for planned in &mut self.changes {
            let Progress::Executed(epoch) = planned.progress else { continue };
            let has_joined = planned
                .admitted
                .is_some_and(|id| self.nodes[usize::from(id.0)].membership != Membership::Joining);
            if has_joined || epoch < self.latest_epoch {
                planned.progress = Progress::Done;
            }
        }
    }

    /// Connects a replica to the members that it knows, and records who is a member.
    pub(super) fn follow_members(&mut self, host: Host) {
        let node = &mut self.nodes[host];
        let Some(replica) = node.replica.as_ref().filter(|_| !self.changes.is_empty()) else {
            return;
        };
        let epoch = replica.epoch();
        let latest = (epoch.number(), replica.agreed().next_epoch.last_command());
        if node.followed != Some(latest) {
            node.followed = Some(latest);
            node.contacts = replica.contacts().map(|contact| contact.id).collect();
            node.contacts.extend(&self.in_files);
            node.departed = replica.departed().collect();
        }
        if epoch.number() <= self.latest_epoch {
            return;
        }
        self.latest_epoch = epoch.number();
        let members: BTreeSet<ReplicaId> = epoch.committee().replicas().collect();
        // Operators add new members to all cluster files.
        self.in_files = members.clone();
        for node in &mut self.nodes {
            node.contacts.extend(&members);
            node.membership = match node.membership {
                Membership::Joining | Membership::Member if members.contains(&node.id) => {
                    Membership::Member
                }
                Membership::Member => Membership::Left,
                other => other,
            };
        }
        self.update_changes();
    }

    /// Stops a removed replica that the others do not need any more.
    pub(super) fn stop_if_removed(&mut self, host: Host) {
        let node = &self.nodes[host];
        let is_removed = node.replica.as_ref().is_some_and(|replica| replica.is_removed());
        if is_removed && node.byzantine.is_none() {
            self.coverage.count("event removed");
            self.checker.check_removal(self.nodes[host].id);
            self.kill(host, "removed from the cluster");
            self.nodes[host].membership = Membership::Stopped;
        }
    }

    /// Returns the host that a fault hits: the new replica if one replaces the named replica.
    pub(super) fn successor_of(&self, host: Host) -> Host {
        let replaced = MemberChange::Admit(Some(self.nodes[host].id));
        let planned = self.changes.iter().find(|planned| planned.change == replaced);
        let admitted = planned.and_then(|planned| planned.admitted);
        admitted.map_or(host, |id| usize::from(id.0))
    }

    /// Whether a replica may still join.
    pub(super) fn is_joining(&self, host: Host) -> bool {
        self.nodes[host].membership == Membership::Joining
    }

    /// Returns the replicas to which a replica sends messages for everyone.
    pub(super) fn recipients_of(&self, host: Host) -> Vec<ReplicaId> {
        let own = self.nodes[host].id;
        if self.changes.is_empty() {
            return self.replicas().filter(|id| *id != own).collect();
        }
        self.nodes[host]
            .contacts
            .difference(&self.nodes[host].departed)
            .copied()
            .filter(|id| *id != own)
            .collect()
    }

    /// Whether two replicas accept connections from each other.
    pub(super) fn are_connected(&self, host: Host, to: ReplicaId) -> bool {
        let (node, other) = (&self.nodes[host], self.nodes.get(usize::from(to.0)));
        self.changes.is_empty()
            || node.contacts.contains(&to)
                && other.is_some_and(|other| other.contacts.contains(&node.id))
    }
}
