//! What clients have asked for, so that the answers can be judged.

use super::Checker;
use super::answers::{Query, Submission};
use super::{acceptance, sessions};
use quorate_core::types::RequestNumber;
use quorate_core::types::{ClientId, ClientProcess, Digest, ReplicaId};
use quorate_core::wire::Blob;
use quorate_session::Ticket;
use quorate_state::stream::Topic;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// What clients have asked, and what they were told.
#[derive(Default)]
pub(super) struct ClientTraffic {
    /// Operations of clients, by digest.
    pub(super) queries: BTreeMap<Digest, Blob>,
    /// The topic of each watch that a replica was asked for.
    pub(super) topics: BTreeMap<(ClientProcess, RequestNumber), Topic>,
    /// What was submitted under each ticket.
    pub(super) tickets: BTreeMap<(ClientProcess, Ticket), Submission>,
    /// The numbers of the request that carries each ticket's operations.
    pub(super) numbers: BTreeMap<(ClientProcess, Ticket), RangeInclusive<u64>>,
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
        let process = self.traffic.processes.entry(client).or_default();
        if let Ticket::Read(_) = ticket {
            process.submit_read(&operations);
        }
        let submission = Submission { operations, known: self.traffic.highest_learned };
        self.traffic.tickets.insert((client, ticket), submission);
    }

    /// Records the numbers of the request in which a ticket's operations travel, and the first of
    /// their own. Only the first call counts, because an operation must never get a second number.
    pub fn record_numbers(
        &mut self,
        client: ClientProcess,
        ticket: Ticket,
        request: RangeInclusive<u64>,
        first: u64,
    ) {
        if let Entry::Vacant(entry) = self.traffic.numbers.entry((client, ticket)) {
            entry.insert(request);
            let operations = &self.traffic.tickets[&(client, ticket)].operations;
            self.traffic.processes.entry(client).or_default().assign_numbers(first, operations);
        }
    }
}
