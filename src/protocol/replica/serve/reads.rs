//! Reads that are not ordered, and the read barrier that makes them linearizable (RD-2 to RD-5).
//!
//! The **read barrier** is a sequence number. It covers every batch for which this replica has sent
//! a commit vote, and which may therefore have been decided. The replica answers a read after
//! executing all batches up to the barrier at the read's arrival. [The parent module](super)
//! explains why. Numbers count batches, and a batch yields any number of the store's revisions.
//!
//! | event | barrier |
//! | --- | --- |
//! | The replica sends a commit. | rises to that number |
//! | It restarts. | rises to the prepared batches in its log and those that its peers report |
//! | It enters a view. | covers the batches that the new view carries over, and no others |
//! | It replaces a diverged state. | rises to where it had executed before |
//! | It begins an epoch. | is the checkpoint at which the epoch begins |
//!
//! A read may also name a revision that this replica has not reached yet, because the client has
//! learned it from faster ones. Such a read is **parked** until the revision exists.

use super::streams::Streams;
use super::watches::Watches;
use crate::core::Core;
use crate::deferred::DeferredAnswer;
use crate::{Effects, Notice};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Instant, RequestNumber, Seq, Span, View,
};
use quorate_core::wire::Blob;
use quorate_message::{DropReason, ToClient};
use quorate_state::work::{FREE_WORK, Work};
use quorate_state::{QueryOutput, SessionRefusal};
use std::collections::{BTreeMap, VecDeque};

/// Maximum waiting queries of one client.
const MAX_QUERIES_EACH: usize = 1_024;

/// Maximum waiting queries of all clients.
const MAX_QUERIES: usize = 1 << 16;

/// Maximum reads of all clients that are parked, which means that they wait for a revision that
/// this replica has not reached yet.
const MAX_PARKED: usize = 1 << 14;

/// Maximum bytes of the waiting queries of all clients.
const MAX_QUERY_BYTES: usize = 16 << 20;

/// Time after which a waiting query is dropped. By then, its client has given up, and has sent the
/// read through consensus instead.
const QUERY_TIMEOUT: Span = Span::seconds(10);

/// One step of the event loop stops answering waiting queries after this much work, so that they do
/// not delay other inputs. Reads that wait for a later revision, and the event streams of watches,
/// each have a separate budget of the same size.
pub(super) const WORK_PER_STEP: Work = PLAIN_READ.times(64);

/// The nominal CPU cost of a simple read. It is used in two ways:
///
/// - Every message already costs this much of its client's CPU budget (LI-2), so a query is charged
///   extra only for the work above this amount.
/// - Each query counts as at least this much work towards `WORK_PER_STEP`.
pub(super) const PLAIN_READ: Work = Work(16_000);

/// A client's query. Before we answer it, we must execute every batch that might already have been
/// decided when the query arrived. The last of those batches is called the read barrier.
pub(crate) enum Query {
    /// A read that bypasses consensus, for which the client needs matching answers from a quorum.
    Read(RequestNumber, Blob),
    /// A pending refusal of a request whose signing key is not listed for its client. Holds that
    /// key, and the request's first number. A batch that we have not executed yet might add the
    /// key. So we first execute up to the read barrier, and refuse the request only if the key is
    /// still unlisted (CL-12).
    Refusal(PublicKey, RequestNumber),
}

impl Query {
    fn bytes(&self) -> usize {
        match self {
            Query::Read(_, operation) => operation.len(),
            Query::Refusal(..) => 0,
        }
    }
}

/// A query that waits until we have executed every batch that may have been decided when it
/// arrived.
struct PendingQuery {
    from: ClientProcess,
    query: Query,
    /// The sequence number that must be executed before the query is answered.
    barrier: Seq,
    since: Instant,
}

/// The read barrier (the sequence number that must be executed before a new read is answered), and
/// the queries that wait for it.
#[derive(Default)]
pub(crate) struct Reads {
    /// For each view, the highest sequence number that may have been decided in it. The read
    /// barrier is the highest of these. We keep the views apart because a new-view can cancel an
    /// entry, by proving that its batch was never decided. Such a proof applies only to entries
    /// from views before that new-view.
    barriers: BTreeMap<View, Seq>,
    /// The waiting queries in order of arrival, which is also the order of their barriers.
    pending: VecDeque<PendingQuery>,
    /// Reads that have passed their barrier, and wait until this replica has the revision that they
    /// name.
    parked: Watches<PendingQuery>,
    pub(super) streams: Streams,
    /// Number and bytes of the waiting queries of each client that has any.
    usage: BTreeMap<ClientId, (usize, usize)>,
    bytes: usize,
}

impl Reads {
    /// Returns the number of waiting queries.
    pub(crate) fn held(&self) -> usize {
        self.pending.len() + self.parked.len()
    }

    /// Returns the number of queries that wait for a change of the data.
    pub(crate) fn count_parked(&self) -> usize {
        self.parked.len()
    }

    pub(crate) fn count_streams(&self) -> usize {
        self.streams.len()
    }

    /// Returns when waiting queries or watches must be examined next.
    pub(crate) fn deadline(&self, may_answer: bool, core: &Core) -> Option<Instant> {
        let executed = core.executed();
        let now = core.now;
        if !may_answer {
            // Waiting queries are refused immediately, and streams pause.
            let has_queries = !self.pending.is_empty() || self.parked.has_woken();
            return has_queries.then_some(now);
        }
        let is_first_ready = self.pending.front().is_some_and(|first| first.barrier <= executed);
        if is_first_ready || self.parked.has_woken() || self.streams.index.has_woken() {
            return Some(now);
        }
        self.streams.next_turn()
    }

    /// Wakes the watches that wait for one of these keys of the tree.
    pub(crate) fn wake_watches(&mut self, changed_keys: &[Vec<u8>]) {
        for key in changed_keys {
            self.parked.wake(key);
            self.streams.index.wake(key);
        }
    }

    pub(crate) fn wake_all_watches(&mut self) {
        self.parked.wake_oldest(|_| true);
        self.streams.index.wake_oldest(|_| true);
    }

    /// Returns the arrival time of the oldest waiting query whose barrier is above `seq`.
    pub(crate) fn blocked_since(&self, seq: Seq) -> Option<Instant> {
        let first = self.pending.partition_point(|pending| pending.barrier <= seq);
        self.pending.get(first).map(|pending| pending.since)
    }

    /// Returns the read barrier: the sequence number that must be executed before a new query is
    /// answered.
    pub(crate) fn barrier(&self) -> Seq {
        self.barriers.values().max().copied().unwrap_or_default()
    }

    /// Makes new reads wait until we have executed `seq`, because a batch may have been decided for
    /// that sequence number in `view`.
    ///
    /// Usually, this is called when we sign a commit. It is also called after a restart, when our
    /// log may lack the latest decisions. The caller then passes the highest prepared batches that
    /// our log and our peers know of, because any prepared batch may have been decided (RD-4).
    pub(crate) fn raise_barrier(&mut self, view: View, seq: Seq) {
        let barrier = self.barriers.entry(view).or_default();
        *barrier = seq.max(*barrier);
    }

    /// Adjusts the read barrier (the sequence number that reads wait for) after this replica has
    /// entered a view. The view's new-view message carries over the batches up to `last_chosen`.
    ///
    /// Suppose that we sent a commit for number 12 in view 3, and view 4 carries over only the
    /// batches up to 10. Then 11 and 12 were never decided, and an idle cluster would never execute
    /// them, so reads must not wait for 12. But 10 may have been decided, so reads must wait for
    /// 10.
    pub(crate) fn rebase_barrier(
        &mut self,
        view: View,
        last_chosen: Seq,
        executed: Seq,
        is_ruled_out: impl Fn(View, Seq) -> bool,
    ) {
        // `barriers` has one entry for each view: a sequence number that reads must wait for. Once
        // we have executed up to the highest entry, none of them can delay a read any more. We then
        // drop them, so that the map does not grow with each view.
        if self.barrier() <= executed {
            self.barriers.clear();
        }

        self.barriers.retain(|prepared_in, seq| !is_ruled_out(*prepared_in, *seq));
        self.raise_barrier(view, last_chosen);

        let barrier = self.barrier();
        for pending in &mut self.pending {
            pending.barrier = pending.barrier.min(barrier);
        }
    }

    /// Sets the read barrier to the first checkpoint of a new epoch, whose state includes
    /// everything that was decided in earlier epochs.
    pub(crate) fn reset_barrier(&mut self, start: Seq) {
        self.barriers = BTreeMap::from([(View::FIRST, start)]);
        for pending in &mut self.pending {
            pending.barrier = start;
        }
    }

    /// Adds a waiting query, or returns it if there is no room.
    fn push(&mut self, pending: PendingQuery, max_bytes_each: u64) -> Result<(), PendingQuery> {
        if !self.has_room(&pending, max_bytes_each) {
            return Err(pending);
        }
        // `pop` looks only at the first query, and `blocked_since` searches by barrier.
        let is_in_order = self.pending.back().is_none_or(|last| last.barrier <= pending.barrier);
        assert!(is_in_order, "waiting queries are sorted by their barriers");
        self.note_held(&pending);
        self.pending.push_back(pending);
        Ok(())
    }

    fn has_room(&self, pending: &PendingQuery, max_bytes_each: u64) -> bool {
        let bytes = pending.query.bytes();
        let (count, client_bytes) =
            self.usage.get(&pending.from.client).copied().unwrap_or_default();
        count < MAX_QUERIES_EACH
            && (client_bytes + bytes) as u64 <= max_bytes_each
            && self.held() < MAX_QUERIES
            && self.bytes + bytes <= MAX_QUERY_BYTES
    }

    /// Adds a waiting query to the usage of its client and to the total.
    fn note_held(&mut self, pending: &PendingQuery) {
        let bytes = pending.query.bytes();
        let (count, client_bytes) = self.usage.entry(pending.from.client).or_default();
        *count += 1;
        *client_bytes += bytes;
        self.bytes += bytes;
    }

    /// Subtracts a query that no longer waits from the usage of its client and from the total.
    fn note_released(&mut self, pending: &PendingQuery) {
        let bytes = pending.query.bytes();
        self.bytes -= bytes;
        if let Some((count, client_bytes)) = self.usage.get_mut(&pending.from.client) {
            *count -= 1;
            *client_bytes -= bytes;
            if *count == 0 {
                self.usage.remove(&pending.from.client);
            }
        }
    }

    fn pop_parked(&mut self) -> Option<PendingQuery> {
        self.parked.take_woken().inspect(|read| self.note_released(read))
    }

    /// Takes the first waiting query if its barrier was executed.
    fn pop(&mut self, executed: Seq) -> Option<PendingQuery> {
        if self.pending.front()?.barrier > executed {
            return None;
        }
        let pending = self.pending.pop_front()?;
        self.note_released(&pending);
        Some(pending)
    }
}

impl Reads {
    /// Answers a query, or keeps it until we have executed every batch that may have been decided
    /// by now.
    pub(crate) fn on_query(
        &mut self,
        from: ClientProcess,
        query: Query,
        may_answer: bool,
        core: &Core,
        out: &mut Effects,
    ) -> Result<(), DropReason> {
        // The sequence number that the read waits for is fixed on its arrival. Writes that we
        // commit later are concurrent with the read, so it need not see them, and waiting for them
        // could starve it.
        let barrier = self.barrier();
        let executed = core.executed();
        if !may_answer {
            reject_query(from, &query, out);
            return Err(DropReason::NotReady);
        }
        let since = core.now;
        if barrier <= executed {
            self.answer_query(from, query, since, core, out);
            return Ok(());
        }
        let max_bytes = core.epoch.parameters.bundle_bytes;
        let pending = PendingQuery { from, query, barrier, since };
        self.push(pending, max_bytes).map_err(|pending| {
            reject_query(from, &pending.query, out);
            DropReason::NotReady
        })
    }

    /// Answers the queries whose awaited batches have been executed, and the watches whose keys
    /// have changed. The work is limited, so that one step of the event loop does not take too
    /// long.
    pub(crate) fn answer_pending_reads(
        &mut self,
        may_answer: bool,
        core: &Core,
        out: &mut Effects,
    ) {
        let now = core.now;
        self.parked.wake_oldest(|since| !may_answer || now.since(since) >= QUERY_TIMEOUT);
        self.answer_released(Reads::pop_parked, may_answer, core, out);

        // If we cannot answer, we release all queries, to refuse them. Their clients then need not
        // wait for a timeout.
        let executed = if may_answer { core.executed() } else { Seq(u64::MAX) };
        self.answer_released(|reads| reads.pop(executed), may_answer, core, out);
        if may_answer {
            self.send_pages(core, out);
        }
    }

    fn answer_released(
        &mut self,
        next: impl Fn(&mut Reads) -> Option<PendingQuery>,
        may_answer: bool,
        core: &Core,
        out: &mut Effects,
    ) {
        let mut spent = Work(0);
        while spent < WORK_PER_STEP
            && let Some(PendingQuery { from, query, since, barrier }) = next(self)
        {
            if core.now.since(since) >= QUERY_TIMEOUT {
                continue;
            }
            if may_answer {
                assert!(barrier <= core.executed(), "a read waits for its barrier");
                spent =
                    spent.plus(self.answer_query(from, query, since, core, out).max(PLAIN_READ));
            } else {
                reject_query(from, &query, out);
                spent = spent.plus(PLAIN_READ);
            }
        }
    }

    /// Answers a query whose awaited batches have been executed, or puts it aside if it names a
    /// revision that we have not reached yet. `since` is its time of arrival. Returns the work that
    /// this took.
    fn answer_query(
        &mut self,
        from: ClientProcess,
        query: Query,
        since: Instant,
        core: &Core,
        out: &mut Effects,
    ) -> Work {
        let epoch = core.epoch.number();
        match query {
            Query::Read(number, operation) => {
                let work = self.answer_read(from, number, operation, since, core, out);
                if work > PLAIN_READ {
                    out.notice(Notice::Worked(from.client, work.minus(PLAIN_READ).time()));
                }
                return work;
            }
            Query::Refusal(key, first) => {
                if !core.executor.has_key(from.client, &key) {
                    out.reply(from, ToClient::Refused(epoch, first, SessionRefusal::Unlisted));
                }
            }
        }
        Work(0)
    }

    /// Answers a cheap read immediately, and leaves an expensive one to another thread. A read of a
    /// revision that this replica has not reached yet is kept until that revision exists.
    fn answer_read(
        &mut self,
        from: ClientProcess,
        number: RequestNumber,
        operation: Blob,
        since: Instant,
        core: &Core,
        out: &mut Effects,
    ) -> Work {
        let epoch = core.epoch.number();
        let reader = core.executor.state().reader();
        let (awaited, work) = reader.awaits(from.client, &operation);
        if let Some(ranges) = awaited {
            let query = Query::Read(number, operation);

            // We have not reached the revision that the read names. If we refused the read, the
            // client would have to ask other replicas or send it through consensus, so we keep it
            // until we have caught up.
            let barrier = Seq::GENESIS;
            let pending = PendingQuery { from, query, barrier, since };
            let max_bytes = core.epoch.parameters.bundle_bytes;
            if self.parked.len() < MAX_PARKED && self.has_room(&pending, max_bytes) {
                self.note_held(&pending);
                self.parked.add(pending, since, ranges);
            } else {
                reject_query(from, &pending.query, out);
            }
            return work;
        }
        let message = move |operation: &[u8], QueryOutput { result, changed, .. }| {
            let result = result.into();
            let operation = Digest::of(operation);
            ToClient::ReadAnswer { number, epoch, operation, result, changed }
        };
        if let Some(answer) = reader.query_if_cheap(from.client, &operation) {
            let work = work.plus(answer.work);
            out.reply(from, message(&operation, answer));
            return work;
        }

        // The reader is a snapshot, so the other thread answers from the state of this moment.
        out.defer_answer(DeferredAnswer::to_query(from, move || {
            let answer = reader.query(from.client, &operation);
            (answer.work, vec![message(&operation, answer)])
        }));
        work.plus(FREE_WORK)
    }
}

/// Tells a client that this replica cannot answer its read now.
fn reject_query(from: ClientProcess, query: &Query, out: &mut Effects) {
    if let Query::Read(number, _) = query {
        out.reply(from, ToClient::NotReady(*number));
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Reads {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Reads {
                counted: barriers, pending, usage;
                nested: parked, streams;
                fixed: bytes;
            });
            // `barriers` gains an entry with each view that the replica enters. It is cleared
            // whenever the replica enters a view with no batch left to wait for, so it grows only
            // while execution is behind.
            inspection.at_most("read barriers", barriers.len(), 100);
            inspection.at_most("waiting reads", pending.len(), MAX_QUERIES);
            inspection.at_most("reads that wait for a change", parked.len(), MAX_PARKED);
            inspection.at_most("bytes of waiting reads", *bytes, MAX_QUERY_BYTES);
            let is_in_order = pending.iter().is_sorted_by_key(|query| query.barrier);
            inspection.holds("reads wait in the order of their barriers", is_in_order);

            let mut actual = BTreeMap::<ClientId, (usize, usize)>::new();
            for waiting in pending.iter().chain(parked.all()) {
                let (count, bytes) = actual.entry(waiting.from.client).or_default();
                *count += 1;
                *bytes += waiting.query.bytes();
                inspection.at_most("waiting reads of a client", *count, MAX_QUERIES_EACH);
                inspection.at_most(
                    "bytes of a client's waiting reads",
                    *bytes,
                    inspection.scale.bundle_bytes,
                );
            }
            inspection.recounted("the waiting reads of the clients", usage, &actual);
            inspection.recounted(
                "the bytes of waiting reads",
                *bytes,
                actual.values().map(|(_, bytes)| bytes).sum(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers K6.
    #[test]
    fn waiting_queries_of_all_clients_are_bounded_and_freed_when_answered() {
        for (bytes, max) in [(0, MAX_QUERIES), (1 << 20, MAX_QUERY_BYTES >> 20)] {
            let mut reads = Reads::default();
            for _ in 0..2 {
                assert_eq!(fill(&mut reads, bytes), max);
                assert_eq!(reads.held(), max);
                assert!(reads.pop(Seq(0)).is_none(), "the barrier is not executed");
                while reads.pop(Seq(1)).is_some() {}
                assert!(reads.usage.is_empty() && reads.bytes == 0);
            }
        }
    }

    /// Adds one query for each client until one finds no room. Returns how many did.
    fn fill(reads: &mut Reads, bytes: usize) -> usize {
        let clients = 0..2 * MAX_QUERIES as u32;
        clients.take_while(|client| reads.push(query(*client, bytes), 1 << 20).is_ok()).count()
    }

    fn query(client: u32, bytes: usize) -> PendingQuery {
        let query = Query::Read(RequestNumber(1), vec![0; bytes].into());
        let from = ClientProcess { client: ClientId(client), process: Default::default() };
        PendingQuery { from, query, barrier: Seq(1), since: Instant(0) }
    }
}
