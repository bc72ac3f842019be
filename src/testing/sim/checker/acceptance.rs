//! Recomputes the rules by which a client accepts answers, from the messages that reached it.
//!
//! A client with a wrong threshold mostly accepts correct results, so its outcomes alone rarely
//! show the bug. Only messages of members count here, and only for the epoch that the client knew
//! when they arrived (EP-19).

use super::Checker;
use super::members::max_faulty;
use quorate_core::types::{
    ClientProcess, Digest, Epoch, Instant, Nonce, ReplicaId, RequestNumber, Seq, Span, View,
};
use quorate_core::wire::Blob;
use quorate_message::{ActiveEpoch, ClientMessage, ReplyOutcome, ToClient};
use quorate_session::{Done, Ticket};
use quorate_state::SessionRefusal;
use std::collections::{BTreeMap, BTreeSet};

/// How long a confirmation is valid, counted from its query (EP-14).
const CONFIRMATION: Span = Span::seconds(60);

/// How long a process may use a `valid_from` without a result (CL-16).
const MAX_IDLE: Span = Span::seconds(2);

/// Responses to a query for `valid_from`: the executed number and the bound.
type Reports = BTreeSet<(Epoch, ReplicaId, Seq, Seq)>;

/// The content of an answer, as far as matching answers share it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Content {
    /// An operation was executed at this number, with the result that has this digest.
    Executed(Digest, Seq, Digest),
    /// The same in a tentative reply, for the commits of this view.
    Tentative(Digest, Seq, Digest, View),
    /// The session has expired. This counts only until the process begins another one.
    Expired,
    /// A read has this result, and this last change; none stands for any.
    Read(RequestNumber, Digest, Option<Seq>),
    Confirmed(Nonce),
}

/// A member's refusal of one number.
struct Refused {
    epoch: Epoch,
    by: ReplicaId,
    number: RequestNumber,
    refusal: SessionRefusal,
    /// Whether the operation was ordered and then refused. Otherwise, its request was not queued.
    is_ordered: bool,
}

/// What a client has sent and received since its start.
#[derive(Default)]
pub(super) struct Inbox {
    now: Instant,
    /// The latest epoch that the client knows.
    epoch: Epoch,
    senders: BTreeMap<(Content, Epoch), BTreeSet<ReplicaId>>,
    /// All refusals besides expiries.
    refusals: Vec<Refused>,
    /// The highest number that a request has acknowledged.
    acknowledged: RequestNumber,
    /// When the client first sent each nonce for a confirmation.
    nonces: BTreeMap<u64, Instant>,
    pub(super) confirmed_until: BTreeMap<Epoch, Instant>,
    /// The nonce of the latest query for `valid_from`.
    birth_nonce: Option<Nonce>,
    reports: Reports,
    /// The responses to earlier queries, and when the next one was sent.
    earlier_reports: Vec<(Instant, Reports)>,
    /// The `valid_from` of the latest request.
    valid_from: Seq,
    /// The highest revision that a watch has accepted.
    pub(super) watched_revision: u64,
}

impl Checker {
    /// Records the time and the latest epoch of a client, after each of its steps.
    pub fn record_client_step(&mut self, client: ClientProcess, now: Instant, epoch: &ActiveEpoch) {
        // A correct replica that begins this epoch later compares it with the agreed history.
        self.learn_epoch(epoch);
        if self.epochs.known[&epoch.number()].id != epoch.id() {
            self.fail_client(format!("{client:?} follows a false epoch: {epoch:?}"));
        }
        let inbox = self.traffic.inboxes.entry(client).or_default();
        inbox.now = now;
        inbox.epoch = epoch.number();
    }

    /// Records a message that a correct client sends.
    pub fn record_client_message(&mut self, client: ClientProcess, message: &ClientMessage) {
        let inbox = self.traffic.inboxes.entry(client).or_default();
        match message {
            ClientMessage::Request(request) => {
                let valid_from = request.body.session.valid_from;
                inbox.acknowledged = inbox.acknowledged.max(request.body.acknowledged);
                if std::mem::replace(&mut inbox.valid_from, valid_from) != valid_from {
                    // A liar's report may have waited for a confirmation, and count for the new
                    // session.
                    if let Some(senders) = inbox.senders.get_mut(&(Content::Expired, inbox.epoch)) {
                        senders.retain(|sender| self.roster.faulty.contains(sender));
                    }
                    self.check_born(client, valid_from);
                }
                self.record_request(&request.body);
                self.check_signed_once(&request.body);
            }
            ClientMessage::Confirm(nonce) => {
                inbox.nonces.entry(nonce.0).or_insert(inbox.now);
            }
            ClientMessage::Session(nonce) if inbox.birth_nonce != Some(*nonce) => {
                inbox.birth_nonce = Some(*nonce);
                inbox.earlier_reports.retain(|(ended, _)| inbox.now.since(*ended) < MAX_IDLE);
                inbox.earlier_reports.push((inbox.now, std::mem::take(&mut inbox.reports)));
            }
            _ => {}
        }
    }

    /// Records a message that reaches a client, if it may count.
    pub fn record_delivery(&mut self, client: ClientProcess, from: ReplicaId, message: &ToClient) {
        let known = self.traffic.inboxes.entry(client).or_default().epoch;
        if !self.is_member(known, from) || self.verify_signatures(known, message).is_err() {
            return;
        }
        let quorum = self.quorum(known);
        let inbox = self.traffic.inboxes.entry(client).or_default();
        let mut count = |content| {
            let senders = inbox.senders.entry((content, known)).or_default();
            senders.insert(from);
            senders.len()
        };
        let refused = |number, refusal, is_ordered| Refused {
            epoch: known,
            by: from,
            number,
            refusal,
            is_ordered,
        };
        match message {
            ToClient::Reply(reply) if reply.client == client.client => match &reply.outcome {
                ReplyOutcome::Executed(result) => {
                    count(Content::Executed(reply.operation, reply.seq, Digest::of(result)));
                }
                ReplyOutcome::Refused(refusal) => {
                    inbox.refusals.push(refused(reply.number, *refusal, true));
                }
            },
            ToClient::Tentative(reply, epoch)
                if reply.client == client.client && *epoch == known =>
            {
                if let ReplyOutcome::Executed(result) = &reply.outcome {
                    let result = Digest::of(result);
                    count(Content::Tentative(reply.operation, reply.seq, result, reply.view));
                }
            }
            // Replicas report the same about numbers that the process has acknowledged itself.
            ToClient::Refused(epoch, number, SessionRefusal::Expired) => {
                let is_open = *number > inbox.acknowledged;
                if *epoch == known && is_open {
                    count(Content::Expired);
                }
            }
            ToClient::Refused(epoch, number, refusal) if *epoch == known => {
                inbox.refusals.push(refused(*number, *refusal, false));
            }
            ToClient::ReadAnswer { number, epoch, result, changed, .. } if *epoch == known => {
                let result = Digest::of(result);
                count(Content::Read(*number, result, Some(*changed)));
                count(Content::Read(*number, result, None));
            }
            ToClient::Session { nonce, epoch, executed, bound, .. }
                if *epoch == known && inbox.birth_nonce == Some(*nonce) =>
            {
                inbox.reports.insert((known, from, *executed, *bound));
            }
            ToClient::Confirmed(epoch, signed)
                if (*epoch, signed.body.client, signed.body.by) == (known, client.client, from) =>
            {
                if let Some(asked) = inbox.nonces.get(&signed.body.nonce.0)
                    && count(Content::Confirmed(signed.body.nonce)) >= quorum
                {
                    let until = inbox.confirmed_until.entry(known).or_default();
                    *until = asked.plus(CONFIRMATION).max(*until);
                }
            }
            _ => {}
        }
    }

    fn weak_quorum(&self, epoch: Epoch) -> usize {
        max_faulty(self.configuration(epoch).members.len()) + 1
    }

    /// Until when an epoch is confirmed to a client. Without administrators, members never change.
    fn confirmed_until(&self, client: ClientProcess, epoch: Epoch) -> Option<Instant> {
        if !self.replay.has_admins() {
            return Some(Instant(u64::MAX));
        }
        self.traffic.inboxes.get(&client)?.confirmed_until.get(&epoch).copied()
    }

    /// Whether `W` members of one confirmed epoch have sent this.
    fn was_told(&self, client: ClientProcess, content: Content) -> bool {
        let Some(inbox) = self.traffic.inboxes.get(&client) else { return false };
        let mut epochs = inbox.senders.range((content, Epoch::FIRST)..=(content, inbox.epoch));
        epochs.any(|((_, epoch), senders)| {
            senders.len() >= self.weak_quorum(*epoch)
                && self.confirmed_until(client, *epoch).is_some()
        })
    }

    /// Returns the members that have sent this in the client's latest epoch, and that epoch.
    fn senders(&mut self, client: ClientProcess, content: Content) -> (BTreeSet<ReplicaId>, Epoch) {
        let inbox = self.traffic.inboxes.entry(client).or_default();
        (inbox.senders.get(&(content, inbox.epoch)).cloned().unwrap_or_default(), inbox.epoch)
    }

    /// Checks that a client's latest epoch is confirmed now (EP-14).
    pub(super) fn check_confirmation(&mut self, client: ClientProcess) {
        let Inbox { now, epoch, .. } = *self.traffic.inboxes.entry(client).or_default();
        if self.confirmed_until(client, epoch).is_none_or(|until| until <= now) {
            self.fail_client(format!("{client:?} counted answers without a confirmation"));
        }
    }

    /// Checks that `W` members have sent a result (RP-1), or `Q` tentatively (TE-3).
    pub(super) fn check_replies(&mut self, client: ClientProcess, operation: Digest, done: &Done) {
        let result = Digest::of(&done.result);
        if self.was_told(client, Content::Executed(operation, done.seq, result)) {
            return;
        }
        let in_view = |view| Content::Tentative(operation, done.seq, result, view);
        let all = (in_view(View::FIRST), Epoch::FIRST)..=(in_view(View(u64::MAX)), Epoch(u64::MAX));
        let inbox = self.traffic.inboxes.get(&client);
        let mut senders = inbox.into_iter().flat_map(|inbox| inbox.senders.range(all.clone()));
        let quorum = senders.find(|((_, epoch), senders)| {
            senders.len() >= self.quorum(*epoch) && self.confirmed_until(client, *epoch).is_some()
        });
        match quorum.map(|(key, _)| *key) {
            Some((Content::Tentative(.., view), epoch)) => self.decide_early(epoch, view, done.seq),
            _ => self.fail_client(format!("{client:?} accepted {done:?} with too few replies")),
        }
    }

    /// Checks that `W` members have ordered and refused an operation of this ticket or reported the
    /// expiry of its session, or that `Q` dropped its request (CL-13).
    pub(super) fn check_refusals(
        &mut self,
        client: ClientProcess,
        ticket: Ticket,
        refusal: SessionRefusal,
    ) {
        let numbers = match ticket {
            Ticket::Submitted(_) => self.traffic.numbers[&(client, ticket)].clone(),
            // The ticket of a read does not show the number under which it was ordered.
            Ticket::Read(_) => 0..=u64::MAX,
        };
        let all = self.traffic.inboxes.get(&client).into_iter().flat_map(|inbox| &inbox.refusals);
        let mut senders = BTreeMap::<(Epoch, bool), BTreeSet<ReplicaId>>::new();
        for refused in all.filter(|one| one.refusal == refusal && numbers.contains(&one.number.0)) {
            senders.entry((refused.epoch, refused.is_ordered)).or_default().insert(refused.by);
        }
        let are_enough = senders.into_iter().any(|((epoch, is_ordered), senders)| {
            let needed = if is_ordered { self.weak_quorum(epoch) } else { self.quorum(epoch) };
            senders.len() >= needed && self.confirmed_until(client, epoch).is_some()
        });
        let is_justified = are_enough
            || (refusal == SessionRefusal::Expired && self.was_told(client, Content::Expired));
        if !is_justified {
            self.fail_client(format!("{client:?} gave up after too few refusals: {refusal:?}"));
        }
    }

    /// Checks that `Q` members have sent the answer to a read (RD-2), or `W` for the past (RD-9).
    pub(super) fn check_read_quorum(
        &mut self,
        client: ClientProcess,
        number: RequestNumber,
        (result, changed): (&Blob, Seq),
        is_about_latest: bool,
    ) {
        let content = Content::Read(number, Digest::of(result), Some(changed));
        let (senders, epoch) = self.senders(client, content);
        let needed = if is_about_latest { self.quorum(epoch) } else { self.weak_quorum(epoch) };
        if senders.len() < needed {
            self.fail_client(format!("{client:?} accepted {result:?} from only {senders:?}"));
        }
    }

    /// Checks that different members sent these results, and that the latest revision follows from
    /// the revisions in them (RD-10).
    pub(super) fn check_latest_revision(
        &mut self,
        client: ClientProcess,
        number: RequestNumber,
        results: &[Blob],
        mut revisions: Vec<u64>,
        latest: u64,
    ) {
        let mut all = BTreeSet::new();
        let mut are_sent = true;
        for result in results {
            let (senders, _) =
                self.senders(client, Content::Read(number, Digest::of(result), None));
            are_sent &= senders.len() >= results.iter().filter(|other| *other == result).count();
            all.extend(senders);
        }
        let Inbox { epoch, watched_revision, .. } =
            *self.traffic.inboxes.entry(client).or_default();
        let members = self.configuration(epoch).members.len();
        revisions.sort_by(|one, other| other.cmp(one));
        let highest = |rank: usize| revisions.get(rank.checked_sub(1)?).copied();
        let rank =
            (self.quorum(epoch) + revisions.len()).saturating_sub(max_faulty(members) + members);
        let is_reached =
            latest <= watched_revision || highest(self.weak_quorum(epoch)) == Some(latest);
        let follows = highest(rank) == Some(latest) && is_reached;
        let is_confirmed = self.confirmed_until(client, epoch).is_some();
        if !are_sent || all.len() < results.len() || !follows || !is_confirmed {
            self.fail_client(format!("{client:?} took {latest} from {revisions:?} of {all:?}"));
        }
    }

    /// Checks that the `valid_from` of a new session follows from the responses to a recent query,
    /// in an epoch that was confirmed then (CL-16).
    fn check_born(&mut self, client: ClientProcess, valid_from: Seq) {
        let Inbox { now, reports, earlier_reports, .. } = &self.traffic.inboxes[&client];
        let follows_from = |reports: &Reports, epoch: Epoch| {
            let count = |is_counted: &dyn Fn(Seq, Seq) -> bool| {
                let counted = reports
                    .iter()
                    .filter(|report| report.0 == epoch && is_counted(report.2, report.3));
                counted.map(|(_, by, ..)| by).collect::<BTreeSet<_>>().len()
            };
            self.confirmed_until(client, epoch).is_some_and(|until| now.since(until) < MAX_IDLE)
                && count(&|executed, _| executed.next() >= valid_from) >= self.weak_quorum(epoch)
                && count(&|_, bound| bound < valid_from) >= self.quorum(epoch)
        };
        let recent = earlier_reports.iter().filter(|(ended, _)| now.since(*ended) < MAX_IDLE);
        let follows = (recent.map(|(_, reports)| reports).chain([reports]))
            .any(|reports| reports.iter().any(|report| follows_from(reports, report.0)));
        if !follows {
            let problem = format!("{client:?} chose {valid_from:?} after {reports:?}");
            self.fail_client(problem);
        }
    }
}
