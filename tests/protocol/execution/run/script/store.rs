//! Keys, leases, limits, debts and sessions.

use super::*;
use quorate_core::types::{ProcessId, Seq, SessionId};
use quorate_kv::random_operations::{
    churn, draw, draw_at_limit, draw_probe, draw_range, move_between_leases,
};
use quorate_kv::{
    Action, Block, Compare, Content, Delete, Field, LIMITED_VALUE_BYTES, LeaseId, LeaseOperation,
    Put, Range, Sort, WatchQuery,
};
use quorate_message::Command;
use quorate_state::stream::{Position, Topic};
use quorate_state::{clients, versions};

pub fn record(run: &mut Recorder, random: &mut Random) {
    run.start("random operations", parameters());
    random_operations(run, random);
    let small = Parameters { data_bytes: 2_500, history_bytes: 4_000, leases: 3, ..parameters() };
    run.start("random operations in a small store", small);
    random_operations(run, random);
    unusual_operations(run, random);
    many_keys(run, random);
    large_values(run);
    heavy_leases(run);
    maximum_rate(run);
    sessions(run, random);
}

pub fn transaction(actions: impl IntoIterator<Item = Action>) -> KvOperation {
    KvOperation::Txn(vec![Block { then: actions.into_iter().collect(), ..Block::default() }].into())
}

pub fn grant(lease: u64) -> KvOperation {
    KvOperation::Lease(LeaseOperation::Grant(LeaseId(lease), Span::seconds(60)))
}

pub fn renew(lease: u64) -> KvOperation {
    KvOperation::Lease(LeaseOperation::KeepAlive(LeaseId(lease)))
}

pub fn leased_put(key: &str, value: &[u8], lease: u64) -> KvOperation {
    KvOperation::Do(Action::Put(Put {
        key: key.into(),
        value: Some(value.into()),
        lease: Some(LeaseId(lease)),
        returns_previous: false,
    }))
}

pub fn delete_prefix(prefix: &str) -> Action {
    Action::Delete(Delete { keys: KeyRange::prefix(prefix), returns_previous: false })
}

fn changes_after(after: u64, prefix: &str) -> KvOperation {
    KvOperation::Watch(WatchQuery { keys: KeyRange::prefix(prefix), after, until: 0, skip: 0 })
}

pub fn watch_latest(run: &mut Recorder, client: ClientId, prefix: &str) {
    let topic = Topic {
        keys: KeyRange::prefix(prefix),
        previous: vec![KeyRange::prefix(format!("{prefix}b"))].into(),
        reports_revisions: client == ACME,
    };
    run.add(Input::Watch(client, topic, Position::after(run.revision().saturating_sub(4))));
}

fn random_operations(run: &mut Recorder, random: &mut Random) {
    run.pace = Span::milliseconds(700);
    run.send(BOLT, move_between_leases("k/"));
    for round in 0..120 {
        let latest = run.revision();
        run.send_each((0..8).map(|index| match index {
            0 => (any_of(random, &CLIENTS), draw_probe(random, "k/")),
            1 => (any_of(random, &CLIENTS), draw_probe(random, "z/")),
            _ => (any_of(random, &CLIENTS[..5]), draw(random, "k/", latest)),
        }));
        if round % 6 == 0 {
            run.report_timers(random.below(4) as u16);
            watch_latest(run, any_of(random, &CLIENTS), any_of(random, &["k/", "k/", "z/"]));
        }
    }
    run.send(ACME, churn("k/"));
    run.send_from_all(&KvOperation::Usage);
    run.send_from_all(&KvOperation::CheckRead(KeyRange::prefix("z/")));
}

fn unusual_operations(run: &mut Recorder, random: &mut Random) {
    run.start("unusual operations", Parameters { history_bytes: 4_000, ..parameters() });
    run.send(ACME, churn("k/"));
    let mut drawn = Vec::new();
    for _ in 0..2_000 {
        let operation = draw_at_limit(random);
        if !drawn.contains(&operation) {
            let revoke = KvOperation::Lease(LeaseOperation::Revoke(LeaseId(8)));
            run.send_each([(BOLT, operation.clone()), (ACME, operation.clone()), (ACME, revoke)]);
            drawn.push(operation);
        }
    }
    let put = KvOperation::put(b"k", b"v").to_bytes();
    for operation in [
        put.clone(),
        put[..put.len() - 1].to_vec(),
        [&put[..], &[0]].concat(),
        vec![0xff; 100],
        grant(0).to_bytes(),
        KvOperation::Do(Action::Nested(0)).to_bytes(),
        versions::mark(parameters().protocol_version, &put),
        versions::mark(parameters().protocol_version + 1, &put),
        clients::query(BOLT).to_vec(),
    ] {
        run.add(Input::Query(BOLT, operation.clone().into()));
        run.send_bytes(BOLT, operation.into());
    }
    run.query(ClientId(99), &KvOperation::Revision);
}

/// The work of a key depends on the shape of the tree.
fn many_keys(run: &mut Recorder, random: &mut Random) {
    run.start("many keys", parameters());
    for round in 0..9 {
        let put = |index| Action::put(format!("k/b{:x}", index * 7 + round), [round as u8]);
        run.send(BOLT, [transaction((0..128).map(put))]);
    }
    run.send(BOLT, [transaction([delete_prefix("k/b1")]), changes_after(1, "k/b2a")]);
    for _ in 0..20 {
        let range = Range { limit: 3, ..draw_range(random, "k/", run.revision()) };
        run.send(BOLT, [KvOperation::Do(Action::Range(range))]);
    }
    for keys in [["k/b2", "k/b3"], ["k/b2", "none"], ["none", "k/b2"]] {
        let compares = keys.into_iter().map(Compare::exists).collect();
        run.send(BOLT, [KvOperation::Txn(vec![Block { compares, ..Block::default() }].into())]);
    }
    let count = Action::Range(Range { content: Content::Count, ..Range::of(KeyRange::all()) });
    let changes = [Action::put("k/new", "v"), Action::put("k/b2", "v"), delete_prefix("k/b30")];
    run.send(ACME, [transaction(changes.into_iter().chain([count]))]);
    run.send(ACME, [KvOperation::Compact(run.revision()), KvOperation::Size]);
}

fn large_values(run: &mut Recorder) {
    run.start("large values, and the caps of work", parameters());
    for bytes in [100, 1_023, 1_024, 5_000, 70_000] {
        let value = vec![1; bytes];
        let swap = KvOperation::compare_and_set(b"medium", Some(&value), b"x");
        run.send(BOLT, [KvOperation::put(b"medium", &value), KvOperation::get(b"medium"), swap]);
    }
    let value = vec![7; LIMITED_VALUE_BYTES + 1];
    run.send(BOLT, [KvOperation::put(b"large/a", &value)]);
    run.send(BOLT, [KvOperation::put(b"large/a", &value[1..])]);
    run.send(ACME, [KvOperation::put(b"large/b", &value)]);
    let keep = Put { key: "large/b".into(), value: None, lease: None, returns_previous: false };
    run.send(ACME, [KvOperation::Do(Action::Put(keep))]);
    run.send(BOLT, [changes_after(run.revision() - 1, "large/")]);
    run.send(BOLT, [changes_after(run.revision() - 3, "large/")]);
    run.send(BOLT, [KvOperation::list_prefix(b"large/", 0)]);

    let all = Range::of(KeyRange::prefix("large/"));
    let compares = vec![Compare::value("large/a", "x")].into();
    run.send(BOLT, [KvOperation::Txn(vec![Block { compares, ..Block::default() }].into())]);
    run.send(BOLT, [transaction([Action::get("large/a"), Action::get("large/b")])]);
    run.send(BOLT, [transaction([Action::Range(Range { counts_all: true, ..all.clone() })])]);

    // One sort counts 2.1 ms, and the cap is 100 ms.
    let sort = Some(Sort { by: Field::Value, is_descending: false });
    let sort = Action::Range(Range { sort, content: Content::Keys, ..all.clone() });
    let after_sorts = |count, last| transaction([vec![sort.clone(); count], vec![last]].concat());
    for content in [Content::Keys, Content::Count] {
        let earlier = Range { revision: 2, content, ..all.clone() };
        run.send(BOLT, [after_sorts(25, Action::Range(earlier))]);
    }
    run.send(BOLT, [after_sorts(47, delete_prefix("large/"))]);
    let heavy = after_sorts(48, Action::get("none"));
    run.query(ACME, &heavy);
    run.send(BOLT, vec![heavy.clone(); 3]);
    run.send_each([(ACME, heavy.clone()), (DUNE, heavy), (CORA, KvOperation::Revision)]);
}

fn heavy_leases(run: &mut Recorder) {
    run.start("heavy leases", parameters());
    run.send(BOLT, [grant(1), grant(2)]);
    let long_key = |index| format!("k{index:03}{}", "x".repeat(990));
    run.send(BOLT, (0..120).map(|index| leased_put(&long_key(index), b"", 1)));
    boundaries::at_limit(run, BOLT, |bytes| leased_put("last\0", &vec![0; bytes], 1));
    run.report_timers(0);
    run.report_timers(1);

    // Three expiries reach the cap of the reports, and that of removing history. Their debt then
    // postpones the fourth.
    run.start("expensive expiries", Parameters { history_bytes: 49 << 20, ..parameters() });
    run.send(BOLT, (1..=4).map(grant));
    let value = vec![0; LIMITED_VALUE_BYTES];
    for (lease, keys) in [(1, 24), (2, 24), (3, 25)] {
        for index in 0..keys {
            run.send(BOLT, [leased_put(&format!("k{lease}/{index}"), &value, lease)]);
        }
    }
    run.pace = Span::milliseconds(1);
    for id in [0, 1, 1] {
        run.report_timers(id);
    }

    run.start("the most leases of a client", parameters());
    for leases in Vec::from_iter(1..=10_001).chunks(250) {
        run.send(BOLT, leases.iter().copied().map(grant));
    }
}

fn maximum_rate(run: &mut Recorder) {
    run.start("a maximum rate", parameters());
    run.pace = Span::milliseconds(100);
    let renewal = renew(1);
    run.send(WITH_RATE, [grant(1)]);
    for _ in 0..2 {
        run.send(WITH_RATE, vec![KvOperation::put(b"k", &[0; 100_000]); 4]);
    }
    run.command(WITH_RATE, &Command::Policies);
    run.send(WITH_RATE, vec![renewal.clone(); 125]);
    run.send(WITH_RATE, [renewal]);
}

/// Processes repeat, skip and acknowledge numbers at random, and displace each other.
fn sessions(run: &mut Recorder, random: &mut Random) {
    let small = Parameters {
        client_sessions: 4,
        client_kept_bytes: 10_000,
        result_bytes: 2_000,
        bundle_bytes: 4_000,
        ..parameters()
    };
    run.start("sessions", small);
    run.send(ACME, [KvOperation::put(b"k", &[0; 2_000]), KvOperation::get(b"k")]);
    run.query(ACME, &KvOperation::get(&[1; 3_000]));
    let mut valid_from = [Seq(0); 5];
    for round in 0..200 {
        let process = random.below(5) as usize;
        if random.in_thousand(250) {
            valid_from[process] = run.player.executor().executed().plus(random.below(3));
        }
        let acknowledged = round / 20 + random.below(2);
        let operations = vec![KvOperation::Revision; random.between(1, 6) as usize];
        let request = Request {
            session: SessionId {
                process: ProcessId(process as _),
                valid_from: valid_from[process],
            },
            first: RequestNumber(acknowledged + random.between(1, 4)),
            acknowledged: RequestNumber(acknowledged),
            ..run.bundle(WITH_QUOTA, operations)
        };
        run.batch([item(request)]);
    }
    run.enact([governance::revoke("quota", "bolt")]);
}
