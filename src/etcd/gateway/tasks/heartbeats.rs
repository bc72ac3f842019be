//! Shows the machine what arrives from the replicas (TR-4), and publishes what it concludes.

use super::Driver;
use crate::state_machine::health::{Arrivals, Heard, Observation, TICK, stalls};
use quorate_client::Client;
use quorate_client::internal::{current_epoch, follow_epochs, member_connections};
use quorate_core::types::{Instant, Span};
use quorate_core::wire::Priority;
use quorate_net::{ConnectionState, PeerConnection, heartbeat};
use std::mem::replace;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// Whether the cluster has a quorum.
#[derive(Clone)]
pub(crate) struct Quorum(watch::Receiver<bool>);

impl Quorum {
    pub(super) fn new() -> (Quorum, watch::Sender<bool>) {
        let (sender, receiver) = watch::channel(true);
        (Quorum(receiver), sender)
    }

    pub(crate) fn is_present(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until there is no quorum.
    pub(crate) async fn outage(&self) {
        // An error means that the client is closed, which also cuts the gateway off.
        let _ = self.0.clone().wait_for(|is_present| !is_present).await;
    }
}

/// Follows the heartbeats, and the epochs that say whose heartbeats count, until the client is closed.
pub(crate) async fn follow(driver: Weak<Driver>, client: Client, has_quorum: watch::Sender<bool>) {
    let began = std::time::Instant::now();
    let mut was_stalled = false;
    let ticks = async {
        while let Some(connections) = member_connections(&client) {
            if let Some(driver) = driver.upgrade() {
                let observation = observe(&client, &connections, began);
                let silent = driver.with(|machine| machine.on_observation(&observation));
                for connection in connections.iter().filter(|open| silent.contains(&open.to())) {
                    connection.outbox().push(heartbeat::REQUEST.into(), Priority::Urgent);
                }
                report_quorum(
                    &has_quorum,
                    driver.with(|machine| machine.has_quorum()),
                    &connections,
                );
                report_stall(&mut was_stalled, driver.with(|machine| machine.is_stalled()));
            }
            tokio::time::sleep(TICK.into()).await;
        }
    };
    tokio::select! {
        () = ticks => {}
        () = follow_epochs(client.clone()) => {}
    }
    has_quorum.send_replace(false);
}

fn observe(
    client: &Client,
    connections: &[Arc<PeerConnection>],
    began: std::time::Instant,
) -> Observation {
    let mut members = Vec::new();
    for connection in connections {
        let heard = connection.heard();
        let last_part = connection
            .sent_at()
            .map(|at| Instant(Span::from(at.saturating_duration_since(began)).0));
        members.push(Heard {
            member: connection.to(),
            standing: heard.heartbeat.map(|(standing, _)| standing),
            heartbeat_age: heard.heartbeat.map(|(_, arrived)| arrived.elapsed().into()),
            arrivals: Arrivals { frames: heard.frames, last_part },
            is_connected: connection.state() == ConnectionState::Connected,
        });
    }
    let epoch = current_epoch(client);
    Observation {
        committee: epoch.committee(),
        members,
        result_bytes: epoch.parameters.result_bytes,
    }
}

fn report_stall(was_stalled: &mut bool, is_stalled: bool) {
    match (replace(was_stalled, is_stalled), is_stalled) {
        (false, true) => tracing::warn!("{}", stalls::ADVICE),
        (true, false) => tracing::info!("no watch of this gateway is stalled any more"),
        _ => {}
    }
}

fn report_quorum(
    has_quorum: &watch::Sender<bool>,
    is_present: bool,
    connections: &[Arc<PeerConnection>],
) {
    if *has_quorum.borrow() == is_present {
        return;
    }
    has_quorum.send_replace(is_present);
    let refuses_key = |connection: &&Arc<PeerConnection>| {
        matches!(connection.state(), ConnectionState::KeyRefused(_))
    };
    let refusals = connections.iter().filter(refuses_key).count();
    if is_present {
        tracing::info!("the cluster has a quorum again");
    } else if 2 * refusals > connections.len() {
        tracing::warn!(
            "this gateway has no quorum, because the replicas refuse the keys of its client. If they \
             were rotated, restart it with the new ones; 'quorate client list' shows whether the \
             client was revoked"
        );
    } else {
        tracing::warn!(
            "the cluster has no quorum, or this gateway cannot reach one, so calls that require a \
             leader are refused: run 'quorate status' on this host"
        );
    }
}
