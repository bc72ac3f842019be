//! Answers that take long to compute: receipts, stored results, large reads and data for peers.
//!
//! The replica does not compute them itself. A [`DeferredAnswer`] holds snapshots of all the data
//! that it needs, so any thread can compute it later.

use crate::outgoing::{Outgoing, Remote, To};
use quorate_core::types::{ClientProcess, Epoch, ReplicaId};
use quorate_message::stream::Page;
use quorate_message::{PeerMessage, ToClient};
use quorate_state::Work;
use std::fmt;

/// An answer that is not computed yet.
pub struct DeferredAnswer {
    to: Remote,
    is_page: bool,
    make: Box<dyn FnOnce() -> (Work, Vec<Outgoing>) + Send>,
    /// The messages, if a simulation has computed them early.
    pub(crate) made: Vec<Outgoing>,
}

impl DeferredAnswer {
    fn new(
        to: Remote,
        make: impl FnOnce() -> (Work, Vec<Outgoing>) + Send + 'static,
    ) -> DeferredAnswer {
        DeferredAnswer { to, is_page: false, make: Box::new(make), made: Vec::new() }
    }

    pub(crate) fn to_client(
        client: ClientProcess,
        make: impl FnOnce() -> Vec<ToClient> + Send + 'static,
    ) -> DeferredAnswer {
        DeferredAnswer::to_query(client, move || (Work(0), make()))
    }

    /// Creates the answer to a client's query. `make` also returns the work (the counted cost of
    /// execution) that the query took (WK-1).
    pub(crate) fn to_query(
        client: ClientProcess,
        make: impl FnOnce() -> (Work, Vec<ToClient>) + Send + 'static,
    ) -> DeferredAnswer {
        let make = move || {
            let (work, messages) = make();
            let outgoing = |message| Outgoing::Client(client, message);
            (work, messages.into_iter().map(outgoing).collect())
        };
        DeferredAnswer::new(Remote::Client(client), make)
    }

    /// Creates the next page (a message with events) for a client's watch. `make` also returns the
    /// counted cost of computing the page.
    pub(crate) fn page(
        client: ClientProcess,
        make: impl FnOnce() -> (Work, Page) + Send + 'static,
    ) -> DeferredAnswer {
        let make = move || {
            let (work, page) = make();
            (work, vec![ToClient::Page(page)])
        };
        DeferredAnswer { is_page: true, ..DeferredAnswer::to_query(client, make) }
    }

    /// Creates an answer to a replica in this epoch.
    pub(crate) fn to_replica(
        replica: ReplicaId,
        epoch: Epoch,
        make: impl FnOnce() -> Vec<PeerMessage> + Send + 'static,
    ) -> DeferredAnswer {
        let make = move || {
            let outgoing = |message| Outgoing::Peer(To::Peer(replica), epoch, Box::new(message));
            (Work(0), make().into_iter().map(outgoing).collect())
        };
        DeferredAnswer::new(Remote::Replica(replica), make)
    }

    pub fn to(&self) -> Remote {
        self.to
    }

    /// Whether this answer is a page of events for a client's watch. Pages must stay in order, but
    /// other answers may overtake them.
    pub fn is_page(&self) -> bool {
        self.is_page
    }

    /// Computes the messages to send.
    pub fn make(self) -> Vec<Outgoing> {
        self.make_counted().1
    }

    /// Computes the messages to send, and returns them with the counted cost of computing them.
    pub fn make_counted(self) -> (Work, Vec<Outgoing>) {
        let (work, mut messages) = (self.make)();
        messages.extend(self.made);
        (work, messages)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn made_early(self) -> DeferredAnswer {
        let DeferredAnswer { to, is_page, .. } = self;
        let (work, made) = self.make_counted();
        DeferredAnswer { to, is_page, make: Box::new(move || (work, Vec::new())), made }
    }
}

impl fmt::Debug for DeferredAnswer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "DeferredAnswer({:?})", self.to)
    }
}
