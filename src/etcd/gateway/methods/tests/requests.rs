//! The methods, and generated requests for each. Most requests fit the [store](super::store), and
//! the others meet the refusals that depend on its content.

use super::{one_in, one_of};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_client::scripted::{COMPACTED, HELD_SINCE, KEYS, LATEST};
use quorate_core::random::Random;
use serde_json::{Value, json};

pub(super) const METHODS: [&str; 40] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/Authenticate",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/v3electionpb.Election/Campaign",
    "/v3electionpb.Election/Proclaim",
    "/v3electionpb.Election/Leader",
    "/v3electionpb.Election/Observe",
    "/v3electionpb.Election/Resign",
    "/v3lockpb.Lock/Lock",
    "/v3lockpb.Lock/Unlock",
    "/quorate/v1/kv/put",
    "/quorate/v1/kv/range",
    "/quorate/v1/kv/deleterange",
    "/quorate/v1/kv/txn",
    "/quorate/v1/history",
    "/quorate/v1/verify",
    "/quorate/v1/policies",
    "/quorate/v1/consent/list",
    "/quorate/v1/consent/wait",
    "/quorate/v1/consent/propose",
    "/quorate/v1/consent/show",
    "/quorate/v1/consent/approve",
    "/quorate/v1/consent/withdraw",
];

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) path: &'static str,
    pub(super) request: Value,
    pub(super) requires_leader: bool,
    /// Whether it uses etcd's JSON API, if that has the method.
    pub(super) prefers_json: bool,
    /// Whether the gateway has served other calls before, and so has a mirror.
    pub(super) is_warm: bool,
    /// Whether the cluster refuses to return several items for an operation that it has ordered.
    pub(super) has_large_results: bool,
}

impl Call {
    pub(super) fn any(path: &'static str, random: &mut Random) -> Call {
        Call {
            path,
            request: request(path, random),
            requires_leader: !path.starts_with("/quorate/") && one_in(random, 2),
            prefers_json: one_in(random, 3),
            is_warm: one_in(random, 4),
            has_large_results: one_in(random, 2),
        }
    }

    /// The last part of the path.
    pub(super) fn method(&self) -> &'static str {
        name_of(self.path)
    }
}

pub(super) fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

pub(super) fn bytes(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn request(path: &str, random: &mut Random) -> Value {
    let receipt = one_in(random, 2);
    match name_of(path) {
        "Range" if one_in(random, 5) => virtual_range(random),
        "Range" | "RangeStream" | "range" => range(random),
        "Put" if one_in(random, 4) => virtual_put(random),
        "Put" | "put" => put(one_of(random, &KEYS), random),
        "DeleteRange" | "deleterange" => delete(random),
        "Txn" | "txn" => txn(random),
        "Compact" => json!({ "revision": one_of(random, &[1, LATEST - 1, LATEST, LATEST + 9]) }),
        "Watch" if path.starts_with("/grpc.health") => json!({}),
        "Watch" => {
            let mut watch = keys(random);
            watch["start_revision"] = json!(one_of(random, &[0, 0, 1, COMPACTED + 1, LATEST]));
            watch["prev_kv"] = json!(one_in(random, 2));
            json!({ "create_request": watch })
        }
        "LeaseGrant" => json!({ "ID": one_of(random, &[0, 0, 1, 7, 7]), "TTL": 30 }),
        "LeaseRevoke" | "LeaseKeepAlive" => json!({ "ID": lease(random) }),
        "LeaseTimeToLive" => json!({ "ID": lease(random), "keys": true }),
        "Alarm" => json!({ "action": one_of(random, &["GET", "DEACTIVATE"]) }),
        "Lock" | "Campaign" => {
            let lease = one_of(random, &[0, 1, 1, 1, 2, 7]);
            json!({ "name": name(random), "lease": lease, "value": bytes("new") })
        }
        "Unlock" => json!({ "key": leader(random)["key"] }),
        "Resign" | "Proclaim" => json!({ "leader": leader(random), "value": bytes("new") }),
        "Leader" | "Observe" => json!({ "name": name(random) }),
        "history" => {
            json!({ "key": bytes(one_of(random, &["joint/a", "a/1"])), "receipt": receipt })
        }
        "verify" => json!({ "receipt": bytes("none"), "question": "event" }),
        "wait" => json!({ "known": one_of(random, &[vec![], vec![2]]) }),
        "propose" => {
            let key = bytes(one_of(random, &["joint/a", "joint/c", "a/1"]));
            json!({ "edits": [{ "key": key, "value": bytes("new") }], "receipt": receipt })
        }
        "show" | "approve" | "withdraw" => {
            json!({ "number": one_of(random, &[1, 2, 2, 3, 9]), "receipt": receipt })
        }
        _ => json!({}),
    }
}

fn keys(random: &mut Random) -> Value {
    let (key, end) =
        one_of(random, &[("a/", "a0"), ("a/", "c"), ("a/", "c"), ("a/1", ""), ("z", "")]);
    json!({ "key": bytes(key), "range_end": bytes(end) })
}

fn range(random: &mut Random) -> Value {
    let mut range = keys(random);
    range["revision"] =
        json!(one_of(random, &[0, 0, 0, 0, 0, 0, 1, COMPACTED, LATEST, LATEST + 9]));
    range["limit"] = json!(one_of(random, &[0, 0, 2]));
    range["count_only"] = json!(one_in(random, 8));
    range["keys_only"] = json!(one_in(random, 8));
    range["sort_order"] = json!(one_of(random, &["NONE", "NONE", "DESCEND"]));
    range["serializable"] = json!(one_in(random, 4));
    range
}

fn put(key: &str, random: &mut Random) -> Value {
    let lease = one_of(random, &[0, 0, 0, 0, 1, 1, 7]);
    let mut put = json!({ "key": bytes(key), "lease": lease, "prev_kv": one_in(random, 2) });
    if one_in(random, 6) {
        put["ignore_value"] = json!(true);
    } else {
        put["value"] = json!(bytes("new"));
    }
    put
}

fn delete(random: &mut Random) -> Value {
    let mut delete = keys(random);
    delete["prev_kv"] = json!(!one_in(random, 4));
    delete
}

/// Either branch may be the only one that writes, and a write may be hidden in a nested transaction.
fn txn(random: &mut Random) -> Value {
    let version = one_of(random, &[1, 2]);
    let compare = json!({ "key": bytes("a/1"), "target": "VERSION", "version": version });
    json!({ "compare": [compare], "success": branch(random), "failure": branch(random) })
}

fn branch(random: &mut Random) -> Vec<Value> {
    let read = |random: &mut Random| json!({ "request_range": range(random) });
    let mut write = match random.below(5) {
        0 => return vec![read(random)],
        1 | 2 => json!({ "request_delete_range": delete(random) }),
        _ => json!({ "request_put": put(one_of(random, &KEYS[..3]), random) }),
    };
    if one_in(random, 3) {
        write = json!({ "request_txn": { "success": [write] } });
    }
    match random.below(3) {
        0 => vec![write],
        1 => vec![read(random), write],
        _ => vec![write, read(random)],
    }
}

fn virtual_range(random: &mut Random) -> Value {
    let all = ("/quorate/consent/", "/quorate/consent0");
    let (key, end) = one_of(random, &[all, ("/quorate/consent/2", ""), ("/quorate/consent/9", "")]);
    json!({ "key": bytes(key), "range_end": bytes(end) })
}

fn virtual_put(random: &mut Random) -> Value {
    let choices =
        [("2", "approve"), ("3", "withdraw"), ("put/joint/c", "new"), ("delete", "joint/a")];
    let (rest, value) = one_of(random, &choices);
    let key = bytes(&format!("/quorate/consent/{rest}"));
    json!({ "key": key, "value": bytes(value), "prev_kv": true })
}

fn lease(random: &mut Random) -> u64 {
    one_of(random, &[1, 1, 2, 7])
}

fn name(random: &mut Random) -> String {
    bytes(one_of(random, &["held", "held", "free"]))
}

fn leader(random: &mut Random) -> Value {
    let key = one_of(random, &["held/2", "held/2", "held/2", "free/1"]);
    let created = one_of(random, &[HELD_SINCE, HELD_SINCE, HELD_SINCE, 2]);
    json!({ "name": bytes("held"), "key": bytes(key), "rev": created, "lease": 2 })
}
