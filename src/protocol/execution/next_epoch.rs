//! The agreed plan for the next epoch (EP-3 to EP-7, EP-10 to EP-12, EP-16, EP-17).
//! It is part of the replicated state.
//!
//! Each member announces its next voting key in advance. An epoch ends when a replica has lost its
//! disk, when a new one joins, or when administrators change members or parameters. The cluster
//! then waits until the members have announced their keys. The epoch ends at the first checkpoint
//! that is at least one window of sequence numbers later.

use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::{PublicKey, SigningDomain};
use quorate_core::name::Name;
use quorate_core::types::{Committee, Epoch, MAX_REPLICA_IDS, ReplicaId, Seq, Span, Timestamp};
use quorate_core::wire::{Blob, List};
use quorate_message::address::is_address;
use quorate_message::{
    Admins, CommandRefusal, Configuration, Learner, Member, NextKey, NextMember, Parameters,
    ReplicaRef,
};
use quorate_state::Owner;

/// A member of the next epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
struct Planned {
    /// The member, with its voting key for the next epoch. Until it announces a new key, that is
    /// its current one.
    member: Member,
    owner: Owner,
    has_announced: bool,
    /// Whether the member is new, or lost its disk in this epoch.
    has_new_disk: bool,
    /// The replica's last accepted report of a lost disk. Such a report ends the epoch, so we limit
    /// how often a replica may make one.
    last_loss: Option<Loss>,
}

/// A lost disk that ended an epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
struct Loss {
    /// When the loss was accepted, by the cluster's clock.
    at: Timestamp,
    /// For how long after this loss the replica's next report of a lost disk is refused.
    pause: Span,
}

/// The longest that a replica must wait after one lost disk before it may report another.
const MAX_PAUSE: Frozen<Span> = Span::seconds(7 * 24 * 3600);

/// How long an ending epoch waits for all members to announce their next keys, before a quorum of
/// keys is enough. The wait is long because a faulty primary may refuse to order announcements, and
/// the other replicas need time to notice that and replace it.
const KEY_WAIT: Frozen<Span> = Span::seconds(120);

/// The minimum time between two reports of a lost disk doubles with each loss. It returns to its
/// initial value once the replica has kept its disk for this long.
const FORGIVEN_AFTER: Frozen<Span> = Span::seconds(30 * 24 * 3600);

impl Planned {
    /// A member that keeps its key.
    fn unchanged(member: Member, owner: Owner) -> Planned {
        Planned { member, owner, has_announced: false, has_new_disk: false, last_loss: None }
    }

    fn summary(&self) -> NextMember {
        NextMember {
            member: self.member.clone(),
            owner: self.owner.clone(),
            has_announced: self.has_announced,
        }
    }

    /// Whether the member may lack the state, or be on the way to another host, when the next epoch
    /// begins.
    fn may_be_absent(&self, current: &Configuration) -> bool {
        let present = current.member(self.member.id);
        self.has_new_disk || present.is_some_and(|present| present.address != self.member.address)
    }

    /// Whether another lost disk of this replica is accepted at this time.
    fn may_lose_disk(&self, time: Timestamp) -> bool {
        self.last_loss.is_none_or(|loss| time.0 >= loss.at.0.saturating_add(loss.pause.0))
    }

    /// How long the replica must wait before it may report another lost disk, if it loses one at
    /// this time. The pause doubles with each loss, because a faulty replica could otherwise end
    /// one epoch after another by claiming lost disks.
    fn next_pause(&self, time: Timestamp, parameters: &Parameters) -> Span {
        let shortest = parameters.recovery_spacing;
        let recent = self.last_loss.filter(|loss| time.distance(loss.at) < FORGIVEN_AFTER);
        recent.map_or(shortest, |loss| loss.pause.times(2).min(MAX_PAUSE).max(shortest))
    }
}

/// The next epoch, as agreed so far.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct NextEpoch {
    members: List<Planned>,
    /// New replicas that copy the state. They become members when they announce a key.
    learners: List<Learner>,
    /// How many members the cluster was founded with. Cluster files list the founding members for
    /// ever, so their ids are never given out again.
    first_members: u16,
    /// The members that were removed at the end of the previous epoch. Messages may still refer to
    /// them, so their ids cannot be reused yet (EP-12).
    left: List<ReplicaId>,
    /// The identity keys of all members that were ever removed. A new replica may not reuse such a
    /// key, because old messages about the removal would make it believe that it has been removed.
    former_identities: List<PublicKey>,
    parameters: Parameters,
    /// The time, by the cluster's clock, at which a change first made it necessary to end the
    /// current epoch.
    ends_since: Option<Timestamp>,
    /// The last sequence number of the current epoch, once it is known.
    end: Option<Seq>,
}

impl NextEpoch {
    /// Creates the initial plan for epoch 1, with the same members and parameters as epoch 0.
    pub fn new(first: &Configuration, admins: &Admins) -> NextEpoch {
        let plan =
            |member: &Member| Planned::unchanged(member.clone(), admins.owner_of(&member.name));
        NextEpoch {
            members: first.members.iter().map(plan).collect(),
            learners: List::default(),
            first_members: u16::try_from(first.members.len()).unwrap_or(u16::MAX),
            left: List::default(),
            former_identities: List::default(),
            parameters: first.parameters,
            ends_since: None,
            end: None,
        }
    }

    /// Returns the last sequence number of the current epoch, once it is known.
    pub fn end(&self) -> Option<Seq> {
        self.end
    }

    /// Whether a change has been executed that requires the current epoch to end.
    pub fn is_ending(&self) -> bool {
        self.ends_since.is_some()
    }

    /// The members of the next epoch that have not announced a key for it.
    pub fn missing_keys(&self) -> impl Iterator<Item = ReplicaId> {
        let missing = self.members.iter().filter(|planned| !planned.has_announced);
        missing.map(|planned| planned.member.id)
    }

    /// The members of the next epoch.
    pub fn members(&self) -> List<NextMember> {
        self.members.iter().map(Planned::summary).collect()
    }

    /// The parameters of the next epoch.
    pub(crate) fn parameters(&self) -> Parameters {
        self.parameters
    }

    /// The members of the next epoch that are new, or that have lost their disk in this epoch.
    pub fn joined(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|planned| planned.has_new_disk).map(|planned| &planned.member)
    }

    /// The learners: new replicas that have been admitted, but are not members yet.
    pub fn learners(&self) -> &[Learner] {
        &self.learners
    }

    fn planned(&self, replica: ReplicaId) -> Option<&Planned> {
        self.members.iter().find(|planned| planned.member.id == replica)
    }

    pub(crate) fn learner(&self, replica: ReplicaId) -> Option<&Learner> {
        self.learners.iter().find(|learner| learner.id == replica)
    }

    /// Returns the voting key that a replica will have in the next epoch, as agreed so far. A
    /// learner has no voting key yet, so its identity key is returned instead.
    pub fn key_of(&self, replica: ReplicaId) -> Option<PublicKey> {
        self.planned(replica)
            .map(|planned| planned.member.key)
            .or_else(|| self.learner(replica).map(|learner| learner.identity))
    }

    /// Whether a member has announced its next key.
    pub fn has_announced(&self, replica: ReplicaId) -> bool {
        self.planned(replica).is_some_and(|planned| planned.has_announced)
    }

    /// The earliest time at which this member may report another lost disk, and so get a new voting
    /// key. Such reports are rate-limited, because each one ends an epoch.
    pub fn earliest_recovery(&self, replica: ReplicaId) -> Option<Timestamp> {
        let loss = self.planned(replica).filter(|planned| !planned.has_new_disk)?.last_loss?;
        Some(Timestamp(loss.at.0.saturating_add(loss.pause.0)))
    }

    /// Called when the cluster's clock is set back by `step` (TM-6). Moves the stored timestamps
    /// back by the same step, so that no wait gets longer.
    pub(crate) fn set_time_back(&mut self, step: Span) {
        let losses = self.members.0.iter_mut().filter_map(|planned| planned.last_loss.as_mut());
        for time in losses.map(|loss| &mut loss.at).chain(&mut self.ends_since) {
            *time = time.minus(step);
        }
    }

    // Announcements of voting keys for the next epoch.

    /// Whether a replica's announcement of its next voting key has an effect if it is executed now.
    pub fn accepts(&self, next: &NextKey, current: &Configuration, time: Timestamp) -> bool {
        // An announcement must name the key that it replaces. A peer could otherwise replay an old
        // announcement, and so bring back a key whose secret has been erased (EP-3).
        if self.key_of(next.replica) != Some(next.replaces) {
            return false;
        }
        let Some(planned) = self.planned(next.replica) else {
            return self.accepts_joining(next, current);
        };

        // The verifier has only checked the signature against the identity key that the
        // announcement itself names. We must still check that this key belongs to the member.
        if planned.member.identity != next.identity {
            return false;
        }
        if !next.disk_was_lost {
            return !planned.has_announced;
        }

        // If the replica loses its disk again in the same epoch, we only replace its key. The
        // limits below restrict how often lost disks may end an epoch. They don't apply here,
        // because this epoch is ending anyway.
        if planned.has_new_disk {
            return true;
        }

        // Members with a new disk or address may be unavailable when the next epoch begins. The
        // others must still be a quorum, so at most `f` members may be in that position (EP-12).
        let absent = self.members.iter().filter(|planned| planned.may_be_absent(current)).count();
        let has_room = planned.may_be_absent(current)
            || self.committee().is_some_and(|committee| absent < committee.faults());
        has_room && planned.may_lose_disk(time)
    }

    /// Whether an announcement of a voting key makes a learner (a replica that was admitted but has
    /// not joined yet) a member of the next epoch. A learner has no voting key yet, so it announces
    /// its first key as if it had lost its disk.
    fn accepts_joining(&self, next: &NextKey, current: &Configuration) -> bool {
        let is_admitted =
            self.learner(next.replica).is_some_and(|learner| learner.identity == next.identity);
        let fits = self.with_joined(next).is_some_and(|draft| draft.check(current).is_ok());
        next.disk_was_lost && is_admitted && fits
    }

    /// Executes an announcement that [`NextEpoch::accepts`].
    pub(crate) fn announce(&mut self, next: &NextKey, time: Timestamp) {
        if let Some(joined) = self.with_joined(next) {
            *self = joined;
        }
        let parameters = self.parameters;
        let members = &mut self.members.0;
        let planned = members.iter_mut().find(|planned| planned.member.id == next.replica);
        let Some(planned) = planned else { return };
        planned.member.key = next.key;
        planned.has_announced = true;
        if next.disk_was_lost {
            if !planned.has_new_disk {
                let pause = planned.next_pause(time, &parameters);
                planned.last_loss = Some(Loss { at: time, pause });
            }
            planned.has_new_disk = true;
            self.ends_since.get_or_insert(time);
        }
    }

    /// Returns a copy of this plan in which the announcing learner (an admitted replica) has become
    /// a member. Returns `None` if the announcement is not from a learner.
    fn with_joined(&self, next: &NextKey) -> Option<NextEpoch> {
        let learner = self.learner(next.replica)?;
        let mut draft = self.clone();
        draft.learners.0.retain(|other| other.id != learner.id);
        draft.members.0.retain(|planned| Some(planned.member.id) != learner.replaces);
        let id = learner.id;
        let identity = learner.identity;
        let address = learner.address.clone();
        let member = Member { id, name: learner.name.clone(), identity, key: next.key, address };
        let joined =
            Planned { has_new_disk: true, ..Planned::unchanged(member, learner.owner.clone()) };
        let index = draft.members.partition_point(|planned| planned.member.id < id);
        draft.members.0.insert(index, joined);
        Some(draft)
    }

    // Changes that administrators have approved. They are made on a copy, which `adopt` checks.

    /// Replaces this plan for the next epoch with `draft`, provided that the draft's members and
    /// parameters may safely follow those of the current epoch (EP-10).
    pub(crate) fn adopt(
        &mut self,
        mut draft: NextEpoch,
        current: &Configuration,
        time: Timestamp,
    ) -> Result<(), CommandRefusal> {
        if draft == *self {
            return Ok(());
        }
        draft.check(current)?;
        if !draft.has_same_rules(self) {
            draft.ends_since.get_or_insert(time);
        }
        *self = draft;
        Ok(())
    }

    /// Finds a member of the next epoch, or a learner (a replica that was admitted but has not
    /// joined yet).
    pub(crate) fn find(&self, id: ReplicaId) -> Result<ReplicaRef, CommandRefusal> {
        if let Some(Planned { member, .. }) = self.planned(id) {
            return Ok(ReplicaRef { id, name: member.name.clone(), identity: member.identity });
        }
        let learner = self.learner(id).ok_or(CommandRefusal::NotAMember(id))?;
        Ok(ReplicaRef { id, name: learner.name.clone(), identity: learner.identity })
    }

    pub(crate) fn remove(
        &mut self,
        replica: ReplicaId,
        current: &Configuration,
    ) -> Result<(), CommandRefusal> {
        self.find(replica)?;
        // We refuse to remove a replica that is about to join with the next epoch. If it replaces a
        // member, that member is already off the list of next members. Removing the new replica too
        // would shrink the cluster without anybody noticing.
        if self.planned(replica).is_some() && current.member(replica).is_none() {
            return Err(CommandRefusal::Joining(replica));
        }
        self.members.0.retain(|planned| planned.member.id != replica);
        self.learners.0.retain(|learner| learner.id != replica);
        // The ids of removed replicas can be given out again. A learner that was to replace this
        // replica must not replace a later one with the same id.
        if let Some(new) = self.learners.0.iter_mut().find(|new| new.replaces == Some(replica)) {
            new.replaces = None;
        }
        Ok(())
    }

    /// Cancels the admission of those replicas of a removed party that have not joined yet. The
    /// party could otherwise return to the cluster through a replica that was admitted earlier
    /// (GV-5).
    pub(crate) fn cancel_admissions(&mut self, party: &Name) {
        self.learners.0.retain(|learner| learner.owner.party() != Some(party));
    }

    pub(crate) fn move_member(
        &mut self,
        replica: ReplicaId,
        address: &Blob,
    ) -> Result<(), CommandRefusal> {
        require_address(address)?;
        let planned = self.members.0.iter_mut().find(|planned| planned.member.id == replica);
        planned.ok_or(CommandRefusal::NotAMember(replica))?.member.address = address.clone();
        Ok(())
    }

    pub(crate) fn set_parameters(&mut self, parameters: Parameters) {
        self.parameters = parameters;
    }

    pub(crate) fn admit(
        &mut self,
        replica: &ReplicaRef,
        owner: Owner,
        address: &Blob,
        replaces: Option<ReplicaId>,
        current: &Configuration,
    ) -> Result<(), CommandRefusal> {
        let ReplicaRef { id, name, identity } = replica.clone();
        let learner = Learner { id, name, owner, identity, address: address.clone(), replaces };
        require_address(&learner.address)?;
        let members = self.members.iter().map(|planned| &planned.member).chain(&*current.members);
        let contacts =
            members.map(Member::contact).chain(self.learners.iter().map(Learner::contact));
        if !(self.first_members..MAX_REPLICA_IDS).contains(&learner.id.0)
            || self.left.contains(&learner.id)
            || contacts.clone().any(|other| other.id == learner.id)
        {
            return Err(CommandRefusal::InUse(learner.id));
        }
        let identities = contacts.map(|other| other.identity);
        let mut used = identities.chain(self.former_identities.iter().copied());
        if learner.identity.listed().is_err() || used.any(|key| key == learner.identity) {
            return Err(CommandRefusal::BadKey(learner.id));
        }
        if let Some(replaced) = learner.replaces {
            if self.planned(replaced).is_none() {
                return Err(CommandRefusal::NotAMember(replaced));
            }
            if self.learners.iter().any(|other| other.replaces == learner.replaces) {
                return Err(CommandRefusal::Replaced(replaced));
            }
        }
        self.require_unused_name(&learner.name, learner.replaces)?;
        if self.learners.len() >= self.members.len() {
            return Err(CommandRefusal::TooManyChanges(0));
        }
        self.learners.0.push(learner);
        let committee = self.largest_committee().ok_or(CommandRefusal::Size)?;
        self.parameters.check_for(committee).map_err(|_| CommandRefusal::Parameters)
    }

    /// Requires that no member or learner has this name, except the one that is replaced.
    pub(crate) fn require_unused_name(
        &self,
        name: &Name,
        replaced: Option<ReplicaId>,
    ) -> Result<(), CommandRefusal> {
        let mut named = self
            .members
            .iter()
            .map(|planned| (planned.member.id, &planned.member.name))
            .chain(self.learners.iter().map(|other| (other.id, &other.name)));
        let has_name = named.find(|(id, other)| *other == name && Some(*id) != replaced);
        has_name.map_or(Ok(()), |(other, _)| Err(CommandRefusal::NameInUse(other)))
    }

    /// The committee that the cluster would have if all learners joined.
    fn largest_committee(&self) -> Option<Committee> {
        let additional = self.learners.iter().filter(|learner| learner.replaces.is_none());
        let members = self.members.iter().map(|planned| planned.member.id);
        Committee::of(members.chain(additional.map(|learner| learner.id)))
    }

    /// Whether both plans give the next epoch the same members and parameters. Learners (admitted
    /// replicas that have not joined yet) are ignored, because a change to them alone does not need
    /// a new epoch.
    fn has_same_rules(&self, other: &NextEpoch) -> bool {
        self.members == other.members && self.parameters == other.parameters
    }

    /// The committee of the next epoch, or `None` if a cluster cannot have that many members.
    fn committee(&self) -> Option<Committee> {
        Committee::of(self.members.iter().map(|planned| planned.member.id))
    }

    /// Checks whether the next epoch may follow the current one.
    ///
    /// A quorum of the current members certifies the epoch's last state, so at least `f + 1`
    /// correct members have it. At most `f` members may leave, so that at least one correct member
    /// with that state stays. The next epoch must also have a quorum without the members that are
    /// new, have lost their disk or have moved to another address, because those may be unavailable
    /// when it begins.
    fn check(&self, current: &Configuration) -> Result<(), CommandRefusal> {
        let committee = self.committee().ok_or(CommandRefusal::Size)?;
        let left = current.members.iter().filter(|member| self.planned(member.id).is_none());
        let absent = self.members.iter().filter(|planned| planned.may_be_absent(current));
        let max_left = current.committee().map_or(0, Committee::faults);
        for (changes, max) in [(left.count(), max_left), (absent.count(), committee.faults())] {
            if changes > max {
                let max = u16::try_from(max).unwrap_or(u16::MAX);
                return Err(CommandRefusal::TooManyChanges(max));
            }
        }
        let largest = self.largest_committee().unwrap_or(committee);
        let is_allowed = self.parameters.check_for(largest).is_ok()
            && self.parameters.may_follow(&current.parameters);
        if is_allowed { Ok(()) } else { Err(CommandRefusal::Parameters) }
    }

    // The end of the epoch.

    /// Chooses the last sequence number of the epoch, if a change requires the epoch to end
    /// (EP-16). `at` is the batch that has just been executed.
    ///
    /// We first wait a while for all members to announce their next keys. A member that announces
    /// no key keeps its current one in the next epoch instead of erasing it, so a thief could later
    /// use that key to sign for the old epoch. Even after the wait, we require announcements from a
    /// quorum, because otherwise too few members may be running to begin the next epoch.
    pub(crate) fn update_end(&mut self, at: Seq, time: Timestamp, current: &Configuration) {
        // Replicas stop voting at the epoch's last sequence number, so that number must never
        // change once it is chosen.
        if self.end.is_some() {
            return;
        }
        let Some(since) = self.ends_since else { return };
        let announced = self.members.iter().filter(|planned| planned.has_announced).count();
        // The wait is measured by batch timestamps. A faulty primary may propose a timestamp that
        // is `time_tolerance` too early when the wait begins, and one that is as much too late
        // afterwards. We add both errors, so that it cannot cut the wait short.
        let wait = KEY_WAIT.plus(current.parameters.time_tolerance.times(2));
        let is_overdue = time.0 >= since.0.saturating_add(wait.0)
            && self.committee().is_some_and(|next| announced >= next.quorum());
        if is_overdue || announced == self.members.len() {
            // A replica learns where the epoch ends only by executing this batch, and until then it
            // may vote on sequence numbers up to `window` above it. If the epoch ended any earlier
            // than that, the replica could vote beyond the end without knowing.
            self.end = Some(current.checkpoint_from(at.plus(current.parameters.window)));
        }
    }

    /// Begins the next epoch if the current one ends at the sequence number `at`. Returns its
    /// configuration.
    pub(crate) fn begin(
        &mut self,
        at: Seq,
        current: &Configuration,
        current_id: SigningDomain,
    ) -> Option<Configuration> {
        self.end.take_if(|end| *end == at)?;
        self.ends_since = None;
        let epoch = current.epoch.next();
        let primary = self.first_primary(epoch, current);
        let left = current.members.iter().filter(|member| self.planned(member.id).is_none());
        let (ids, identities): (Vec<_>, Vec<_>) =
            left.map(|member| (member.id, member.identity)).unzip();
        self.left = ids.into();
        self.former_identities.0.extend(identities);
        for planned in &mut self.members.0 {
            planned.has_announced = false;
            planned.has_new_disk = false;
        }
        Some(Configuration {
            epoch,
            previous: current_id,
            start: at,
            primary,
            members: self.members.iter().map(|planned| planned.member.clone()).collect(),
            parameters: self.parameters,
        })
    }

    /// Chooses the first primary of the next epoch. The members take turns by epoch number, but we
    /// skip those that are new, have lost their disk or have moved, because they may not be able to
    /// propose yet (EP-17).
    fn first_primary(&self, epoch: Epoch, current: &Configuration) -> ReplicaId {
        let size = self.members.len();
        let turn = usize::try_from(epoch.0 % size as u64).expect("less than 128");
        let mut in_turn = self.members.iter().cycle().skip(turn).take(size);
        let first = in_turn.find(|planned| !planned.may_be_absent(current));
        first.expect("most members stay").member.id
    }
}

fn require_address(address: &Blob) -> Result<(), CommandRefusal> {
    let is_valid = std::str::from_utf8(address).is_ok_and(is_address);
    if is_valid { Ok(()) } else { Err(CommandRefusal::Address) }
}
