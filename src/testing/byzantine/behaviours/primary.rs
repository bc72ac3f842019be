//! False proposals of a primary.

use super::numbers::false_number;
use super::{Behaviour, ByzantineReplica, Delayed, Outbound};
use crate::ClientRequest;
use quorate_core::random::Random;
use quorate_core::types::{
    ClientId, Digest, Instant, ReplicaId, RequestNumber, Seq, SessionId, Span, Timestamp, View,
};
use quorate_core::wire::Blob;
use quorate_message::{
    Batch, BatchItem, Commit, PeerMessage, PrePrepare, Prepare, Request, Signed,
};
use std::collections::BTreeMap;

/// The body and batch of a proposal of its own.
fn own<'a>(
    sender: &ByzantineReplica,
    message: &'a PeerMessage,
) -> Option<(&'a PrePrepare, &'a Batch)> {
    match message {
        PeerMessage::Propose(proposal, Some(batch)) if sender.is_me(proposal.body.by) => {
            Some((&proposal.body, batch))
        }
        _ => None,
    }
}

/// Proposes another batch for the same view and number.
fn propose(sender: &ByzantineReplica, body: &PrePrepare, batch: Batch) -> PeerMessage {
    let body = PrePrepare { digest: batch.digest(), ..*body };
    PeerMessage::Propose(sender.sign(body), Some(batch))
}

/// The same requests in another order, or with a later time.
fn other_batch(batch: &Batch) -> Batch {
    let mut items = batch.items().to_vec();
    let is_reordered = items.len() > 1 && batch.digest().0[0].is_multiple_of(2);
    let later = if is_reordered { 0 } else { 1 };
    if is_reordered {
        items.reverse();
    }
    Batch::new(Timestamp(batch.time().0.saturating_add(later)), items)
}

pub(super) fn equivocate(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    match own(sender, &message) {
        Some((body, batch)) if !sender.is_in_first_half(to) => {
            vec![propose(sender, body, other_batch(batch))]
        }
        _ => vec![message],
    }
}

/// The same recipient may get different proposals.
pub(super) fn alternate(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let is_other = sender.random.in_thousand(400);
    match own(sender, &message) {
        Some((body, batch)) if is_other => vec![propose(sender, body, other_batch(batch))],
        _ => vec![message],
    }
}

/// Sends each half its own proposal, with votes of all byzantine replicas for it.
pub(super) fn equivocate_together(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    let (body, proposal) = match (own(sender, &message), &message) {
        (Some((body, batch)), _) if !sender.is_in_first_half(to) => {
            let other = other_batch(batch);
            let body = PrePrepare { digest: other.digest(), ..*body };
            (body, propose(sender, &body, other))
        }
        (Some((body, _)), _) => (*body, message.clone()),
        // The votes of its own code would reveal the other proposal.
        (None, PeerMessage::Prepare(_) | PeerMessage::Commit(_))
            if !sender.is_in_first_half(to) =>
        {
            return vec![];
        }
        (None, _) => return vec![message],
    };
    let mut all = vec![proposal];
    for member in sender.colluders() {
        all.extend(votes_of(sender, member, &body));
    }
    all
}

fn votes_of(sender: &ByzantineReplica, member: ReplicaId, body: &PrePrepare) -> Vec<PeerMessage> {
    let PrePrepare { view, seq, digest, by } = *body;
    let prepare = (member != by)
        .then(|| sender.sign_as(member, Prepare { view, seq, digest, by: member }))
        .flatten();
    let commit = sender.sign_as(member, Commit { view, seq, digest, by: member });
    prepare.map(PeerMessage::Prepare).into_iter().chain(commit.map(PeerMessage::Commit)).collect()
}

/// Also sends a prepare of its own, which must not count beside the proposal.
pub(super) fn support_itself(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let Some((body, _)) = own(sender, &message) else { return vec![message] };
    let PrePrepare { view, seq, digest, by } = *body;
    let prepare = PeerMessage::Prepare(sender.sign(Prepare { view, seq, digest, by }));
    let commit = PeerMessage::Commit(sender.sign(Commit { view, seq, digest, by }));
    vec![prepare.clone(), message, prepare, commit.clone(), commit]
}

pub(super) fn wrong_digest(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Propose(proposal, batch) if sender.is_me(proposal.body.by) => {
            let digest = Digest::of(&proposal.body.digest.0);
            vec![PeerMessage::Propose(sender.sign(PrePrepare { digest, ..proposal.body }), batch)]
        }
        other => vec![other],
    }
}

/// The same batch, but with a forged first request.
fn forged(batch: &Batch) -> Option<Batch> {
    let mut items = batch.items().to_vec();
    match items.first_mut()? {
        BatchItem::Request(request) => {
            request.body.operations = vec![Blob::from("a forgery")].into()
        }
        BatchItem::NextKey(_) | BatchItem::TimerReport(_) => return None,
    }
    Some(Batch::new(batch.time(), items))
}

pub(super) fn forged_request(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let Some((body, batch)) = own(sender, &message) else { return vec![message] };
    forged(batch).map_or_else(|| vec![message.clone()], |batch| vec![propose(sender, body, batch)])
}

/// Signs the first request itself, in the name of its client.
pub(super) fn usurped_request(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let Some((body, batch)) = own(sender, &message) else { return vec![message] };
    let mut items = batch.items().to_vec();
    let Some(BatchItem::Request(request)) = items.first_mut() else { return vec![message] };
    let key = sender.signer.key();
    let usurped = Request { key, ..request.body.clone() };
    *request = Signed::sign(usurped, &sender.epoch.cluster(), sender.signer.as_ref());
    let batch = Batch::new(batch.time(), items);
    vec![propose(sender, body, batch)]
}

/// Proposes a forged request with votes of all byzantine replicas, as if they had checked it. Some
/// recipients also get the true proposal, before or after.
pub(super) fn forge_together(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    let Some((body, batch)) = own(sender, &message) else { return vec![message] };
    let Some(forged) = forged(batch) else { return vec![message] };
    let proposal = PrePrepare { digest: forged.digest(), ..*body };
    let votes =
        sender.colluders().into_iter().flat_map(|member| votes_of(sender, member, &proposal));
    let mut all: Vec<PeerMessage> = votes.collect();
    all.insert(0, propose(sender, body, forged));
    match sender.random.below(4) {
        _ if sender.is_in_first_half(to) => {}
        0 => all.push(message),
        1 => all.insert(0, message),
        _ => {}
    }
    all
}

/// Every second batch contains its items twice. The others repeat the items of the previous batch.
#[derive(Default)]
pub(super) struct Doubler {
    before: Vec<BatchItem>,
    last: Option<(View, Seq, Batch)>,
}

impl Behaviour for Doubler {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        let Some((body, batch)) = own(sender, &message) else { return vec![message] };
        let place = (body.view, body.seq);
        let doubled = match &self.last {
            Some((view, seq, batch)) if (*view, *seq) == place => batch.clone(),
            _ => {
                let own_items = batch.items().to_vec();
                let more = if body.seq.0.is_multiple_of(2) { &own_items } else { &self.before };
                let items = own_items.iter().chain(more).cloned().collect();
                let doubled = Batch::new(batch.time(), items);
                self.before = own_items;
                self.last = Some((place.0, place.1, doubled.clone()));
                doubled
            }
        };
        vec![propose(sender, body, doubled)]
    }
}

/// Returns the random numbers for a lie about a batch. If the recipients got different lies, they
/// would decide nothing.
fn same_for_all_recipients(Digest(digest): Digest) -> Random {
    Random::new(u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes")))
}

pub(super) fn jump(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Propose(proposal, batch) if sender.is_me(proposal.body.by) => {
            let PrePrepare { seq, digest, .. } = proposal.body;
            let mut random = same_for_all_recipients(digest);
            let seq = match random.below(4) {
                0 => Seq(false_number(&mut random, seq.0)),
                _ => seq.plus(random.between(1, 12)),
            };
            vec![PeerMessage::Propose(sender.sign(PrePrepare { seq, ..proposal.body }), batch)]
        }
        other => vec![other],
    }
}

pub(super) fn withhold(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    match &message {
        PeerMessage::Propose(..) | PeerMessage::Batch(_) | PeerMessage::Decided(..)
            if to != sender.only_recipient() =>
        {
            vec![]
        }
        _ => vec![message],
    }
}

/// In the simulator, which shows a behaviour no requests, the victim is client 0.
#[derive(Default)]
pub(super) struct Censor {
    victim: Option<ClientId>,
}

impl Behaviour for Censor {
    fn on_request(
        &mut self,
        _: &mut ByzantineReplica,
        request: ClientRequest,
    ) -> Vec<ClientRequest> {
        if request.is_of_application {
            self.victim.get_or_insert(request.body().client);
        }
        vec![request]
    }

    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        let Some((body, batch)) = own(sender, &message) else { return vec![message] };
        let victim = self.victim.unwrap_or(ClientId(0));
        let is_censored = |item: &&BatchItem| match item {
            BatchItem::Request(request) => request.body.client == victim,
            BatchItem::NextKey(_) | BatchItem::TimerReport(_) => false,
        };
        let kept = batch.items().iter().filter(|item| !is_censored(item)).cloned().collect();
        vec![propose(sender, body, Batch::new(batch.time(), kept))]
    }
}

pub(super) fn lie_about_time(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let Some((body, batch)) = own(sender, &message) else { return vec![message] };
    let mut random = same_for_all_recipients(batch.digest());
    let Timestamp(truth) = batch.time();
    let time = if random.in_thousand(200) {
        false_number(&mut random, truth)
    } else {
        let errors = [1, 10, 7_200].map(Span::seconds);
        let Span(error) = *random.pick(&errors).expect("there are three");
        random.between(truth.saturating_sub(error), truth.saturating_add(error))
    };
    vec![propose(sender, body, Batch::new(Timestamp(time), batch.items().to_vec()))]
}

/// Proposes in its own name in views of other primaries, and in the primary's name.
pub(super) fn propose_as_wrong_primary(
    Outbound { sender, message, .. }: Outbound,
) -> Vec<PeerMessage> {
    let PeerMessage::Prepare(vote) = &message else { return vec![message] };
    let Prepare { view, seq, digest, by } = vote.body;
    let batch = sender.sent.iter().find_map(|message| match message {
        PeerMessage::Propose(_, Some(batch)) | PeerMessage::Batch(batch) => Some(batch.clone()),
        _ => None,
    });
    let batch = batch.unwrap_or_else(|| Batch::new(Timestamp(0), vec![]));
    let ahead = View(view.0 + sender.random.below(sender.committee().size() as u64));
    let own = PrePrepare { view: ahead, seq, digest: batch.digest(), by };
    let theirs = Signed {
        body: PrePrepare { view, seq, digest, by: sender.committee().primary(view) },
        signature: vote.signature,
    };
    // A number of the current view that the primary has not used yet.
    let free = PrePrepare { view, seq: seq.plus(1 + sender.random.below(4)), ..own };
    vec![
        PeerMessage::Propose(sender.sign(own), Some(batch.clone())),
        PeerMessage::Propose(sender.sign(free), Some(batch.clone())),
        PeerMessage::Propose(theirs, Some(batch)),
        message,
    ]
}

/// With each proposal, also proposes an empty batch further ahead in the window. Others may prepare
/// it, and the next view may leave it out.
pub(super) fn reserve_the_end(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let Some((body, batch)) = own(sender, &message) else { return vec![message] };
    // All recipients get the same number, or they would decide nothing.
    let ahead = 1 + u64::from(body.digest.0[0] % 8);
    let empty = Batch::new(batch.time(), vec![]);
    let body = PrePrepare { seq: body.seq.plus(ahead), digest: empty.digest(), ..*body };
    let ahead = PeerMessage::Propose(sender.sign(body), Some(empty));
    vec![message, ahead]
}

/// Proposes the first version of each request, however often its client signs it again.
#[derive(Default)]
pub(super) struct StaleProposer(BTreeMap<(ClientId, SessionId, RequestNumber), BatchItem>);

impl Behaviour for StaleProposer {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        let Some((body, batch)) = own(sender, &message) else { return vec![message] };
        let first = |item: &BatchItem| {
            let BatchItem::Request(Signed { body, .. }) = item else { return item.clone() };
            self.0
                .entry((body.client, body.session, body.first))
                .or_insert_with(|| item.clone())
                .clone()
        };
        let items = batch.items().iter().map(first).collect();
        vec![propose(sender, body, Batch::new(batch.time(), items))]
    }
}

/// Replays the requests of earlier batches: forwards them as a backup, and proposes them as the
/// primary.
#[derive(Default)]
pub(super) struct RequestReplayer {
    seen: BTreeMap<Digest, Signed<Request>>,
    /// The batch that all recipients get in place of the one with this digest.
    proposed: BTreeMap<Digest, Batch>,
}

/// Maximum remembered requests, and maximum remembered batches.
const MAX_REPLAYED: usize = 256;

impl RequestReplayer {
    fn remember(&mut self, message: &PeerMessage) {
        let PeerMessage::Propose(_, Some(batch)) = message else { return };
        if let Some(BatchItem::Request(request)) = batch.items().first()
            && self.seen.len() < MAX_REPLAYED
        {
            self.seen.entry(batch.digest()).or_insert_with(|| request.clone());
        }
    }

    fn pick(&self, sender: &mut ByzantineReplica) -> Option<Signed<Request>> {
        let index = usize::try_from(sender.random.below(self.seen.len().max(1) as u64)).ok()?;
        self.seen.values().nth(index).cloned()
    }

    /// The batch with an old request in front, within the limit of items.
    fn with_old_request(&self, sender: &mut ByzantineReplica, batch: &Batch) -> Batch {
        let Some(old) = self.pick(sender).map(BatchItem::Request) else { return batch.clone() };
        let others = batch.items().iter().filter(|item| item.key() != old.key()).cloned();
        let max_items = usize::try_from(sender.epoch.parameters.batch_items).unwrap_or(usize::MAX);
        Batch::new(batch.time(), [old.clone()].into_iter().chain(others).take(max_items).collect())
    }
}

impl Behaviour for RequestReplayer {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        if matches!(message, PeerMessage::Status(_)) {
            for received in &sender.received {
                self.remember(received);
            }
            return self
                .pick(sender)
                .map(PeerMessage::Relay)
                .into_iter()
                .chain([message])
                .collect();
        }
        let Some((body, batch)) = own(sender, &message) else { return vec![message] };
        if !self.proposed.contains_key(&body.digest) && self.proposed.len() < MAX_REPLAYED {
            let replayed = self.with_old_request(sender, batch);
            self.proposed.insert(body.digest, replayed);
        }
        self.remember(&message);
        vec![propose(sender, body, self.proposed.get(&body.digest).unwrap_or(batch).clone())]
    }
}

/// Delays its proposals, longer each time. After a view change, it starts again with half the
/// delay.
pub(super) struct Slow {
    delay: Span,
    /// The highest view that it asked for.
    left: View,
    delayed: Delayed,
}

impl Default for Slow {
    fn default() -> Slow {
        Slow { delay: Span::milliseconds(120), left: View(0), delayed: Delayed::default() }
    }
}

/// Maximum delay. A longer one would equal a silent primary.
const LONGEST_DELAY: Span = Span::seconds(5);

impl Behaviour for Slow {
    fn on_send(&mut self, Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
        match &message {
            PeerMessage::ViewChange(view_change) if sender.is_me(view_change.body.by) => {
                if view_change.body.view > self.left {
                    self.left = view_change.body.view;
                    self.delay = Span(self.delay.0 / 2 + 10_000);
                }
                vec![message]
            }
            PeerMessage::Propose(proposal, _) if sender.is_me(proposal.body.by) => {
                let due = sender.now.plus(self.delay);
                self.delay = Span(self.delay.0 + self.delay.0 / 32).min(LONGEST_DELAY);
                self.delayed.hold(due, to, message)
            }
            _ => vec![message],
        }
    }

    fn on_time(&mut self, _: &mut ByzantineReplica, now: Instant) -> Vec<(ReplicaId, PeerMessage)> {
        self.delayed.due(now)
    }

    fn next(&self) -> Option<Instant> {
        self.delayed.next()
    }
}

/// The worst primary that the others keep for its whole term.
///
/// It proposes in bursts, each just before the deadline (VC-2).
#[derive(Default)]
pub(super) struct Holding {
    /// The end of the current hold. A burst follows, in which it proposes at once.
    held_until: Option<Instant>,
    delayed: Delayed,
    /// Its latest status, and when to repeat it. With a short timeout, the usual statuses are so rare
    /// that the backups would replace it for its silence (VC-1).
    reminder: Option<(Instant, PeerMessage)>,
}

impl Behaviour for Holding {
    fn on_send(&mut self, Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
        if matches!(message, PeerMessage::Status(_)) {
            self.reminder = Some((next_reminder(sender), message.clone()));
        }
        if own(sender, &message).is_none() {
            return vec![message];
        }
        let deadline = sender.view_change_timeout.times(4);
        let hold = Span(deadline.0 / 10 * 9);
        let burst = Span(deadline.0 / 20);
        self.held_until.take_if(|until| until.plus(burst) < sender.now);
        let due = *self.held_until.get_or_insert(sender.now.plus(hold));
        self.delayed.hold(due, to, message)
    }

    fn on_time(
        &mut self,
        sender: &mut ByzantineReplica,
        now: Instant,
    ) -> Vec<(ReplicaId, PeerMessage)> {
        let mut messages = self.delayed.due(now);
        let is_holding = self.delayed.next().is_some();
        if let Some((due, status)) =
            self.reminder.as_mut().filter(|(due, _)| is_holding && *due <= now)
        {
            *due = next_reminder(sender);
            let others = sender.committee().replicas().filter(|id| !sender.is_me(*id));
            messages.extend(others.map(|to| (to, status.clone())));
        }
        messages
    }

    fn next(&self) -> Option<Instant> {
        let release = self.delayed.next()?;
        Some(self.reminder.as_ref().map_or(release, |(due, _)| release.min(*due)))
    }
}

fn next_reminder(sender: &ByzantineReplica) -> Instant {
    sender.now.plus(Span(sender.view_change_timeout.0 / 2))
}

/// Drops all proposals and new-views. The primary is not silent, so only the deadline ends its view
/// (VC-2).
pub(super) fn stall(Outbound { message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Propose(..) | PeerMessage::NewView(_) => vec![],
        message => vec![message],
    }
}
