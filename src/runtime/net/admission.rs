//! Limits the number and the rate of incoming connections.

use crate::limits::ConnectionLimits;
use crate::refusal::ConnectionRefusal;
use quorate_core::sync::Mutex;
use quorate_core::types::{self, Principal, RateLimit, Span};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;

/// Connections that may come at once, as time at the allowed rate.
const BURST: Span = Span::seconds(4);

/// Converts a time to the clock of [`RateLimit`].
pub(super) fn rate_limit_time(start: Instant, now: Instant) -> types::Instant {
    types::Instant(Span::from(now.saturating_duration_since(start)).0)
}

/// Open connections and limits of one node.
pub struct Admission {
    limits: ConnectionLimits,
    start: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_number: u64,
    members: BTreeMap<Principal, Member>,
    /// Open connections of all clients.
    client_connections: usize,
}

impl State {
    /// Ends the oldest connection of the client with the most, if it has more than `least`. So a
    /// few clients cannot keep out all others.
    fn end_one_of_most(&mut self, least: usize) -> bool {
        let clients = self
            .members
            .iter_mut()
            .filter(|(principal, _)| matches!(principal, Principal::Client(_)));
        let most = clients
            .map(|(_, member)| member)
            .max_by_key(|member| member.open.len())
            .filter(|member| member.open.len() > least);
        let Some((_, oldest)) = most.and_then(|member| member.open.pop_first()) else {
            return false;
        };
        oldest.send_replace(true);
        self.client_connections -= 1;
        true
    }
}

#[derive(Default)]
struct Member {
    /// Open connections. The sender signals that a connection must end.
    open: BTreeMap<u64, watch::Sender<bool>>,
    rate: RateLimit,
}

/// Permission for one connection, returned when it is dropped or taken back.
pub struct Permit {
    admission: Arc<Admission>,
    principal: Principal,
    number: u64,
    replaced: watch::Receiver<bool>,
}

impl Admission {
    pub fn new(limits: ConnectionLimits) -> Admission {
        Admission { limits, start: Instant::now(), state: Mutex::default() }
    }

    /// Admits a connection of this member, or refuses it because of a limit.
    ///
    /// A new connection of a replica replaces its older ones (fault X5). Clients may have several.
    pub fn admit(
        self: &Arc<Admission>,
        principal: Principal,
        now: Instant,
    ) -> Result<Permit, ConnectionRefusal> {
        let mut state = self.state.lock();
        let state = &mut *state;
        let is_client = matches!(principal, Principal::Client(_));
        let member = state.members.entry(principal).or_default();
        if is_client && member.open.len() >= self.limits.max_connections_per_client {
            return Err(ConnectionRefusal::TooManyConnectionsOfClient(member.open.len()));
        }
        let cost = Span::seconds(1).0 / u64::from(self.rate_of(principal).max(1));
        if !member.rate.try_charge(rate_limit_time(self.start, now), Span(cost), BURST) {
            return Err(ConnectionRefusal::TooManyReconnects);
        }
        let own = member.open.len();
        if is_client
            && state.client_connections >= self.limits.max_client_connections
            && !state.end_one_of_most(own + 1)
        {
            return Err(ConnectionRefusal::TooManyConnections(state.client_connections));
        }
        let member = state.members.entry(principal).or_default();
        if !is_client {
            for older in member.open.values() {
                older.send_replace(true);
            }
        }
        let (sender, replaced) = watch::channel(false);
        let number = state.next_number;
        state.next_number += 1;
        member.open.insert(number, sender);
        state.client_connections += usize::from(is_client);
        Ok(Permit { admission: Arc::clone(self), principal, number, replaced })
    }

    /// Ends all incoming connections of a member that has lost its key.
    pub fn disconnect(&self, principal: Principal) {
        let mut state = self.state.lock();
        let open = state.members.get_mut(&principal).map(|member| std::mem::take(&mut member.open));
        for (_, connection) in open.into_iter().flatten() {
            connection.send_replace(true);
            state.client_connections -= usize::from(matches!(principal, Principal::Client(_)));
        }
    }

    fn rate_of(&self, principal: Principal) -> u32 {
        match principal {
            Principal::Replica(_) => self.limits.max_replica_connections_per_second,
            Principal::Client(_) => self.limits.max_client_connections_per_second,
        }
    }

    /// Number of open incoming connections.
    pub fn open_connections(&self) -> usize {
        let state = self.state.lock();
        state.members.values().map(|member| member.open.len()).sum()
    }
}

impl Permit {
    /// Waits until a newer connection replaces this one.
    pub async fn replaced(&self) {
        let mut replaced = self.replaced.clone();
        if replaced.wait_for(|is_replaced| *is_replaced).await.is_err() {
            std::future::pending().await
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.admission.state.lock();
        let member = state.members.get_mut(&self.principal);
        let was_open = member.is_some_and(|member| member.open.remove(&self.number).is_some());
        let is_client = matches!(self.principal, Principal::Client(_));
        state.client_connections -= usize::from(was_open && is_client);
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Permit({} of {})", self.number, self.principal)
    }
}
