//! Runs one call on a new gateway with a paused clock, above a scripted cluster.

use super::caller;
use super::faults::{self, Told};
use super::requests::{Call, bytes};
use crate::state_machine::Limits;
use crate::tasks::Driver;
use crate::{Gateway, GatewayOptions};
use quorate_client::KeyValueClient;
use quorate_client::scripted::{
    Cluster, Content, EPOCH, Plan, Record, Script, Store, TIMEOUT, block_on,
};
use quorate_kv::KvOperation;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// When the gateway has sent nothing for this long, it has done all that it will do. This is longer
/// than any of its timeouts.
const QUIET: Duration = Duration::from_secs(35);

#[derive(Debug)]
pub(super) enum End {
    Answered,
    Failed(Status),
    HungUp,
    /// The caller was still waiting when all faults had healed, and gave up then.
    Open,
}

pub(super) struct Run {
    pub(super) answers: Vec<Value>,
    pub(super) end: End,
    pub(super) ended: Instant,
    /// The requests of the gateway, and the writes of the other client, before the call had ended.
    pub(super) requests: usize,
    pub(super) writes_before_end: usize,
    pub(super) record: Record,
    pub(super) store: Store,
    pub(super) content: Content,
}

impl Run {
    /// The errors that the faults justify.
    pub(super) fn justified(&self) -> Vec<Told> {
        let of_failures = self.record.failures.iter().map(faults::meaning_of);
        of_failures.chain(self.record.has_compacted.then_some(faults::COMPACTED)).collect()
    }
}

/// The content of the store after these writes, and without a call.
pub(super) fn content_after(writes: &[KvOperation]) -> Content {
    let mut store = Store::default();
    for write in writes {
        store.execute_for_other(write);
    }
    store.content()
}

pub(super) fn run(call: &Call, plan: &Plan) -> Run {
    block_on(async {
        let (gateway, cluster) = start();
        if call.is_warm {
            warm_up(&gateway, call).await;
        }
        cluster.store().has_large_results = call.has_large_results;
        cluster.begin(plan);

        let mut answers = Vec::new();
        let end = tokio::select! {
            biased;
            result = caller::call(&gateway, call, &mut answers) => {
                result.map_or_else(End::Failed, |()| End::Answered)
            }
            () = cluster.hang_up() => End::HungUp,
            () = cluster.heal(QUIET) => End::Open,
        };
        let ended = Instant::now();
        let requests = cluster.record().requests;
        let writes_before_end = cluster.record().writes.len();

        cluster.note("the call has ended");
        cluster.heal(QUIET).await;
        let record = cluster.take_record();
        let mut store = cluster.store().clone();
        let content = store.content();
        Run { answers, end, ended, requests, writes_before_end, record, store, content }
    })
}

fn start() -> (Gateway, Cluster) {
    let (script, client) = Script::with_client();
    let client = KeyValueClient::new(client);
    let limits = Limits { timeout: TIMEOUT.into(), ..Limits::DEFAULT };
    let mut has_quorum = None;
    let driver = Driver::start(client.clone(), limits, |_, _, sender| {
        has_quorum = Some(sender);
        async {}
    });
    let options = GatewayOptions { has_consent: true, ..GatewayOptions::default() };
    let gateway = Gateway::with_driver(client, EPOCH.cluster(), options, driver);
    (gateway, Cluster::start(script, has_quorum.expect("the driver has started")))
}

/// Lists the keys until the mirror has them.
async fn warm_up(gateway: &Gateway, like: &Call) {
    let request = json!({ "key": bytes("a/"), "range_end": bytes("c") });
    let list = Call { path: "/etcdserverpb.KV/Range", request, ..like.clone() };
    for _ in 0..3 {
        caller::call(gateway, &list, &mut Vec::new()).await.expect("there is no fault yet");
        sleep(Duration::from_millis(500)).await;
    }
}
