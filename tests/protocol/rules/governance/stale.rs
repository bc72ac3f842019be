//! An approval is valid only for the state that its approver saw (GV-8).

use super::*;
use quorate_message::basis::MAX_LATER_CHANGES;
use quorate_message::{Basis, NextKey, Signed};

/// Two copies of a proposal, each of which lacks only the approval of `dune`.
struct Leftovers {
    opened: ChangeProposal,
    /// It was signed offline, and the cluster has never seen it.
    file: ChangeProposal,
}

impl Leftovers {
    fn of(solo: &mut Solo, changes: &[Change]) -> Leftovers {
        let opened = write(solo, "bolt", changes.to_vec());
        assert_eq!(approve(solo, &opened, &["bolt", "cora"]), Ok(ProposalStatus::Open));
        Leftovers { opened, file: write(solo, "cora", changes.to_vec()) }
    }

    #[track_caller]
    fn assert_stale(&self, solo: &mut Solo, changed: Subject) {
        let staleness = Staleness::Changed(changed);
        let executed = solo.replica().agreed().changes;
        let stale = ProposalStatus::Stale(staleness.clone());
        assert_eq!(approve(solo, &self.opened, &["dune"]), Ok(stale));
        assert_eq!(approve(solo, &self.file, &ALL), Err(CommandRefusal::Stale(staleness)));
        assert_eq!(solo.replica().agreed().changes, executed);
    }
}

fn make(solo: &mut Solo, changes: &[Change]) {
    pass(solo, HONEST, changes.to_vec()).expect("allowed");
}

#[track_caller]
fn assert_executes(solo: &mut Solo, proposal: &ChangeProposal) {
    let status = approve(solo, proposal, &ALL);
    assert!(matches!(status, Ok(ProposalStatus::Executed(_))), "{status:?}");
}

fn protect(prefix: &str) -> Change {
    Change::SetPolicy { prefix: prefix.into(), from: None, to: Some(Policy::WriteOnce) }
}

fn lift(prefix: &str) -> Change {
    Change::SetPolicy { prefix: prefix.into(), from: Some(Policy::WriteOnce), to: None }
}

fn change_rights(from: Rights, to: Rights) -> Change {
    Change::Client(ClientChange::SetRights { name: name("client-3"), from, to })
}

fn member(solo: &mut Solo, id: usize) -> ReplicaRef {
    let member = overview(solo).next[id].member.clone();
    ReplicaRef { id: member.id, name: member.name, identity: member.identity }
}

#[test]
fn approvals_to_lift_a_policy_do_not_lift_a_later_one() {
    let mut solo = consortium();
    make(&mut solo, &[protect("p/")]);
    let leftovers = Leftovers::of(&mut solo, &[lift("p/")]);
    make(&mut solo, &[lift("p/")]);
    make(&mut solo, &[protect("p/")]);
    leftovers.assert_stale(&mut solo, Subject::Policy("p/".into()));
}

#[test]
fn approvals_for_a_prefix_without_policy_end_when_its_keys_had_one() {
    for other in ["p/a/", "p/", "p/a/b/"] {
        let mut solo = consortium();
        let leftovers = Leftovers::of(&mut solo, &[protect("p/a/")]);
        make(&mut solo, &[protect(other)]);
        make(&mut solo, &[lift(other)]);
        leftovers.assert_stale(&mut solo, Subject::Policy(other.into()));
    }
}

#[test]
fn approvals_do_not_return_rights_that_were_taken_away() {
    let mut solo = consortium();
    let grant = [change_rights(rights("a/"), rights("b/"))];
    make(&mut solo, &[change_rights(Rights::default(), rights("a/"))]);
    let leftovers = Leftovers::of(&mut solo, &grant);
    make(&mut solo, &grant);
    make(&mut solo, &[change_rights(rights("b/"), rights("a/"))]);
    leftovers.assert_stale(&mut solo, Subject::Client(name("client-3")));
}

#[test]
fn approvals_do_not_repeat_a_change_of_parameters_that_was_undone() {
    let mut solo = consortium();
    let from = solo.genesis.parameters;
    let to = Parameters { party_percent: 100, ..from };
    let leftovers = Leftovers::of(&mut solo, &[Change::SetParameters { from, to }]);
    make(&mut solo, &[Change::SetParameters { from, to }]);
    make(&mut solo, &[Change::SetParameters { from: to, to: from }]);
    leftovers.assert_stale(&mut solo, Subject::Parameters);
}

#[test]
fn approvals_do_not_repeat_a_cancelled_admission() {
    let mut solo = consortium();
    let leftovers = Leftovers::of(&mut solo, &[admit(7, "new")]);
    make(&mut solo, &[admit(7, "new")]);
    make(&mut solo, &[Change::Remove(replica(7, "new"))]);
    leftovers.assert_stale(&mut solo, Subject::Members);
}

#[test]
fn approvals_do_not_move_a_replica_that_was_moved_since() {
    let mut solo = consortium();
    let moved = member(&mut solo, 2);
    let leftovers = Leftovers::of(&mut solo, &[Change::Move(moved.clone(), "old:1".into())]);
    make(&mut solo, &[Change::Move(moved.clone(), "new:1".into())]);
    leftovers.assert_stale(&mut solo, Subject::Replica(moved.id));
}

#[test]
fn approvals_to_remove_a_party_end_when_its_replica_joins() {
    let mut solo = consortium();
    pass(&mut solo, &["dune", "bolt", "cora"], vec![admit(7, "dune")]).expect("allowed");
    let leftovers = Leftovers::of(&mut solo, &[Change::RemoveAdmin(name("dune"))]);
    let identity = replica_key(7).public();
    let join = NextKey {
        replica: ReplicaId(7),
        identity,
        replaces: identity,
        key: key(90).public(),
        disk_was_lost: true,
    };
    let join = Signed::sign(join, &solo.genesis.cluster(), &replica_key(7));
    let seq = solo.executed() + 1;
    solo.order_next_keys(seq, vec![join]);
    assert_eq!(overview(&mut solo).next.len(), 5);
    leftovers.assert_stale(&mut solo, Subject::Members);
}

#[test]
fn approvals_to_remove_a_party_do_not_freeze_a_later_policy() {
    let mut solo = consortium();
    let leftovers = Leftovers::of(&mut solo, &[Change::RemoveAdmin(name("dune"))]);
    make(&mut solo, &set_policy(&None, &consent(2, &["cora", "dune"])));
    leftovers.assert_stale(&mut solo, Subject::Consent(name("dune")));
}

/// The party could have collected approvals for such policies, and choose when they are executed.
#[test]
fn removal_of_a_party_outlasts_policies_that_do_not_name_it() {
    let mut solo = consortium();
    let leftovers = Leftovers::of(&mut solo, &[Change::RemoveAdmin(name("dune"))]);
    make(&mut solo, &[protect("dune/")]);
    make(&mut solo, &[lift("dune/")]);
    make(&mut solo, &set_policy(&None, &consent(1, &["bolt", "cora"])));
    assert_executes(&mut solo, &leftovers.opened);
}

#[test]
fn approvals_of_write_rights_end_with_the_policy_of_those_keys() {
    let replace = Change::SetPolicy {
        prefix: "p/a/".into(),
        from: Some(Policy::WriteOnce),
        to: Some(Policy::Owned),
    };
    for (granted, end) in [("p/", lift("p/a/")), ("p/a/b/", lift("p/a/")), ("p/a/", replace)] {
        let mut solo = consortium();
        make(&mut solo, &[protect("p/a/")]);
        let wider = Leftovers::of(&mut solo, &[change_rights(Rights::default(), rights(granted))]);
        let addition = Change::Client(add(&solo, "new", party("bolt"), 60, rights(granted)));
        let added = Leftovers::of(&mut solo, &[addition]);
        make(&mut solo, &[end]);
        wider.assert_stale(&mut solo, Subject::Protection("p/a/".into()));
        added.assert_stale(&mut solo, Subject::Protection("p/a/".into()));
    }
}

/// The new writer would otherwise complete the lift, and rewrite what only the policy has protected
/// from it.
#[test]
fn approvals_to_lift_a_policy_end_when_another_client_may_write_its_keys() {
    let mut solo = consortium();
    make(&mut solo, &[protect("p/a/")]);
    let leftovers = Leftovers::of(&mut solo, &[lift("p/a/")]);
    make(&mut solo, &[change_rights(Rights::default(), rights("q/"))]);
    make(&mut solo, &[change_rights(rights("q/"), rights("p/"))]);
    leftovers.assert_stale(&mut solo, Subject::Writers(rights("p/")));
}

/// The named party could otherwise take a prefix for good that was given to another one since.
#[test]
fn approvals_of_a_first_consent_policy_end_when_another_client_may_write_its_keys() {
    let mut solo = consortium();
    let leftovers = Leftovers::of(&mut solo, &set_policy(&None, &consent(1, &["dune"])));
    let grant = set_rights(&solo, 3, rights("p/"));
    make(&mut solo, &[grant]);
    leftovers.assert_stale(&mut solo, Subject::Writers(rights("p/")));
}

#[test]
fn approvals_of_rights_outlast_a_first_policy_and_those_of_keys_that_they_do_not_write() {
    let mut solo = consortium();
    let mut granted = rights("p/");
    granted.keys.0.push(Right { keys: KeyRange::all(), read: true, write: false });
    let leftovers = Leftovers::of(&mut solo, &[change_rights(Rights::default(), granted)]);
    make(&mut solo, &[protect("p/")]);
    // These are the ranges that end where `p/` begins, and begin where it ends.
    for neighbour in ["p.", "p0"] {
        make(&mut solo, &[protect(neighbour)]);
        make(&mut solo, &[lift(neighbour)]);
    }
    assert_executes(&mut solo, &leftovers.opened);
}

#[test]
fn proposal_cannot_set_one_policy_twice() {
    let mut solo = consortium();
    let changes = [set_policy(&None, &consent(1, &["cora"])), vec![protect("p/")]].concat();
    let proposal = write(&mut solo, "bolt", changes);
    assert_eq!(approve(&mut solo, &proposal, &ALL), Err(CommandRefusal::Misstated));
}

/// An administrator without a connection cannot check the basis of a file.
#[test]
fn proposal_cannot_name_a_future_state() {
    let mut solo = consortium();
    make(&mut solo, &[protect("p/")]);
    let mut file = write(&mut solo, "dune", vec![lift("p/")]);
    file.basis = Basis { position: file.basis.position + 2, ..file.basis };
    let unknown = Err(CommandRefusal::Stale(Staleness::UnknownBasis));
    assert_eq!(approve(&mut solo, &file, &ALL), unknown);
    make(&mut solo, &[lift("p/")]);
    make(&mut solo, &[protect("p/")]);
    assert_eq!(overview(&mut solo).basis.position, file.basis.position);
    assert_eq!(approve(&mut solo, &file, &ALL), unknown);
}

#[test]
fn independent_proposals_stay_valid_together() {
    let mut solo = consortium();
    let from = solo.genesis.parameters;
    let changes = [
        protect("p/"),
        protect("q/"),
        set_rights(&solo, 2, rights("p/")),
        set_rights(&solo, 3, rights("p/")),
        Change::Client(add(&solo, "new", party("bolt"), 60, rights("p/"))),
        admit(7, "new"),
        Change::Move(member(&mut solo, 2), "host:2".into()),
        Change::SetParameters { from, to: Parameters { party_percent: 20, ..from } },
    ];
    let proposals = changes.map(|change| Leftovers::of(&mut solo, &[change]).opened);
    for proposal in proposals.iter().rev() {
        assert_executes(&mut solo, proposal);
    }
}

#[test]
fn no_single_party_makes_a_proposal_stale() {
    let mut solo = consortium();
    let changes = [revoke_three(), vec![admit(7, "new")]].concat();
    let leftovers = Leftovers::of(&mut solo, &changes);
    let rotation = Change::Client(rotate(&solo, "client-3", party("admin-0"), 60));
    pass(&mut solo, &["admin-0"], vec![rotation]).expect("the owner");
    let announcements = vec![solo.next_key(0, 0), solo.next_key(3, 1)];
    let seq = solo.executed() + 1;
    solo.order_next_keys(seq, announcements);
    assert!(overview(&mut solo).is_ending, "replica 3 has lost its disk");
    assert_executes(&mut solo, &leftovers.opened);
}

#[test]
fn proposal_is_stale_once_the_state_has_forgotten_its_basis() {
    let mut solo = consortium();
    let expires = Timestamp(solo.wall().0 + Span::seconds(3_600).0);
    let first = ChangeProposal { expires, ..write(&mut solo, "bolt", vec![protect("a/")]) };
    let second = ChangeProposal { expires, ..write(&mut solo, "cora", vec![protect("b/")]) };
    for _ in 0..MAX_LATER_CHANGES / 2 {
        solo.wall_offset += 2_000_000;
        make(&mut solo, &[protect("other/")]);
        make(&mut solo, &[lift("other/")]);
    }
    assert_executes(&mut solo, &first);
    let forgotten = CommandRefusal::Stale(Staleness::UnknownBasis);
    assert_eq!(approve(&mut solo, &second, &ALL), Err(forgotten));
}
