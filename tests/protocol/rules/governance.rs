//! Attacks of a faulty party and a thief on proposals and ownership (GV, CM-6, CM-11).

mod stale;

use crate::commands::{
    self, administer, key, keys_for, limit, name, overview, party, revoke, send, send_as,
    set_rights, signed,
};
use quorate_core::crypto::{SecretKey, Signer};
use quorate_core::types::{ClientId, ReplicaId, Span, Timestamp};
use quorate_kv::KvOperation;
use quorate_message::{
    AdminRequest, AdminVerdict, Batch, BatchItem, Change, ChangeProposal, ClientChange, Command,
    CommandRefusal, DropReason, FutureTime, Parameters, PartyKeys, PartyRequest, ProposalId,
    ProposalStatus, ReplicaRef, Response, Staleness, Subject, TimerReport,
};
use quorate_replica::Notice;
use quorate_state::{ClientRefusal, KeyRange, Owner, Policy, PolicyRefusal, Right, Rights};
use world::solo::Solo;
use world::{R3, World, client_key, replica_key};

/// `admin-0` owns the first clients.
const ALL: [&str; 4] = ["admin-0", "bolt", "cora", "dune"];
const HONEST: &[&str] = &["admin-0", "bolt", "cora"];

fn admin_key(admin: &str) -> SecretKey {
    match ALL.iter().position(|known| *known == admin).expect("an administrator") {
        0 => client_key(99),
        index => key(200 + u8::try_from(index).expect("a small number")),
    }
}

fn write(solo: &mut Solo, proposer: &str, changes: Vec<Change>) -> ChangeProposal {
    let overview = overview(solo);
    let serial =
        overview.next_serials[overview.admins.position(&name(proposer)).expect("an administrator")];
    ChangeProposal {
        id: ProposalId { proposer: name(proposer), serial },
        expires: Timestamp(overview.time.0 + Span::seconds(60).0),
        admins: overview.admins,
        basis: overview.basis,
        changes: changes.into(),
    }
}

type Status = Result<ProposalStatus, CommandRefusal>;

fn vote(solo: &mut Solo, proposal: &ChangeProposal, verdict: AdminVerdict, by: &[&str]) -> Status {
    let keys: Vec<SecretKey> = by.iter().copied().map(admin_key).collect();
    let command = signed(solo, proposal, verdict, &keys.iter().collect::<Vec<_>>());
    match send(solo, &command)? {
        Response::Voted(standing) => Ok(standing.status),
        other => panic!("{other:?}"),
    }
}

fn approve(solo: &mut Solo, proposal: &ChangeProposal, by: &[&str]) -> Status {
    vote(solo, proposal, AdminVerdict::Approve, by)
}

fn withdraw(solo: &mut Solo, proposal: &ChangeProposal, by: &[&str]) -> Status {
    vote(solo, proposal, AdminVerdict::Withdraw, by)
}

/// The first of these administrators proposes, and all of them approve.
fn pass(solo: &mut Solo, by: &[&str], changes: Vec<Change>) -> Result<(), CommandRefusal> {
    let proposal = write(solo, by[0], changes);
    match approve(solo, &proposal, by)? {
        ProposalStatus::Executed(_) => Ok(()),
        ProposalStatus::Refused(refusal) | ProposalStatus::Blocked(refusal) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

/// Four administrators, of which three must approve.
fn consortium() -> Solo {
    let mut solo = Solo::new(1);
    let new = ALL[1..]
        .iter()
        .map(|admin| Change::SetAdmin(AdminRequest::new(name(admin), &admin_key(admin))));
    pass(&mut solo, &["admin-0"], new.chain([Change::SetNeeded(3)]).collect()).expect("allowed");
    solo
}

fn add(solo: &Solo, client: &str, owner: Owner, seed: u8, rights: Rights) -> ClientChange {
    ClientChange::Add { request: keys_for(solo, client, owner, seed), rights }
}

fn rotate(solo: &Solo, client: &str, owner: Owner, seed: u8) -> ClientChange {
    ClientChange::Rotate {
        request: keys_for(solo, client, owner, seed),
        overlap: Span::seconds(60),
    }
}

fn rights(prefix: &str) -> Rights {
    let right = Right { keys: KeyRange::prefix(prefix.as_bytes()), read: true, write: true };
    Rights { keys: vec![right].into(), max_rate: Some(10), max_bytes: Some(1_000) }
}

fn execute(solo: &mut Solo, operation: &KvOperation) {
    let request = commands::next_request(solo, 0, &client_key(0), &operation.to_bytes());
    commands::order(solo, &request);
}

fn is_listed(solo: &Solo, client: u32) -> bool {
    solo.replica().state().client(ClientId(client)).is_some()
}

fn revoke_three() -> Vec<Change> {
    vec![Change::Client(revoke("client-3", party("admin-0")))]
}

fn replica(id: u16, label: &str) -> ReplicaRef {
    ReplicaRef { id: ReplicaId(id), name: name(label), identity: replica_key(id).public() }
}

fn admit(id: u16, label: &str) -> Change {
    Change::Admit { replica: replica(id, label), address: "host:1".into(), replaces: None }
}

#[test]
fn proposal_is_executed_once_with_the_third_approval() {
    let mut solo = consortium();
    let proposal = write(&mut solo, "bolt", revoke_three());
    assert_eq!(approve(&mut solo, &proposal, &["cora", "dune"]), Err(CommandRefusal::NotOpened));
    for admin in ["bolt", "bolt", "cora", "cora"] {
        assert_eq!(approve(&mut solo, &proposal, &[admin]), Ok(ProposalStatus::Open));
    }
    assert!(is_listed(&solo, 3));
    let executed = approve(&mut solo, &proposal, &["dune"]);
    assert!(matches!(executed, Ok(ProposalStatus::Executed(_))) && !is_listed(&solo, 3));
    assert_eq!(approve(&mut solo, &proposal, &ALL), executed);
    assert_eq!(solo.replica().agreed().changes, 2);
}

#[test]
fn votes_do_not_count_for_another_proposal_with_the_same_id() {
    let mut solo = consortium();
    let harmless = write(&mut solo, "dune", vec![Change::SetNeeded(4)]);
    let harmful = ChangeProposal { changes: revoke_three().into(), ..harmless.clone() };
    assert_eq!(approve(&mut solo, &harmful, &["dune"]), Ok(ProposalStatus::Open));
    assert_eq!(approve(&mut solo, &harmless, &ALL), Err(CommandRefusal::WrongSerial { next: 2 }));
    assert!(is_listed(&solo, 3));
}

#[test]
fn withdrawn_expired_and_stale_proposals_are_never_executed() {
    let mut solo = consortium();
    let open = |solo: &mut Solo| {
        let proposal = write(solo, "bolt", revoke_three());
        assert_eq!(approve(solo, &proposal, &["bolt", "cora"]), Ok(ProposalStatus::Open));
        proposal
    };
    let first = open(&mut solo);
    assert_eq!(withdraw(&mut solo, &first, &["cora"]), Ok(ProposalStatus::Open));
    assert_eq!(approve(&mut solo, &first, &["cora", "dune"]), Ok(ProposalStatus::Open), "a replay");
    assert_eq!(withdraw(&mut solo, &first, &["bolt"]), Ok(ProposalStatus::Withdrawn));
    assert_eq!(approve(&mut solo, &first, &ALL), Ok(ProposalStatus::Withdrawn));

    let second = open(&mut solo);
    solo.now = solo.now.plus(Span::seconds(61));
    assert_eq!(approve(&mut solo, &second, &ALL), Ok(ProposalStatus::Expired));
    let endless =
        ChangeProposal { expires: Timestamp(u64::MAX), ..write(&mut solo, "bolt", revoke_three()) };
    assert_eq!(
        approve(&mut solo, &endless, &ALL),
        Ok(ProposalStatus::Refused(CommandRefusal::Expiry))
    );

    // The same administrators return.
    let third = open(&mut solo);
    let unopened = write(&mut solo, "dune", revoke_three());
    pass(&mut solo, HONEST, vec![Change::SetNeeded(2)]).expect("allowed");
    pass(&mut solo, HONEST, vec![Change::SetNeeded(3)]).expect("allowed");
    assert_eq!(
        approve(&mut solo, &third, &ALL),
        Ok(ProposalStatus::Stale(Staleness::Changed(Subject::Admins)))
    );
    assert_eq!(
        approve(&mut solo, &unopened, &ALL),
        Err(CommandRefusal::Stale(Staleness::Changed(Subject::Admins)))
    );
    assert!(is_listed(&solo, 3));
}

/// GV-3
#[test]
fn approval_of_a_file_with_a_later_serial_number_can_be_withdrawn() {
    let mut solo = consortium();
    let early = write(&mut solo, "dune", revoke_three());
    let with_serial =
        |serial| ChangeProposal { id: ProposalId { serial, ..early.id.clone() }, ..early.clone() };
    approve(&mut solo, &early, &["dune"]).expect("opened");
    let late = with_serial(20);
    assert_eq!(approve(&mut solo, &late, &["dune"]), Ok(ProposalStatus::Open));
    assert_eq!(withdraw(&mut solo, &late, &["bolt"]), Ok(ProposalStatus::Open));
    assert_eq!(approve(&mut solo, &late, &["dune", "bolt", "cora"]), Ok(ProposalStatus::Open));
    // No proposal stays open without being listed.
    for dead in [early.clone(), with_serial(19), with_serial(u64::MAX - 1)] {
        assert_eq!(approve(&mut solo, &dead, &ALL), Err(CommandRefusal::WrongSerial { next: 21 }));
    }
    assert!(is_listed(&solo, 3));
}

/// WK-2
#[test]
fn showing_a_proposal_counts_against_the_rate_but_debt_blocks_no_revocation() {
    let mut solo = Solo::new(1);
    limit(&mut solo, 3, rights("a/"));
    let show = Command::Show(ProposalId { proposer: name("admin-0"), serial: 1 });
    let mut flood = (0..20).map(|_| send_as(&mut solo, 3, &client_key(3), &show));
    assert_eq!(
        flood.position(|result| matches!(result, Err(CommandRefusal::RateLimited { .. }))),
        Some(11)
    );
    send_as(&mut solo, 3, &client_key(3), &Command::Overview).expect("exempt");
    send_as(&mut solo, 3, &client_key(3), &Command::RevokeSelf(name("client-3"))).expect("exempt");
}

/// GV-4
#[test]
fn only_enough_approvals_under_the_current_key_of_an_approver_retry() {
    let mut solo = consortium();
    let own = Change::Client(add(&solo, "bolt", party("bolt"), 60, Rights::default()));
    let by = &["bolt", "cora", "admin-0"];
    pass(&mut solo, by, vec![own]).expect("allowed");
    let rotation = Change::Client(rotate(&solo, "bolt", party("bolt"), 70));
    pass(&mut solo, &["bolt"], vec![rotation]).expect("the owner");
    let proposal = write(&mut solo, "bolt", set_policy(&None, &Some(Policy::Owned)));
    execute(&mut solo, &KvOperation::put(b"p/obstacle", b""));
    assert!(matches!(approve(&mut solo, &proposal, by), Ok(ProposalStatus::Blocked(_))));
    execute(&mut solo, &KvOperation::delete(b"p/obstacle"));
    let mut is_executed = |seed, verdict, voters: &[&str]| {
        let keys: Vec<SecretKey> = voters.iter().copied().map(admin_key).collect();
        let command = signed(&solo, &proposal, verdict, &keys.iter().collect::<Vec<_>>());
        send_as(&mut solo, 4, &key(seed), &command).expect("open");
        !solo.replica().state().policies().is_empty()
    };
    assert!(!is_executed(70, AdminVerdict::Withdraw, &["dune"]));
    assert!(!is_executed(70, AdminVerdict::Approve, &["bolt"]));
    assert!(!is_executed(60, AdminVerdict::Approve, by), "a previous key");
    assert!(is_executed(70, AdminVerdict::Approve, by));
}

/// GV-5
#[test]
fn order_of_changes_gives_no_replica_the_name_of_another_party() {
    let mut solo = consortium();
    let changes = vec![Change::RemoveAdmin(name("dune")), admit(7, "dune")];
    pass(&mut solo, &["dune", "bolt", "cora"], changes).expect("allowed");
    assert_eq!(solo.replica().agreed().next_epoch.learners(), []);
    pass(&mut solo, HONEST, vec![admit(8, "echo")]).expect("allowed");
    let echo = Change::SetAdmin(AdminRequest::new(name("echo"), &key(60)));
    assert_eq!(pass(&mut solo, HONEST, vec![echo]), Err(CommandRefusal::NameInUse(ReplicaId(8))));
}

#[test]
fn state_refuses_addresses_that_a_cluster_file_cannot_hold() {
    let mut solo = Solo::new(1);
    for address in ["x:0", "a b:1", "\x1b:1"] {
        let change =
            Change::Admit { replica: replica(7, "new"), address: address.into(), replaces: None };
        assert_eq!(administer(&mut solo, change), Err(CommandRefusal::Address), "{address:?}");
    }
}

#[test]
fn flood_of_one_party_is_limited_and_displaces_only_its_own_proposals() {
    let mut solo = consortium();
    let waiting = write(&mut solo, "bolt", revoke_three());
    approve(&mut solo, &waiting, &["bolt"]).expect("opened");
    let first = write(&mut solo, "dune", vec![Change::SetNeeded(1)]);
    let mut flood = (1..200).map(|serial| {
        let proposal =
            ChangeProposal { id: ProposalId { serial, ..first.id.clone() }, ..first.clone() };
        approve(&mut solo, &proposal, &["dune"])
    });
    assert_eq!(
        flood.position(|status| matches!(status, Err(CommandRefusal::RateLimited { .. }))),
        Some(100)
    );
    assert_eq!(send(&mut solo, &Command::Show(first.id.clone())), Err(CommandRefusal::NoProposal));
    assert_eq!(approve(&mut solo, &first, &ALL), Err(CommandRefusal::WrongSerial { next: 101 }));
    assert!(matches!(approve(&mut solo, &waiting, HONEST), Ok(ProposalStatus::Executed(_))));
}

#[test]
fn proposal_that_misstates_anything_is_not_executed() {
    let mut solo = consortium();
    let mut alone = write(&mut solo, "dune", revoke_three());
    alone.admins.needed = 1;
    assert_eq!(approve(&mut solo, &alone, &["dune"]), Err(CommandRefusal::Misstated));
    let as_owner = vec![Change::Client(revoke("client-3", party("dune")))];
    assert_eq!(pass(&mut solo, &["dune"], as_owner), Err(CommandRefusal::Misstated));
    // This would be shown as a change of nothing.
    let to = Parameters { data_bytes: 1, ..solo.genesis.parameters };
    let none = rights("x");
    for lie in [
        Change::SetParameters { from: to, to },
        Change::Remove(replica(2, "dune")),
        Change::Client(ClientChange::SetRights {
            name: name("client-3"),
            from: none.clone(),
            to: none,
        }),
    ] {
        assert_eq!(pass(&mut solo, HONEST, vec![lie]), Err(CommandRefusal::Misstated));
    }
    // The second change would be shown as a change of nothing, and undo the first one.
    let from = solo.genesis.parameters;
    let twice = [to, from].map(|to| Change::SetParameters { from, to });
    assert_eq!(pass(&mut solo, HONEST, twice.into()), Err(CommandRefusal::Misstated));
}

/// GV-4
#[test]
fn blocked_proposal_changes_nothing_and_only_a_new_approval_retries_it() {
    let mut solo = consortium();
    let changes = [revoke_three(), set_policy(&None, &Some(Policy::Owned))].concat();
    execute(&mut solo, &KvOperation::put(b"p/obstacle", b""));
    let proposal = write(&mut solo, "bolt", changes);
    let blocked = Ok(ProposalStatus::Blocked(PolicyRefusal::NotEmpty.into()));
    assert_eq!(approve(&mut solo, &proposal, HONEST), blocked);
    execute(&mut solo, &KvOperation::delete(b"p/obstacle"));
    assert_eq!(approve(&mut solo, &proposal, HONEST), blocked, "any client can copy these votes");
    assert!(is_listed(&solo, 3));
    assert!(matches!(approve(&mut solo, &proposal, &["dune"]), Ok(ProposalStatus::Executed(_))));
}

#[test]
fn enough_parties_cannot_install_keys_under_the_name_of_another() {
    let mut solo = consortium();
    let others = &["dune", "bolt", "cora"];
    for change in [
        Change::Client(rotate(&solo, "client-3", party("admin-0"), 60)),
        Change::Client(rotate(&solo, "client-3", party("dune"), 60)),
        Change::Client(add(&solo, "new", party("admin-0"), 60, Rights::default())),
        Change::SetAdmin(AdminRequest::new(name("admin-0"), &key(60))),
        admit(7, "admin-0"),
    ] {
        assert_eq!(
            pass(&mut solo, others, vec![change.clone()]),
            Err(CommandRefusal::NotOwner),
            "{change}"
        );
    }
    pass(&mut solo, others, revoke_three()).expect("allowed");
    pass(&mut solo, HONEST, vec![Change::RemoveAdmin(name("dune"))]).expect("allowed");
    let used = Err(ClientRefusal::NameUsed.into());
    for taken in ["client-3", "dune"] {
        let client = Change::Client(add(&solo, taken, party("admin-0"), 60, Rights::default()));
        assert_eq!(pass(&mut solo, HONEST, vec![client]), used);
        assert_eq!(
            pass(
                &mut solo,
                HONEST,
                vec![Change::SetAdmin(AdminRequest::new(name(taken), &key(60)))]
            ),
            used
        );
    }
    assert_eq!(pass(&mut solo, HONEST, vec![admit(7, "dune")]), Err(CommandRefusal::NotOwner));
}

#[test]
fn published_request_cannot_be_used_for_another_name_or_owner() {
    let mut solo = consortium();
    let mut request = keys_for(&solo, "billing", party("acme"), 60);
    request.owner = party("dune");
    let add = Change::Client(ClientChange::Add { request, rights: Rights::default() });
    let proposal = write(&mut solo, "dune", vec![add]);
    let command = signed(&solo, &proposal, AdminVerdict::Approve, &[&admin_key("dune")]);
    let request = solo.request(1, 1, 0, &[&command.to_operation()]);
    assert_eq!(solo.verifier.verify(request).err(), Some(DropReason::BadSignature));
}

/// GV-2
#[test]
fn proposal_changes_the_rights_of_many_clients_but_makes_few_other_changes() {
    let mut solo = consortium();
    let mut judge = |of_rights: usize, others: usize| {
        let mut changes = vec![set_rights(&solo, 3, rights("p/")); of_rights];
        changes.extend(vec![Change::SetNeeded(3); others]);
        let proposal = write(&mut solo, "dune", changes);
        let command = signed(&solo, &proposal, AdminVerdict::Approve, &[&admin_key("dune")]);
        let request = solo.request(1, 1, 0, &[&command.to_operation()]);
        solo.verifier.verify(request).err()
    };
    assert_eq!(judge(16, 4), None);
    assert_eq!(judge(17, 0), Some(DropReason::TooLarge));
    assert_eq!(judge(0, 5), Some(DropReason::TooLarge));
}

/// Rights without their policy would let one party write alone.
#[test]
fn rights_that_come_with_a_policy_are_granted_only_together_with_it() {
    let mut solo = consortium();
    let rights_of_all = |solo: &Solo| {
        [1, 2, 3]
            .map(|id| solo.replica().state().client(ClientId(id)).expect("a client").rights.clone())
    };
    let before = rights_of_all(&solo);
    let mut changes = Vec::from([1, 2, 3].map(|client| set_rights(&solo, client, rights("p/"))));
    for prefix in ["p/", "q/"] {
        changes.push(Change::SetPolicy {
            prefix: prefix.into(),
            from: None,
            to: Some(Policy::Owned),
        });
    }
    execute(&mut solo, &KvOperation::put(b"p/squatted", b""));
    assert_eq!(pass(&mut solo, HONEST, changes.clone()), Err(PolicyRefusal::NotEmpty.into()));
    assert_eq!(rights_of_all(&solo), before);

    execute(&mut solo, &KvOperation::delete(b"p/squatted"));
    assert_eq!(pass(&mut solo, HONEST, changes), Ok(()));
    assert_eq!(rights_of_all(&solo), [rights("p/"), rights("p/"), rights("p/")]);
}

#[test]
fn owner_rotates_and_revokes_alone_but_grants_nothing_alone() {
    let mut solo = consortium();
    let rotation = Change::Client(rotate(&solo, "client-3", party("admin-0"), 60));
    let grant = set_rights(&solo, 3, rights(""));
    let both = write(&mut solo, "admin-0", vec![rotation.clone(), grant]);
    assert_eq!(approve(&mut solo, &both, &["admin-0"]), Ok(ProposalStatus::Open));
    assert_eq!(
        approve(&mut solo, &both, HONEST),
        Ok(ProposalStatus::Blocked(CommandRefusal::NotOwner))
    );
    pass(&mut solo, &["admin-0"], vec![rotation]).expect("the owner");
    pass(&mut solo, &["admin-0"], revoke_three()).expect("the owner");
    assert!(!is_listed(&solo, 3));
}

#[test]
fn removed_party_keeps_no_client_and_no_learner() {
    let mut solo = consortium();
    let with_dune = &["dune", "bolt", "cora"];
    let ops = Change::Client(add(&solo, "ops", party("dune"), 60, Rights::default()));
    pass(&mut solo, with_dune, vec![ops, admit(7, "dune")]).expect("allowed");
    let late = Change::Client(add(&solo, "late", party("dune"), 80, Rights::default()));
    pass(&mut solo, with_dune, vec![Change::RemoveAdmin(name("dune")), late]).expect("allowed");
    assert_eq!([3, 4, 5].map(|client| is_listed(&solo, client)), [true, false, false]);
    assert_eq!(solo.replica().agreed().next_epoch.learners(), []);
}

#[test]
fn cluster_keeps_an_administrator_and_a_client() {
    let mut solo = consortium();
    assert_eq!(pass(&mut solo, HONEST, vec![Change::SetNeeded(5)]), Err(CommandRefusal::Admins));
    assert_eq!(pass(&mut solo, HONEST, vec![Change::SetNeeded(0)]), Err(CommandRefusal::Admins));
    assert_eq!(
        pass(&mut solo, HONEST, vec![Change::RemoveAdmin(name("admin-0"))]),
        Err(CommandRefusal::LastClient)
    );
    let seeds =
        PartyKeys { voting: 60, replica_tls: 61, admin: 62, client_signing: 63, client_tls: 64 };
    let public = seeds.map(|seed| key(seed).public());
    let mut echo = PartyRequest::unsigned(name("echo"), "host:1".into(), Rights::default(), public);
    echo.proofs = seeds.map(|seed| key(seed).sign(&echo.statement()));
    let add = Change::AddParty { party: Box::new(echo), replica: ReplicaId(4), replaces: None };
    pass(&mut solo, HONEST, vec![add]).expect("allowed");
    let by_thief = send_as(&mut solo, 4, &key(63), &Command::RevokeSelf(name("echo")));
    assert_eq!(by_thief, Err(CommandRefusal::PartyClient));
}

#[test]
fn stolen_key_can_only_revoke_itself_and_only_until_it_is_replaced() {
    let mut solo = Solo::new(1);
    let [own, other] = ["client-3", "client-2"].map(name).map(Command::RevokeSelf);
    assert_eq!(send_as(&mut solo, 3, &client_key(3), &other), Err(CommandRefusal::NotOwner));
    assert!(is_listed(&solo, 2) && is_listed(&solo, 3));
    let rotation = Change::Client(rotate(&solo, "client-3", party("admin-0"), 70));
    administer(&mut solo, rotation).expect("the owner");
    assert_eq!(send_as(&mut solo, 3, &client_key(3), &own), Err(CommandRefusal::PreviousKey));
    send_as(&mut solo, 3, &key(70), &own).expect("its current key");
    assert!(!is_listed(&solo, 3));
}

/// GV-7
#[test]
fn replica_reports_the_changes_that_a_state_transfer_skips() {
    let mut world = World::new(4);
    world.isolate(R3);
    let own = Change::Client(revoke("client-2", party("admin-0")));
    for (serial, change) in [(1, admit(7, "new")), (2, own)] {
        let command = commands::approved(&world, serial, world::START_TIME, change);
        world.submit_to_all(&world.request(3, serial, serial - 1, &[&command.to_operation()]));
        world.pass(Span::seconds(1));
    }
    world.order(1..=80);
    world.heal();
    world.wait("the transfer", |world| {
        world.notices_of(R3).any(|notice| matches!(notice, Notice::TransferDone(_)))
    });
    let log = |id| -> Vec<String> {
        let line = |notice: &Notice| match notice {
            Notice::Changed(record) => Some(record.to_string()),
            Notice::MissedChanges(count) => Some(format!("missed {count}")),
            _ => None,
        };
        world.notices_of(id).filter_map(line).collect()
    };
    let complete = log(ReplicaId(0));
    assert!(
        complete[1].starts_with("proposal admin-0/2, approved by admin-0: revoke client client-2")
    );
    assert_eq!(log(R3), [&complete[0], "missed 1"]);
}

#[test]
fn description_shows_each_bound_and_lets_no_bytes_pose_as_words() {
    let describe = |keys| {
        let keys = vec![Right { keys, read: true, write: false }].into();
        quorate_message::describe::rights(&Rights { keys, ..Rights::default() })
    };
    assert!(
        describe(KeyRange::between(b"a/", b"z"))
            .starts_with(r#"may read keys from "a/" to before "z","#)
    );
    assert!(
        describe(KeyRange::prefix(b"\", no\n\x1b"))
            .starts_with(r#"may read keys under "\",\x20no\n\x1b","#)
    );
}

/// TM-6: two proposals expire by wrong clocks, and the third one is dated by them.
#[test]
fn correction_of_the_agreed_time_revives_and_extends_no_proposal() {
    let mut solo = consortium();
    let never_opened = write(&mut solo, "cora", revoke_three());
    let proposals = [0, 365 * 86_400_000_000].map(|offset| {
        solo.wall_offset = offset;
        let proposal = write(&mut solo, "bolt", revoke_three());
        assert_eq!(approve(&mut solo, &proposal, &["bolt"]), Ok(ProposalStatus::Open));
        proposal
    });
    let future_time = Some(FutureTime { time: solo.wall(), corrections: 0 });
    let report = |by| solo.sign(TimerReport { future_time, ..solo.timer_report(by, &[]).body });
    let reports = Vec::from([0, 2, 3].map(report).map(BatchItem::TimerReport));
    let future = solo.wall();
    let mut seq = solo.executed() + 1;
    solo.wall_offset = 0;
    let correction = Batch::new(solo.wall(), reports);
    solo.decide(0, seq, &correction);
    assert_eq!(solo.replica().agreed().time, solo.wall());
    let corrected = Staleness::Changed(Subject::Time);
    assert_eq!(
        approve(&mut solo, &never_opened, &ALL),
        Err(CommandRefusal::Stale(corrected.clone()))
    );
    for proposal in &proposals {
        assert_eq!(
            approve(&mut solo, proposal, &ALL),
            Ok(ProposalStatus::Stale(corrected.clone()))
        );
    }
    assert_eq!(pass(&mut solo, &ALL[1..], revoke_three()), Ok(()));

    seq = solo.executed() + 1;
    solo.decide(0, seq, &Batch::new(future, Vec::new()));
    solo.decide(0, seq + 1, &correction);
    assert_eq!((solo.executed(), solo.replica().agreed().time), (seq + 1, future), "a replay");
}

fn consent(needed: u16, parties: &[&str]) -> Option<Policy> {
    Some(Policy::Consent { needed, parties: parties.iter().copied().map(name).collect() })
}

fn set_policy(from: &Option<Policy>, to: &Option<Policy>) -> Vec<Change> {
    vec![Change::SetPolicy { prefix: "p/".into(), from: from.clone(), to: to.clone() }]
}

/// PO-1
#[test]
fn consent_policy_changes_only_with_its_own_consent() {
    let mut solo = consortium();
    let strict = consent(2, &["cora", "dune"]);
    let unknown = set_policy(&None, &consent(1, &["echo"]));
    assert_eq!(pass(&mut solo, HONEST, unknown), Err(PolicyRefusal::Parties.into()));
    pass(&mut solo, HONEST, set_policy(&None, &strict)).expect("an empty prefix");
    for misstated in [None, Some(Policy::Owned), consent(1, &["cora", "dune"])] {
        assert_eq!(
            pass(&mut solo, HONEST, set_policy(&misstated, &None)),
            Err(CommandRefusal::Misstated)
        );
    }
    let [weaken, lift] = [consent(1, &["cora"]), None].map(|to| {
        let proposal = write(&mut solo, "bolt", set_policy(&strict, &to));
        assert_eq!(approve(&mut solo, &proposal, HONEST), Ok(ProposalStatus::Open));
        proposal
    });
    assert!(matches!(approve(&mut solo, &lift, &["dune"]), Ok(ProposalStatus::Executed(_))));
    assert_eq!(
        approve(&mut solo, &weaken, &["dune"]),
        Ok(ProposalStatus::Stale(Staleness::Changed(Subject::Policy("p/".into()))))
    );
    assert_eq!(solo.replica().state().policies(), []);
}

/// PO-1
#[test]
fn removing_a_party_is_possible_but_does_not_weaken_its_policy() {
    let mut solo = consortium();
    let strict = consent(2, &["cora", "dune"]);
    pass(&mut solo, HONEST, set_policy(&None, &strict)).expect("an empty prefix");
    pass(&mut solo, HONEST, vec![Change::RemoveAdmin(name("dune"))]).expect("no policy blocks it");
    let lift = write(&mut solo, "bolt", set_policy(&strict, &None));
    assert_eq!(approve(&mut solo, &lift, HONEST), Ok(ProposalStatus::Open));
}

/// GV-5
#[test]
fn replica_belongs_to_its_proposer_whatever_its_name() {
    let mut solo = consortium();
    pass(&mut solo, &["dune", "bolt", "cora"], vec![admit(4, "neutral")]).expect("allowed");
    assert_eq!(overview(&mut solo).learners[0].owner, party("dune"));
    pass(&mut solo, HONEST, vec![Change::RemoveAdmin(name("dune"))]).expect("allowed");
    assert!(overview(&mut solo).learners.is_empty());
}
