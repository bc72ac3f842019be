//! Changes one field of a message, and signs it again.
//!
//! It goes through all fields of each kind of message in turn.

use super::forgery;
use super::numbers::false_numbers;
use super::{Behaviour, ByzantineReplica, Outbound, OutboundReply};
use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Timestamp, View};
use quorate_core::wire::{self, List};
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, Body, CheckpointCertificate, CommitCertificate, Endorsement, Evidence, Fetch, Marker,
    NewView, NextKey, Offer, PeerMessage, PrePrepare, PreparedCertificate, Signed, StartAnswer,
    StatusMessage, TimerReport, ToClient, ViewChange,
};
use std::collections::BTreeMap;

/// Variants of a body with number, digest and voter.
macro_rules! place_variants {
    ($body:expr) => {{
        let body = $body;
        let mut all = Vec::new();
        for seq in false_numbers(body.seq.0) {
            let mut other = body;
            other.seq = Seq(seq);
            all.push(other);
        }
        for digest in [Digest::of(&body.digest.0), NULL] {
            let mut other = body;
            other.digest = digest;
            all.push(other);
        }
        for by in voters(body.by) {
            let mut other = body;
            other.by = by;
            all.push(other);
        }
        all
    }};
}

/// Variants of a body that also has a view.
macro_rules! vote_variants {
    ($body:expr) => {{
        let body = $body;
        let mut all = place_variants!(body);
        for view in false_numbers(body.view.0) {
            let mut other = body;
            other.view = View(view);
            all.push(other);
        }
        all
    }};
}

/// Changed messages, in thousandths of all.
const CHANGED: u64 = 150;

/// Changed messages that are the same for all recipients, in thousandths of the changed ones.
const SAME_FOR_ALL: u64 = 500;

/// Changes some messages. Goes through the variants of each kind in turn.
#[derive(Default)]
pub(super) struct Mutator {
    turns: BTreeMap<u8, usize>,
    /// The latest original message and its change, which all recipients get.
    last_change: Option<(PeerMessage, PeerMessage)>,
}

impl Behaviour for Mutator {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        if let Some((_, other)) =
            self.last_change.as_ref().filter(|(original, _)| *original == message)
        {
            return vec![other.clone()];
        }
        if !sender.random.in_thousand(CHANGED) {
            return vec![message];
        }
        // The encoding begins with the kind of message.
        let kind = wire::encode(&message).first().copied().unwrap_or(0);
        let mut variants = variants(sender, &message);
        if variants.is_empty() {
            return vec![message];
        }
        // A short run does not get through all variants, so not all runs may begin with the first.
        let first_turn = || sender.random.below(variants.len() as u64) as usize;
        let turn = self.turns.entry(kind).or_insert_with(first_turn);
        let index = *turn % variants.len();
        *turn += 1;
        let other = variants.swap_remove(index);
        self.last_change =
            sender.random.in_thousand(SAME_FOR_ALL).then(|| (message, other.clone()));
        vec![other]
    }

    /// Changes one bit of an answer, and signs it again.
    fn on_reply(&mut self, Outbound { sender, message, .. }: OutboundReply) -> Vec<ToClient> {
        let is_changed = sender.random.in_thousand(CHANGED);
        vec![match is_changed.then(|| forgery::flip_bit(sender, &message)).flatten() {
            Some(ToClient::Receipt(epoch, signed)) => {
                ToClient::Receipt(epoch, sender.sign(signed.body).into())
            }
            Some(ToClient::Confirmed(epoch, signed)) => {
                ToClient::Confirmed(epoch, sender.sign(signed.body))
            }
            other => other.unwrap_or(message),
        }]
    }
}

/// All changed variants of a message.
fn variants(sender: &ByzantineReplica, message: &PeerMessage) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Propose(proposal, batch) => {
            let mut all = resigned(sender, proposal_variants(&proposal.body), |signed| {
                PeerMessage::Propose(signed, batch.clone())
            });
            all.push(PeerMessage::Propose(proposal.clone(), None));
            for other in batch.iter().flat_map(batch_variants) {
                let body = PrePrepare { digest: other.digest(), ..proposal.body };
                all.push(PeerMessage::Propose(proposal.clone(), Some(other.clone())));
                all.push(PeerMessage::Propose(sender.sign(body), Some(other)));
            }
            all
        }
        PeerMessage::Prepare(vote) => {
            resigned(sender, vote_variants!(vote.body), PeerMessage::Prepare)
        }
        PeerMessage::Commit(vote) => {
            resigned(sender, vote_variants!(vote.body), PeerMessage::Commit)
        }
        PeerMessage::Checkpoint(vote) => {
            resigned(sender, place_variants!(vote.body), PeerMessage::Checkpoint)
        }
        PeerMessage::ViewChange(view_change) => {
            resigned(sender, view_change_variants(&view_change.body), PeerMessage::ViewChange)
        }
        PeerMessage::NewView(new_view) => {
            resigned(sender, new_view_variants(sender, &new_view.body), PeerMessage::NewView)
        }
        PeerMessage::Stable(certificate) => {
            stable_variants(certificate).into_iter().map(PeerMessage::Stable).collect()
        }
        PeerMessage::Decided(certificate, batch) => {
            let mut all: Vec<_> = commit_variants(certificate)
                .into_iter()
                .map(|certificate| PeerMessage::Decided(certificate, batch.clone()))
                .collect();
            all.push(PeerMessage::Decided(certificate.clone(), None));
            for other in batch.iter().flat_map(batch_variants) {
                all.push(PeerMessage::Decided(certificate.clone(), Some(other)));
            }
            all
        }
        PeerMessage::Status(status) => {
            status_variants(status).into_iter().map(PeerMessage::Status).collect()
        }
        PeerMessage::Fetch(fetch) => {
            fetch_variants(fetch).into_iter().map(PeerMessage::Fetch).collect()
        }
        PeerMessage::Batch(batch) => {
            batch_variants(batch).into_iter().map(PeerMessage::Batch).collect()
        }
        PeerMessage::Part(seq, path, part) => false_numbers(seq.0)
            .into_iter()
            .map(|seq| PeerMessage::Part(Seq(seq), path.clone(), part.clone()))
            .collect(),
        PeerMessage::Complaint(view) => false_numbers(view.0)
            .into_iter()
            .map(|view| PeerMessage::Complaint(View(view)))
            .collect(),
        PeerMessage::Marker(_) => {
            let extreme = |extreme| Marker {
                sent: Instant(extreme),
                status: Instant(extreme),
                proposed: Seq(extreme),
                has_offered: true,
            };
            [0, u64::MAX].map(extreme).map(PeerMessage::Marker).to_vec()
        }
        PeerMessage::Offer(offer) => {
            let flipped = offer.items.iter().map(|(key, is_open)| (*key, !is_open)).collect();
            let other = |items| PeerMessage::Offer(Offer { items: List(items), ..offer.clone() });
            lists(&offer.items).into_iter().chain([flipped]).map(other).collect()
        }
        PeerMessage::NoState(seq) => {
            false_numbers(seq.0).into_iter().map(|seq| PeerMessage::NoState(Seq(seq))).collect()
        }
        PeerMessage::StartQuery(nonce) => false_numbers(nonce.0)
            .into_iter()
            .map(|nonce| PeerMessage::StartQuery(quorate_core::types::Nonce(nonce)))
            .collect(),
        PeerMessage::StartAnswer(answer) => answer_variants(answer)
            .into_iter()
            .map(|answer| PeerMessage::StartAnswer(Box::new(answer)))
            .collect(),
        PeerMessage::Relay(request) => {
            let mut all = Vec::new();
            for first in false_numbers(request.body.first.0) {
                let mut other = request.clone();
                other.body.first.0 = first;
                all.push(PeerMessage::Relay(other));
            }
            for operations in lists(&request.body.operations) {
                let mut other = request.clone();
                other.body.operations = operations.into();
                all.push(PeerMessage::Relay(other));
            }
            all
        }
        PeerMessage::NextKey(next) => {
            resigned(sender, next_key_variants(&next.body), PeerMessage::NextKey)
        }
        PeerMessage::TimerReport(report) => {
            resigned(sender, report_variants(&report.body), PeerMessage::TimerReport)
        }
        PeerMessage::EpochProofs(epoch_proofs) => lists(epoch_proofs)
            .into_iter()
            .map(|epoch_proofs| PeerMessage::EpochProofs(List(epoch_proofs)))
            .collect(),
        PeerMessage::Evidence(evidence) => {
            evidence_variants(evidence).into_iter().map(PeerMessage::Evidence).collect()
        }
    }
}

/// Signs each body, and signs the first one also for another cluster.
fn resigned<T: Body>(
    sender: &ByzantineReplica,
    bodies: Vec<T>,
    wrap: impl Fn(Signed<T>) -> PeerMessage,
) -> Vec<PeerMessage> {
    let stranger = bodies.first().map(|body| sender.sign_for_another_cluster(body.clone()));
    let signed = bodies.into_iter().map(|body| sender.sign(body));
    signed.chain(stranger).map(wrap).collect()
}

fn next_replica(id: ReplicaId) -> ReplicaId {
    ReplicaId(id.0.saturating_add(1))
}

fn voters(by: ReplicaId) -> [ReplicaId; 2] {
    [next_replica(by), ReplicaId(by.0.saturating_sub(1))]
}

/// Variants of a list with an element dropped, duplicated, swapped or replaced.
fn lists<T: Clone>(list: &[T]) -> Vec<Vec<T>> {
    let Some((first, rest)) = list.split_first() else { return vec![] };
    let without_last = list[..list.len() - 1].to_vec();
    let doubled = std::iter::once(first.clone()).chain(list.iter().cloned()).collect();
    let mut all = vec![rest.to_vec(), without_last, doubled];
    if list.len() > 1 {
        let mut swapped = list.to_vec();
        swapped.swap(0, 1);
        all.push(swapped);
        let mut replaced = list.to_vec();
        replaced[0] = list[1].clone();
        all.push(replaced);
    }
    all
}

fn next_key_variants(body: &NextKey) -> Vec<NextKey> {
    vec![
        NextKey { disk_was_lost: !body.disk_was_lost, ..*body },
        NextKey { replaces: body.key, ..*body },
        NextKey { key: body.replaces, ..*body },
        NextKey { replica: next_replica(body.replica), ..*body },
    ]
}

fn report_variants(body: &TimerReport) -> Vec<TimerReport> {
    let mut all = lists(&body.ended);
    if let Some((timer, started)) = body.ended.first() {
        all.extend(false_numbers(started.0).into_iter().map(|lie| vec![(*timer, Seq(lie))]));
    }
    all.into_iter().map(|ended| TimerReport { ended: List(ended), ..body.clone() }).collect()
}

fn proposal_variants(body: &PrePrepare) -> Vec<PrePrepare> {
    vote_variants!(*body)
}

fn batch_variants(batch: &Batch) -> Vec<Batch> {
    let at_other_times = false_numbers(batch.time().0)
        .into_iter()
        .map(|time| Batch::new(Timestamp(time), batch.items().to_vec()));
    let of_other_items =
        lists(batch.items()).into_iter().map(|items| Batch::new(batch.time(), items));
    at_other_times.chain(of_other_items).collect()
}

fn prepared_variants(certificate: &PreparedCertificate) -> Vec<PreparedCertificate> {
    let by_members = member_variants(certificate.prepares())
        .into_iter()
        .map(|members| forgery::prepared(certificate.proposal().clone(), members));
    let by_proposal = proposal_variants(&certificate.proposal().body).into_iter().map(|body| {
        let signature = certificate.proposal().signature;
        forgery::prepared(Signed { body, signature }, certificate.prepares().to_vec())
    });
    by_members.chain(by_proposal).collect()
}

fn member_variants(members: &[Endorsement]) -> Vec<Vec<Endorsement>> {
    let mut all = lists(members);
    for by in members.first().into_iter().flat_map(|first| voters(first.by)) {
        let mut other = members.to_vec();
        other[0].by = by;
        all.push(other);
    }
    all
}

fn commit_variants(certificate: &CommitCertificate) -> Vec<CommitCertificate> {
    let place = (certificate.view(), certificate.seq(), certificate.digest());
    let mut all: Vec<_> = member_variants(certificate.endorsements())
        .into_iter()
        .map(|members| forgery::commit(place, members))
        .collect();
    for seq in false_numbers(certificate.seq().0) {
        all.push(forgery::commit(
            (place.0, Seq(seq), place.2),
            certificate.endorsements().to_vec(),
        ));
    }
    for view in false_numbers(certificate.view().0) {
        all.push(forgery::commit(
            (View(view), place.1, place.2),
            certificate.endorsements().to_vec(),
        ));
    }
    all.push(forgery::commit((place.0, place.1, NULL), certificate.endorsements().to_vec()));
    all
}

fn stable_variants(certificate: &CheckpointCertificate) -> Vec<CheckpointCertificate> {
    let mut all: Vec<_> = member_variants(certificate.endorsements())
        .into_iter()
        .map(|members| forgery::checkpoint((certificate.seq(), certificate.digest()), members))
        .collect();
    for seq in false_numbers(certificate.seq().0) {
        all.push(forgery::checkpoint(
            (Seq(seq), certificate.digest()),
            certificate.endorsements().to_vec(),
        ));
    }
    all.push(forgery::checkpoint((certificate.seq(), NULL), certificate.endorsements().to_vec()));
    all
}

fn view_change_variants(body: &ViewChange) -> Vec<ViewChange> {
    let mut all: Vec<_> = false_numbers(body.view.0)
        .into_iter()
        .map(|view| ViewChange { view: View(view), ..body.clone() })
        .collect();
    all.extend(voters(body.by).map(|by| ViewChange { by, ..body.clone() }));
    all.push(ViewChange { stable: None, ..body.clone() });
    for stable in body.stable.iter().flat_map(stable_variants) {
        all.push(ViewChange { stable: Some(stable), ..body.clone() });
    }
    for prepared in lists(&body.prepared) {
        all.push(ViewChange { prepared: List(prepared), ..body.clone() });
    }
    for other in body.prepared.first().into_iter().flat_map(prepared_variants) {
        let mut prepared = body.prepared.clone();
        prepared.0[0] = other;
        all.push(ViewChange { prepared, ..body.clone() });
    }
    all
}

fn new_view_variants(sender: &ByzantineReplica, body: &NewView) -> Vec<NewView> {
    let mut all: Vec<_> = false_numbers(body.view.0)
        .into_iter()
        .map(|view| NewView { view: View(view), ..body.clone() })
        .collect();
    all.extend(voters(body.by).map(|by| NewView { by, ..body.clone() }));
    for view_changes in lists(&body.view_changes) {
        all.push(NewView { view_changes: List(view_changes), ..body.clone() });
    }
    for proposals in lists(&body.pre_prepares) {
        all.push(NewView { pre_prepares: List(proposals), ..body.clone() });
    }
    if let Some(first) = body.pre_prepares.first() {
        for other in proposal_variants(&first.body) {
            let mut pre_prepares = body.pre_prepares.clone();
            pre_prepares.0[0] = sender.sign(other);
            all.push(NewView { pre_prepares, ..body.clone() });
        }
    }
    // Another replica's view-change, changed under its old signature.
    if let Some(first) = body.view_changes.first() {
        for other in view_change_variants(&first.body) {
            let mut view_changes = body.view_changes.clone();
            view_changes.0[0] = Signed { body: other, signature: first.signature };
            all.push(NewView { view_changes, ..body.clone() });
        }
    }
    all
}

fn status_variants(status: &StatusMessage) -> Vec<StatusMessage> {
    let mut all = Vec::new();
    for seq in false_numbers(status.executed.0).into_iter().chain([status.executed.0 + 1_000]) {
        all.push(StatusMessage { executed: Seq(seq), ..status.clone() });
    }
    for seq in false_numbers(status.stable.0) {
        all.push(StatusMessage { stable: Seq(seq), ..status.clone() });
    }
    for view in false_numbers(status.view.0) {
        all.push(StatusMessage { view: View(view), ..status.clone() });
    }
    all.push(StatusMessage { active: !status.active, ..status.clone() });
    all.push(StatusMessage { votes: !status.votes, ..status.clone() });
    all.push(StatusMessage { has_much_to_save: !status.has_much_to_save, ..status.clone() });
    all.push(StatusMessage { declines: !status.declines, ..status.clone() });
    for sent in [0, u64::MAX].map(Instant) {
        let markers = status.markers.iter().map(|(of, _)| (*of, sent)).collect();
        all.push(StatusMessage { sent, markers, ..status.clone() });
    }
    for slots in lists(&status.slots) {
        all.push(StatusMessage { slots: List(slots), ..status.clone() });
    }
    for view_changes in lists(&status.view_changes) {
        all.push(StatusMessage { view_changes: List(view_changes), ..status.clone() });
    }
    all
}

fn fetch_variants(fetch: &Fetch) -> Vec<Fetch> {
    let seqs = |seq: Seq| false_numbers(seq.0).into_iter().map(Seq);
    match fetch {
        Fetch::Batch(digest) => vec![Fetch::Batch(Digest::of(&digest.0)), Fetch::Batch(NULL)],
        Fetch::Offered(_, keys) => lists(keys)
            .into_iter()
            .map(|keys| Fetch::Offered(Instant(u64::MAX), List(keys)))
            .collect(),
        Fetch::Decided(seq) => seqs(*seq).map(Fetch::Decided).collect(),
        Fetch::Stable(seq) => seqs(*seq).map(Fetch::Stable).collect(),
        Fetch::NewView(view) => {
            false_numbers(view.0).into_iter().map(|view| Fetch::NewView(View(view))).collect()
        }
        Fetch::Proposal(view, seq) => {
            let views =
                false_numbers(view.0).into_iter().map(|view| Fetch::Proposal(View(view), *seq));
            views.chain(seqs(*seq).map(|seq| Fetch::Proposal(*view, seq))).collect()
        }
        Fetch::Part(seq, path, since, bytes) => {
            let part = |seq, since, bytes| Fetch::Part(seq, path.clone(), since, bytes);
            let mut all = Vec::from_iter(seqs(*seq).map(|seq| part(seq, *since, *bytes)));
            all.extend([0, u32::MAX].map(|bytes| part(*seq, *since, bytes)));
            all.extend(
                [None, Some(Seq(0)), Some(Seq(u64::MAX))].map(|since| part(*seq, since, *bytes)),
            );
            all
        }
    }
}

fn answer_variants(answer: &StartAnswer) -> Vec<StartAnswer> {
    let mut all = Vec::new();
    for nonce in false_numbers(answer.nonce.0) {
        all.push(StartAnswer { nonce: quorate_core::types::Nonce(nonce), ..answer.clone() });
    }
    for view in false_numbers(answer.view.0) {
        all.push(StartAnswer { view: View(view), ..answer.clone() });
    }
    all.push(StartAnswer { highest: None, ..answer.clone() });
    all.push(StartAnswer { stable: None, ..answer.clone() });
    for highest in answer.highest.iter().flat_map(prepared_variants) {
        all.push(StartAnswer { highest: Some(highest), ..answer.clone() });
    }
    for stable in answer.stable.iter().flat_map(stable_variants) {
        all.push(StartAnswer { stable: Some(stable), ..answer.clone() });
    }
    for held in lists(&answer.held) {
        all.push(StartAnswer { held: List(held), ..answer.clone() });
    }
    all
}

/// Evidence with swapped messages, and with the same message twice.
fn evidence_variants(evidence: &Evidence) -> Vec<Evidence> {
    macro_rules! turn {
        ($kind:ident, $first:expr, $second:expr) => {
            vec![
                Evidence::$kind($second.clone(), $first.clone()),
                Evidence::$kind($first.clone(), $first.clone()),
            ]
        };
    }
    match evidence {
        Evidence::PrePrepare(first, second) => turn!(PrePrepare, first, second),
        Evidence::Prepare(first, second) => turn!(Prepare, first, second),
        Evidence::Commit(first, second) => turn!(Commit, first, second),
        Evidence::Checkpoint(first, second) => turn!(Checkpoint, first, second),
        Evidence::ViewChange(first, second) => turn!(ViewChange, first, second),
        Evidence::NewView(first, second) => turn!(NewView, first, second),
    }
}
