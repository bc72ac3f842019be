//! Tests of deleting and reassigning protected keys (PO-6).

use super::policies::{ACME, ACME_TOO, BOLT, Parties, name};
use super::*;
use quorate_state::{Amendment, Owner, Policy, PolicyRefusal, Reassignment};

fn deletion(key: &str, holder: &str) -> Amendment {
    Amendment { key: key.into(), holder: Owner::Party(name(holder)), reassignment: None }
}

fn reassignment(key: &str, holder: &str, party: &str) -> Amendment {
    let reassignment = Some(Reassignment { party: name(party), value: "agreed".into() });
    Amendment { reassignment, ..deletion(key, holder) }
}

fn amend(store: &mut Parties, amendments: &[Amendment]) -> Result<(), PolicyRefusal> {
    store.command(|registry| registry.amend(amendments))
}

#[test]
fn deleted_key_is_free_and_the_others_stay_protected() {
    for policy in [Policy::Owned, Policy::WriteOnce] {
        let mut store = Parties::with(policy);
        store.put(BOLT, "p/squatted", "x").expect("a free key");
        store.put(BOLT, "p/other", "x").expect("a free key");
        assert_eq!(amend(&mut store, &[deletion("p/squatted", "bolt")]), Ok(()));
        assert_eq!(store.put(ACME, "p/squatted", "y"), Ok(()));
        assert!(store.put(ACME, "p/other", "y").is_err());
    }
}

/// The holder sees the last approval coming, and may act just before it.
#[test]
fn holder_can_neither_block_a_reassignment_nor_choose_its_value() {
    for last_act in [KvOperation::put(b"p/a", b"forged"), KvOperation::delete(b"p/a")] {
        let mut store = Parties::with(Policy::Owned);
        store.put(BOLT, "p/a", "x").expect("a free key");
        store.run(BOLT, &last_act).expect("its own key");
        assert_eq!(amend(&mut store, &[reassignment("p/a", "bolt", "acme")]), Ok(()));
        assert_eq!(store.value("p/a"), Some("agreed".into()));
        assert!(store.put(BOLT, "p/a", "y").is_err());
        assert_eq!(store.put(ACME_TOO, "p/a", "y"), Ok(()));
    }
}

#[test]
fn amendments_are_made_together_or_not_at_all() {
    let mut store = Parties::with(Policy::Owned);
    store.put(BOLT, "p/a", "x").expect("a free key");
    store.put(ACME, "p/b", "x").expect("a free key");
    let other_holder =
        PolicyRefusal::OtherHolder { key: "p/b".into(), holder: Owner::Party(name("acme")) };
    for (second, refusal) in [
        (deletion("p/b", "bolt"), other_holder),
        (deletion("p/a", "bolt"), PolicyRefusal::Amendments),
        (reassignment("p/b", "acme", "erin"), PolicyRefusal::NoClient(name("erin"))),
    ] {
        assert_eq!(amend(&mut store, &[deletion("p/a", "bolt"), second]), Err(refusal));
        assert_eq!(store.value("p/a"), Some("x".into()));
    }
}

#[test]
fn only_keys_that_are_owned_or_write_once_can_be_amended() {
    let mut store = Parties::with(Policy::Owned);
    let consent = Policy::Consent { needed: 1, parties: vec![name("acme")].into() };
    store.protect("consent/", consent).expect("an empty prefix");
    store.protect("/quorate/", Policy::Owned).expect("an empty prefix");
    let too_long = format!("p/{}", "a".repeat(10_000));
    for key in ["", "a", "p", "consent/a", "/quorate/consent/1", &too_long] {
        let refusal = PolicyRefusal::NotAmendable(key.into());
        assert_eq!(amend(&mut store, &[reassignment(key, "bolt", "acme")]), Err(refusal));
    }
}
