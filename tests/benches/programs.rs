//! Compares the CPU time of programs with their counted work (PG-4).
//!
//! It fails if a module that seeks the worst case takes more than five times its work. It also
//! measures a transfer of each bank that `tests/external/guests/build.sh` has built.
#![allow(missing_docs)]

use quorate_core::types::{ClientId, Digest, Seq, Timestamp};
use quorate_kv::{KeyValue, KvOperation, KvResult};
use quorate_program::samples::{self, Sample};
use quorate_state::{ClientRecord, Moment, Owner, Policy, Protection, RequestLimits, State, Work};
use rustix::time::{ClockId, clock_gettime};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// The same allocator as in the program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const MAX_RATIO: f64 = 5.0;
const CLIENT: ClientId = ClientId(0);

struct Store {
    state: State,
    seq: u64,
}

struct Measured {
    time: Duration,
    work: Work,
    is_done: bool,
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("a positive time")
}

impl Store {
    /// Also returns the time of compiling.
    fn with_program(module: &[u8]) -> (Store, Duration) {
        let mut state = State::genesis(Arc::new(KeyValue), RequestLimits::default(), []);
        let owner = Owner::Party("acme".parse().expect("a name"));
        state.set_client(CLIENT, ClientRecord { owner, ..ClientRecord::default() }, Seq(0));
        let parties = ["acme", "bolt", "cora", "dune"].map(|name| name.parse().expect("a name"));
        let start = Moment { seq: Seq(0), time: Timestamp(0) };
        state.with_registry(start, |registry| registry.set_parties(&parties.to_vec().into()));
        let mut store = Store { state, seq: 0 };
        store.run(&KvOperation::Upload(module.into()));

        let policy = Policy::Program { code: Some(Digest::of(module)) };
        let protection = Protection { prefix: "bank/".into(), policy, since: 1 };
        let at = store.next_batch();
        let start = cpu_time();
        store.state.with_registry(at, |registry| registry.set_policy(&protection).expect("valid"));
        (store, cpu_time() - start)
    }

    /// Seconds pass between batches, so the client is never in debt.
    fn next_batch(&mut self) -> Moment {
        self.state.take_changed_keys();
        self.seq += 1;
        Moment { seq: Seq(self.seq), time: Timestamp(self.seq * 10_000_000) }
    }

    fn run(&mut self, operation: &KvOperation) -> Measured {
        let at = self.next_batch();
        let operation = operation.to_bytes();
        let start = cpu_time();
        let (result, work) = self.state.apply_without_session(&at, CLIENT, &operation);
        let time = cpu_time() - start;
        let is_done = matches!(KvResult::from_bytes(&result), Ok(KvResult::Done { .. }));
        Measured { time, work, is_done }
    }

    fn median(&mut self, input: impl Fn(usize) -> String, runs: usize) -> Measured {
        let mut all = Vec::from_iter(
            (0..runs).map(|run| self.run(&KvOperation::call(b"bank/", input(run).as_bytes()))),
        );
        all.sort_by_key(|measured| measured.time);
        all.swap_remove(runs / 2)
    }
}

/// Prints a row, and returns its ratio.
fn report(name: &str, compiling: Duration, Measured { time, work, .. }: &Measured) -> f64 {
    let ratio = time.as_nanos() as f64 / work.0 as f64;
    let work = Duration::from_nanos(work.0);
    println!("{name:20} {compiling:>10.1?} {time:>10.1?} {work:>10.1?} {ratio:>6.2}");
    ratio
}

fn measure_bank() {
    let name = "bank-rust";
    let path = format!("{}/../../target/guests/{name}.wasm", env!("CARGO_MANIFEST_DIR"));
    let Ok(module) = std::fs::read(path) else {
        println!("{name:20} is missing: run tests/external/guests/build.sh");
        return;
    };
    let (mut store, compiling) = Store::with_program(&module);
    store.run(&KvOperation::call(b"bank/", b"issue acme 1000000"));
    let transfer = store.median(|_| "transfer bolt 1".into(), 5_000);
    assert!(transfer.is_done, "the bank has refused");
    report(name, compiling, &transfer);
    let numbered = store.median(|run| format!("#{run} transfer bolt 1"), 5_000);
    assert!(numbered.is_done, "the bank has refused");
    report("  with a number", compiling, &numbered);
}

fn main() -> ExitCode {
    println!(
        "{:20} {:>10} {:>10} {:>10} {:>6}",
        "module", "compiling", "CPU time", "work", "ratio"
    );
    measure_bank();

    let mut worst = 0.0_f64;
    for Sample { name, module } in samples::expensive() {
        let (mut store, compiling) = Store::with_program(&module);
        let call = store.median(|_| String::new(), 5);
        worst = worst.max(report(name, compiling, &call));
    }
    if worst <= MAX_RATIO { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
