//! Tests of the quota that the clients of a party share (CM-12).

use super::policies::{ACME, ACME_TOO, BOLT, Parties, name, rights};
use super::*;
use quorate_state::{Owner, Rights};

/// Each party has room for two keys with such a value.
const VALUE: &str = match str::from_utf8(&[b'x'; 4_000]) {
    Ok(text) => text,
    Err(_) => panic!("ASCII"),
};

const FULL: Result<(), KvRefusal> = Err(KvRefusal::PartyQuota { limit: 10_000 });

fn limited() -> Parties {
    let mut store = Parties::new();
    store
        .state
        .set_limits(RequestLimits { data_bytes: 40_000, ..RequestLimits::default() }, Seq(0));
    for client in [ACME, ACME_TOO, BOLT] {
        store.set_rights(client, rights("k", true));
    }
    assert_eq!((store.put(ACME, "k1", VALUE), store.put(ACME_TOO, "k2", VALUE)), (Ok(()), Ok(())));
    store
}

#[test]
fn clients_of_a_party_share_a_quota() {
    let mut store = limited();
    assert_eq!(
        [ACME, ACME_TOO, BOLT].map(|client| store.put(client, "k3", VALUE)),
        [FULL, FULL, Ok(())]
    );
    assert_eq!(store.put(ACME, "k3", VALUE), FULL, "another party's key makes no room");
    assert_eq!(store.put(ACME, "k2", VALUE), Ok(()), "that of a sibling does");
    store.run(BOLT, &KvOperation::delete(b"k1")).expect("a deletion");
    assert_eq!(store.put(ACME_TOO, "k3", VALUE), Ok(()));
}

#[test]
fn only_client_with_all_rights_and_no_quota_leaves_that_of_its_party() {
    let mut store = limited();
    store.set_rights(ACME, Rights::default());
    assert_eq!([ACME, ACME].map(|client| store.put(client, "k3", VALUE)), [Ok(()), Ok(())]);
    assert_eq!(store.put(ACME_TOO, "k4", VALUE), Ok(()));
    store.run(ACME_TOO, &KvOperation::delete(b"k4")).expect("a deletion");
    store.set_rights(ACME, rights("k", true));
    assert_eq!(store.put(ACME, "k5", ""), FULL, "its keys count again");
}

#[test]
fn quota_of_a_client_applies_in_addition_to_that_of_its_party() {
    for granted in [rights("k", true), Rights::default()] {
        let mut store = limited();
        store.set_rights(ACME, Rights { max_bytes: Some(40_000), ..granted.clone() });
        assert_eq!(store.put(ACME, "k3", VALUE), FULL);
        assert_eq!(store.put(ACME, "k4", ""), Ok(()));
        assert_eq!(store.put(ACME_TOO, "k3", VALUE), FULL, "its keys still count for the party");

        store.run(ACME_TOO, &KvOperation::delete(b"k2")).expect("a deletion");
        store.set_rights(ACME, Rights { max_bytes: Some(5_000), ..granted });
        assert_eq!(store.put(ACME, "k3", VALUE), Err(KvRefusal::Quota { limit: 5_000 }));
    }
}

#[test]
fn usage_of_a_party_is_that_of_its_clients() {
    let mut store = limited();
    let random = &mut Random::new(7);
    for _ in 0..2_000 {
        let client = *random.pick(&[ACME, ACME_TOO, BOLT]).expect("a client");
        let _ = store.run(client, &operations::draw_probe(random, "k"));
        let Ok(KvOutcome::Usage { parties, .. }) = store.run(3, &KvOperation::Usage) else {
            panic!("no usage")
        };
        let items = store.state.query(ClientId(3), &KvOperation::list_prefix(b"k", 0).to_bytes());
        let items = KvResult::from_bytes(&items.result).expect("a list");
        let own = items.items().iter().filter(|item| item.writer.0 != BOLT);
        let expected: u64 =
            own.map(|item| capacity::stored_bytes(&item.key, item.value.len(), item.lease)).sum();
        let counted = parties.iter().find(|(owner, _)| *owner == Owner::Party(name("acme")));
        assert_eq!(counted.map_or(0, |(_, bytes)| *bytes), expected);
    }
}
