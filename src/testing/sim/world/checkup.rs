//! Requires real results from a cluster that has recovered.
//!
//! While faults last, a client must be content with an unknown outcome, a read that times out, or
//! a refused watch. If that always counted as an answer, a feature could stop working unnoticed.
//! So at the end of a run, one client tries each kind of request until it succeeds. The time limit
//! of `Progress` applies.

use super::{Purpose, Task, World};
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_kv::KvOperation;
use quorate_session::{Query, TicketOutcome};
use std::collections::BTreeSet;

/// The index of the client that does the checkup.
const CLIENT: usize = 0;

/// The time between two attempts.
const PAUSE: Span = Span::milliseconds(50);

/// A kind of request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Service {
    WriteWithReceipt,
    QuorumRead,
    LatestRevision,
}

#[derive(Debug)]
pub(super) enum Checkup {
    /// The cluster has not settled yet.
    Due,
    /// These kinds of requests have not succeeded yet. The client also needs a watch that is
    /// current.
    Awaits(BTreeSet<Service>),
    Over,
}

impl World {
    pub(super) fn begin_checkup(&mut self) {
        use Service::{LatestRevision, QuorumRead, WriteWithReceipt};
        let services = BTreeSet::from([WriteWithReceipt, QuorumRead, LatestRevision]);
        self.log(|| "** the cluster has settled; the checkup begins".to_string());
        self.checkup = Checkup::Awaits(services);
        self.run_checkup();
    }

    pub(super) fn run_checkup(&mut self) {
        let Checkup::Awaits(services) = &self.checkup else { return };
        let services = services.clone();
        let client = &self.clients[CLIENT];
        let record = self.checker.client_record(client.id.client);
        if !record.is_some_and(|record| record.rights.are_unlimited()) {
            self.checkup = Checkup::Over;
            return;
        }
        if client.mirror.is_none() {
            self.start_watch(CLIENT, self.checker.model().revision());
        } else if services.is_empty() && self.are_watches_current() {
            self.coverage.count_once("run a checkup");
            self.checkup = Checkup::Over;
            return;
        }
        for service in services {
            if !self.clients[CLIENT].waits_for(Purpose::Checkup(service)) {
                self.request_service(service);
            }
        }
        self.process_client_output(CLIENT);
        self.schedule_after(PAUSE, Task::RunCheckup);
    }

    fn request_service(&mut self, service: Service) {
        let operation = match service {
            Service::WriteWithReceipt => KvOperation::put(b"key of the checkup", b""),
            Service::QuorumRead => KvOperation::get(b"key0"),
            Service::LatestRevision => KvOperation::Revision,
        };
        let operation = Blob::from(operation.to_bytes());
        let session = &mut self.clients[CLIENT].session;
        let now = self.now;
        let sent = operation.clone();
        let ticket = match service {
            Service::WriteWithReceipt => {
                session.submit_with_receipts(now, vec![sent], session.deadline_from(now))
            }
            Service::QuorumRead => session.read(now, sent),
            Service::LatestRevision => {
                session.ask(now, Query::Revision, sent, session.deadline_from(now))
            }
        };
        if let Ok(ticket) = ticket {
            self.await_extra(CLIENT, ticket, Purpose::Checkup(service), vec![operation]);
        }
    }

    /// The checker has already compared the outcome with the agreed history.
    pub(super) fn note_checkup_outcome(&mut self, service: Service, outcome: &TicketOutcome) {
        let has_liar = self.nodes.iter().any(|node| node.byzantine.is_some());
        let is_result = match outcome {
            TicketOutcome::Receipted { receipts, .. } => receipts.is_ok(),
            // A liar can spoil each check if one correct replica is always much slower than the
            // others. The client then orders the query, as RD-10 allows.
            TicketOutcome::Each(answers) => answers.latest_revision().is_some() || has_liar,
            TicketOutcome::Read(_) => true,
            _ => false,
        };
        if let Checkup::Awaits(services) = &mut self.checkup
            && is_result
        {
            services.remove(&service);
        }
    }
}
