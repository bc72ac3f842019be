//! The loads, and what one operation of each costs.

use crate::cluster::Cluster;
use crate::counters::{COUNTERS, Counter, count_allocations};
use quorate_core::types::Span;
use quorate_core::wire::{self, Blob};
use quorate_kv::{
    Action, Block, Compare, KvOperation, KvOutcome, KvResult, LeaseId, LeaseOperation,
};
use quorate_session::{Query, TicketOutcome};

const LEASE: LeaseId = LeaseId(1);
const SMALL_KEY: &[u8] = b"small";
const OBJECT_KEY: &[u8] = b"/registry/pods/default/web";

/// A column of the table.
pub struct Load {
    pub name: &'static str,
    /// The next request, from the revision of the previous result.
    request: fn(u64) -> Request,
}

enum Request {
    Bundle(Vec<KvOperation>),
    Read(Query, KvOperation),
}

pub const LOADS: [Load; 7] = [
    Load { name: "put 100 B", request: |revision| puts(revision, 1, 100) },
    Load { name: "64 puts 100 B", request: |revision| puts(revision, 64, 100) },
    Load { name: "16 puts 64 KiB", request: |revision| puts(revision, 16, 64 << 10) },
    Load { name: "update 4 KiB", request: update },
    Load {
        name: "lease renewal",
        request: |_| Request::Bundle(vec![KvOperation::Lease(LeaseOperation::KeepAlive(LEASE))]),
    },
    Load {
        name: "get 100 B",
        request: |_| Request::Read(Query::Latest, KvOperation::get(SMALL_KEY)),
    },
    Load { name: "revision check", request: |_| Request::Read(Query::Each, KvOperation::Revision) },
];

/// Writes new keys.
fn puts(revision: u64, count: u64, bytes: usize) -> Request {
    let put = |number| KvOperation::put(format!("key/{number:08}").as_bytes(), &vec![7; bytes]);
    Request::Bundle((revision..revision + count).map(put).collect())
}

/// The transaction with which Kubernetes updates an object.
fn update(revision: u64) -> Request {
    let block = Block {
        compares: vec![Compare::modified(OBJECT_KEY, revision)].into(),
        then: vec![Action::put(OBJECT_KEY, [7; 4 << 10])].into(),
        otherwise: vec![Action::get(OBJECT_KEY)].into(),
    };
    Request::Bundle(vec![KvOperation::Txn(vec![block].into())])
}

impl Load {
    /// Runs one checkpoint interval of requests on a new cluster. Returns each counter per
    /// operation.
    pub fn measure(&self) -> [f64; COUNTERS.len()] {
        let requests = world::parameters().checkpoint_interval;
        let mut cluster = Cluster::start();
        let mut revision = warm_up(&mut cluster, requests);
        let stable = cluster.stable();
        let mut operations = 0;
        let mut is_ordered = false;
        for (counter, _) in COUNTERS {
            counter.take();
        }
        for _ in 0..requests {
            let request = (self.request)(revision);
            is_ordered = matches!(request, Request::Bundle(_));
            operations += request.operations().len() as u64;
            revision = request.run(&mut cluster);
        }
        assert_eq!(cluster.stable() > stable, is_ordered, "{}: a checkpoint", self.name);
        COUNTERS.map(|(counter, _)| {
            let per = if counter == Counter::MessageDelays { requests } else { operations };
            counter.take() as f64 / per as f64
        })
    }
}

/// Gets past the work that is done once, such as opening the session and announcing the next voting
/// keys. Returns the revision of [`OBJECT_KEY`], which is the latest.
fn warm_up(cluster: &mut Cluster, checkpoint_interval: u64) -> u64 {
    let mut write = |operation| Request::Bundle(vec![operation]).run(cluster);
    write(KvOperation::Lease(LeaseOperation::Grant(LEASE, Span::seconds(60))));
    for _ in 0..checkpoint_interval {
        write(KvOperation::put(SMALL_KEY, &[7; 100]));
    }
    write(KvOperation::put(OBJECT_KEY, &[7; 4 << 10]))
}

impl Request {
    fn operations(&self) -> &[KvOperation] {
        match self {
            Request::Bundle(operations) => operations,
            Request::Read(_, operation) => std::slice::from_ref(operation),
        }
    }

    /// Requires that all operations succeed. Returns the revision of the last one.
    fn run(&self, cluster: &mut Cluster) -> u64 {
        let mut encoded: Vec<Blob> =
            self.operations().iter().map(|operation| operation.to_bytes().into()).collect();
        let mut outcome = None;
        count_allocations(|| {
            let submitted = match self {
                Request::Bundle(_) => cluster.session.submit(cluster.now, encoded),
                Request::Read(query, _) => cluster.session.ask(
                    cluster.now,
                    *query,
                    encoded.remove(0),
                    cluster.session.deadline_from(cluster.now),
                ),
            };
            submitted.expect("an idle session has room");
            outcome = Some(cluster.complete_request());
        });
        let results = match outcome.expect("set above") {
            TicketOutcome::Done(done) => done.into_iter().map(|done| done.result).collect(),
            TicketOutcome::Read(response) => vec![response.result],
            TicketOutcome::Each(responses) => responses.results,
            other => panic!("the request failed: {other:?}"),
        };
        results.iter().map(require_success).max().expect("a result")
    }
}

/// Returns the revision of a result.
fn require_success(result: &Blob) -> u64 {
    match wire::decode(result, wire::MAX_BYTES).expect("a result of the store") {
        KvResult::Done { outcome: KvOutcome::Txn(blocks), .. } if !blocks[0].has_matched => {
            panic!("the update found another revision")
        }
        KvResult::Done { revision, .. } => revision,
        KvResult::Refused(refusal) => panic!("{refusal}"),
    }
}
