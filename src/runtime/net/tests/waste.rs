//! Fault X7: TLS records with little or no data (LI-8).
//!
//! The clock stands still, so no account recovers, however slow the machine is.

use super::support::*;
use crate::hostile::{RawTls, Waste, endless_handshake};
use crate::meter::{FloodError, SUSPENSION};
use crate::node_status::FloodSender;
use crate::{Acceptor, Connection, ConnectionRefusal, DialError, Endpoint, FrameError};
use quorate_core::types::ReplicaId;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

const FRAME: &[u8] = b"a valid frame";
const LOOPBACK: FloodSender = FloodSender::Address(IpAddr::V4(Ipv4Addr::LOCALHOST));

/// Portions of waste that overdraw any account.
const FLOOD: usize = 1_000;

/// Stops the clock until the result is dropped. Without a blocked thread, tokio would skip ahead
/// whenever the test waits for a socket.
fn stop_clock() -> impl Sized {
    tokio::time::pause();
    let (guard, dropped) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || dropped.recv_timeout(5 * TEST_TIMEOUT));
    guard
}

fn named_by(victim: &Endpoint) -> Vec<FloodSender> {
    victim.floods().recent().iter().map(|flood| flood.from).collect()
}

async fn dial_raw(from: &Endpoint, acceptor: &mut Acceptor) -> (RawTls, Connection) {
    let stream = TcpStream::connect(acceptor.local_addr()).await.expect("it listens");
    let mut raw = RawTls::connect(from, ReplicaId(0), stream).await.expect("a listed key");
    raw.add_hello();
    raw.flush().await.expect("it is open");
    (raw, acceptor.accept().await)
}

/// Gives replica 0 an address at which the test itself listens.
async fn listen_raw(cluster: &mut TestCluster) -> TcpListener {
    let listener = TcpListener::bind(anywhere()).await.expect("a free port");
    cluster.addresses[0] = listener.local_addr().expect("a bound port").to_string();
    listener
}

async fn accept_raw(cluster: &TestCluster, listener: &TcpListener) -> RawTls {
    let (stream, _) = listener.accept().await.expect("a connection");
    RawTls::accept(&cluster.endpoint(replica(0)), stream).await.expect("a listed key")
}

/// Sends portions of waste, each followed by a frame if there is one, and closes the connection.
async fn send(mut raw: RawTls, waste: Waste, portions: usize, between: Option<&[u8]>) {
    for _ in 0..portions {
        raw.add_waste(waste, FRAME);
        between.inspect(|frame| raw.add_frame(frame));
        if raw.flush().await.is_err() {
            return;
        }
    }
    close(raw.stream).await;
}

/// Dropping a socket with unread data would discard what the peer has not read yet.
async fn close(mut stream: TcpStream) {
    let _ = stream.shutdown().await;
    let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
}

async fn ends_with_flood(mut connection: Connection) -> bool {
    loop {
        match connection.reader.next().await {
            Ok(Some(_)) => {}
            Ok(None) => return false,
            Err(FrameError::Io(error)) => return FloodError::is_cause_of(&error),
            Err(other) => panic!("{other}"),
        }
    }
}

/// Each kind of waste: alone, with a trickle of frames, and with far more data than waste.
fn all_floods() -> impl Iterator<Item = (Waste, Option<&'static [u8]>)> {
    let between = [None, Some(FRAME), Some(&[7; 16_000])];
    Waste::ALL.into_iter().flat_map(move |waste| between.map(|between| (waste, between)))
}

#[tokio::test]
#[ignore = "slow without optimization"]
async fn member_that_sends_waste_is_disconnected_named_and_refused_for_a_while() {
    let _clock = stop_clock();
    for (waste, between) in all_floods().filter(|(waste, _)| *waste != Waste::Tickets) {
        let mut cluster = TestCluster::default();
        let (victim, mut acceptor) = cluster.listen().await;
        let attacker = cluster.endpoint(client(1));
        let (raw, accepted) = dial_raw(&attacker, &mut acceptor).await;
        let (is_flood, ()) =
            tokio::join!(ends_with_flood(accepted), send(raw, waste, FLOOD, between));
        assert!(is_flood, "{waste:?}");
        assert_eq!(named_by(&victim), [FloodSender::Client(1)]);

        let refusal = attacker.dial(ReplicaId(0)).await.expect_err("suspended").to_string();
        assert!(refusal.contains("suspended"), "{refusal}");
        connect(&cluster.endpoint(client(0)), &mut acceptor).await;
        tokio::time::advance(SUSPENSION).await;
        connect(&attacker, &mut acceptor).await;
    }
}

#[tokio::test]
async fn dialled_replica_that_sends_waste_is_disconnected_named_and_not_dialled_again() {
    let _clock = stop_clock();
    for (waste, between) in all_floods() {
        let mut cluster = TestCluster::default();
        let listener = listen_raw(&mut cluster).await;
        let victim = cluster.endpoint(client(0));
        let attack = async {
            let mut raw = accept_raw(&cluster, &listener).await;
            raw.add_hello();
            send(raw, waste, FLOOD, between).await;
        };
        let read =
            async { ends_with_flood(victim.dial(ReplicaId(0)).await.expect("welcome")).await };
        assert!(tokio::join!(read, attack).0, "{waste:?}");
        assert_eq!(named_by(&victim), [FloodSender::Replica(0)]);

        drop(listener);
        let error = victim.dial(ReplicaId(0)).await.expect_err("suspended");
        assert!(matches!(error, DialError::Refused { refusal: ConnectionRefusal::Suspended, .. }));
    }
}

#[tokio::test]
async fn waste_right_behind_the_handshake_counts_against_the_member() {
    let _clock = stop_clock();
    let mut cluster = TestCluster::default();
    let (victim, acceptor) = cluster.listen().await;
    let stream = TcpStream::connect(acceptor.local_addr()).await.expect("it listens");
    let attacker = cluster.endpoint(replica(1));
    let mut raw = RawTls::connect(&attacker, ReplicaId(0), stream).await.expect("a listed key");
    for _ in 0..FLOOD {
        raw.add_waste(Waste::Alerts, FRAME);
    }
    let _ = raw.flush().await;
    close(raw.stream).await;
    assert_eq!(named_by(&victim), [FloodSender::Replica(1)]);
}

#[tokio::test]
async fn new_connection_brings_no_new_reserve() {
    let _clock = stop_clock();
    let mut cluster = TestCluster::default();
    let (_victim, mut acceptor) = cluster.listen().await;
    for is_second in [false, true] {
        let (raw, accepted) = dial_raw(&cluster.endpoint(client(1)), &mut acceptor).await;
        let most_of_reserve = send(raw, Waste::PaddedRecords, FLOOD / 2, None);
        assert_eq!(tokio::join!(ends_with_flood(accepted), most_of_reserve).0, is_second);
    }
}

#[tokio::test]
async fn read_gives_up_its_thread_after_each_record_without_data() {
    const UPDATES: usize = 20;
    let mut cluster = TestCluster::default();
    let (_victim, mut acceptor) = cluster.listen().await;
    let (mut raw, mut accepted) = dial_raw(&cluster.endpoint(client(1)), &mut acceptor).await;
    (0..UPDATES).for_each(|_| raw.add_key_update());
    raw.add_frame(FRAME);
    raw.flush().await.expect("it is open");

    let mut polls = 0;
    let mut read = pin!(next(&mut accepted));
    let counted = poll_fn(|context| {
        polls += 1;
        read.as_mut().poll(context)
    });
    assert_eq!(counted.await, FRAME);
    assert!(polls > UPDATES, "{polls}");
}

#[tokio::test]
async fn connection_survives_a_hundred_key_updates_a_second() {
    let _clock = stop_clock();
    let mut cluster = TestCluster::default();
    let (victim, mut acceptor) = cluster.listen().await;
    let (mut raw, mut accepted) = dial_raw(&cluster.endpoint(replica(1)), &mut acceptor).await;
    raw.stream.set_nodelay(true).expect("it is open");
    // Together, these key updates cost more than the account's reserve.
    for _ in 0..4_000 {
        raw.add_key_update();
        raw.add_frame(FRAME);
        raw.flush().await.expect("it is open");
        assert_eq!(next(&mut accepted).await, FRAME);
        tokio::time::advance(Duration::from_millis(10)).await;
    }
    assert_eq!(named_by(&victim), []);
}

/// Anybody on the path can cut a stream into small segments, and a slow link does it, too.
#[tokio::test]
async fn records_that_arrive_in_single_bytes_are_no_waste() {
    let _clock = stop_clock();
    let mut cluster = TestCluster::default();
    let (victim, mut acceptor) = cluster.listen().await;
    let (mut raw, mut accepted) = dial_raw(&cluster.endpoint(replica(1)), &mut acceptor).await;
    raw.stream.set_nodelay(true).expect("it is open");
    raw.add_frame(&[7; 16_000]);
    let trickle = async {
        for byte in &raw.unsent {
            raw.stream.write_u8(*byte).await.expect("it is open");
            tokio::task::yield_now().await;
        }
    };
    assert_eq!(tokio::join!(next(&mut accepted), trickle).0.len(), 16_000);
    assert_eq!(named_by(&victim), []);
}

#[tokio::test]
async fn records_that_an_outsider_injects_cost_the_member_nothing() {
    let _clock = stop_clock();
    let mut cluster = TestCluster::default();
    let (victim, mut acceptor) = cluster.listen().await;
    let forged = [&[23, 3, 3, 0x40, 0][..], &[7; 0x4000]].concat();
    let plain_alerts = [21, 3, 3, 0, 2, 1, 90].repeat(100);
    let empty_cipher_changes = [20, 3, 3, 0, 0].repeat(100);
    for injected in [forged, plain_alerts, empty_cipher_changes].iter().cycle().take(24) {
        let (mut raw, mut accepted) = dial_raw(&cluster.endpoint(replica(1)), &mut acceptor).await;
        raw.stream.write_all(injected).await.expect("it is open");
        raw.stream.shutdown().await.expect("it is open");
        accepted.reader.next().await.expect_err("no valid record");
        accepted.reader.next().await.expect_err("it has failed");
        assert_eq!(victim.suspension_of(ReplicaId(1)), None);
    }
}

#[tokio::test]
async fn outsider_at_the_address_of_a_replica_does_not_get_it_suspended() {
    let _clock = stop_clock();
    let mut cluster = TestCluster::default();
    let listener = listen_raw(&mut cluster).await;
    let victim = cluster.endpoint(replica(1));
    let outsider = async {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let _ = stream.write_all(&endless_handshake()).await;
        close(stream).await;
    };
    tokio::join!(victim.dial(ReplicaId(0)), outsider).0.expect_err("no handshake");
    assert_eq!(named_by(&victim), [LOOPBACK]);
    assert_eq!(victim.suspension_of(ReplicaId(0)), None);
}

#[tokio::test]
async fn flood_in_a_handshake_does_not_keep_out_members_with_the_same_address() {
    let clock = stop_clock();
    let mut cluster = TestCluster::default();
    let (victim, mut acceptor) = cluster.listen().await;
    let mut outsider = TcpStream::connect(acceptor.local_addr()).await.expect("it listens");
    let _ = outsider.write_all(&endless_handshake()).await;
    close(outsider).await;
    assert_eq!(named_by(&victim), [LOOPBACK]);

    tokio::time::resume();
    drop(clock);
    connect(&cluster.endpoint(replica(1)), &mut acceptor).await;
}
