//! What clients have asked for, so that the answers can be judged.

use super::Checker;
use super::answers::{Query, Submission};
use super::{acceptance, sessions};
use quorate_core::types::RequestNumber;
use quorate_core::types::{ClientId, ClientProcess, Digest, ReplicaId};
use quorate_core::wire::Blob;
use quorate_session::Ticket;
use quorate_state::stream::Topic;
use std::collections::{BTreeMap, BTreeSet};

/// What clients have asked, and what they were told.
#[derive(Default)]
pub(super) struct ClientTraffic {
    /// Operations of clients, by digest.
    pub(super) queries: BTreeMap<Digest, Blob>,
    /// The topic of each watch that a replica was asked for.
    pub(super) topics: BTreeMap<(ClientProcess, RequestNumber), Topic>,
    /// What was submitted under each ticket.
    pub(super) tickets: BTreeMap<(ClientProcess, Ticket), Submission>,
    /// The processes of correct clients.
    pub(super) processes: BTreeMap<ClientProcess, sessions::Process>,
    pub(super) inboxes: BTreeMap<ClientProcess, acceptance::Inbox>,
    /// Contents of the receipts that replicas signed.
    pub(super) receipts: BTreeSet<(ReplicaId, ClientId, u64, u64, Digest, Digest)>,
    /// Numbers that a replica must execute before it answers a read (RD-3).
    pub(super) read_positions: BTreeMap<(ReplicaId, Query), Vec<u64>>,
    /// Highest number that a client has learned from a result.
    pub(super) highest_learned: u64,
}

impl Checker {
    /// Records the operation of a read whose outcome no client reports.
    pub fn record_query(&mut self, operation: &Blob) {
        self.traffic.queries.insert(Digest::of(operation), operation.clone());
    }

    /// Records the operations that a client submitted under a ticket.
    pub fn record_submission(
        &mut self,
        client: ClientProcess,
        ticket: Ticket,
        operations: Vec<Blob>,
    ) {
        for operation in &operations {
            self.record_query(operation);
        }
        self.traffic.processes.entry(client).or_default().submit(ticket, &operations);
        let submission = Submission { operations, known: self.traffic.highest_learned };
        self.traffic.tickets.insert((client, ticket), submission);
    }
}
