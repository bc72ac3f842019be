//! Restores from the disks of several replicas, and from decided batches: rules RS-1 to RS-6.

use crate::agreed_time::set_clocks;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{Seq, Span, Timestamp};
use quorate_core::wire::List;
use quorate_kv::{KeyValue, StoreSummary};
use quorate_ledger::restore::{
    LaterDecision, LeftOut, RestoreError, RestoreInput, RestoreOptions, Restored, Until, restore,
};
use quorate_ledger::{LedgerRecord, ReplayError};
use quorate_message::batch::NULL;
use quorate_message::origin::{ClientConflict, number_clients};
use quorate_message::{
    ActiveEpoch, Admins, Batch, BatchItem, DropReason, EpochProof, Genesis, Origin, PeerMessage,
};
use quorate_replica::{DiskContents, DiskSnapshot, Record};
use quorate_state::{Base, ClientKeys, ClientRecord, Owner, RawService, Tree};
use std::sync::Arc;
use world::solo::Solo;
use world::{Cluster, put};

const MARGIN: u64 = 1_000;

/// A batch at this time that writes a key. Each has its own request number.
fn write(solo: &Solo, number: u64, key: &str) -> Batch {
    let request = solo.request(1, number, 0, &[&put(key, "value")]);
    Batch::new(Timestamp(solo.wall().0 + number), vec![BatchItem::Request(request)])
}

pub fn disk(solo: &Solo) -> Vec<LedgerRecord> {
    save(&solo.disk, Vec::new())
}

fn epoch_proofs(disk: &world::Disk) -> Vec<EpochProof> {
    disk.epoch_proofs.values().map(|proof| EpochProof::clone(proof)).collect()
}

fn save(disk: &world::Disk, foreign_proofs: Vec<EpochProof>) -> Vec<LedgerRecord> {
    DiskSnapshot::new(
        disk.log.clone(),
        epoch_proofs(disk),
        disk.states.clone(),
        foreign_proofs,
        disk.archive.clone(),
    )
    .expect("an intact disk")
    .records()
    .collect()
}

fn as_archive(ledger: &[LedgerRecord]) -> Vec<Record> {
    let record = |record: &LedgerRecord| match record.clone() {
        LedgerRecord::Decided(certificate, batch) => Some(Record::Decided(certificate, batch)),
        LedgerRecord::Checkpoint(certificate) => Some(Record::Stable(certificate)),
        _ => None,
    };
    ledger.iter().filter_map(record).collect()
}

pub fn decided(solo: &Solo, seq: u64, key: &str) -> LedgerRecord {
    let batch = write(solo, seq, key);
    LedgerRecord::Decided(solo.any_committed(0, seq, batch.digest()), Some(batch))
}

pub fn combine(inputs: &[&[LedgerRecord]], until: Until) -> Result<Restored, RestoreError> {
    combine_in(&Solo::new(1), None, inputs, until)
}

fn combine_in(
    cluster: &Cluster,
    base: Option<Base>,
    inputs: &[&[LedgerRecord]],
    until: Until,
) -> Result<Restored, RestoreError> {
    let service: Arc<dyn RawService> = Arc::new(KeyValue);
    let inputs = inputs.iter().enumerate().map(|(index, records)| RestoreInput {
        name: index.to_string(),
        is_disk: true,
        records: Box::new(records.iter().cloned().map(Ok)),
    });
    let options = RestoreOptions { until, revision_margin: MARGIN };
    let genesis = Arc::clone(&cluster.genesis);
    let scheme = cluster.signatures.clone();
    restore(genesis, &service, scheme, inputs.collect(), options, |_| Ok(base))
}

/// Those of the keys `a` to `e` that were restored.
fn keys(restored: &Restored) -> String {
    let exists = |key: &char| {
        let entry = quorate_kv::entry_key(key.to_string().as_bytes());
        restored.base.data().get(&entry[1..]).is_some()
    };
    ('a'..='e').filter(exists).collect()
}

/// RS-2, VC-9
#[test]
fn higher_view_wins_and_a_missing_batch_ends_the_restore() {
    let mut early = Solo::new(2);
    let mut late = Solo::new(3);
    early.prepare_batch(0, 1, &write(&early, 1, "a"));
    early.prepare_batch(0, 4, &write(&early, 4, "d"));
    late.enter(1, Vec::new());
    late.prepare_batch(1, 1, &write(&late, 1, "b"));
    late.prepare_batch(1, 2, &write(&late, 2, "c"));
    // A proposal without a prepared certificate does not count.
    late.propose(1, 3, &write(&late, 3, "e"));
    let early = disk(&early);
    let late = disk(&late);
    let restored = combine(&[&early, &late], Until::End).expect("valid disks");
    assert_eq!(keys(&restored), "bc");
    assert_eq!((restored.decided, restored.seq), (Seq(0), Seq(2)));
    assert_eq!(
        restored.left_out,
        Some(LeftOut { first: Seq(4), last: Seq(4), decided: 0, prepared: 1 })
    );
    let reversed = combine(&[&late, &early], Until::End).expect("valid disks");
    assert_eq!(reversed.base.digest(), restored.base.digest());
    assert_eq!(keys(&combine(&[&early], Until::End).expect("a valid disk")), "a");
}

/// RS-2
#[test]
fn decided_batches_are_left_out_only_after_a_named_end() {
    let solo = Solo::new(1);
    let backup = [decided(&solo, 1, "a"), decided(&solo, 2, "b")];
    let stateless = [decided(&solo, 4, "d"), decided(&solo, 5, "e")];
    let time_of = |seq: u64| Until::Time(Timestamp(solo.wall().0 + seq));
    let restore = |until| combine(&[&backup, &stateless], until).map(|restored| keys(&restored));
    for until in [Until::End, time_of(2), time_of(9)] {
        let proof = LaterDecision::Batch { input: "1".into(), seq: Seq(5), missing: Seq(3) };
        assert_eq!(restore(until), Err(RestoreError::Incomplete { end: Seq(2), proof }));
    }
    assert_eq!(restore(Until::Seq(Seq(2))), Ok("ab".into()));
    assert_eq!(restore(time_of(1)), Ok("a".into()));
}

/// RS-2
#[test]
fn forged_decision_does_not_pass_for_a_loss() {
    let solo = Solo::new(1);
    let signed_elsewhere = solo.next_epoch(8).0.any_committed(0, 5, NULL);
    let forged = [LedgerRecord::Decided(signed_elsewhere, None)];
    let refusal = combine(&[&[decided(&solo, 1, "a")], &forged], Until::End);
    assert!(matches!(refusal, Err(RestoreError::Invalid { input, .. }) if input == "1"));
}

/// RS-2, VC-12
#[test]
fn null_batch_of_a_new_view_is_not_missing() {
    let mut one = Solo::new(2);
    let mut other = Solo::new(3);
    let batch = write(&one, 2, "b");
    one.prepare_batch(0, 2, &batch);
    other.enter(1, vec![other.any_prepared(0, 2, batch.digest())]);
    for by in other.backups(1) {
        other.prepare_from(by, 1, 1, NULL);
    }
    let restored = combine(&[&disk(&one), &disk(&other)], Until::End).expect("valid disks");
    assert_eq!((keys(&restored), restored.left_out), ("b".into(), None));
}

/// RS-2
#[test]
fn certified_state_bridges_missing_batches_in_any_order() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let state = disk(&solo);
    let batches = [decided(&solo, 9, "a")];
    for inputs in [[&state[..], &batches], [&batches, &state]] {
        let restored = combine(&inputs, Until::End).expect("valid disks");
        assert_eq!((keys(&restored), restored.decided), ("a".into(), Seq(9)));
    }
    let fork: Vec<_> = (1..=8).map(|seq| decided(&solo, seq, "b")).collect();
    for inputs in [[&state[..], &fork], [&fork, &state]] {
        let refusal = combine(&inputs, Until::End);
        assert!(matches!(refusal, Err(RestoreError::Conflict { seq: Seq(8), .. })));
    }
}

/// RS-2
#[test]
fn states_and_decided_batches_override_prepared_ones() {
    let mut behind = Solo::new(2);
    let mut ahead = Solo::new(3);
    behind.prepare_batch(0, 1, &write(&behind, 1, "a"));
    behind.prepare_batch(0, 9, &write(&behind, 9, "b"));
    behind.prepare_batch(0, 10, &write(&behind, 10, "d"));
    ahead.advance_to(8);
    let snapshot = [disk(&ahead), vec![decided(&ahead, 9, "c")]].concat();
    let restored =
        combine(&[&disk(&behind), &snapshot, &disk(&ahead)], Until::End).expect("valid inputs");
    assert_eq!((keys(&restored), restored.decided, restored.seq), ("cd".into(), Seq(9), Seq(10)));
    let gap = combine(&[&snapshot], Until::Seq(Seq(3))).err();
    assert_eq!(gap, Some(RestoreError::Gap(Seq(8))));
    let gap = combine(&[&snapshot], Until::Time(Timestamp(1))).err();
    assert_eq!(gap, Some(RestoreError::Gap(Seq(8))));
}

/// RS-2, RS-3
#[test]
fn restore_stops_anywhere_but_revision_exceeds_that_of_all_inputs() {
    let solo = Solo::new(1);
    let ledger = [decided(&solo, 1, "a"), decided(&solo, 2, "b"), decided(&solo, 3, "c")];
    for until in [Until::Seq(Seq(2)), Until::Time(Timestamp(solo.wall().0 + 2))] {
        let restored = combine(&[&ledger[..1], &ledger], until).expect("a valid ledger");
        assert_eq!((keys(&restored), restored.seq, restored.end), ("ab".into(), Seq(2), Seq(3)));
        let StoreSummary { revision, first, history_bytes, .. } =
            StoreSummary::of(&restored.base.data());
        assert_eq!((revision, first, history_bytes), (4 + MARGIN, 4 + MARGIN, 0));
    }
    assert_eq!(
        combine(&[&ledger], Until::Seq(Seq(4))).err(),
        Some(RestoreError::BeyondEnd(Seq(3)))
    );
    let too_early = combine(&[&ledger], Until::Time(Timestamp(1))).err();
    assert_eq!(too_early, Some(RestoreError::BeforeStart));
}

/// RS-2
#[test]
fn forks_and_forged_certificates_are_refused() {
    let solo = Solo::new(1);
    let fork = combine(&[&[decided(&solo, 1, "a")], &[decided(&solo, 1, "b")]], Until::End);
    assert_eq!(
        fork.err(),
        Some(RestoreError::Conflict { one: "0".into(), other: "1".into(), seq: Seq(1) })
    );
    let batch = write(&solo, 1, "a");
    let too_few = world::prepared_of(solo.pre_prepare(0, 1, batch.digest()), Vec::new());
    let forged = combine(&[&[LedgerRecord::Prepared(too_few, Some(batch))]], Until::End).err();
    assert!(matches!(
        forged,
        Some(RestoreError::Invalid { error: ReplayError::Certificate(..), .. })
    ));
}

/// RS-3
#[test]
fn base_with_any_changed_missing_or_added_byte_is_refused() {
    let ledger = [decided(&Solo::new(1), 1, "a")];
    let base = combine(&[&ledger], Until::End).expect("a valid ledger").base;
    let mut file = Vec::new();
    base.write(&mut file).expect("memory");
    assert_eq!(base.file_bytes(), file.len() as u64);
    let read = |file: &[u8]| Base::read(file, base.digest());
    assert_eq!(read(&file).expect("the same bytes").clients(), base.clients());
    for at in 0..file.len() {
        let before = &file[..at];
        let after = &file[at + 1..];
        assert!(read(&[before, &[file[at] ^ 1], after].concat()).is_err(), "changed {at}");
        assert!(read(&[before, &[file[at], 0], after].concat()).is_err(), "added {at}");
        assert!(read(before).is_err(), "cut at {at}");
    }
}

/// RS-1, RS-2: one survivor has the proof of the next epoch, and the other has its first state.
#[test]
fn write_survives_an_epoch_change_that_neither_disk_has_completed() {
    let mut solo = Solo::before_end_of_epoch(1);
    solo.advance_to(32);
    solo.decide_up_to(39);
    solo.decide(0, 40, &write(&solo, 1, "a"));
    // Damage has taken the last batches, so only the saved state has the write.
    let mut uncertified = solo.disk.clone();
    uncertified.log.retain(|record| record.seq() <= Some(Seq(32)));
    solo.stabilise(40);
    let fetching =
        world::Disk { states: Default::default(), archive: Vec::new(), ..solo.disk.clone() };
    let proof = save(&fetching, Vec::new());
    let old = save(&uncertified, Vec::new());
    assert!(matches!(
        combine(&[&old, &proof], Until::End),
        Err(RestoreError::Incomplete { end: Seq(32), proof: LaterDecision::Epoch(_) })
    ));
    let early = combine(&[&old, &proof], Until::Seq(Seq(32))).expect("a named end");
    assert_eq!(
        (early.seq, early.unreached_epoch.map(|epoch| epoch.start)),
        (Seq(32), Some(Seq(40)))
    );
    // The proof confirms the prepared batches that lead to its state, and no others.
    for (key, expected) in [("a", Some(Seq(40))), ("b", None)] {
        let batches = (33..40).map(|seq| solo.batch(seq)).chain([write(&solo, 1, key)]);
        let first_epoch = Solo::new(1);
        let prepared = (33..).zip(batches).map(|(seq, batch)| {
            LedgerRecord::Prepared(first_epoch.any_prepared(0, seq, batch.digest()), Some(batch))
        });
        let restored = combine(&[&old, &proof, &prepared.collect::<Vec<_>>()], Until::End);
        assert_eq!(restored.ok().map(|restored| restored.decided), expected);
    }
    let state = save(&uncertified, epoch_proofs(&fetching));
    let restored = combine(&[&old, &proof, &state, &state], Until::End).expect("valid disks");
    assert_eq!((keys(&restored), restored.seq), ("a".into(), Seq(40)));
}

/// RS-1, RS-2
#[test]
fn archive_without_a_state_continues_a_backup_across_an_epoch() {
    let mut world = world::World::of(Cluster::with_distinct_keys(), Default::default());
    let first_epoch = world.in_epoch(&world.epoch);
    world.order(1..=10);
    world.lose_disk(world::R3);
    world.wait("the next epoch", |world| {
        world.epoch.number().0 == 1 && world.ids().all(|id| world.is_voting(id))
    });
    world.order(11..=12);
    let ledger = world.ledger(world::R0);
    let disk = &world.node(world::R0).disk;
    let whole = combine_in(&first_epoch, None, &[&ledger], Until::End).expect("a valid ledger");
    for deleted in [0, 3] {
        let archive = as_archive(&ledger[deleted..]);
        let stateless = world::Disk { states: Default::default(), archive, ..disk.clone() };
        let saved = save(&stateless, Vec::new());
        let restored =
            combine_in(&first_epoch, None, &[&saved, &ledger[..3]], Until::Seq(whole.seq))
                .expect("valid inputs");
        assert_eq!((restored.decided, restored.base.digest()), (whole.seq, whole.base.digest()));
    }
}

/// RS-1, EP-8: the last write is only prepared.
#[test]
fn disk_loses_nothing_by_beginning_epochs_without_their_states() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    for seq in 9..=16 {
        solo.prepare_batch(0, seq, &solo.batch(seq));
        solo.decide_up_to(seq);
    }
    solo.prepare_batch(0, 17, &write(&solo, 1, "a"));
    for (epoch, start) in [(1, 40), (2, 80)] {
        let (_, proof) = solo.next_epoch(start);
        solo.peer(0, PeerMessage::EpochProofs(List(vec![proof])));
        let _ = solo.start();
        assert_eq!(solo.disk.epoch().0, epoch);
        let restored = combine(&[&disk(&solo)], Until::Seq(Seq(17))).expect("a valid disk");
        assert_eq!((keys(&restored), restored.end), ("a".into(), Seq(17)));
    }
}

/// RS-1, RS-2
#[test]
fn archive_below_the_latest_state_continues_a_backup() {
    let mut world = world::World::new(4);
    world.order(1..=20);
    let ledger = world.ledger(world::R0);
    let disk = &world.node(world::R0).disk;
    let archive = as_archive(&ledger[3..]);
    let saved = save(
        &world::Disk { archive, epoch_proofs: Default::default(), ..disk.clone() },
        Vec::new(),
    );
    let stop = |inputs: &[&[LedgerRecord]]| {
        combine_in(&world, None, inputs, Until::Seq(Seq(6))).expect("no gap").base.digest()
    };
    assert_eq!(stop(&[&saved, &ledger[..3]]), stop(&[&ledger]));
    assert_eq!(stop(&[&ledger[..3], &saved]), stop(&[&ledger]));
}

/// RS-2
#[test]
fn fork_below_the_latest_state_is_found() {
    let mut solo = Solo::new(1);
    let batches = |key| Vec::from_iter((1..=8).map(|seq| decided(&solo, seq, key)));
    let one = batches("a");
    let other = batches("b");
    let refusal = combine(&[&one, &other[1..]], Until::End);
    assert!(matches!(refusal, Err(RestoreError::Conflict { seq: Seq(2), .. })));
    solo.advance_to(8);
    let refusal = combine(&[&one[..1], &one[1..], &disk(&solo)], Until::End);
    assert!(matches!(refusal, Err(RestoreError::Conflict { seq: Seq(8), .. })));
}

/// RS-2, TM-6
#[test]
fn restore_does_not_stop_at_a_batch_with_a_wrong_time() {
    let mut world = world::World::new(4);
    for (number, offset) in [(1, 0), (2, 86_400_000_000), (3, 0)] {
        set_clocks(&mut world, [offset; 4]);
        world.pass(Span::seconds(5));
        world.order(number..=number);
    }
    let time = world.replica(0).agreed().time;
    world.pass(Span::seconds(1));
    world.order(4..=20);
    let ledger = world.ledger(world::R0);
    let state = save(&world.node(world::R0).disk, Vec::new());
    // In the second case, the correction is in a gap.
    for inputs in [&[&ledger[..]][..], &[&state, &ledger[..2]]] {
        let refusal =
            combine_in(&world, None, inputs, Until::Time(time)).map(|restored| restored.seq);
        assert!(refusal.expect_err("two possible ends").to_string().contains("set back"));
    }
}

/// RS-1, EP-5
#[test]
fn disk_of_a_recovering_replica_has_no_voting_key() {
    let mut solo = Solo::new(1);
    let has_voting_key =
        |disk: &world::Disk| disk.keys.as_ref().is_some_and(|keys| keys.current.is_some());
    assert!(has_voting_key(&solo.disk));
    solo.lose_disk();
    for _ in 0..2 {
        let _ = solo.start();
        assert!(!has_voting_key(&solo.disk));
    }
}

/// RS-2
#[test]
fn duplicate_records_are_verified_in_any_order() {
    let mut solo = Solo::new(1);
    let mut other = Solo::new(2);
    // The state needs several parts.
    for seq in 1..=32 {
        solo.decide(0, seq, &solo.large_batch(seq));
    }
    solo.stabilise(32);
    other.advance_to(8);
    let good = disk(&solo);
    assert!(good.len() > 2 && combine(&[&good, &good], Until::End).is_ok());
    let cut = good[..good.len() - 1].to_vec();
    let foreign = [&good[..1], &disk(&other)[1..]].concat();
    let batch = write(&solo, 1, "a");
    let certificate = solo.any_committed(0, 1, batch.digest());
    let swapped = vec![LedgerRecord::Decided(certificate, Some(write(&solo, 1, "b")))];
    let elsewhere = solo.next_epoch(8).0.any_committed(0, 1, batch.digest());
    let forged = vec![LedgerRecord::Decided(elsewhere, Some(batch))];
    let ledger = vec![decided(&solo, 1, "a")];
    for (good, bad) in [(&good, cut), (&good, foreign), (&ledger, swapped), (&ledger, forged)] {
        for result in [combine(&[good, &bad], Until::End), combine(&[&bad, good], Until::End)] {
            assert!(matches!(result, Err(RestoreError::Invalid { .. })));
        }
    }
}

/// The same replicas and restored clients in a cluster that starts with this base.
fn cluster_on(old: &Cluster, base: &Base) -> Cluster {
    let cluster = old.genesis.cluster();
    let client_ids = List::default();
    let genesis = Genesis {
        clients: List::default(),
        client_identities: List::default(),
        client_profiles: List::default(),
        origin: Some(Origin { cluster, seq: Seq(1), base: base.digest(), client_ids }),
        ..Genesis::clone(&old.genesis)
    };
    old.in_epoch(&ActiveEpoch::first(genesis.checked().expect("a valid genesis")))
}

/// CP-10: another release must be able to compute the first saved state again.
#[test]
fn start_wants_the_base_until_a_state_is_certified() {
    let old = Solo::new(1);
    let base = combine(&[&[decided(&old, 1, "a")]], Until::End).expect("a valid ledger").base;
    let new = cluster_on(&old, &base);
    let is_wanted = |disk: &world::Disk| {
        let verifier = |epoch: &_| new.in_epoch(epoch).verifier;
        let contents = DiskContents::verify(Arc::clone(&new.genesis), disk.raw(), verifier);
        contents.expect("a valid disk").wanted_base().is_some()
    };
    let certificate = new.stable(8, base.digest(), &[0_u16, 1, 2]);
    let mut disk = world::Disk::default();
    disk.states.insert(Seq(8), base.into_tree());
    assert!(is_wanted(&disk));

    disk.log.push(Record::Stable(certificate));
    assert!(!is_wanted(&disk));
}

/// RS-5, ID-2
#[test]
fn request_for_the_old_cluster_is_refused() {
    let old = Solo::new(1);
    let base = combine(&[&[decided(&old, 1, "a")]], Until::End).expect("a valid ledger").base;
    let new = cluster_on(&old, &base);
    let stale = old.write(1, 1);
    let fresh = new.write(1, 1);
    assert_eq!(stale.body, fresh.body);
    assert!(new.verifier.verify(fresh).is_ok());
    assert_eq!(new.verifier.verify(stale).err(), Some(DropReason::BadSignature));
}

/// RS-2, RS-6
#[test]
fn restored_cluster_is_restored_before_its_first_checkpoint() {
    let old = Solo::new(1);
    let base = combine(&[&[decided(&old, 1, "a")]], Until::End).expect("a valid ledger").base;
    let new = cluster_on(&old, &base);
    let batch = old.batch_of(&[&new.request(1, 1, 0, &[&put("b", "value")])]);
    let disk = [LedgerRecord::Prepared(new.any_prepared(0, 1, batch.digest()), Some(batch))];
    assert_eq!(combine_in(&new, None, &[&disk], Until::End).err(), Some(RestoreError::NoBase));
    let restored = combine_in(&new, Some(base), &[&disk], Until::End).expect("a valid disk");
    assert_eq!(keys(&restored), "ab");
    assert_eq!(restored.revisions, Some((3 + MARGIN, 3 + 2 * MARGIN)));
}

fn client(name: &str, owner: &str, keys: std::ops::Range<u8>) -> ClientRecord {
    let keys = keys
        .map(|key| PublicKey([key; 32]))
        .map(|key| ClientKeys { signing: key, tls: key, until: None })
        .collect();
    let owner = Owner::Party(owner.parse().expect("a name"));
    ClientRecord { name: name.into(), owner, keys, ..ClientRecord::default() }
}

/// RS-3
#[test]
fn base_with_shared_names_or_keys_is_refused() {
    let is_read = |second| {
        let base = Base::new(&KeyValue, Tree::new(), vec![client("a", "p", 0..1), second], None);
        let mut file = Vec::new();
        base.write(&mut file).expect("memory");
        Base::read(&file[..], base.digest()).is_ok()
    };
    assert!(is_read(client("b", "p", 1..5)));
    for second in [client("a", "p", 1..2), client("b", "p", 0..2), client("b", "p", 1..6)] {
        assert!(!is_read(second));
    }
}

/// RS-5
#[test]
fn first_client_gets_no_revoked_client_of_another_party() {
    let mut genesis = Genesis::clone(&Solo::new(1).genesis);
    genesis.admins = Admins::numbered(vec![PublicKey([8; 32]), PublicKey([9; 32])].into(), 2);
    let owner = genesis.admins.names[0].clone();
    genesis.client_profiles.0[0].owner = Some(owner.clone());
    let names: Vec<Name> =
        genesis.client_profiles.iter().map(|profile| profile.name.clone()).collect();
    let revoked = |owner| [client(names[0].as_str(), owner, 0..1).revoked()];
    let client_ids = number_clients(&names, &revoked("gone"));
    let cluster = Solo::new(1).genesis.cluster();
    genesis.origin = Some(Origin { cluster, seq: Seq(1), base: cluster.0, client_ids });
    assert!(genesis.clients_at_start(&revoked(owner.as_str()), false).is_ok());
    for taken in [revoked("gone"), [client(names[0].as_str(), "gone", 0..1)]] {
        assert_eq!(
            genesis.clients_at_start(&taken, false),
            Err(ClientConflict::Name(names[0].clone()))
        );
    }
}

/// RS-5
#[test]
fn only_administrator_gets_no_clients_of_a_base_with_policies() {
    let mut genesis = Genesis::clone(&Solo::new(1).genesis);
    let restored = [client("a", "acme", 0..1), client("b", "bolt", 1..2)];
    let client_ids =
        number_clients(genesis.client_profiles.iter().map(|profile| &profile.name), &restored);
    let cluster = genesis.cluster();
    genesis.origin = Some(Origin { cluster, seq: Seq(1), base: cluster.0, client_ids });
    let owners = |has_policies| {
        let clients = genesis.clients_at_start(&restored, has_policies).expect("no conflict");
        [0, 1].map(|id| clients[id].owner.to_string())
    };
    assert_eq!(
        (owners(false), owners(true)),
        (["admin-0"; 2].map(String::from), ["acme", "bolt"].map(String::from))
    );
}

/// RS-5: otherwise, the holder of a restored key would act for a first client, or the reverse.
#[test]
fn first_client_shares_no_key_and_no_number_with_a_restored_one() {
    let mut genesis = Genesis::clone(&Solo::new(1).genesis);
    genesis.client_identities.0[0] = PublicKey([7; 32]);
    let restored = client("a", "acme", 0..1);
    let names = genesis.client_profiles.iter().map(|profile| &profile.name);
    let client_ids = number_clients(names, std::slice::from_ref(&restored));
    let cluster = genesis.cluster();
    genesis.origin = Some(Origin { cluster, seq: Seq(1), base: cluster.0, client_ids });
    assert_eq!(genesis.clients_at_start(&[], false), Err(ClientConflict::Numbers));

    let conflict = ClientConflict::Key(genesis.client_profiles[0].name.clone());
    for key in [genesis.clients[0], genesis.client_identities[0]] {
        let own = restored.keys[0];
        for keys in [ClientKeys { signing: key, ..own }, ClientKeys { tls: key, ..own }] {
            let sharing = ClientRecord { keys: vec![keys].into(), ..restored.clone() };
            assert_eq!(genesis.clients_at_start(&[sharing], false), Err(conflict.clone()));
        }
    }
}

/// RS-1. Another release, or another version of the service, might execute the log differently.
#[test]
fn disk_is_refused_if_its_batches_do_not_lead_to_its_latest_checkpoint() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    solo.decide_up_to(16);
    solo.disk.states = [(Seq(8), solo.state_at(8).clone())].into();
    let other_state = solo.certified(16, quorate_core::types::Digest::of(b"another state"));
    solo.disk.log.push(Record::Stable(other_state));
    let refusal = combine(&[&disk(&solo)], Until::End).err();
    let error = ReplayError::Diverged(Seq(16));
    assert!(
        matches!(&refusal, Some(RestoreError::Invalid { error: found, .. }) if *found == error)
    );
}
