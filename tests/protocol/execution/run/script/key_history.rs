//! What version 4 adds: the history of a key, permanent entries, and the switch that begins both.

use super::boundaries::at_limit;
use super::policies::{amend, consent, propose, request_number, restore};
use super::store::{grant, leased_put, transaction};
use super::*;
use quorate_core::wire;
use quorate_kv::random_operations::{draw_history, draw_shared};
use quorate_kv::{
    Action, ConsentOperation, Edit, HistoryQuery, KvResult, LIMITED_KEY_BYTES, LeaseId,
    LeaseOperation, MAX_HISTORY_CHANGES, MAX_KEY_BYTES, MAX_SHOWN_VALUE_BYTES,
};
use quorate_message::Change;
use quorate_state::versions::{self, KEY_HISTORY};
use quorate_state::{Moment, Policy};

pub fn record(run: &mut Recorder, random: &mut Random) {
    across_the_switch(run, random);
    restored_before_the_switch(run);
    ends_of_pages(run);
    space_of_entries(run);
}

fn version_3() -> Parameters {
    Parameters { protocol_version: 3, ..parameters() }
}

fn version_4() -> Parameters {
    Parameters { protocol_version: KEY_HISTORY, ..parameters() }
}

fn history(key: impl AsRef<[u8]>) -> KvOperation {
    KvOperation::History(HistoryQuery::of(key))
}

fn approve(number: u64) -> KvOperation {
    KvOperation::Consent(ConsentOperation::Approve(number))
}

fn enact_version(run: &mut Recorder, protocol_version: u16) {
    let from = run.overview().next_parameters;
    run.enact([Change::SetParameters { from, to: Parameters { protocol_version, ..from } }]);
}

/// bolt opens a change request. Returns its number.
fn open(run: &mut Recorder, edits: impl IntoIterator<Item = Edit>) -> u64 {
    run.send(BOLT, [KvOperation::Consent(ConsentOperation::Propose(List::from_iter(edits)))]);
    run.last_outputs().iter().find_map(request_number).expect("a valid request")
}

fn agree(run: &mut Recorder, edits: impl IntoIterator<Item = Edit>) {
    let number = open(run, edits);
    run.send(CORA, [approve(number)]);
}

fn across_the_switch(run: &mut Recorder, random: &mut Random) {
    run.start("before the switch", version_3());
    run.set_policy("owned/", Some(Policy::Owned));
    run.set_policy("joint/", Some(consent(2, &PARTIES)));
    run.set_policy("single/", Some(consent(1, &PARTIES)));
    run.set_policy("all/", Some(consent(4, &PARTIES)));
    changes_of_each_cause(run);
    let waiting = open(run, [Edit::put("joint/a", "late")]);
    enact_version(run, KEY_HISTORY);
    marks(run);
    run.finish_epoch();

    run.title = "after the switch";
    run.send(CORA, [approve(waiting)]);
    marks(run);
    enact_version(run, 3);
    changes_of_each_cause(run);
    run.send_from_all(&history("zone"));
    run.send(ACME, [0, MAX_KEY_BYTES, MAX_KEY_BYTES + 1].map(|bytes| history(vec![b'k'; bytes])));
    compactions(run);
    random_operations(run, random);

    restore(run);
    changes_of_each_cause(run);
}

fn marks(run: &mut Recorder) {
    for operation in [history("plain"), KvOperation::put(b"plain", b"marked")] {
        let unmarked = wire::encode(&operation);
        let marked = [3, 4, 5].map(|version| versions::mark(version, &unmarked));
        for bytes in marked.into_iter().chain([unmarked]) {
            run.add(Input::Query(BOLT, bytes.clone().into()));
            run.send_bytes(BOLT, bytes.into());
        }
    }
}

fn changes_of_each_cause(run: &mut Recorder) {
    for bytes in [MAX_SHOWN_VALUE_BYTES, MAX_SHOWN_VALUE_BYTES + 1] {
        run.send(NO_PARTY, [KvOperation::put(b"plain", &vec![0; bytes])]);
    }
    run.send(BOLT, [transaction([Action::put("owned/a", "v"), Action::delete("plain")])]);
    run.enact([amend("owned/a".into(), "bolt", Some("cora"))]);
    run.enact([amend("owned/a".into(), "cora", None)]);

    let revoke = KvOperation::Lease(LeaseOperation::Revoke(LeaseId(1)));
    run.send(BOLT, [grant(1), leased_put("leased", b"v", 1), revoke]);
    run.send(BOLT, [grant(2), leased_put("leased", b"v", 2), leased_put("other", b"v", 2)]);
    run.report_timers(0);
    run.report_timers(1);

    run.send(BOLT, [propose("single/a")]);
    agree(run, [Edit::put("joint/a", "v"), Edit::put("joint/ab", "v")]);
    let number = open(run, [Edit::put("all/a", "v")]);
    run.send_from_all(&approve(number));
    agree(run, [Edit::delete("joint/a")]);
    read_each_cause(run);
}

fn read_each_cause(run: &mut Recorder) {
    run.send(READER, ["plain", "owned/a", "leased", "other", "never"].map(history));
    run.send(READER, ["single/a", "joint/a", "joint/ab", "all/a"].map(history));
}

/// Both the compaction and the start of a page pass each of the latest changes.
fn compactions(run: &mut Recorder) {
    run.title = "compacted histories";
    run.set_policy("joint/", None);
    for operation in [KvOperation::put(b"joint/a", b"alone"), KvOperation::delete(b"joint/a")] {
        run.send(ACME, [operation, KvOperation::delete(b"joint/ab")]);
    }
    run.set_policy("joint/", Some(consent(2, &PARTIES)));
    agree(run, [Edit::put("joint/a", "again")]);
    run.send(ACME, [KvOperation::put(b"plain", b"last")]);

    let latest = run.revision();
    let page =
        |until| KvOperation::History(HistoryQuery { key: "joint/a".into(), until, limit: 2 });
    for first in latest - 8..=latest {
        run.send(ACME, [KvOperation::Compact(first)]);
        run.send(READER, (latest - 8..=latest + 1).chain([1, 2]).map(page));
    }
    read_each_cause(run);
}

fn random_operations(run: &mut Recorder, random: &mut Random) {
    run.title = "random histories";
    let mut number = 0;
    for _ in 0..40 {
        let latest = run.revision();
        run.send_each(
            ["free/", "free/", "joint/", "joint/", "joint/"].map(|prefix| {
                (any_of(random, &CLIENTS), draw_shared(random, prefix, latest, number))
            }),
        );
        number = run.last_outputs().iter().filter_map(request_number).fold(number, u64::max);
        let reads = ["free/", "joint/"].map(|prefix| draw_history(random, prefix, latest));
        let request = run.request(READER, reads.into());
        run.batch([item(request)]);
    }
}

/// Version 3 does not note the revision of a restore. A later epoch must not note it again (HI-5).
fn restored_before_the_switch(run: &mut Recorder) {
    run.start("a restore before the switch", version_3());
    run.send(ACME, [KvOperation::put(b"a", b"restored")]);
    restore(run);
    run.send(ACME, [b"b", b"c"].map(|key| KvOperation::put(key, b"version 3")));
    enact_version(run, KEY_HISTORY);
    run.finish_epoch();
    run.send(ACME, [b"d", b"e"].map(|key| KvOperation::put(key, b"version 4")));
    run.enact([Change::SetParameters {
        from: version_4(),
        to: Parameters { leases: 9, ..version_4() },
    }]);
    run.finish_epoch();
    for first in [0, run.revision()] {
        run.send(ACME, [KvOperation::Compact(first)]);
        run.send(READER, ["a", "b", "c", "d", "e"].map(history));
    }
}

fn ends_of_pages(run: &mut Recorder) {
    let put = |bytes| KvOperation::put(b"k", &vec![0; bytes]);
    for result_bytes in [2_559, 2_560] {
        run.start("the largest page of a history", Parameters { result_bytes, ..version_4() });
        run.send(ACME, [put(0), put(0), put(0), history("k")]);
    }

    run.start("the most hashed bytes of a history", version_4());
    for bytes in [1, 1 << 20, 1 << 20, 1 << 20, 1 << 20] {
        run.send(ACME, [put(bytes)]);
    }
    run.send(READER, [history("k")]);

    run.start("the longest page of a history", version_4());
    let key = [b'k'; 300];
    for _ in 0..MAX_HISTORY_CHANGES / 64 {
        let pairs = (0..32).map(|_| [KvOperation::put(&key, b""), KvOperation::delete(&key)]);
        run.send(ACME, pairs.flatten());
    }
    run.send(ACME, [history(key), KvOperation::put(&key, b""), history(key)]);

    // Each neighbour adds a branch to the paths of the key.
    run.title = "the most work of a history";
    for lengths in Vec::from_iter(1..key.len()).chunks(50) {
        let neighbours = lengths.iter().flat_map(|length| {
            [b"a", b"z"].map(|last| Action::put([&key[..*length], last].concat(), ""))
        });
        run.send(ACME, vec![transaction(neighbours); 2]);
    }
    run.send(READER, [history(key)]);
}

/// Searches for the shortest key for which the first change request of a cluster finds no room.
fn shortest_refused_key(run: &Recorder) -> String {
    let key = |length| format!("joint/{}", "k".repeat(length));
    let now = Moment { seq: run.player.executor().executed().next(), time: run.time };
    key(Vec::from_iter(0..LIMITED_KEY_BYTES).partition_point(|length| {
        let mut state = run.state().clone();
        state.apply_without_session(&now, BOLT, &propose(&key(*length)).to_bytes());
        let (result, _) = state.apply_without_session(&now, CORA, &approve(1).to_bytes());
        matches!(KvResult::from_bytes(&result), Ok(KvResult::Done { .. }))
    }))
}

/// HI-4
fn space_of_entries(run: &mut Recorder) {
    for (title, party_percent, other_bytes) in [
        ("entries fill the store", 25, 6_500),
        ("entries fill the quota of a party", 10, 0),
        ("entries fill their share", 50, 0),
    ] {
        run.start(title, Parameters { data_bytes: 8_000, party_percent, ..version_4() });
        run.set_policy("joint/", Some(consent(2, &PARTIES)));
        run.send(ACME, [KvOperation::put(b"other", &vec![0; other_bytes])]);
        let refused = shortest_refused_key(run);
        let longest = &refused[..refused.len() - 1];
        agree(run, [Edit::put(&refused, "v")]);
        agree(run, [Edit::put(longest, "v")]);
        agree(run, [Edit::delete(longest), Edit::put("joint/a", "v")]);
        agree(run, [Edit::delete(longest)]);
        run.send(ACME, [KvOperation::Size, KvOperation::Usage, history(longest)]);
    }

    run.start("entries leave less room for keys", Parameters { data_bytes: 8_000, ..version_4() });
    run.set_policy("joint/", Some(consent(2, &PARTIES)));
    agree(run, [Edit::put("joint/a", "v")]);
    at_limit(run, BOLT, |bytes| KvOperation::put(b"k", &vec![0; bytes]));
}
