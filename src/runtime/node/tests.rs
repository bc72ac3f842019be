//! Tests of a whole node.

use super::*;
use crate::config::ReplicaConfig;
use crate::interceptor::Interceptor;
use quorate_config::{InitOptions, Ports, ports};
use quorate_core::crypto::SecretKey;
use quorate_core::types::{
    ClientId, Epoch, ProcessId, ReplicaId, RequestNumber, Seq, SessionId, Span, View,
};
use quorate_core::wire::Blob;
use quorate_message::{
    Batch, BatchItem, Commit, PeerMessage, PrePrepare, Prepare, Request, Signed, StartAnswer,
};
use quorate_replica::{Input, Outgoing, Record};
use std::path::Path;
use tokio::sync::mpsc;

/// Creates the files of a cluster, and returns the configurations of its replicas.
fn init_cluster(parent: &Path) -> Vec<ReplicaConfig> {
    let directory = parent.join("cluster");
    let ports = Ports::Given(ports::free(4));
    let options = InitOptions { directory, ports, ..Default::default() };
    let layout = quorate_config::init(&options).expect("a new directory");
    layout.replicas.iter().map(|path| ReplicaConfig::load(path).expect("a valid file")).collect()
}

#[tokio::test]
async fn node_fails_when_one_of_its_tasks_ends() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = NodeBuilder::from_config(init_cluster(directory.path()).remove(0))
        .expect("the keys are good")
        .start()
        .await
        .expect("it starts");
    node.tasks.spawn(async { panic!("on purpose") });
    assert!(matches!(node.ended().await, NodeError::Bug));
    assert!(node.stop().await.is_ok(), "the other tasks stop");
}

/// ST-1: our commit in a certificate can decide a batch at other replicas. If the log lacked its
/// prepared certificate, the next view might decide another batch.
#[tokio::test]
async fn log_has_the_own_commit_of_a_decided_batch() {
    let log = decide_in_one_step().await;
    assert!(matches!(log.last(), Some(Record::Decided(_, Some(_)))), "{log:?}");
    assert!(log.iter().any(|record| matches!(record, Record::Prepared(_, Some(_)))), "{log:?}");
}

/// Passes a node's messages to the test instead of its peers.
struct Tap(mpsc::UnboundedSender<PeerMessage>);

impl Interceptor for Tap {
    fn on_send(&self, outgoing: Outgoing, _: &mut dyn FnMut(Outgoing)) {
        if let Outgoing::Peer(.., message) = outgoing {
            let _ = self.0.send(*message);
        }
    }
}

/// Makes replica 1 commit, decide and execute a batch in one step. Returns its log.
async fn decide_in_one_step() -> Vec<Record> {
    let directory = tempfile::tempdir().expect("a directory");
    let mut configs = init_cluster(directory.path());
    let peers = [0, 3].map(|index| {
        let config = &configs[index];
        (config.id, config.keys().expect("the keys are good").first.expect("a new replica"))
    });
    let mut config = configs.remove(1);
    config.storage.segment_bytes = 1 << 16;
    // The proposal may be old when a slow machine handles it (NC-6).
    config.settings.view_change_timeout = Span::seconds(20);
    let data = config.data.clone();
    let cluster = config.directory.cluster();
    let (tap, mut sent) = mpsc::unbounded_channel();
    let builder = NodeBuilder::from_config(config).expect("the keys are good");
    let mut node = builder.interceptor(Tap(tap)).start().await.expect("it starts");
    let deliver = |from: ReplicaId, message| {
        let message = Box::new(node.server.verifier().peer(message).expect("a valid message"));
        node.server.put_input(Input::Peer { from, epoch: Epoch::FIRST, message });
    };

    let view = View::FIRST;
    let seq = Seq(1);
    let Some(PeerMessage::StartQuery(nonce)) = sent.recv().await else { panic!("no start query") };
    for (by, _) in &peers {
        let answer = StartAnswer { nonce, view, highest: None, stable: None, held: vec![].into() };
        deliver(*by, PeerMessage::StartAnswer(Box::new(answer)));
    }
    let client = SecretKey::from_seed(&[1; 32]);
    let request = Request {
        client: ClientId(0),
        key: client.public(),
        session: SessionId::first(ProcessId(0)),
        first: RequestNumber(1),
        acknowledged: RequestNumber(0),
        operations: vec![Blob::from(vec![0; 1 << 17])].into(),
    };
    let items = vec![BatchItem::Request(Signed::sign(request, &cluster, &client))];
    let batch = Batch::new(clock::Clock::start().now().wall, items);
    let digest = batch.digest();
    let [(primary, primary_key), (backup, backup_key)] = &peers;
    let proposal = PrePrepare { view, seq, digest, by: *primary };
    deliver(
        *primary,
        PeerMessage::Propose(Signed::sign(proposal, &cluster, primary_key), Some(batch)),
    );
    while !matches!(sent.recv().await.expect("the node runs"), PeerMessage::Prepare(_)) {}

    for (by, key) in &peers {
        let commit = Commit { view, seq, digest, by: *by };
        deliver(*by, PeerMessage::Commit(Signed::sign(commit, &cluster, key)));
    }
    let prepare = Prepare { view, seq, digest, by: *backup };
    deliver(*backup, PeerMessage::Prepare(Signed::sign(prepare, &cluster, backup_key)));
    let committed = async { while !matches!(sent.recv().await, Some(PeerMessage::Commit(_))) {} };
    tokio::select! {
        () = committed => {}
        _ = node.ended() => {}
    }
    let _ = node.stop().await;
    let inspected = quorate_storage::inspect(&data).expect("a readable directory");
    inspected.expect("it has a log").log.expect("an intact log")
}
