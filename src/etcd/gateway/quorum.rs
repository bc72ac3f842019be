//! Whether the cluster has a quorum, as far as this gateway can tell from the heartbeats of the
//! replicas (TR-4).
//!
//! It has one while `Q` replicas are heard and vote, and `W` of them say that they can serve. The
//! correct replicas alone meet both conditions, so liars cannot cause an outage. One of the `W` is
//! correct, so liars cannot hide an outage that the correct replicas see. The time that requests
//! take plays no role: a slow link or a view change delays them, too.
//!
//! Time is counted in ticks of this task. If the gateway's own process is paused, it does not blame
//! the replicas.

use quorate_client::Client;
use quorate_client::internal::{current_epoch, follow_epochs, member_connections, probe};
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire::Priority;
use quorate_kv::KvOperation;
use quorate_net::heartbeat::{self, ReplicaStanding};
use quorate_net::status::MAX_REQUEST_WAIT;
use quorate_net::{ConnectionState, PeerConnection};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Time between two looks at the connections.
const TICK: Duration = Duration::from_millis(250);

/// Ticks without any data after which a replica is not heard: three seconds.
const MAX_SILENT_TICKS: u32 = 12;

/// Ticks for which a quorum may be missing before that is an outage: one second. The members may
/// have changed.
const MAX_DOUBTFUL_TICKS: u32 = 4;

/// Whether the cluster has a quorum. A new gateway assumes so until the replicas have had time to
/// connect.
#[derive(Clone)]
pub(super) struct Quorum(watch::Receiver<bool>);

impl Quorum {
    /// Follows the heartbeats, and the epochs that say whose heartbeats count, until all clones are
    /// dropped.
    pub(super) fn follow(client: Client) -> Quorum {
        let (sender, receiver) = watch::channel(true);
        tokio::spawn(async move {
            tokio::select! {
                () = follow(&client, &sender) => {}
                () = follow_epochs(client.clone()) => {}
                () = sender.closed() => {}
            }
        });
        Quorum(receiver)
    }

    pub(super) fn is_present(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until there is no quorum.
    pub(super) async fn outage(&self) {
        // An error means that the client is closed, which also cuts the gateway off.
        let _ = self.0.clone().wait_for(|is_present| !is_present).await;
    }
}

/// What the connection to a member shows at one tick.
#[derive(Clone, Copy)]
struct Observation {
    member: ReplicaId,
    /// None before the first heartbeat.
    standing: Option<ReplicaStanding>,
    arrivals: Arrivals,
    refuses_key: bool,
}

/// Changes whenever data arrives from a replica.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Arrivals {
    frames: u64,
    /// When a part of a large frame last arrived.
    last_part: Option<Instant>,
}

#[derive(Default)]
struct Member {
    arrivals: Arrivals,
    silent_ticks: u32,
}

/// Decides from the observations, without clocks or connections.
#[derive(Default)]
struct Detector {
    members: BTreeMap<ReplicaId, Member>,
    /// For how many ticks in a row the quorum was missing.
    doubtful_ticks: u32,
}

impl Detector {
    fn on_tick(&mut self, committee: Committee, observations: &[Observation]) {
        self.members.retain(|member, _| committee.has(*member));
        let mut voting = 0;
        let mut serving = 0;
        for observation in observations {
            let member = self.members.entry(observation.member).or_default();
            let is_silent = member.arrivals == observation.arrivals;
            member.arrivals = observation.arrivals;
            member.silent_ticks = if is_silent { member.silent_ticks.saturating_add(1) } else { 0 };
            if member.silent_ticks < MAX_SILENT_TICKS {
                let standing = observation.standing.unwrap_or(ReplicaStanding::Serving);
                voting += usize::from(standing != ReplicaStanding::NotVoting);
                serving += usize::from(standing == ReplicaStanding::Serving);
            }
        }
        let is_enough = voting >= committee.quorum() && serving >= committee.weak_quorum();
        // The calls of a revoked client fail with an error that names the cause. "No leader" would
        // hide that error.
        let refusals = observations.iter().filter(|observation| observation.refuses_key).count();
        let is_revoked = refusals >= committee.quorum();
        self.doubtful_ticks =
            if is_enough || is_revoked { 0 } else { self.doubtful_ticks.saturating_add(1) };
    }

    fn is_in_doubt(&self) -> bool {
        self.doubtful_ticks > 0
    }

    fn has_quorum(&self) -> bool {
        self.doubtful_ticks <= MAX_DOUBTFUL_TICKS
    }
}

/// Runs until the client is closed.
async fn follow(client: &Client, has_quorum: &watch::Sender<bool>) {
    let mut detector = Detector::default();
    let mut inquiry = JoinSet::new();
    while let Some(connections) = member_connections(client) {
        let committee = current_epoch(client).committee();
        for connection in &connections {
            request_heartbeats_if_missing(connection);
        }
        let observations = Vec::from_iter(connections.iter().map(|connection| observe(connection)));
        detector.on_tick(committee, &observations);
        report(has_quorum, detector.has_quorum());

        inquiry.try_join_next();
        if detector.is_in_doubt() && inquiry.is_empty() {
            inquiry.spawn(inquire(client.clone()));
        }
        sleep(TICK).await;
    }
    has_quorum.send_replace(false);
}

fn observe(connection: &PeerConnection) -> Observation {
    let heard = connection.heard();
    Observation {
        member: connection.to(),
        standing: heard.heartbeat.map(|(standing, _)| standing),
        arrivals: Arrivals { frames: heard.frames, last_part: connection.sent_at() },
        refuses_key: matches!(connection.state(), ConnectionState::KeyRefused(_)),
    }
}

/// Each new connection needs a request, and a full outbox may drop one.
fn request_heartbeats_if_missing(connection: &PeerConnection) {
    let latest = connection.heard().heartbeat;
    let is_missing = latest.is_none_or(|(_, arrived)| arrived.elapsed() > heartbeat::INTERVAL * 2);
    if is_missing && connection.state() == ConnectionState::Connected {
        connection.outbox().push(heartbeat::REQUEST.into(), Priority::Urgent);
    }
}

/// Sends requests in place of the applications, which may be idle or refused. Otherwise a false
/// outage would last.
async fn inquire(client: Client) {
    // The responses name the current epoch, whose members may be others.
    let read = client.read_each(KvOperation::Revision.to_bytes().into());
    // A replica that has waited for long learns from an executed request that the cluster works.
    let ordered = probe(&client, MAX_REQUEST_WAIT);
    let _ = tokio::join!(read, ordered, sleep(Duration::from_secs(1)));
}

fn report(has_quorum: &watch::Sender<bool>, is_present: bool) {
    if *has_quorum.borrow() == is_present {
        return;
    }
    has_quorum.send_replace(is_present);
    if is_present {
        tracing::info!("the cluster has a quorum again");
    } else {
        tracing::warn!(
            "the cluster has no quorum, or this gateway cannot reach one, so calls that require a \
             leader are refused: run 'quorate status' on this host"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ReplicaStanding::{NotVoting, Serving, Stuck};

    /// How a replica behaves in each tick.
    #[derive(Clone, Copy)]
    enum Sends {
        Heartbeats(ReplicaStanding),
        PartsOfOneFrame,
        Refusals,
        Nothing,
    }
    use Sends::{Heartbeats, Nothing, PartsOfOneFrame, Refusals};

    const HEALTHY: Sends = Heartbeats(Serving);

    /// Four replicas, which have all been healthy.
    struct Cluster {
        detector: Detector,
        observations: Vec<Observation>,
    }

    impl Cluster {
        fn new() -> Cluster {
            let unheard = |member| Observation {
                member: ReplicaId(member),
                standing: None,
                arrivals: Arrivals::default(),
                refuses_key: false,
            };
            let observations = (0..4).map(unheard).collect();
            let mut cluster = Cluster { detector: Detector::default(), observations };
            assert!(cluster.tick([HEALTHY; 4]));
            cluster
        }

        /// Returns whether there is a quorum.
        fn tick(&mut self, replicas: [Sends; 4]) -> bool {
            for (observation, sends) in self.observations.iter_mut().zip(replicas) {
                let arrivals = &mut observation.arrivals;
                match sends {
                    Heartbeats(standing) => {
                        observation.standing = Some(standing);
                        arrivals.frames += 1;
                    }
                    PartsOfOneFrame => {
                        let previous = arrivals.last_part.unwrap_or_else(Instant::now);
                        arrivals.last_part = Some(previous + TICK);
                    }
                    Refusals => observation.refuses_key = true,
                    Nothing => {}
                }
            }
            self.detector.on_tick(Committee::new(4).expect("a valid size"), &self.observations);
            self.detector.has_quorum()
        }

        /// None if there is still a quorum after some minutes.
        fn time_to_outage(&mut self, replicas: [Sends; 4]) -> Option<Duration> {
            (1..1_000).find(|_| !self.tick(replicas)).map(|ticks| TICK * ticks)
        }
    }

    #[test]
    fn silence_of_two_replicas_is_an_outage_after_four_seconds_until_one_returns() {
        let mut cluster = Cluster::new();
        let outage = cluster.time_to_outage([HEALTHY, HEALTHY, Nothing, Nothing]);
        assert_eq!(outage, Some(Duration::from_secs(4)));
        assert!(cluster.tick([HEALTHY, HEALTHY, HEALTHY, Nothing]));
    }

    #[test]
    fn liar_causes_no_outage_even_if_a_correct_replica_is_stuck() {
        for liar in [Nothing, Heartbeats(Stuck), Heartbeats(NotVoting)] {
            let replicas = [HEALTHY, HEALTHY, Heartbeats(Stuck), liar];
            assert_eq!(Cluster::new().time_to_outage(replicas), None);
        }
    }

    #[test]
    fn liar_hides_no_outage_that_the_correct_replicas_report() {
        for others in [
            [Heartbeats(Stuck), Heartbeats(Stuck), Heartbeats(Stuck)],
            [Heartbeats(Stuck), Heartbeats(Stuck), Nothing],
            [HEALTHY, Heartbeats(NotVoting), Heartbeats(NotVoting)],
        ] {
            let [first, second, third] = others;
            let outage = Cluster::new().time_to_outage([first, second, third, HEALTHY]);
            assert!(outage.is_some_and(|after| after <= Duration::from_secs(4)));
        }
    }

    #[test]
    fn revocation_by_a_quorum_is_no_outage() {
        assert_eq!(Cluster::new().time_to_outage([Refusals, Refusals, Refusals, Nothing]), None);
        assert!(Cluster::new().time_to_outage([Refusals, Nothing, Nothing, Nothing]).is_some());
    }

    #[test]
    fn slow_frames_that_hold_up_the_heartbeats_cause_no_outage() {
        assert_eq!(Cluster::new().time_to_outage([PartsOfOneFrame; 4]), None);
    }
}
