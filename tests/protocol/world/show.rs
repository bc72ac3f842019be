//! Formats messages and notices for the results of scenarios.
//!
//! The text is the same on each run and has no digests: batches are named by their contents.

use crate::World;
use quorate_core::types::{Digest, Epoch, Seq, View};
use quorate_core::wire::Blob;
use quorate_kv::{Action, KvOperation, KvOutcome, KvResult, Put};
use quorate_message::batch::{ItemKey, NULL};
use quorate_message::{
    Batch, BatchItem, Evidence, Fetch, PeerMessage, PreparedCertificate, ReplyOutcome, ToClient,
};
use quorate_replica::{Notice, Participation, Record, Replica};

/// The name of the kind of a message.
pub fn kind(message: &PeerMessage) -> &'static str {
    match message {
        PeerMessage::Relay(_) => "relay",
        PeerMessage::NextKey(_) => "next-key",
        PeerMessage::TimerReport(_) => "timer-report",
        PeerMessage::Propose(..) => "pre-prepare",
        PeerMessage::Prepare(_) => "prepare",
        PeerMessage::Commit(_) => "commit",
        PeerMessage::Checkpoint(_) => "checkpoint",
        PeerMessage::Complaint(_) => "complaint",
        PeerMessage::ViewChange(_) => "view-change",
        PeerMessage::NewView(_) => "new-view",
        PeerMessage::Stable(_) => "stable",
        PeerMessage::Status(_) => "status",
        PeerMessage::Marker(_) => "marker",
        PeerMessage::Offer(_) => "offer",
        PeerMessage::Fetch(_) => "fetch",
        PeerMessage::Batch(_) => "batch",
        PeerMessage::Decided(..) => "decided",
        PeerMessage::Part(..) => "part",
        PeerMessage::NoState(_) => "no-state",
        PeerMessage::StartQuery(_) => "start-query",
        PeerMessage::StartAnswer(_) => "start-answer",
        PeerMessage::Evidence(_) => "evidence",
        PeerMessage::EpochProofs(_) => "links",
    }
}

/// The sequence number that a message concerns.
pub fn seq(message: &PeerMessage) -> Option<Seq> {
    match message {
        PeerMessage::Propose(signed, _) => Some(signed.body.seq),
        PeerMessage::Prepare(signed) => Some(signed.body.seq),
        PeerMessage::Commit(signed) => Some(signed.body.seq),
        PeerMessage::Checkpoint(signed) => Some(signed.body.seq),
        PeerMessage::Stable(certificate) => Some(certificate.seq()),
        PeerMessage::Decided(certificate, _) => Some(certificate.seq()),
        PeerMessage::Part(seq, ..) | PeerMessage::NoState(seq) => Some(*seq),
        PeerMessage::Relay(_)
        | PeerMessage::NextKey(_)
        | PeerMessage::TimerReport(_)
        | PeerMessage::ViewChange(_)
        | PeerMessage::NewView(_)
        | PeerMessage::Status(_)
        | PeerMessage::Fetch(_)
        | PeerMessage::Batch(_)
        | PeerMessage::StartQuery(_)
        | PeerMessage::StartAnswer(_)
        | PeerMessage::Evidence(_)
        | PeerMessage::Complaint(_)
        | PeerMessage::Marker(_)
        | PeerMessage::Offer(_)
        | PeerMessage::EpochProofs(_) => None,
    }
}

/// A short text, or its length.
pub fn text(blob: &Blob) -> String {
    match blob.len() {
        0..=24 => String::from_utf8_lossy(blob).into_owned(),
        bytes => format!("({bytes} bytes)"),
    }
}

fn operation(bytes: &Blob) -> String {
    match KvOperation::from_bytes(bytes) {
        Ok(KvOperation::Do(Action::Put(Put { key, value, .. }))) => {
            format!("put {} {}", text(&key), text(&value.unwrap_or_default()))
        }
        Ok(KvOperation::Do(Action::Range(range))) => format!("get {}", text(&range.keys.from)),
        Ok(KvOperation::Do(Action::Delete(delete))) => {
            format!("delete {}", text(&delete.keys.from))
        }
        Ok(_) => "something".to_string(),
        Err(_) => "nonsense".to_string(),
    }
}

fn item(item: &BatchItem) -> String {
    match item {
        BatchItem::Request(request) => {
            let body = &request.body;
            let operations: Vec<String> = body.operations.iter().map(operation).collect();
            format!("{:?}{:?} {}", body.client, body.first, operations.join(" + "))
        }
        BatchItem::NextKey(next) if next.body.disk_was_lost => {
            format!("{:?} lost its disk", next.body.replica)
        }
        BatchItem::NextKey(next) => format!("next key of {:?}", next.body.replica),
        BatchItem::TimerReport(report) => format!("timers of {:?}", report.body.replica),
    }
}

/// The items of a batch; for a large one, only their authors and numbers.
pub fn batch(batch: &Batch) -> String {
    let items = batch.items();
    match items.len() {
        0 => "empty".to_string(),
        1..=3 => items.iter().map(item).collect::<Vec<_>>().join(", "),
        count => {
            let owner = |item: &BatchItem| match item.key() {
                ItemKey::Request(key) => format!("{:?}{:?}", key.client, key.first),
                ItemKey::NextKey(replica, _) | ItemKey::TimerReport(replica, _) => {
                    format!("{replica:?}")
                }
            };
            let first: Vec<String> = items.iter().take(8).map(owner).collect();
            let rest = if count > 8 { format!(" and {} more", count - 8) } else { String::new() };
            format!("{}{rest}", first.join(" "))
        }
    }
}

/// A result of the key-value service.
pub fn result(bytes: &Blob) -> String {
    match KvResult::from_bytes(bytes) {
        Ok(KvResult::Done { outcome: KvOutcome::Put { .. }, revision }) => {
            format!("put at revision {revision}")
        }
        Ok(KvResult::Done { outcome: KvOutcome::Range { items, .. }, .. }) => match items.first() {
            None => "nothing".to_string(),
            Some(item) => format!("{} of revision {}", text(&item.value), item.modified),
        },
        Ok(other) => format!("{other:?}"),
        Err(_) => "unreadable".to_string(),
    }
}

pub fn to_client(message: &ToClient) -> String {
    match message {
        ToClient::Reply(reply) => match &reply.outcome {
            ReplyOutcome::Executed(bytes) => format!("{} at {}", result(bytes), reply.seq),
            ReplyOutcome::Refused(refusal) => format!("refused, {refusal} (at {})", reply.seq),
        },
        ToClient::Tentative(reply, _) => {
            format!("tentatively {}", to_client(&ToClient::Reply(reply.clone())))
        }
        ToClient::Refused(_, _, refusal) => format!("refused, {refusal}"),
        ToClient::ReadAnswer { result: bytes, changed, .. } => {
            format!("{}, changed at {changed}", result(bytes))
        }
        ToClient::Ledger(_, response) => format!("{response:?}"),
        ToClient::Page(page) => format!("{} events through {}", page.events.len(), page.through),
        ToClient::NotReady(_) => "not ready".to_string(),
        ToClient::Marker(_, waiting) => format!("marker, {} waiting", waiting.len()),
        ToClient::Session { executed, bound, .. } => {
            format!("executed {executed}, bound {bound}")
        }
        ToClient::EpochProofs(epoch_proofs) => format!("{} links", epoch_proofs.len()),
        ToClient::Confirmed(epoch, _) => format!("confirms {epoch:?}"),
        ToClient::Receipt(_, receipt) => {
            format!("a receipt for {} at {}", receipt.body.number, receipt.body.seq)
        }
    }
}

/// The kind of evidence.
pub fn evidence(evidence: &Evidence) -> &'static str {
    match evidence {
        Evidence::PrePrepare(..) => "two pre-prepares",
        Evidence::Prepare(..) => "two prepares",
        Evidence::Commit(..) => "two commits",
        Evidence::Checkpoint(..) => "two checkpoints",
        Evidence::ViewChange(..) => "two view-changes",
        Evidence::NewView(..) => "two new-views",
    }
}

pub fn state(replica: &Replica) -> String {
    let participation = match replica.participation() {
        Participation::Starting { .. } => "starting",
        Participation::AwaitingNextEpoch => "awaiting the next epoch",
        Participation::Voting => "voting",
        Participation::Halted => "halted",
    };
    let mut line = format!(
        "view {}{}, executed {}, stable {}, {participation}",
        replica.view(),
        if replica.is_active() { "" } else { " requested" },
        replica.executed(),
        replica.stable(),
    );
    if replica.epoch().number() > Epoch::FIRST {
        line = format!("epoch {}, {line}", replica.epoch().number());
    }
    if replica.is_in_transfer() {
        line += ", in transfer";
    }
    if replica.is_diverged() {
        line += ", diverged";
    }
    line
}

/// The numbers of items in a replica's memory, without zeros.
pub fn memory(held: &quorate_replica::MemoryUsage) -> String {
    let counts = [
        ("slots", held.slots),
        ("prepared", held.prepared),
        ("decided", held.decided),
        ("batches", held.batches),
        ("votes", held.signed_votes),
        ("view-changes", held.view_changes),
        ("requests", held.waiting),
        ("missing", held.wanted),
        ("checkpoints", held.checkpoints),
        ("evidence", held.evidence),
        ("queries", held.queries),
    ];
    let counts = counts.iter().filter(|(_, count)| *count > 0);
    counts.map(|(name, count)| format!("{name} {count}")).collect::<Vec<_>>().join(", ")
}

/// A notice as text. `None` if it is reported elsewhere or not at all.
pub fn notice(notice: &Notice) -> Option<String> {
    Some(match notice {
        Notice::Rejected(..) | Notice::Decided(..) | Notice::Executed(..) => return None,
        Notice::Worked(..)
        | Notice::Skipped(..)
        | Notice::TimeSetBack(_)
        | Notice::StartAnswers(..) => {
            return None;
        }
        Notice::Stable(seq, _) => format!("stable at {seq}"),
        Notice::Complains { wanted, why, .. } => format!("wants view {wanted}: {why:?}"),
        Notice::AsksForView { asked, .. } => format!("asks for view {asked}"),
        Notice::Entered(view) => format!("enters view {view}"),
        Notice::Evidence(found) => {
            format!("has evidence against {:?}: {}", found.accused(), evidence(found))
        }
        Notice::WrongValue(_) => "detects a wrong value".to_owned(),
        Notice::Diverged { seq, .. } => format!("detects a wrong state at {seq}"),
        Notice::TransferBegan(seq) => format!("fetches the state at {seq}"),
        Notice::TransferOvertaken(seq) => format!("no longer needs the state at {seq}"),
        Notice::TransferDone(seq) => format!("has fetched the state at {seq}"),
        Notice::Changed(record) => format!("executes change {}", record.applied.number),
        Notice::MissedChanges(count) => format!("missed {count} changes"),
        Notice::MayVote => "may vote".to_string(),
        Notice::RolledBack => "detects that its disk lost data".to_string(),
        Notice::BeganEpoch(epoch, seq) => format!("begins epoch {epoch} after {seq}"),
        Notice::AwaitsNextEpoch => "awaits the next epoch".to_string(),
    })
}

/// Numbers, with consecutive ones as ranges.
pub fn runs(numbers: &[u64]) -> String {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == *number => *last = *number,
            _ => runs.push((*number, *number)),
        }
    }
    let show = |(first, last): &(u64, u64)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    runs.iter().map(show).collect::<Vec<_>>().join(" ")
}

impl World {
    /// The batch with this digest.
    pub fn name(&self, digest: Digest) -> String {
        match self.batches.get(&digest) {
            _ if digest == NULL => "[null]".to_string(),
            Some(known) => format!("[{}]", batch(known)),
            None => "[unknown]".to_string(),
        }
    }

    fn vote(&self, kind: &str, view: View, seq: Seq, digest: Digest) -> String {
        format!("{kind} {seq} of view {view} {}", self.name(digest))
    }

    fn certificate(&self, certificate: &PreparedCertificate) -> String {
        format!("{} of view {}", certificate.seq(), certificate.view())
    }

    pub fn message(&self, message: &PeerMessage) -> String {
        let kind = kind(message);
        match message {
            PeerMessage::Relay(request) => {
                format!("relay [{}]", item(&BatchItem::Request(request.clone())))
            }
            PeerMessage::Propose(signed, _) => {
                self.vote(kind, signed.body.view, signed.body.seq, signed.body.digest)
            }
            PeerMessage::Prepare(signed) => {
                self.vote(kind, signed.body.view, signed.body.seq, signed.body.digest)
            }
            PeerMessage::Commit(signed) => {
                self.vote(kind, signed.body.view, signed.body.seq, signed.body.digest)
            }
            PeerMessage::Batch(batch) => format!("batch {}", self.name(batch.digest())),
            PeerMessage::Decided(proof, _) => {
                self.vote(kind, proof.view(), proof.seq(), proof.digest())
            }
            PeerMessage::ViewChange(signed) => self.describe_view_change(&signed.body),
            PeerMessage::NewView(signed) => {
                let body = &signed.body;
                let from: Vec<String> = body
                    .view_changes
                    .iter()
                    .map(|signed| format!("{:?}", signed.body.by))
                    .collect();
                let chosen: Vec<String> = body
                    .pre_prepares
                    .iter()
                    .map(|signed| format!("{} {}", signed.body.seq, self.name(signed.body.digest)))
                    .collect();
                let chosen =
                    if chosen.is_empty() { "nothing".to_string() } else { chosen.join(", ") };
                format!("new-view {} by {} with {chosen}", body.view, from.join(" "))
            }
            PeerMessage::Fetch(Fetch::Batch(digest)) => {
                format!("fetch batch {}", self.name(*digest))
            }
            PeerMessage::Fetch(Fetch::Proposal(view, seq)) => {
                format!("fetch proposal {seq} of view {view}")
            }
            PeerMessage::Fetch(Fetch::Decided(seq)) => format!("fetch decided from {seq}"),
            PeerMessage::Fetch(Fetch::NewView(view)) => format!("fetch new-view {view}"),
            PeerMessage::Fetch(Fetch::Part(seq, ..)) => format!("fetch part of {seq}"),
            PeerMessage::Fetch(Fetch::Stable(seq)) => format!("fetch stable above {seq}"),
            other => match seq(other) {
                Some(seq) => format!("{kind} {seq}"),
                None => kind.to_string(),
            },
        }
    }

    fn describe_view_change(&self, body: &quorate_message::ViewChange) -> String {
        let prepared: Vec<String> =
            body.prepared.iter().map(|proof| self.certificate(proof)).collect();
        let prepared =
            if prepared.is_empty() { "nothing".to_string() } else { prepared.join(", ") };
        let stable = body.stable_seq(self.epoch.start());
        format!("view-change to {}, stable {stable}, prepared {prepared}", body.view)
    }

    /// A record of the log.
    pub fn record(&self, record: &Record) -> String {
        match record {
            Record::PrePrepare(signed, _) => {
                self.vote("pre-prepare", signed.body.view, signed.body.seq, signed.body.digest)
            }
            Record::Prepare(signed) => {
                self.vote("prepare", signed.body.view, signed.body.seq, signed.body.digest)
            }
            Record::Prepared(proof, _) => {
                self.vote("prepared", proof.view(), proof.seq(), proof.digest())
            }
            Record::Checkpoint(signed) => format!("checkpoint {}", signed.body.seq),
            Record::Stable(proof) => format!("stable {}", proof.seq()),
            Record::ViewChange(signed) => self.describe_view_change(&signed.body),
            Record::NewView(signed) => format!("new-view {}", signed.body.view),
            Record::Evidence(found) => {
                format!("evidence against {:?}: {}", found.accused(), evidence(found))
            }
            Record::Epoch(epoch, _) => format!("epoch {epoch}"),
            Record::Reserved(view, up_to) => format!("reserved in {view} up to {up_to}"),
            Record::Decided(proof, _) => {
                self.vote("decided", proof.view(), proof.seq(), proof.digest())
            }
            Record::Complaint(view) => format!("complaint for {view}"),
        }
    }
}
