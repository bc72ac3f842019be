//! Changes the members and parameters of the running cluster (EP-10).
//!
//! A correct client carries the votes: first that of the proposer, then all others. An admitted
//! replica starts with an empty disk. A removed one stops when the others do not need it any more.

use super::replicas::{Membership, Node};
use super::{Host, Purpose, Task, World};
use crate::plan::{ClientEdit, MemberChange, Plan};
use quorate_core::model::public_keys;
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, Epoch, ReplicaId, Span, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_message::{
    AdminRequest, AdminVerdict, Admins, Change, ChangeProposal, ClientChange, ClientRequest,
    Command, CommandRefusal, CommandResult, Overview, Parameters, ProposalId, ProposalStatus,
    ReplicaRef, Response, SignedProposal, version,
};
use quorate_state::{KeyRange, Owner, Right, Rights};
use std::collections::BTreeSet;

/// Indexes of the keys of possible administrators. Three are listed, and at least two must approve.
/// The first one owns most clients and all new replicas, and stays. Hostile clients have the key of
/// the second one.
const ADMIN_KEYS: [usize; 4] = [60, 61, 62, 63];

/// Votes for earlier proposals that are sent after each executed one. They must have no effect.
const PROBES: usize = 2;

/// Index of the first identity key of a learner. Lower ones belong to the genesis.
const FIRST_NEW_KEY: usize = 32;

/// Index of the first key of a client that is added, or gets new keys.
const FIRST_CLIENT_KEY: usize = 64;

/// Index of the first key that the faulty administrator tries to install.
const FIRST_HOSTILE_KEY: usize = 112;

/// How long a proposal stays open.
const LIFETIME: Span = Span::seconds(7 * 86_400);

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
    /// The proposal, once the client knows the administrators.
    proposal: Option<ChangeProposal>,
    /// A copy of the proposal with the next serial number. It gets its other approvals only when
    /// the proposal was executed, and must be stale then, whatever the state looks like (GV-8).
    leftover: Option<ChangeProposal>,
    /// Whether the proposer's vote has opened it.
    is_opened: bool,
    /// Whether it was executed. The client then asks whether the epoch ends.
    is_executed: bool,
    /// The replica that the change admits.
    admitted: Option<ReplicaId>,
}

impl PlannedChange {
    pub(super) fn new(change: MemberChange) -> PlannedChange {
        PlannedChange {
            change,
            progress: Progress::Open,
            proposal: None,
            leftover: None,
            is_opened: false,
            is_executed: false,
            admitted: None,
        }
    }
}

/// Returns the administrators in the genesis; none if nothing changes.
pub(super) fn admins(plan: &Plan) -> Admins {
    if plan.changes.is_empty() {
        return Admins::default();
    }
    first_admins()
}

fn first_admins() -> Admins {
    Admins::numbered(ADMIN_KEYS[..3].iter().map(|key| public_keys(key + 1)[*key]).collect(), 2)
}

fn first_client(id: ClientId) -> Name {
    Name::numbered("client", id.0)
}

fn owner_of_clients() -> Owner {
    Owner::Party(Name::numbered("admin", 0_u64))
}

/// Draws rights to a few keys.
pub(super) fn draw_rights(random: &mut Random) -> Rights {
    let may_write = random.in_thousand(800);
    let right = |prefix: &[u8], read, write| Right {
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
    Rights { keys: keys.into(), ..Rights::default() }
}

fn proposer_key(proposal: &ChangeProposal) -> usize {
    let key =
        proposal.admins.position(&proposal.id.proposer).map(|index| proposal.admins.keys[index]);
    let found = ADMIN_KEYS.into_iter().find(|index| Some(public_keys(index + 1)[*index]) == key);
    found.expect("the proposer is an administrator")
}

impl World {
    /// Votes with those of these keys that the proposal lists.
    fn sign_votes(
        &self,
        proposal: ChangeProposal,
        verdict: AdminVerdict,
        keys: &[usize],
    ) -> SignedProposal {
        let mut signed = SignedProposal::new(proposal);
        for key in keys {
            signed.vote(
                verdict,
                &self.genesis.cluster(),
                self.plan.signatures.signer(*key).as_ref(),
            );
        }
        signed
    }

    fn client_request(&self, name: Name, owner: Owner, key: usize) -> Box<ClientRequest> {
        let [signing, tls] = [key, key + 1].map(|key| self.plan.signatures.signer(key));
        Box::new(ClientRequest::new(
            name,
            owner,
            &self.genesis.cluster(),
            [signing.as_ref(), tls.as_ref()],
        ))
    }

    /// Draws votes that were public before: the approvals of an executed proposal or of its
    /// leftover copy, or that of a proposer.
    fn draw_replay(&mut self) -> Option<SignedProposal> {
        let known: Vec<&PlannedChange> =
            self.changes.iter().filter(|change| change.proposal.is_some()).collect();
        let planned = self.links.random.pick(&known)?;
        let leftover = planned.leftover.clone().filter(|_| self.links.random.in_thousand(500));
        let proposal = leftover.filter(|_| planned.is_executed).or(planned.proposal.clone())?;
        let keys =
            if planned.is_executed { ADMIN_KEYS.to_vec() } else { vec![proposer_key(&proposal)] };
        Some(self.sign_votes(proposal, AdminVerdict::Approve, &keys))
    }

    /// Draws a command with which a client tries to get more rights: an old vote, or that of one
    /// faulty administrator.
    pub(super) fn draw_probe(&mut self, client: ClientId) -> Command {
        if self.links.random.in_thousand(250)
            && let Some(replay) = self.draw_replay()
        {
            return Command::Vote(replay);
        }
        let from = self
            .checker
            .client_record(client)
            .map(|record| record.rights.clone())
            .unwrap_or_default();
        let name = first_client(client);
        self.draw_faulty_vote(ClientChange::SetRights { name, from, to: Rights::default() })
    }

    /// Draws a command that attacks another client: directly, or as a proposal of one faulty
    /// administrator, which may claim to be the owner.
    pub(super) fn draw_attack_on(&mut self, victim: ClientId) -> Command {
        let name = first_client(victim);
        let faulty = Owner::Party(first_admins().names[1].clone());
        let change = match self.links.random.below(4) {
            0 => ClientChange::Revoke { name, owner: owner_of_clients() },
            1 => ClientChange::Revoke { name, owner: faulty },
            2 => return Command::RevokeSelf(name),
            _ => ClientChange::Rotate {
                request: self.client_request(name, faulty, FIRST_HOSTILE_KEY),
                overlap: Span::ZERO,
            },
        };
        self.draw_faulty_vote(change)
    }

    fn draw_faulty_vote(&mut self, change: ClientChange) -> Command {
        let random = &mut self.links.random;
        let admins = first_admins();
        let id = ProposalId { proposer: admins.names[1].clone(), serial: random.between(1, 3) };
        let verdict =
            if random.in_thousand(200) { AdminVerdict::Withdraw } else { AdminVerdict::Approve };
        let expires =
            Timestamp(self.nodes[0].clock.read(self.now).wall.0.saturating_add(LIFETIME.0));
        let changes = vec![Change::Client(change)].into();
        let mut basis = self.checker.basis();
        // The basis may name a state that does not exist yet.
        basis.position += u64::from(self.links.random.in_thousand(100));
        let proposal = ChangeProposal { id, expires, admins, basis, changes };
        Command::Vote(self.sign_votes(proposal, verdict, &ADMIN_KEYS[1..2]))
    }

    /// Returns the index of a replica's identity key.
    pub(super) fn identity_index(&self, id: ReplicaId) -> usize {
        let is_new = id.0 >= self.plan.replicas;
        usize::from(id.0) + if is_new { FIRST_NEW_KEY } else { 0 }
    }

    /// Whether all planned changes have taken effect.
    pub(super) fn has_changed_members(&self) -> bool {
        self.changes.iter().all(|planned| planned.progress == Progress::Done)
    }

    /// Takes the next step of a planned change. The client first asks for the administrators.
    pub(super) fn change_members(&mut self, index: usize) {
        let PlannedChange { change, progress, is_opened, is_executed, .. } = self.changes[index];
        if progress != Progress::Open {
            return;
        }
        // A member may leave only after earlier replicas have joined: `f` must not decrease.
        let is_early = self.changes[..index].iter().any(|other| other.progress != Progress::Done);
        if is_early && matches!(change, MemberChange::Remove(_)) {
            return self.retry_change(index);
        }
        let command = match self.changes[index].proposal.clone().filter(|_| !is_executed) {
            None => Command::Overview,
            Some(proposal) => {
                self.log(|| format!("** votes for {}: {change:?}", proposal.id));
                let keys =
                    if is_opened { ADMIN_KEYS.to_vec() } else { vec![proposer_key(&proposal)] };
                Command::Vote(self.sign_votes(proposal, AdminVerdict::Approve, &keys))
            }
        };
        let client = index % self.clients.len();
        if !self.submit_extra(client, Purpose::Command(index), vec![command.to_operation()]) {
            self.retry_change(index);
        }
    }

    /// Repeats the current step of a change later.
    pub(super) fn retry_change(&mut self, index: usize) {
        self.schedule_after(TRY_AGAIN, Task::ChangeMembers { change: index });
    }

    fn replica_ref(&self, id: ReplicaId) -> ReplicaRef {
        let identity = self.plan.signatures.identity(self.identity_index(id)).0;
        ReplicaRef { id, name: Name::numbered("replica", id.0), identity }
    }

    fn write_proposal(&mut self, index: usize, overview: &Overview) -> ChangeProposal {
        let admins = overview.admins.clone();
        let mut proposer = index % admins.names.len();
        let changes = match self.changes[index].change {
            MemberChange::SetWindow { checkpoint_interval, window } => {
                let from = overview.next_parameters;
                vec![Change::SetParameters {
                    from,
                    to: Parameters { checkpoint_interval, window, ..from },
                }]
            }
            MemberChange::SwitchVersion => {
                let from = overview.next_parameters;
                let to = Parameters { protocol_version: version::LATEST, ..from };
                vec![Change::SetParameters { from, to }]
            }
            MemberChange::SetAdmins { without, needed } => {
                let signers = ADMIN_KEYS.map(|key| self.plan.signatures.signer(key));
                let new = signers.iter().find(|signer| !admins.keys.contains(&signer.key()));
                let name = Name::numbered("later", overview.basis.position);
                vec![
                    Change::RemoveAdmin(admins.names[1 + usize::from(without % 2)].clone()),
                    Change::SetAdmin(AdminRequest::new(
                        name,
                        new.expect("three of four are listed").as_ref(),
                    )),
                    Change::SetNeeded(needed.into()),
                ]
            }
            MemberChange::Remove(id) => vec![Change::Remove(self.replica_ref(id))],
            MemberChange::Client(edit, hostile) => {
                // Others may revoke a client or change its rights, but only the owner installs
                // keys.
                proposer *= usize::from(!matches!(edit, ClientEdit::Add | ClientEdit::ReplaceKeys));
                vec![Change::Client(self.describe_edit(index, edit, hostile))]
            }
            MemberChange::Admit(replaces) => {
                // The admission would end with its owner.
                proposer = 0;
                let id = self.changes[index].admitted.unwrap_or_else(|| self.add_replica(index));
                let address = Blob::from(format!("replica{}:7100", id.0).as_str());
                let replaces = replaces.map(|id| self.replica_ref(id));
                vec![Change::Admit { replica: self.replica_ref(id), address, replaces }]
            }
        };
        ChangeProposal {
            id: ProposalId {
                proposer: admins.names[proposer].clone(),
                serial: overview.next_serials[proposer],
            },
            expires: Timestamp(overview.time.0 + LIFETIME.0),
            admins,
            basis: overview.basis,
            changes: changes.into(),
        }
    }

    fn describe_edit(&mut self, index: usize, edit: ClientEdit, hostile: usize) -> ClientChange {
        let id = ClientId(u32::try_from(self.index_of_hostile(hostile)).unwrap_or(0));
        let name = first_client(id);
        let owner = owner_of_clients();
        let key = FIRST_CLIENT_KEY + 2 * index;
        let from =
            self.checker.client_record(id).map(|record| record.rights.clone()).unwrap_or_default();
        match edit {
            ClientEdit::Add => {
                let name = Name::numbered("new", index as u64);
                ClientChange::Add {
                    request: self.client_request(name, owner, key),
                    rights: Rights::default(),
                }
            }
            ClientEdit::Revoke => ClientChange::Revoke { name, owner },
            ClientEdit::ReplaceKeys => ClientChange::Rotate {
                request: self.client_request(name, owner, key),
                overlap: Span::milliseconds(300),
            },
            ClientEdit::Restrict => {
                ClientChange::SetRights { name, from, to: draw_rights(&mut self.links.random) }
            }
            ClientEdit::Slow => ClientChange::SetRights {
                name,
                from,
                to: Rights { max_rate: Some(2), ..Rights::default() },
            },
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

    /// Handles the result of a command.
    pub(super) fn finish_command(&mut self, index: usize, result: &[u8]) {
        let PlannedChange { change, is_executed, .. } = self.changes[index];
        let status = match wire::decode::<CommandResult>(result, wire::MAX_BYTES) {
            Ok(Ok(Response::Overview(overview))) if is_executed => {
                return self.finish_change(index, Some(&overview));
            }
            Ok(Ok(Response::Overview(overview))) => {
                let proposal = Some(self.write_proposal(index, &overview));
                self.changes[index].proposal = proposal;
                self.changes[index].is_opened = false;
                return self.change_members(index);
            }
            Ok(Ok(Response::Voted(standing))) => standing.status,
            Ok(Err(refusal)) => ProposalStatus::Refused(refusal),
            other => {
                return self
                    .checker
                    .fail_client(format!("the command {change:?} has the result {other:?}"));
            }
        };
        let refusal = match status {
            ProposalStatus::Open if !self.changes[index].is_opened => {
                self.changes[index].is_opened = true;
                self.leave_copy(index);
                return self.change_members(index);
            }
            ProposalStatus::Executed(_) => {
                self.changes[index].is_executed = true;
                let may_end_epoch = matches!(
                    change,
                    MemberChange::SetWindow { .. }
                        | MemberChange::SwitchVersion
                        | MemberChange::Remove(_)
                );
                return if may_end_epoch {
                    self.change_members(index)
                } else {
                    self.finish_change(index, None)
                };
            }
            ProposalStatus::Blocked(refusal) | ProposalStatus::Refused(refusal) => refusal,
            ProposalStatus::Stale(staleness) => CommandRefusal::Stale(staleness),
            ProposalStatus::Expired => CommandRefusal::Expiry,
            other => {
                return self
                    .checker
                    .fail_client(format!("the proposal of {change:?} is {other:?}"));
            }
        };
        self.changes[index].proposal = None;
        match refusal {
            CommandRefusal::WrongSerial { .. }
            | CommandRefusal::Misstated
            | CommandRefusal::Expiry
            | CommandRefusal::Stale(_)
            | CommandRefusal::RateLimited { .. }
            | CommandRefusal::Joining(_)
            | CommandRefusal::TooManyChanges(_) => {
                self.coverage.count("command refused for now");
                self.retry_change(index);
            }
            // The client was revoked, or an earlier proposal was executed and is no longer kept.
            CommandRefusal::InUse(_)
            | CommandRefusal::NotAMember(_)
            | CommandRefusal::Client(_)
            | CommandRefusal::Replaced(_) => self.finish_change(index, None),
            other => self
                .checker
                .fail_client(format!("the proposal of {change:?} is refused: {other:?}")),
        }
    }

    /// Writes a copy of a proposal that has just been opened. Some copies are opened, too; the
    /// others stay files.
    fn leave_copy(&mut self, index: usize) {
        let planned = &mut self.changes[index];
        // With one copy for each change, copies cannot keep taking the serial numbers of other
        // proposals.
        let is_first = planned.leftover.is_none();
        let Some(mut copy) = planned.proposal.clone().filter(|_| is_first) else { return };
        copy.id.serial += 1;
        planned.leftover = Some(copy.clone());
        if self.links.random.in_thousand(600) {
            let proposer = proposer_key(&copy);
            let vote = Command::Vote(self.sign_votes(copy, AdminVerdict::Approve, &[proposer]));
            let client = (index + 1) % self.clients.len();
            self.submit_extra(client, Purpose::Check, vec![vote.to_operation()]);
        }
    }

    /// Acts on a change that was executed. The overview is from afterwards.
    fn finish_change(&mut self, index: usize, overview: Option<&Overview>) {
        let PlannedChange { change, admitted, .. } = self.changes[index];
        self.coverage.count(&format!("command {}", change.name()));
        for _ in 0..PROBES {
            let Some(replay) = self.draw_replay() else { continue };
            self.submit_extra(
                index % self.clients.len(),
                Purpose::Check,
                vec![Command::Vote(replay).to_operation()],
            );
        }
        if let MemberChange::Client(edit, hostile) = change {
            self.coverage.count_once("run a changed client");
            self.follow_edit(hostile, edit, FIRST_CLIENT_KEY + 2 * index);
        }
        let ending = overview
            .filter(|overview| overview.is_ending)
            .map(|overview| overview.configuration.epoch);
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
        let Some(replica) = node.replica.as_ref().filter(|_| self.plan.may_change_members()) else {
            return;
        };
        let epoch = replica.epoch().clone();
        let latest = (epoch.number(), replica.agreed().changes);
        if node.followed.replace(latest) != Some(latest) {
            node.contacts = replica.contacts().map(|contact| contact.id).collect();
            node.contacts.extend(&self.in_files);
            self.connect_peers(host);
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
        for host in 0..self.nodes.len() {
            self.connect_peers(host);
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

    /// Whether two replicas accept connections from each other.
    pub(super) fn are_connected(&self, host: Host, to: ReplicaId) -> bool {
        let node = &self.nodes[host];
        let other = self.nodes.get(usize::from(to.0));
        !self.plan.may_change_members()
            || (node.contacts.contains(&to)
                && other.is_some_and(|other| other.contacts.contains(&node.id)))
    }
}
