//! Asks every replica for its status or its evidence.
//!
//! Each replica is asked over a connection of its own. So a survey works with any number of
//! replicas, does not disturb other processes with the same client identity, and uses no request
//! numbers. Each response is the claim of a single replica.

use super::health::current_epoch;
use super::{Client, ClientBuilder};
use quorate_core::crypto::Ed25519;
use quorate_core::sync::Mutex;
use quorate_core::types::{Committee, ReplicaId};
use quorate_message::{ActiveEpoch, Member, Verifier};
use quorate_net::client_query::{BadResponse, ClientQuery, decode_response};
use quorate_net::endpoint::BadEndpoint;
use quorate_net::node_status::{EvidenceRecord, NodeStatus, highest_credible};
use quorate_net::peer_connection::state_after;
use quorate_net::trace::TraceReport;
use quorate_net::{
    Connection, ConnectionLimits, ConnectionRefusal, ConnectionState, DialError, Endpoint,
};
use quorate_receipt::verifier_after;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::task::JoinSet;

/// For how long [`Survey::evidence_of_quorum`] waits for the other replicas.
const WAIT_AFTER_QUORUM: Duration = Duration::from_millis(500);

/// The response of each replica, or why it gave none.
pub type Responses<T> = BTreeMap<ReplicaId, Result<T, NoResponse>>;

/// Why a replica gave no response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoResponse {
    /// The reason, for people.
    pub why: String,
    /// The operating system's error by itself, if the replica could not be reached.
    pub cause: Option<String>,
    /// Whether the client or the replica refused the connection, because it does not recognise the
    /// other side as part of its cluster. Retrying does not help then.
    pub is_refusal: bool,
    /// Whether the replica's host accepted the connection, but the replica did not respond in time.
    pub is_hung: bool,
}

impl NoResponse {
    fn new(why: impl Display) -> NoResponse {
        NoResponse { why: why.to_string(), cause: None, is_refusal: false, is_hung: false }
    }
}

impl Display for NoResponse {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.why)
    }
}

/// How far the clock that a replica reports is ahead of the local one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockOffset {
    /// The offset in milliseconds; negative if the replica's clock is behind.
    pub ms: i64,
    /// The maximum error of the measurement: half of the round trip.
    pub error_ms: u64,
}

/// A response, and when it was given.
struct Timed<T> {
    response: T,
    asked: SystemTime,
    round_trip: Duration,
}

impl Timed<NodeStatus> {
    fn clock_offset(&self) -> ClockOffset {
        let error = self.round_trip / 2;
        let local = self.asked.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + error;
        let signed = |ms: u128| i64::try_from(ms).unwrap_or(i64::MAX);
        let ms = signed(self.response.clock_ms.into()) - signed(local.as_millis());
        ClockOffset { ms, error_ms: signed(error.as_millis()).unsigned_abs() }
    }
}

fn without_times<T>(responses: Responses<Timed<T>>) -> Responses<T> {
    responses.into_iter().map(|(id, timed)| (id, timed.map(|timed| timed.response))).collect()
}

/// Whether the cluster refuses this client: its genesis or its key does not belong to the cluster.
///
/// That is the case if a quorum refuses. If no replica responds at all, `f + 1` refusals are
/// enough, because at least one of them comes from a correct replica.
pub fn is_refused<T>(responses: &Responses<T>, committee: Committee) -> bool {
    let refusals = responses
        .values()
        .filter(|response| response.as_ref().is_err_and(|failure| failure.is_refusal));
    let does_any_respond = responses.values().any(Result::is_ok);
    let needed = if does_any_respond { committee.quorum() } else { committee.weak_quorum() };
    refusals.count() >= needed
}

/// The bytes that count against the quota of a client's party, as far as a correct replica confirms
/// them, or 0 if no such quota applies to the client. `None` if no quorum responds in time.
pub async fn party_bytes(client: &Client, timeout: Duration) -> Option<u64> {
    let epoch = current_epoch(client);
    let committee = epoch.committee();
    let survey = Survey { endpoint: client.endpoint.clone()?, epoch: Mutex::new(epoch), timeout };
    // Among the first quorum, a faulty replica and a slow one could hide the latest writes. Health
    // checks wait for this survey, so the remaining replicas get only a moment.
    let answers: Responses<Timed<NodeStatus>> =
        survey.ask(ClientQuery::Status, Duration::from_millis(200)).await;
    let of_members = answers.into_iter().filter(|(id, _)| committee.has(*id));
    let statuses = of_members.filter_map(|(_, answer)| answer.ok());
    let reported = Vec::from_iter(statuses.map(|status| status.response.party_bytes.unwrap_or(0)));
    // With fewer responses, a faulty replica's low number could be the credible one.
    if reported.len() < committee.quorum() {
        return None;
    }
    highest_credible(reported.into_iter(), committee.faults())
}

/// Asks every replica for its status or its evidence.
///
/// ```no_run
/// use quorate_client::ClientBuilder;
/// use quorate_client::internal::Survey;
/// use std::time::Duration;
///
/// # async fn example(builder: ClientBuilder) -> Result<(), Box<dyn std::error::Error>> {
/// let survey = Survey::new(builder, Duration::from_secs(2))?;
/// for (replica, response) in survey.statuses().await {
///     match response {
///         Ok(_) => println!("replica {replica} responds"),
///         Err(failure) => println!("replica {replica}: {failure}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Survey {
    endpoint: Endpoint,
    epoch: Mutex<Arc<ActiveEpoch>>,
    timeout: Duration,
}

impl Survey {
    /// Creates a survey with a timeout for each response. Fails if the TLS key is invalid.
    pub fn new(builder: ClientBuilder, timeout: Duration) -> Result<Survey, BadEndpoint> {
        let epoch = Mutex::new(builder.directory.genesis().latest_epoch());
        // An attempt to connect to an unreachable host must fail before the survey's own timeout.
        // Otherwise we would report the replica as hung instead of unreachable.
        let mut limits = ConnectionLimits::default();
        limits.handshake_timeout = limits.handshake_timeout.min(timeout / 4 * 3);
        let endpoint = Endpoint::new(builder.directory, builder.keys.identity, limits)?;
        Ok(Survey { endpoint, epoch, timeout })
    }

    /// The latest epoch that the cluster file or a replica has proved.
    pub fn epoch(&self) -> Arc<ActiveEpoch> {
        Arc::clone(&self.epoch.lock())
    }

    /// Asks each member of the latest epoch for its status.
    pub async fn statuses(&self) -> Responses<NodeStatus> {
        self.statuses_and_clocks().await.0
    }

    /// Like [`Survey::statuses`], and measures the clock of each replica that responds.
    pub async fn statuses_and_clocks(
        &self,
    ) -> (Responses<NodeStatus>, BTreeMap<ReplicaId, ClockOffset>) {
        loop {
            let mut answers: Responses<Timed<NodeStatus>> =
                self.ask(ClientQuery::Status, self.timeout).await;
            let epoch_proofs =
                answers.values().flatten().filter_map(|timed| timed.response.epoch_proofs());
            // Only the members of the latest epoch that we know can prove a later epoch, so we skip
            // the proofs of known epochs and verify the rest from there.
            let known = Verifier::for_epoch(self.epoch(), Ed25519);
            let count = usize::try_from(known.epoch().number().0).unwrap_or(usize::MAX);
            let proved =
                epoch_proofs.filter_map(|all| verifier_after(&known, all.get(count..)?).ok());
            let latest = proved
                .map(|verifier| Arc::clone(verifier.epoch()))
                .max_by_key(|epoch| epoch.number());
            match latest.filter(|latest| latest.number() > self.epoch().number()) {
                Some(latest) => {
                    let directory = self.endpoint.directory();
                    directory.set_replicas(latest.members.iter().map(Member::contact), &latest);
                    *self.epoch.lock() = latest;
                }
                None => {
                    let committee = self.epoch().committee();
                    answers.retain(|id, _| committee.has(*id));
                    let clocks = answers
                        .iter()
                        .filter_map(|(id, timed)| Some((*id, timed.as_ref().ok()?.clock_offset())))
                        .collect();
                    return (without_times(answers), clocks);
                }
            }
        }
    }

    /// Asks each replica for its evidence of misbehaviour (EV-1).
    pub async fn evidence(&self) -> Responses<Vec<EvidenceRecord>> {
        without_times(self.ask(ClientQuery::Evidence, self.timeout).await)
    }

    /// Like [`Survey::evidence`], but waits only briefly for the remaining replicas once a quorum
    /// has responded. This keeps a faulty replica from holding us up for a full timeout by
    /// announcing evidence in its status and then never sending it.
    pub async fn evidence_of_quorum(&self) -> Responses<Vec<EvidenceRecord>> {
        without_times(self.ask(ClientQuery::Evidence, WAIT_AFTER_QUORUM).await)
    }

    /// Opens a connection over which a replica reports its protocol steps.
    pub async fn trace(&self, replica: ReplicaId) -> Result<TraceReader, NoResponse> {
        let limit = ClientQuery::Trace.max_response_bytes(&self.epoch());
        QueryConnection::open(&self.endpoint, replica, limit).await.map(TraceReader)
    }

    /// Asks all replicas. Once a quorum has responded, the others have `wait_after_quorum` to do
    /// so, and are left out of the result if they take longer.
    async fn ask<T: DeserializeOwned + Send + 'static>(
        &self,
        inquiry: ClientQuery,
        wait_after_quorum: Duration,
    ) -> Responses<Timed<T>> {
        let limit = inquiry.max_response_bytes(&self.epoch());
        let mut queries = JoinSet::new();
        for replica in self.endpoint.directory().replicas().into_keys() {
            let endpoint = self.endpoint.clone();
            let timeout = self.timeout;
            queries.spawn(async move {
                let answer =
                    tokio::time::timeout(timeout, ask_one(&endpoint, replica, inquiry, limit));
                let late = || {
                    NoResponse::new(format_args!(
                        "{} does not respond within {timeout:?}: it is stopped or overloaded",
                        endpoint.label(replica)
                    ))
                };
                (
                    replica,
                    answer.await.unwrap_or_else(|_| Err(NoResponse { is_hung: true, ..late() })),
                )
            });
        }
        let quorum = self.epoch().committee().quorum();
        let mut responses = Responses::new();
        while responses.values().flatten().count() < quorum {
            let Some(joined) = queries.join_next().await else { break };
            responses.extend([joined.expect("a query does not panic")]);
        }
        let rest = async {
            while let Some(joined) = queries.join_next().await {
                responses.extend([joined.expect("a query does not panic")]);
            }
        };
        // An error means that some replicas are left out.
        let _ = tokio::time::timeout(wait_after_quorum, rest).await;
        // The remaining queries still end within their timeout. Aborting them would make a correct
        // replica log a failed handshake.
        queries.detach_all();
        responses
    }
}

async fn ask_one<T: DeserializeOwned>(
    endpoint: &Endpoint,
    replica: ReplicaId,
    inquiry: ClientQuery,
    max_response_bytes: usize,
) -> Result<Timed<T>, NoResponse> {
    let mut connection = QueryConnection::open(endpoint, replica, max_response_bytes).await?;
    let asked = SystemTime::now();
    let began = Instant::now();
    let decode = |frame: &[u8]| {
        let round_trip = began.elapsed();
        Ok(Timed { response: decode_response(frame)?, asked, round_trip })
    };
    connection.ask(inquiry, decode).await
}

/// Reads the protocol steps of one replica.
pub struct TraceReader(QueryConnection);

impl TraceReader {
    /// Asks for the steps since the previous call. It has no timeout.
    pub async fn fetch(&mut self) -> Result<TraceReport, NoResponse> {
        self.0.ask(ClientQuery::Trace, TraceReport::from_frame).await
    }
}

struct QueryConnection {
    connection: Connection,
    /// The replica's name in error messages.
    label: String,
}

impl QueryConnection {
    async fn open(
        endpoint: &Endpoint,
        replica: ReplicaId,
        max_response_bytes: usize,
    ) -> Result<QueryConnection, NoResponse> {
        let mut connection = endpoint.dial(replica).await.map_err(|error| NoResponse {
            why: error.to_string(),
            cause: match &error {
                DialError::Unreachable { error, .. } => Some(error.to_string()),
                _ => None,
            },
            is_hung: matches!(
                error,
                DialError::Refused { refusal: ConnectionRefusal::HandshakeTimeout, .. }
            ),
            is_refusal: matches!(
                state_after(&error),
                ConnectionState::Refused(_) | ConnectionState::KeyRefused(_)
            ),
        })?;
        connection.reader.set_limit(max_response_bytes);
        Ok(QueryConnection { connection, label: endpoint.label(replica) })
    }

    async fn ask<T>(
        &mut self,
        query: ClientQuery,
        decode: impl FnOnce(&[u8]) -> Result<T, BadResponse>,
    ) -> Result<T, NoResponse> {
        let QueryConnection { connection: Connection { reader, writer, .. }, label } = self;
        let failed =
            |why: &dyn Display| NoResponse::new(format_args!("{label} does not respond: {why}"));
        writer.write(&[query.frame()]).await.map_err(|error| failed(&error))?;
        match reader.next().await {
            Ok(Some(frame)) => decode(&frame).map_err(|error| failed(&error)),
            Ok(None) => Err(failed(&"it closed the connection")),
            Err(error) => Err(failed(&error)),
        }
    }
}
