//! Tests of a whole node.

use super::*;
use quorate_config as config;
use quorate_config::ports;
use quorate_config::{InitOptions, Ports};

#[tokio::test]
async fn node_fails_when_one_of_its_tasks_ends() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = folder.path().join("cluster");
    let options =
        InitOptions { directory, ports: Ports::Given(ports::free(4)), ..Default::default() };
    let layout = config::init(&options).expect("a new folder");
    let builder = NodeBuilder::load(&layout.replicas[0]).expect("the file and the keys are good");
    let mut node = builder.start().await.expect("it starts");
    node.tasks.spawn(async { panic!("on purpose") });
    assert!(matches!(node.ended().await, NodeError::Bug));
    assert!(node.stop().await.is_ok(), "the other tasks stop");
}
