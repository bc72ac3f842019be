//! Old states that this replica keeps while others download them (SY-3, LG-3).
//!
//! A download may take an hour, whereas the replica normally keeps the state of a checkpoint only
//! for seconds. So it **lends** the state: it keeps a snapshot for as long as the other side keeps
//! asking. That costs nothing at first, but the snapshot holds on to each entry that is overwritten
//! later. The limit is therefore one of memory, and not of time: a download that trickles for ever
//! does no harm while little changes.
//!
//! Each peer may borrow one state. All clients together share a few **places**, each of which holds
//! one state.

use crate::Effects;
use crate::chore::Chore;
use crate::core::Core;
use quorate_core::types::{ClientId, Instant, ReplicaId, Seq, Span};
use quorate_state::Tree;
use std::collections::BTreeMap;
use std::mem;

/// We drop the state that we keep for a peer's download if the peer has requested no part of it for
/// this long.
const MAX_PEER_PAUSE: Span = Span::seconds(30);

/// We drop a state that we keep for clients' downloads if no client has requested a part of it for
/// this long. This is shorter than for peers, because we keep only a few states for all clients
/// together, and others may be waiting.
const MAX_CLIENT_PAUSE: Span = Span::seconds(10);

/// If a client has requested no part of a state for this long, we assume that it has finished that
/// download. We can then drop the state when the same client begins another download and all
/// `MAX_CLIENT_STATES` places are taken.
const MAX_OWN_PAUSE: Span = Span::seconds(1);

/// Maximum states that a replica keeps for all clients together.
const MAX_CLIENT_STATES: usize = 2;

/// Once we have kept a state for one client's download for this long, we may drop it to make room
/// for another client's download.
const CLIENT_TURN: Span = Span::seconds(600);

/// Time between two measurements of a state's memory.
const MEASURING_INTERVAL: Span = Span::seconds(10);

/// Who downloads a state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Borrower {
    Peer(ReplicaId),
    /// All clients that download the state at this checkpoint, who share one copy. The ID is that
    /// of the client that began first.
    Clients(Seq, ClientId),
}

struct Loan {
    seq: Seq,
    tree: Tree,
    /// The time of the last request that we could serve from the replica's own checkpoint states.
    /// Since about then, this loan might be the only reason why the state stays in memory.
    lent_at: Instant,
    asked_at: Instant,
    /// When to measure next how much memory this state holds. None while a measurement is running.
    measure_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct LentStates {
    loans: BTreeMap<Borrower, Loan>,
    /// States that we no longer keep for any download, and whose memory is yet to be freed.
    returned: Vec<Tree>,
}

impl LentStates {
    pub(crate) fn len(&self) -> usize {
        self.loans.len()
    }

    /// Drops all states that we keep for downloads, because they may be wrong.
    pub(crate) fn end_all(&mut self) {
        self.end_if(|_, _| true);
    }

    /// Returns the state at `seq` for a peer or client that downloads it. Also begins or renews a
    /// loan, which keeps the state in memory for that download.
    ///
    /// The caller passes the state as `own` if it is still one of the replica's checkpoint states.
    /// If `own` is `None`, only an existing loan can supply the state.
    fn lend(&mut self, to: Borrower, seq: Seq, own: Option<&Tree>, now: Instant) -> Option<Tree> {
        if let Some(tree) = own {
            let measure_at = Some(now.plus(MEASURING_INTERVAL));
            let loan = Loan { seq, tree: tree.clone(), lent_at: now, asked_at: now, measure_at };
            let former = self.loans.insert(to, loan).filter(|former| former.seq != seq);
            self.returned.extend(former.map(|former| former.tree));
        }
        let loan = self.loans.get_mut(&to).filter(|loan| loan.seq == seq)?;
        loan.asked_at = now;
        Some(loan.tree.clone())
    }

    /// Returns the state at `seq` for a client, and keeps it for the rest of the download if one of
    /// the `MAX_CLIENT_STATES` places for such states is available. Otherwise the client is served
    /// only for as long as the replica holds that state anyway.
    fn lend_to_client(
        &mut self,
        client: ClientId,
        seq: Seq,
        own: Option<&Tree>,
        now: Instant,
    ) -> Option<Tree> {
        let mut places = Vec::new();
        for (borrower, loan) in &self.loans {
            if let Borrower::Clients(_, occupant) = *borrower {
                let Loan { seq, lent_at, asked_at, .. } = *loan;
                places.push(ClientSlot { seq, occupant, lent_at, asked_at });
            }
        }
        if let Some(shared) = places.iter().find(|place| place.seq == seq) {
            return self.lend(shared.borrower(), seq, own, now);
        }
        let tree = own?;
        if places.len() >= MAX_CLIENT_STATES {
            let finished = finished_download(&places, client, now);
            let Some(taken) = finished.or_else(|| place_to_take(&places, client, now)) else {
                return Some(tree.clone());
            };
            self.end_if(|borrower, _| *borrower == taken.borrower());
        }
        self.lend(Borrower::Clients(seq, client), seq, own, now)
    }

    fn end_if(&mut self, mut has_ended: impl FnMut(&Borrower, &Loan) -> bool) {
        self.loans.retain(|borrower, loan| {
            let is_over = has_ended(borrower, loan);
            if is_over {
                self.returned.push(loan.tree.clone());
            }
            !is_over
        });
    }
}

/// One of the states that are kept for clients.
#[derive(Clone, Copy)]
struct ClientSlot {
    seq: Seq,
    occupant: ClientId,
    lent_at: Instant,
    asked_at: Instant,
}

impl ClientSlot {
    fn borrower(self) -> Borrower {
        Borrower::Clients(self.seq, self.occupant)
    }
}

/// Among the states that we keep for this client, finds one whose download seems to be finished. We
/// have to guess, because clients never report the end of a download. We keep only a few states, so
/// a client's finished downloads could otherwise leave no room for its next one.
fn finished_download(places: &[ClientSlot], client: ClientId, now: Instant) -> Option<ClientSlot> {
    let own = || places.iter().filter(|place| place.occupant == client);
    let is_finished = |place: &&ClientSlot| {
        let has_successor = own().any(|other| other.lent_at > place.asked_at);
        has_successor || now.since(place.asked_at) >= MAX_OWN_PAUSE
    };
    own().find(is_finished).copied()
}

/// Chooses which state of another client to drop, to make room for the download of `client`.
/// Another client loses a state if it occupies all places, or if we have kept that state for at
/// least `CLIENT_TURN`. We prefer to drop the later state, because less of its download is lost.
fn place_to_take(places: &[ClientSlot], client: ClientId, now: Instant) -> Option<ClientSlot> {
    let has_all_places = |occupant| places.iter().all(|place| place.occupant == occupant);
    let must_yield = |place: &ClientSlot| {
        let has_had_its_turn = now.since(place.lent_at) >= CLIENT_TURN;
        place.occupant != client && (has_all_places(place.occupant) || has_had_its_turn)
    };
    places.iter().rev().copied().find(must_yield)
}

impl LentStates {
    /// The state at a checkpoint, for a peer that fetches it. From now on, it is kept for that
    /// peer.
    pub(crate) fn state_for_peer(
        &mut self,
        peer: ReplicaId,
        seq: Seq,
        core: &Core,
        out: &mut Effects,
    ) -> Option<Tree> {
        // We send no part of a state that we know to differ from its certificate. Such requests do
        // occur: when software releases have computed different states, several replicas with a
        // wrong state ask each other for the certified state. If we answered, the peer would take
        // our part for a forgery.
        if core.states.contradicts_certificate(seq) {
            return None;
        }
        let own = core.states.state(seq);
        let tree = self.lend(Borrower::Peer(peer), seq, own, core.now);
        self.free_returned_states(core, out);
        tree
    }

    /// The state at a checkpoint, for a client that downloads it.
    pub(crate) fn state_for_client(
        &mut self,
        client: ClientId,
        seq: Seq,
        core: &Core,
        out: &mut Effects,
    ) -> Option<Tree> {
        let own = core.states.state(seq);
        let tree = self.lend_to_client(client, seq, own, core.now);
        self.free_returned_states(core, out);
        tree
    }

    /// Drops the kept states that nobody is downloading any more, and periodically measures how
    /// much memory the others hold.
    pub(crate) fn review_lent_states(&mut self, core: &Core, out: &mut Effects) {
        let now = core.now;
        self.end_if(|borrower, loan| {
            let max_pause = match borrower {
                Borrower::Peer(_) => MAX_PEER_PAUSE,
                Borrower::Clients(..) => MAX_CLIENT_PAUSE,
            };
            now.since(loan.asked_at) >= max_pause
        });
        self.free_returned_states(core, out);

        let Some(latest) = core.states.latest_state() else { return };
        for loan in self.loans.values_mut() {
            if loan.measure_at.take_if(|due| *due <= now).is_some() {
                out.chore(Chore::measure(loan.seq, loan.tree.clone(), latest.clone()));
            }
        }
    }

    /// Drops a state that we keep for a download, if it holds too much memory.
    pub(crate) fn on_state_measured(
        &mut self,
        seq: Seq,
        bytes: u64,
        core: &Core,
        out: &mut Effects,
    ) {
        // An old snapshot keeps all data in memory that the current state has replaced since. Under
        // steady writes, that soon includes the store's whole history of changes, whose size is at
        // most `history_bytes`. The limit must therefore be above that size, or no long download
        // could finish.
        let parameters = &core.epoch.parameters;
        let limit = parameters.history_bytes.saturating_add(parameters.data_bytes / 4);
        self.end_if(|_, loan| loan.seq == seq && bytes > limit);
        self.free_returned_states(core, out);
        for loan in self.loans.values_mut().filter(|loan| loan.seq == seq) {
            loan.measure_at = Some(core.now.plus(MEASURING_INTERVAL));
        }
    }

    pub(crate) fn free_returned_states(&mut self, core: &Core, out: &mut Effects) {
        let mut returned = mem::take(&mut self.returned);

        // Freeing a state on another thread is worthwhile only if that releases memory, which it
        // does not while the replica still holds the same state. We skip such states, because a
        // peer could otherwise cause a background task with each request, by asking for two of our
        // current states alternately.
        returned.retain(|tree| !core.states.has_tree(tree));
        if !returned.is_empty() {
            out.chore(Chore::free(returned));
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for LentStates {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => LentStates {
                counted: loans, returned;
            });
            let to_peers =
                loans.keys().filter(|borrower| matches!(borrower, Borrower::Peer(_))).count();
            inspection.one_per_replica("states lent to peers", to_peers);
            inspection.at_most("states lent to clients", loans.len() - to_peers, MAX_CLIENT_STATES);
            inspection.at_most("returned states", returned.len(), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(states: &mut LentStates, client: u32, seq: u64, now: Instant) {
        let own = Tree::new();
        assert!(states.lend_to_client(ClientId(client), Seq(seq), Some(&own), now).is_some());
    }

    fn is_kept(states: &mut LentStates, client: u32, seq: u64, now: Instant) -> bool {
        states.lend_to_client(ClientId(client), Seq(seq), None, now).is_some()
    }

    /// LG-3
    #[test]
    fn one_client_cannot_occupy_all_places_for_states() {
        let mut states = LentStates::default();
        let downloads = [(0, 1), (0, 2), (1, 3), (0, 4), (2, 5)];
        for (client, seq) in downloads {
            begin(&mut states, client, seq, Instant(0));
        }
        let kept = downloads.map(|(client, seq)| is_kept(&mut states, client, seq, Instant(0)));
        assert_eq!(kept, [true, false, true, false, false]);
    }

    /// LG-3
    #[test]
    fn clients_that_trickle_for_ever_yield_a_place() {
        let mut states = LentStates::default();
        begin(&mut states, 0, 1, Instant(0));
        begin(&mut states, 1, 2, Instant(0));
        let later = Instant(0).plus(CLIENT_TURN);
        begin(&mut states, 2, 3, later);
        let kept =
            [(0, 1), (1, 2), (2, 3)].map(|(client, seq)| is_kept(&mut states, client, seq, later));
        assert_eq!(kept, [true, false, true]);
    }
}
