//! Tests of programs in the store (PG).

use super::policies::{ACME, ACME_TOO, BOLT, NOBODY, Parties, rights};
use super::*;
use crate::model::MODULES;
use quorate_core::types::Digest;
use quorate_program::samples::{self, counter};
use quorate_state::{Policy, PolicyRefusal};

fn program(module: &[u8]) -> Policy {
    Policy::Program { code: Some(Digest::of(module)) }
}

impl Parties {
    fn upload(&mut self, client: u32, module: &[u8]) -> Result<(), KvRefusal> {
        self.run(client, &KvOperation::Upload(module.into())).map(drop)
    }

    fn install(&mut self, prefix: &str, module: &[u8]) {
        self.upload(ACME, module).expect("acme may upload");
        self.protect(prefix, program(module)).expect("a valid module");
    }

    fn with_program(module: &[u8]) -> Parties {
        let mut store = Parties::new();
        store.install("p/", module);
        store
    }

    fn call(&mut self, client: u32, prefix: &str, input: &str) -> Result<Blob, KvRefusal> {
        match self.run(client, &KvOperation::call(prefix.as_bytes(), input.as_bytes()))? {
            KvOutcome::Called { output, .. } => Ok(output),
            other => panic!("{other:?}"),
        }
    }

    fn revision(&self) -> u64 {
        StoreSummary::of(&RawSnapshot::new(self.state.tree())).revision
    }
}

/// PG-2, PG-3
#[test]
fn call_makes_its_changes_in_one_revision() {
    let mut store = Parties::with_program(&counter(1));
    assert_eq!(store.call(BOLT, "p/", "pa"), Ok("calls".into()));
    assert_eq!(store.value("p/a"), Some("bolt".into()));
    assert_eq!(store.value("p/calls"), Some("\x01".into()));
    assert_eq!(store.revision(), 2);
}

/// PG-1
#[test]
fn paused_program_keeps_its_keys_frozen_until_the_next_code() {
    let mut store = Parties::with_program(&counter(1));
    let lift = |store: &mut Parties| store.command(|registry| registry.lift_policy(b"p/"));
    store.call(BOLT, "p/", "pa").expect("it is accepted");
    assert_eq!(lift(&mut store), Err(PolicyRefusal::ProgramHasKeys));

    store.protect("p/", Policy::Program { code: None }).expect("a program can be paused");
    store.restore();
    assert_eq!(store.call(BOLT, "p/", "pa"), Err(ProgramError::Paused.into()));
    assert!(store.put(ACME, "p/a", "1000000000").is_err());
    assert_eq!(lift(&mut store), Err(PolicyRefusal::ProgramHasKeys));
    assert_eq!(store.protect("p/", Policy::Owned), Err(PolicyRefusal::NotEmpty));

    store.install("p/", &counter(2));
    store.call(BOLT, "p/", "pa").expect("it runs again");
    assert_eq!(store.value("p/calls"), Some("\x03".into()));
}

/// PG-3
#[test]
fn call_that_is_refused_or_fails_changes_nothing() {
    let module = counter(1);
    let code = Digest::of(&module);
    let mut store = Parties::with_program(&module);
    let refusal = ProgramError::Refused { code, reason: "no".into() };
    assert_eq!(store.call(BOLT, "p/", "ra"), Err(refusal.into()));
    let failure = ProgramError::Failed { code, failure: CallFailure::Unreachable };
    assert_eq!(store.call(BOLT, "p/", "ta"), Err(failure.into()));
    store.set_rights(BOLT, quorate_state::Rights { max_bytes: Some(300), ..rights("p/", true) });
    assert_eq!(store.call(BOLT, "p/", "pa"), Err(KvRefusal::Quota { limit: 300 }));
    assert_eq!(store.revision(), 1);
}

/// Replicas drop a result that is too large. The caller would take that for a refusal, and repeat
/// its call (PG-3).
#[test]
fn call_whose_output_fits_no_result_changes_nothing() {
    let body = "(call $put (i32.const 0) (i32.const 1) (i32.const 0) (i32.const 1))
        (call $reply (i32.const 0) (i32.const 5000))";
    let mut store = Parties::with_program(&samples::module("", body));
    let limits = RequestLimits { result_bytes: 4_096, ..RequestLimits::default() };
    store.state.set_limits(limits, Seq(0));
    let refusal = crate::LimitError::Result { max: 4_096 };
    assert_eq!(store.call(BOLT, "p/", ""), Err(refusal.into()));
    assert_eq!(store.revision(), 1);

    let outcome = KvOutcome::Called {
        code: Digest::default(),
        output: vec![0; 1 << 16].into(),
        time: Timestamp(0),
    };
    let largest = KvResult::Done { revision: u64::MAX, outcome }.to_bytes().len();
    assert!(largest as u64 <= (1 << 16) + crate::program::RESULT_OVERHEAD_BYTES);
}

/// PO-2
#[test]
fn client_with_all_rights_cannot_change_the_keys_of_a_program() {
    let mut store = Parties::with_program(&counter(1));
    store.call(BOLT, "p/", "pa").expect("a valid call");
    let needs_call = |key: &str| Err(PolicyError::NeedsCall { key: key.into() }.into());
    assert_eq!(store.put(BOLT, "p/a", "x"), needs_call("p/a"));
    assert_eq!(store.put(BOLT, "p/", "x"), needs_call("p/"));
    let all = Action::Delete(Delete { keys: KeyRange::all(), returns_previous: false });
    assert_eq!(store.run(BOLT, &KvOperation::Do(all)).map(drop), needs_call("p/a"));
}

/// PG-2
#[test]
fn program_sees_only_the_keys_of_its_own_prefix() {
    let mut store = Parties::with_program(&counter(1));
    for key in ["calls", "p.", "p0", "q"] {
        store.put(ACME, key, "\x07").expect("an unprotected key");
    }
    assert_eq!(store.call(BOLT, "p/", "pz"), Ok("".into()), "no key follows");
    assert_eq!(store.value("p/calls"), Some("\x01".into()));
    for prefix in ["p", "p/a", "p.", "q/"] {
        let refusal = ProgramError::NoProgram { prefix: prefix.into() };
        assert_eq!(store.call(BOLT, prefix, "pa"), Err(refusal.into()));
    }
}

/// PG-2
#[test]
fn call_needs_a_party_and_the_rights_to_the_whole_prefix() {
    let mut store = Parties::with_program(&counter(1));
    assert_eq!(store.call(NOBODY, "p/", "pa"), Err(ProgramError::NoParty.into()));
    let mut blind = rights("p/", true);
    blind.keys.0[0].read = false;
    for too_few in [rights("p/", false), rights("p/a", true), blind] {
        store.set_rights(BOLT, too_few);
        let refusal = store.call(BOLT, "p/", "pa");
        assert!(matches!(refusal, Err(KvRefusal::Denied(Denial::Forbidden { .. }))), "{refusal:?}");
    }
}

/// PG-1
#[test]
fn upgrade_takes_effect_with_its_policy_and_not_with_its_upload() {
    let mut store = Parties::with_program(&counter(1));
    store.upload(BOLT, &counter(10)).expect("bolt may upload");
    store.call(BOLT, "p/", "pa").expect("a valid call");
    store.protect("p/", program(&counter(10))).expect("one program may follow another");
    store.call(BOLT, "p/", "pa").expect("a valid call");
    assert_eq!(store.value("p/calls"), Some("\x0b".into()));
    assert_eq!(store.protect("p/", Policy::Owned), Err(PolicyRefusal::NotEmpty));
}

/// PG-1
#[test]
fn policy_needs_a_valid_module() {
    let mut store = Parties::new();
    assert_eq!(store.protect("p/", program(b"text")), Err(PolicyRefusal::NoModule));
    store.upload(ACME, b"text").expect("an upload is not parsed");
    assert_eq!(store.protect("p/", program(b"text")), Err(PolicyRefusal::InvalidModule));
    assert_eq!(store.upload(NOBODY, b"text"), Err(ProgramError::MayNotUpload.into()));
    let too_large = ProgramError::ModuleSize { bytes: (1 << 20) + 1 };
    assert_eq!(store.upload(ACME, &vec![0; (1 << 20) + 1]), Err(too_large.into()));
}

/// PG-1
#[test]
fn party_displaces_only_its_own_oldest_upload() {
    let mut store = Parties::new();
    store.upload(BOLT, &MODULES[10]).expect("bolt may upload");
    for module in &MODULES[1..=KEPT_UPLOADS + 1] {
        store.upload(ACME_TOO, module).expect("acme may upload");
    }
    assert_eq!(store.protect("p/", program(&MODULES[1])), Err(PolicyRefusal::NoModule));
    assert_eq!(store.protect("p/", program(&MODULES[2])), Ok(()));
    assert_eq!(store.protect("p/", program(&MODULES[10])), Ok(()));
}

/// RS-3, PG-1
#[test]
fn module_stays_as_long_as_any_policy_names_it() {
    let module = counter(1);
    let mut store = Parties::with_program(&module);
    // This drops the upload, so only the installed module is left.
    store.restore();
    store.protect("q/", program(&module)).expect("the module is installed");
    store.command(|registry| registry.lift_policy(b"p/")).expect("it has a policy");
    let refused = store.call(BOLT, "q/", "ra");
    assert!(
        matches!(refused, Err(KvRefusal::Program(ProgramError::Refused { .. }))),
        "it still runs"
    );
    store.command(|registry| registry.lift_policy(b"q/")).expect("it has a policy");
    assert_eq!(store.protect("r/", program(&module)), Err(PolicyRefusal::NoModule));
}

/// PG-4
#[test]
fn endless_loop_has_the_same_limit_for_all_clients() {
    let module = samples::module("", "(loop (br 0))");
    let mut store = Parties::with_program(&module);
    store.set_rights(BOLT, rights("p/", true));
    let failure =
        ProgramError::Failed { code: Digest::of(&module), failure: CallFailure::OutOfWork };
    for client in [ACME, BOLT] {
        assert_eq!(store.call(client, "p/", ""), Err(failure.clone().into()));
    }
}

/// WK-2: a faulty primary has stopped the agreed time, so no debt shrinks.
#[test]
fn only_long_calls_cause_a_debt() {
    // Six pages count about 300 µs, more than a transfer of the bank.
    let ordinary = "(drop (memory.grow (i32.const 6)))";
    for (body, calls, is_locked_out) in [(ordinary, 1_000, false), ("(loop (br 0))", 3, true)] {
        let mut store = Parties::with_program(&samples::module("", body));
        store.set_rights(BOLT, rights("p", true));
        store.stopped_time = Some(Timestamp(1 << 40));
        for _ in 0..calls {
            let _ = store.call(BOLT, "p/", "");
        }
        assert_eq!(store.put(BOLT, "plain", "").is_err(), is_locked_out);
    }
}
