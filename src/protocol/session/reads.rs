//! Reads that are not ordered (RD-2).
//!
//! A **quorum read** asks the replicas a [`Query`], and counts their answers:
//!
//! | query | asks | ends with | otherwise |
//! | --- | --- | --- | --- |
//! | `Latest` | all | `Q` equal answers | is ordered here |
//! | `Past` | `W` first, then all | `W` equal answers | is ordered here |
//! | `Each` | all | the separate answers of `Q` or more | fails |
//! | `Revision` | all | the same, as soon as they tell the revision | the caller orders it |
//!
//! To *order* a read is to submit it like a write. That is slower, but concurrent writes and liars
//! cannot keep its answers from matching.

use super::answers::{KeptResult, MAX_KEPT_BYTES};
use super::arrivals::Arrivals;
use super::outcome::{
    ReadFailure, ReadResponse, ReadSource, Recipient, ReplicaResponses, Ticket, TicketOutcome,
};
use super::output::Output;
use super::settings::ClientSettings;
use super::tally::Tally;
use super::wrong_answers::{AcceptedReads, contradicts_latest, contradicts_revision};
use quorate_core::types::{
    Committee, Digest, Instant, Latency, Nonce, ReplicaId, RequestNumber, Seq, Span,
};
use quorate_core::wire::Blob;
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{ClientMessage, DropReason};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum reads in progress, including those that are being ordered.
pub const MAX_READS: usize = 1_024;

/// If the first replicas that are asked for earlier data do not answer in this part of
/// `read_timeout`, the others are asked, too. They have at least two round trips.
const ASK_OTHERS_DIVISOR: u64 = 3;

/// Time for which a replica that did not answer in time is asked last.
const SLOW_FOR: Span = Span::seconds(60);

/// Minimum time to wait for the remaining replicas after a quorum has answered. It is longer if the
/// quorum took longer.
const MIN_STRAGGLER_WAIT: Span = Span::milliseconds(2);

/// Minimum time to wait for the remaining replicas if a read needs equal answers. More queries, or
/// an agreement, cost more than this time.
const MIN_WAIT_FOR_EQUAL: Span = Span::milliseconds(20);

/// Maximum bytes of an answer to a read with separate answers. They are kept until the read ends.
const MAX_STATE_BYTES: usize = 1 << 10;

/// What the replicas are asked for. It decides which answers are enough.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Query {
    /// The latest data: a quorum must give the same answer, or else the read is ordered (RD-2).
    Latest,
    /// Data that never changes, such as that of an earlier revision (RD-9). One correct replica is
    /// enough, so `W` equal answers are. Otherwise the read is ordered.
    Past,
    /// The state of each replica: the different answers of a quorum.
    Each,
    /// Like [`Query::Each`], but ends as soon as the answers tell the latest revision of the store
    /// (RD-10).
    Revision,
}

/// A replica's answer to a quorum read: the result or its digest, and when the data last changed.
/// `None` if the replica cannot answer now.
///
/// The number keeps answers from before a change and after its reversal from matching.
type QuorumAnswer = Option<(KeptResult, Seq)>;

struct QuorumRead {
    operation: Blob,
    digest: Digest,
    answers: Tally<QuorumAnswer>,
    /// The separate answers, unless the read needs equal ones.
    results: Vec<Blob>,
    /// When the wait for answers ends. See [`QuorumRead::end_by`].
    until: Instant,
    asked: Instant,
    /// How long the last answer took.
    last_answer: Span,
    /// The caller's deadline.
    deadline: Instant,
    query: Query,
    /// The replicas that were asked before the others; none if all were asked at once.
    first_asked: Vec<ReplicaId>,
    /// When the other replicas will be asked; none if they have been asked already.
    others_at: Option<Instant>,
    /// Whether the other replicas were asked because those in `first_asked` took too long.
    is_overdue: bool,
}

impl QuorumRead {
    /// Whether the read ends with one result on which the replicas agree. If not, its caller gets
    /// their separate answers.
    fn needs_equal_answers(&self) -> bool {
        matches!(self.query, Query::Latest | Query::Past)
    }

    /// When the read is ordered or fails. No extension of its wait goes beyond its deadline.
    fn end(&self) -> Instant {
        self.until.min(self.deadline)
    }

    /// The results that the replicas have sent.
    fn kept_results(&self) -> impl Iterator<Item = &KeptResult> {
        self.answers.answers().flatten().map(|(result, _)| result)
    }

    /// The replicas whose results are kept in full, and meet a condition.
    fn replicas_with(&self, condition: impl Fn(&Blob) -> bool) -> BTreeSet<ReplicaId> {
        self.answers.replicas_where(|answer| {
            answer.as_ref().and_then(|(result, _)| result.full()).is_some_and(&condition)
        })
    }

    /// How many answers must match.
    fn needed_matches(&self, committee: Committee) -> usize {
        match self.query {
            Query::Past => committee.weak_quorum(),
            Query::Latest | Query::Each | Query::Revision => committee.quorum(),
        }
    }

    /// Whether a read with separate answers need not wait for the remaining ones.
    fn has_enough_responses(
        &self,
        matching: usize,
        committee: Committee,
        watch_revision: u64,
    ) -> bool {
        if self.results.len() < committee.quorum() {
            return false;
        }
        self.answers.count() == committee.size()
            || matching >= committee.quorum()
            || self.tells_revision(committee, watch_revision)
    }

    /// Limits the wait for further answers, after one has arrived.
    ///
    /// The missing replicas may be faulty, and never answer. If they are correct, they will
    /// probably answer soon after the others.
    fn shorten_waits(&mut self, now: Instant, committee: Committee, read_timeout: Span) {
        let straggler_wait = self.last_answer.max(MIN_STRAGGLER_WAIT).min(read_timeout);
        let wait_for_equal = straggler_wait.max(MIN_WAIT_FOR_EQUAL);

        // A faulty replica could always answer just before the others are asked.
        if let Some(others_at) = &mut self.others_at {
            *others_at = (*others_at).min(now.plus(wait_for_equal));
        }
        let has_quorum = self.answers.count_where(Option::is_some) >= committee.quorum();
        let wait = match self.query {
            Query::Latest if has_quorum => wait_for_equal,
            Query::Each | Query::Revision if has_quorum => straggler_wait,
            _ => read_timeout,
        };
        self.end_by(now.plus(wait), committee);
    }

    /// Brings the end of the wait forward, once `W` replicas have answered.
    ///
    /// Fewer answers may all be from faulty replicas, which need no time to make them up. The
    /// correct ones may be far away, or their connections may still be opening.
    fn end_by(&mut self, end: Instant, committee: Committee) {
        if self.answers.count() >= committee.weak_quorum() {
            self.until = self.until.min(end);
        }
    }

    /// The separate answers, if a quorum has answered.
    fn responses(&self, committee: Committee, watch_revision: u64) -> Option<ReplicaResponses> {
        if self.results.len() < committee.quorum() {
            return None;
        }

        // A quorum has voted to commit each acknowledged write. Up to `f` of its members are
        // faulty, and all replicas that have not answered may be among the others.
        let silent = committee.size() - self.results.len();
        let min_up_to_date = committee.quorum() - committee.faults() - silent;
        assert!(min_up_to_date > 0, "two quorums share a correct replica");

        let weak_quorum = committee.weak_quorum();
        Some(ReplicaResponses {
            results: self.results.clone(),
            min_up_to_date,
            weak_quorum,
            watch_revision,
        })
    }

    fn tells_revision(&self, committee: Committee, watch_revision: u64) -> bool {
        self.query == Query::Revision
            && self
                .responses(committee, watch_revision)
                .and_then(|responses| responses.latest_revision())
                .is_some()
    }

    /// Returns the new end of an expired timeout, if the awaited answers may be arriving (TR-3).
    fn extended(&self, arrivals: &Arrivals, committee: Committee, now: Instant) -> Option<Instant> {
        let awaited = committee.replicas().filter(|replica| self.check_sender(*replica).is_ok());
        let senders = awaited.filter(|replica| arrivals.is_sending(*replica, now)).count();
        if senders == 0 || !self.needs_equal_answers() {
            return None;
        }

        // Fewer than `W` senders may all be faulty, and trickle data for ever. Then we wait only a
        // few times as long as the last answer took.
        let last_answer = (senders < committee.weak_quorum()).then_some(self.last_answer);
        arrivals.extend(now, self.asked, last_answer)
    }

    /// Checks that a replica was asked, and has not answered yet.
    fn check_sender(&self, replica: ReplicaId) -> Result<(), DropReason> {
        if self.others_at.is_some() && !self.first_asked.contains(&replica) {
            return Err(DropReason::Unrequested);
        }
        if self.answers.of(replica).is_some() {
            return Err(DropReason::Duplicate);
        }
        Ok(())
    }
}

/// A quorum read that is to be ordered instead.
pub(super) struct OrderedRead {
    pub(super) ticket: Ticket,
    pub(super) operation: Blob,
    pub(super) deadline: Instant,
}

/// All reads in progress that are not yet ordered.
pub(super) struct Reads {
    committee: Committee,
    settings: ClientSettings,
    /// The next read's number. The first one is random, so that answers to reads of an earlier
    /// session do not match.
    next: RequestNumber,
    by_quorum: BTreeMap<RequestNumber, QuorumRead>,
    to_order: Vec<OrderedRead>,
    /// The replicas that did not answer in time, and until when they are asked last.
    slow: BTreeMap<ReplicaId, Instant>,
    pub(super) arrivals: Arrivals,
    /// The average time until the first answer to a read arrives. Only small answers count.
    round_trip: Latency,
    pub(super) accepted: AcceptedReads,
    /// The highest revision that a watch has accepted.
    watch_revision: u64,
}

impl Reads {
    pub(super) fn new(
        committee: Committee,
        settings: ClientSettings,
        nonce: Nonce,
        max_extension: Span,
    ) -> Reads {
        Reads {
            committee,
            settings,
            next: RequestNumber(nonce.0),
            by_quorum: BTreeMap::new(),
            to_order: Vec::new(),
            slow: BTreeMap::new(),
            arrivals: Arrivals::new(max_extension),
            round_trip: Latency::default(),
            accepted: AcceptedReads::default(),
            watch_revision: 0,
        }
    }

    /// Forgets all answers to quorum reads, and asks the members of a new epoch.
    pub(super) fn begin_epoch(
        &mut self,
        committee: Committee,
        max_extension: Span,
        out: &mut Output,
    ) {
        self.committee = committee;
        self.arrivals.max_extension = max_extension;
        for (number, read) in &mut self.by_quorum {
            read.answers = Tally::default();
            read.results.clear();
            read.first_asked = Vec::new();
            read.others_at = None;
            out.send(Recipient::All, ClientMessage::Read(*number, read.operation.clone()));
        }
    }

    /// The number of reads in progress.
    pub(super) fn open(&self) -> usize {
        self.by_quorum.len() + self.to_order.len()
    }

    /// Ends the revision checks that have waited for a watch to accept this revision (RD-10).
    pub(super) fn on_watch_advanced(&mut self, revision: u64, out: &mut Output) {
        if revision <= self.watch_revision {
            return;
        }
        self.watch_revision = revision;
        let told: Vec<RequestNumber> = self
            .by_quorum
            .iter()
            .filter(|(_, read)| read.tells_revision(self.committee, revision))
            .map(|(number, _)| *number)
            .collect();
        for number in told {
            self.report_responses(number, out);
        }
    }

    /// Takes the reads that must be ordered.
    pub(super) fn take_to_order(&mut self) -> Vec<OrderedRead> {
        std::mem::take(&mut self.to_order)
    }

    fn next_number(&mut self) -> RequestNumber {
        let number = self.next;
        self.next = RequestNumber(number.0.wrapping_add(1));
        number
    }

    /// Asks all replicas. For data that never changes, `W` are enough at first, in turn.
    pub(super) fn ask(
        &mut self,
        now: Instant,
        query: Query,
        operation: Blob,
        deadline: Instant,
        out: &mut Output,
    ) -> Ticket {
        let timeout = self.settings.first_answer_timeout(query);
        let number = self.next_number();
        let message = ClientMessage::Read(number, operation.clone());
        let mut first_asked = Vec::new();
        let mut others_at = None;
        if query == Query::Past {
            first_asked = self.in_turn(now, number);
            first_asked.truncate(self.committee.weak_quorum());
            for id in &first_asked {
                out.send(Recipient::One(*id), message.clone());
            }
            let least = Span(self.settings.read_timeout.0 / ASK_OTHERS_DIVISOR);
            others_at = Some(now.plus(self.round_trip.average().times(2).max(least)));
        } else {
            out.send(Recipient::All, message);
        }
        let read = QuorumRead {
            first_asked,
            others_at,
            is_overdue: false,
            digest: Digest::of(&operation),
            operation,
            answers: Tally::default(),
            results: Vec::new(),
            until: now.plus(timeout),
            asked: now,
            last_answer: Span::ZERO,
            deadline,
            query,
        };
        self.by_quorum.insert(number, read);
        Ticket::Read(number)
    }

    /// All replicas: those that were slow last, and each read begins with another one.
    fn in_turn(&self, now: Instant, number: RequestNumber) -> Vec<ReplicaId> {
        let size = self.committee.size();
        let first = (number.0 % size as u64) as usize;
        let mut in_turn: Vec<ReplicaId> =
            self.committee.replicas().cycle().skip(first).take(size).collect();
        in_turn.sort_by_key(|replica| self.slow.get(replica).is_some_and(|until| now < *until));
        in_turn
    }

    /// Asks the other replicas if those that were asked cannot give enough equal answers any more.
    fn ask_others_if_needed(&mut self, number: RequestNumber, out: &mut Output) {
        let Some(read) = self.by_quorum.get(&number) else { return };
        let missing = read.first_asked.len().saturating_sub(read.answers.count());
        if read.answers.max_matching(Option::is_some) + missing < self.committee.weak_quorum() {
            self.ask_others(number, out);
        }
    }

    fn ask_others(&mut self, number: RequestNumber, out: &mut Output) {
        let Some(read) = self.by_quorum.get_mut(&number) else { return };
        if read.others_at.take().is_none() {
            return;
        }
        let asked = &read.first_asked;
        for replica in self.committee.replicas().filter(|replica| !asked.contains(replica)) {
            let query = ClientMessage::Read(number, read.operation.clone());
            out.send(Recipient::One(replica), query);
        }
    }

    /// Whether this replica's answer to a quorum read can end it, or show that the replica lies.
    pub(super) fn expects_answer(&self, from: ReplicaId, number: RequestNumber) -> bool {
        match self.by_quorum.get(&number) {
            Some(read) => read.check_sender(from).is_ok(),
            None => self.accepted.lacks_answer(from, number),
        }
    }

    /// The bytes of the results that the open reads keep in full. Shared memory counts for each
    /// replica.
    pub(super) fn kept_bytes(&self) -> usize {
        self.by_quorum
            .values()
            .flat_map(QuorumRead::kept_results)
            .filter_map(KeptResult::full)
            .map(|result| result.len())
            .sum()
    }

    /// Handles an answer to a quorum read.
    pub(super) fn on_answer(
        &mut self,
        now: Instant,
        from: ReplicaId,
        number: RequestNumber,
        operation: Digest,
        (result, changed): (Blob, Seq),
        out: &mut Output,
    ) -> Result<(), DropReason> {
        let Some(read) = self.by_quorum.get(&number) else {
            if self.accepted.note_late_answer(from, number, &result) {
                out.count_wrong_answer(from);
            }
            return Err(DropReason::Unrequested);
        };
        if operation != read.digest {
            return Err(DropReason::WrongDigest);
        }
        read.check_sender(from)?;
        if !read.needs_equal_answers() && result.len() > MAX_STATE_BYTES {
            return Err(DropReason::TooLarge);
        }

        let room = || MAX_KEPT_BYTES.saturating_sub(self.kept_bytes());
        let kept = KeptResult::new(&result, read.kept_results(), room);
        let read = self.by_quorum.get_mut(&number).expect("the read was found above");
        let matching = read.answers.record(from, Some((kept, changed)));

        read.last_answer = now.since(read.asked);
        if read.answers.count() == 1 && result.len() <= SMALL_BYTES {
            self.round_trip.record(read.last_answer.min(self.settings.read_timeout));
        }
        if !read.needs_equal_answers() {
            read.results.push(result.clone());
        }
        read.shorten_waits(now, self.committee, self.settings.read_timeout);

        if !read.needs_equal_answers() {
            if read.has_enough_responses(matching, self.committee, self.watch_revision) {
                self.report_responses(number, out);
            }
        } else if matching >= read.needed_matches(self.committee) {
            self.accept_result(now, number, result, changed, out);
        } else {
            self.ask_others_if_needed(number, out);
            self.order_if_quorum_is_impossible(number);
        }
        Ok(())
    }

    /// Ends a read for which enough answers match, and names the replicas that have lied.
    fn accept_result(
        &mut self,
        now: Instant,
        number: RequestNumber,
        result: Blob,
        changed: Seq,
        out: &mut Output,
    ) {
        let read = self.by_quorum.remove(&number).expect("only an open read gets answers");

        // A different answer is not always a lie: the replica may be behind or ahead.
        let liars = read.replicas_with(|other| match read.query {
            Query::Past => contradicts_revision(&result, other),
            _ => contradicts_latest(&read.operation, &result, other),
        });
        for replica in liars {
            out.count_wrong_answer(replica);
        }
        if read.query == Query::Latest {
            let answered = read.answers.replicas_where(|_| true);
            self.accepted.add(number, read.operation.clone(), result.clone(), answered);
        }
        if read.is_overdue {
            // Replicas that were asked later have answered before those that are still silent.
            let silent = read.first_asked.iter().filter(|id| read.answers.of(**id).is_none());
            self.slow.extend(silent.map(|replica| (*replica, now.plus(SLOW_FOR))));
        }
        let answer = ReadResponse { result, how: ReadSource::Quorum { changed } };
        out.report(Ticket::Read(number), TicketOutcome::Read(answer));
    }

    /// Reports the answers of the replicas, if a quorum has answered.
    fn report_responses(&mut self, number: RequestNumber, out: &mut Output) {
        let Some(read) = self.by_quorum.remove(&number) else { return };
        let failure = TicketOutcome::ReadFailure(ReadFailure::TimedOut);
        let responses = read.responses(self.committee, self.watch_revision);
        out.report(Ticket::Read(number), responses.map_or(failure, TicketOutcome::Each));
    }

    /// Handles the message that a replica cannot answer a read now.
    pub(super) fn on_not_ready(
        &mut self,
        now: Instant,
        from: ReplicaId,
        number: RequestNumber,
        out: &mut Output,
    ) -> Result<(), DropReason> {
        let read = self.by_quorum.get_mut(&number).ok_or(DropReason::Unrequested)?;
        read.check_sender(from)?;
        read.answers.record(from, None);
        read.end_by(now.plus(self.settings.read_timeout), self.committee);
        self.ask_others_if_needed(number, out);
        self.order_if_quorum_is_impossible(number);
        Ok(())
    }

    /// Orders a quorum read if the missing answers can no longer complete a quorum.
    fn order_if_quorum_is_impossible(&mut self, number: RequestNumber) {
        let Some(read) = self.by_quorum.get(&number) else { return };
        let missing = self.committee.size() - read.answers.count();
        let needed = read.needed_matches(self.committee);
        let is_possible = read.answers.max_matching(Option::is_some) + missing >= needed;
        if !is_possible && read.needs_equal_answers() {
            self.order(number);
        }
    }

    /// Ends a quorum read without an outcome. Returns whether it was open.
    pub(super) fn abandon(&mut self, number: RequestNumber) -> bool {
        self.by_quorum.remove(&number).is_some()
    }

    fn order(&mut self, number: RequestNumber) {
        let Some(read) = self.by_quorum.remove(&number) else { return };
        let QuorumRead { operation, deadline, .. } = read;
        self.to_order.push(OrderedRead { ticket: Ticket::Read(number), operation, deadline });
    }

    /// Extends the expired timeouts of reads whose answers may be arriving (TR-3).
    fn extend_timeouts(&mut self, now: Instant) {
        let is_due = |read: &&mut QuorumRead| {
            read.until <= now || read.others_at.is_some_and(|at| at <= now)
        };
        for read in self.by_quorum.values_mut().filter(is_due) {
            if let Some(end) = read.extended(&self.arrivals, self.committee, now) {
                read.until = read.until.max(end);
                read.others_at = read.others_at.map(|at| at.max(end));
            } else if read.others_at.is_some() {
                // The others get their time, too.
                read.until = read.until.max(now.plus(self.settings.read_timeout));
            }
        }
    }

    /// Runs expired timers.
    pub(super) fn on_tick(&mut self, now: Instant, out: &mut Output) {
        self.extend_timeouts(now);
        let is_late = |until: Instant| until <= now;
        let waiting: Vec<RequestNumber> = self
            .by_quorum
            .iter()
            .filter(|(_, read)| read.others_at.is_some_and(is_late))
            .map(|(number, _)| *number)
            .collect();
        for number in waiting {
            self.ask_others(number, out);
            self.by_quorum.entry(number).and_modify(|read| read.is_overdue = true);
        }
        let reads = self.by_quorum.iter().filter(|(_, read)| is_late(read.end()));
        let without_quorum: Vec<RequestNumber> = reads.map(|(number, _)| *number).collect();
        for number in without_quorum {
            match self.by_quorum.get(&number).map(|read| read.query) {
                Some(Query::Each | Query::Revision) => self.report_responses(number, out),
                Some(Query::Latest | Query::Past) | None => self.order(number),
            }
        }
        let (late, open): (Vec<OrderedRead>, _) =
            std::mem::take(&mut self.to_order).into_iter().partition(|read| is_late(read.deadline));
        self.to_order = open;
        for read in late {
            out.report(read.ticket, TicketOutcome::ReadFailure(ReadFailure::TimedOut));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let until =
            |read: &QuorumRead| read.others_at.map_or(read.end(), |others| read.end().min(others));
        let by_quorum = self.by_quorum.values().map(until);
        let to_order = self.to_order.iter().map(|read| read.deadline);
        by_quorum.chain(to_order).min()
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
                counted: by_quorum, to_order, slow;
                nested: arrivals, accepted;
                fixed: committee, settings, next, round_trip, watch_revision;
            });
            inspection.is_current("the committee for reads", *committee);
            inspection.at_most("open reads", by_quorum.len() + to_order.len(), MAX_READS);
            inspection.one_per_replica("slow replicas", slow.len());
            by_quorum.check_invariants(inspection);
        }
    }

    impl Invariants for QuorumRead {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => QuorumRead {
                counted: results, first_asked;
                nested: answers;
                single: operation;
                fixed: digest, until, asked, last_answer, deadline, query, others_at, is_overdue;
            });
            inspection.each_sender("queries to one replica", first_asked.iter(), 1);
            inspection.at_most("results of a read", results.len(), answers.count());
            let largest = results.iter().map(|result| result.len()).max().unwrap_or(0);
            inspection.at_most("bytes in the state of a replica", largest, MAX_STATE_BYTES);
            inspection.only_members("recipients of a read", first_asked);
        }
    }
}
