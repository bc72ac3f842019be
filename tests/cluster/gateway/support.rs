//! Gateways in the test's own process, and shorthands for etcd's API.

use crate::support::{connect, expect_exit, within};
use quorate_client::ClientBuilder;
use quorate_gateway::api::etcdserverpb as pb;
use quorate_gateway::{Gateway, GatewayOptions, Security};
use quorate_testkit::Cluster;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// A gateway with the keys of this client.
pub async fn gateway_of(cluster: &Cluster, client: u32, options: GatewayOptions) -> Gateway {
    gateway_with(cluster.client_builder(client).expect("a client"), options).await
}

pub async fn gateway_with(builder: ClientBuilder, options: GatewayOptions) -> Gateway {
    let cluster = builder.directory().cluster();
    Gateway::new(connect(builder).await, cluster, options)
}

/// Serves a gateway at a free port, until the test ends.
pub async fn listen(gateway: &Gateway) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    let server = gateway.clone();
    tokio::spawn(async move { server.serve(listener, Security::NONE).await });
    address
}

/// Leaves client 1 only this right. Client 0 proposes the change.
pub fn limit_client_1(cluster: &Cluster, right: &str) {
    let options = "--admin-key keys/admin-0.key --config config/client-0.toml --timeout 300s";
    let line = format!("client rights client-1 --allow {right} {options}");
    tokio::task::block_in_place(|| expect_exit(cluster.layout(), 0, &line));
}

pub fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.expect("each answer has a header").revision
}

pub async fn next_response<T>(responses: &mut tonic::Streaming<T>) -> T {
    within("a response", responses.message()).await.expect("no error").expect("an open stream")
}
