//! Builds the status and the evidence that a node shows to operators.

use super::Published;
use super::incidents::Incidents;
use super::monitor::{Monitor, milliseconds};
use super::recorder::{Cursor, Recorder};
use super::shared_keys::SharedKeys;
use bytes::Bytes;
use quorate_core::hex::hex;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Epoch, Instant};
use quorate_core::wire::{self, List};
use quorate_execution::NextEpoch;
use quorate_message::version;
use quorate_message::{EpochProof, Evidence, SavedEvidence};
use quorate_net::client_query::{ClientQuery, encode_response, records_that_fit};
use quorate_net::node_status::{
    ChangeStatus, ClientsStatus, DiskProblem, DiskStatus, EvidenceRecord, EvidenceSummary,
    MemoryStatus, NodeStatus, PeerStatus, ReportedParticipation, Role, RunState, SplitStatus,
    StateStatus, TimerStatus,
};
use quorate_net::{ConnectionState, Directory, Endpoint, PeerConnection, PeerConnections};
use quorate_replica::{Now, Participation, Replica, Split};
use quorate_state::{Owner, RawService};
use quorate_storage::{DiskHealth, Storage, StorageError};
use std::collections::{BTreeMap, BTreeSet};

/// Makes this node's response.
pub(super) fn answer(
    query: ClientQuery,
    client: ClientId,
    published: &Published,
    directory: &Directory,
    outdated_clients: BTreeSet<String>,
    recorder: &Recorder,
    cursor: &mut Cursor,
) -> Bytes {
    match query {
        ClientQuery::Status => {
            let clients = directory
                .client_name_and_count(client)
                .map(|(own_name, count)| ClientsStatus { own_name, count });
            let owner = directory.quota_owner(client);
            let party_bytes = owner.and_then(|owner| published.party_usage.lock().bytes_of(&owner));
            let status = NodeStatus::clone(&published.status());
            encode_response(&NodeStatus { clients, outdated_clients, party_bytes, ..status })
        }
        ClientQuery::Evidence => encode_response(&records_that_fit(&published.evidence())),
        ClientQuery::Trace => recorder.report(cursor).frame(),
    }
}

/// The bytes that count against the quota of each party, if the service has quotas.
#[derive(Default)]
pub(super) struct PartyUsage(Option<Vec<(Owner, u64)>>);

impl PartyUsage {
    pub(super) fn of(replica: &Replica) -> PartyUsage {
        PartyUsage(replica.state().reader().party_usage())
    }

    fn bytes_of(&self, owner: &Owner) -> Option<u64> {
        let used = self.0.as_ref()?.iter().find(|(party, _)| party == owner);
        Some(used.map_or(0, |(_, bytes)| *bytes))
    }
}

/// The party that owns this replica.
pub(super) fn owner_of(replica: &Replica) -> Owner {
    let members = replica.agreed().next_epoch.members();
    let own = members.iter().find(|next| next.member.id == replica.id());
    own.map_or(Owner::Nobody, |own| own.owner.clone())
}

/// The parts of a node, besides its replica, from which its status is built.
pub(super) struct StatusSources<'a> {
    pub(super) service: &'a dyn RawService,
    pub(super) storage: &'a Storage,
    pub(super) endpoint: &'a Endpoint,
    pub(super) peers: &'a PeerConnections,
    pub(super) shared_keys: &'a Mutex<SharedKeys>,
    pub(super) incidents: &'a Incidents,
    pub(super) evidence: &'a [EvidenceRecord],
    /// It measures how long requests wait, from one status to the next.
    pub(super) monitor: &'a mut Monitor,
    pub(super) run_state: RunState,
    pub(super) checkpoint_write_error: Option<DiskProblem>,
}

impl StatusSources<'_> {
    pub(super) fn into_status(self, replica: &Replica, clocks: Now) -> NodeStatus {
        let now = clocks.instant;
        let id = replica.id().0;
        let primary = replica.epoch().committee().primary(replica.view()).0;
        let (term, term_used) = replica.term();
        let split = replica.split();
        let peers = Vec::from_iter(self.peers.all().iter().map(|peer| self.peer_status(peer, now)));
        NodeStatus {
            id,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            service_name: Some(self.service.name().to_owned()),
            service_version: self.service.version().map(str::to_owned),
            cluster: replica.epoch().cluster().0.to_string(),
            uptime_ms: now.0 / 1_000,
            clock_ms: clocks.wall.0 / 1_000,
            age_ms: 0,
            no_progress_ms: milliseconds(self.monitor.measure_wait(now, replica)),
            recovery_wait_ms: recovery_wait_ms(replica, clocks),
            foreign_key: replica.foreign_key().map(|key| key.to_string()),
            protocol_version: version::LATEST,
            epoch: replica.epoch().number().0,
            change: change_of(&replica.agreed().next_epoch),
            epoch_proofs: (!replica.epoch_proofs().is_empty())
                .then(|| hex(&wire::encode(&epoch_proofs_of(replica)))),
            view: replica.view().0,
            active: replica.is_active(),
            primary,
            role: if id == primary { Role::Primary } else { Role::Backup },
            participation: participation_of(replica),
            run_state: self.run_state,
            checkpoint_write_error: self.checkpoint_write_error,
            sync_ms: self.monitor.median_sync().map(milliseconds),
            executed: replica.executed().0,
            stable: replica.stable().0,
            stable_certificate: replica
                .stable_certificate()
                .map(|certificate| hex(&wire::encode(&**certificate))),
            in_state_transfer: replica.is_in_transfer(),
            diverged: replica.is_diverged(),
            diverged_at: self.incidents.diverged_at(),
            since_start: self.monitor.since_start,
            uncertified_state: uncertified_state(replica, split.as_ref()),
            split: split.as_ref().map(split_status),
            disk: disk_status(self.storage.health()),
            view_change_timeout_ms: milliseconds(replica.view_change_timeout()),
            has_timeout_grown: replica.has_timeout_grown(),
            is_timeout_capped: replica.is_timeout_capped(),
            term_ms: milliseconds(term),
            term_used_ms: milliseconds(term_used),
            next_deadline_ms: milliseconds(replica.next_deadline().since(now)),
            view_change_timer: replica.complaint_due().map(|due| TimerStatus {
                suspected_primary: primary,
                next_view: replica.view().next().0,
                expires_in_ms: milliseconds(due.since(now)),
            }),
            last_view_change: self.monitor.last_view_change(now),
            evidence: self.evidence.iter().map(|record| record.summary.clone()).collect(),
            floods: self.endpoint.floods().recent(),
            waits: self.monitor.waits.sample(now, replica, &peers),
            peers,
            open_proposals: self.monitor.proposals.sample(clocks, replica),
            memory: memory_status(replica),
            service: service_statistics(replica),
            party_bytes: PartyUsage::of(replica).bytes_of(&owner_of(replica)),
            // Only a client that has authenticated learns of other clients: see `answer`.
            clients: None,
            outdated_clients: BTreeSet::new(),
        }
    }

    fn peer_status(&self, connection: &PeerConnection, now: Instant) -> PeerStatus {
        let latest = self.monitor.latest_from(connection.to());
        let reach = connection.state();
        let key = self.endpoint.directory().key_of(connection.to());
        PeerStatus {
            id: connection.to().0,
            connected: reach == ConnectionState::Connected,
            reason: match reach {
                ConnectionState::Unreachable(why)
                | ConnectionState::Refused(why)
                | ConnectionState::KeyRefused(why) => Some(why.to_string()),
                ConnectionState::Connected | ConnectionState::Dialing => None,
            },
            last_seen_ago_ms: latest.received_at.map(|at| milliseconds(now.since(at))),
            behind_ms: latest.behind.map(milliseconds),
            saturated_kbit_s: connection.saturated_kbit_per_second(),
            is_key_shared: key.is_some_and(|key| {
                self.shared_keys.lock().is_shared(key, std::time::Instant::now())
            }),
            view: latest.status.map(|(view, ..)| view),
            executed: latest.status.map(|(_, executed, _)| executed),
            stable: latest.status.map(|(.., stable)| stable),
        }
    }
}

fn memory_status(replica: &Replica) -> MemoryStatus {
    let held = replica.memory_usage();
    MemoryStatus {
        slots: held.slots,
        prepared_certificates: held.prepared,
        decided_batches: held.decided,
        batches: held.batches,
        waiting_requests: held.waiting,
        signed_votes: held.signed_votes,
    }
}

fn service_statistics(replica: &Replica) -> BTreeMap<String, u64> {
    let of_state = replica.state().reader().statistics();
    let all = of_state.into_iter().chain([("watches", replica.streams() as u64)]);
    all.map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The state on which the replicas must agree next. A later one would not show the sides of a
/// split, because further writes may have erased the difference.
fn uncertified_state(replica: &Replica, split: Option<&Split>) -> Option<StateStatus> {
    let next = replica.epoch().checkpoint_from(replica.highest_certified().next());
    let seq = split.map_or(next, |split| split.seq);
    let digest = replica.checkpoint_state(seq)?.digest();
    Some(StateStatus { seq: seq.0, digest: digest.to_string() })
}

fn split_status(split: &Split) -> SplitStatus {
    SplitStatus {
        certified: split.certified.0,
        signed_last: split.signed_last.iter().map(|id| id.0).collect(),
        is_final: split.is_final,
    }
}

fn recovery_wait_ms(replica: &Replica, now: Now) -> u64 {
    let has_no_key = *replica.participation() == Participation::AwaitingNextEpoch;
    replica
        .agreed()
        .next_epoch
        .earliest_recovery(replica.id())
        .filter(|_| has_no_key)
        .map_or(0, |time| time.0.saturating_sub(now.wall.0) / 1_000)
}

fn change_of(next: &NextEpoch) -> Option<ChangeStatus> {
    let change = ChangeStatus {
        may_join: next.learners().iter().map(|learner| learner.id.0).collect(),
        is_ending: next.is_ending(),
        missing_keys: next.missing_keys().map(|id| id.0).collect(),
        end: next.end().map(|end| end.0),
    };
    (change.is_ending || !change.may_join.is_empty()).then_some(change)
}

/// Adds the epoch proofs to evidence of the current epoch, or of an earlier one.
pub(super) fn saved_evidence(
    evidence: &Evidence,
    epoch: Epoch,
    replica: &Replica,
) -> SavedEvidence {
    let epoch_proofs = (0..epoch.0)
        .zip(replica.epoch_proofs())
        .map(|(_, proof)| EpochProof::clone(proof))
        .collect();
    SavedEvidence { epoch_proofs, evidence: evidence.clone() }
}

pub(super) fn epoch_of(saved: &SavedEvidence) -> Epoch {
    Epoch(saved.epoch_proofs.len() as u64)
}

pub(super) fn evidence_record(saved: &SavedEvidence) -> EvidenceRecord {
    EvidenceRecord {
        summary: EvidenceSummary::of(&saved.evidence),
        epoch: epoch_of(saved).0,
        record: hex(&wire::encode(saved)),
    }
}

pub(super) fn disk_problem(error: &StorageError) -> DiskProblem {
    if error.is_read_only() { DiskProblem::ReadOnly } else { DiskProblem::Full }
}

fn disk_status(health: DiskHealth) -> DiskStatus {
    let DiskHealth { damaged, repairs, archive_gaps, scrubs, scrubbed_bytes } = health;
    DiskStatus { unrepaired: damaged.len() as u64, repairs, archive_gaps, scrubs, scrubbed_bytes }
}

fn participation_of(replica: &Replica) -> ReportedParticipation {
    match replica.participation() {
        Participation::Starting { .. } => ReportedParticipation::Starting,
        Participation::AwaitingNextEpoch => ReportedParticipation::AwaitingNextEpoch,
        Participation::Voting => ReportedParticipation::Voting,
        Participation::Halted => ReportedParticipation::Halted,
    }
}

/// The epoch proofs from epoch 0 to the current one.
pub(super) fn epoch_proofs_of(replica: &Replica) -> List<EpochProof> {
    replica.epoch_proofs().iter().map(|epoch_proof| EpochProof::clone(epoch_proof)).collect()
}
