//! False answers to clients.

use super::numbers::false_number;
use super::{Behaviour, ByzantineReplica, Outbound, OutboundReply, forgery};
use quorate_core::name::Name;
use quorate_core::types::{Digest, Seq, View};
use quorate_core::wire::Blob;
use quorate_kv::{ChangeCause, HistoryLine, HistoryPage, KvOutcome, KvRefusal, KvResult, LeaseId};
use quorate_message::stream::{Page, StreamedEvent};
use quorate_message::{LedgerRecord, LedgerResponse, Reply, ReplyOutcome, ToClient};
use quorate_state::SessionRefusal;

/// Sends wrong results to clients.
pub(super) struct WrongResults {
    is_common: bool,
}

impl WrongResults {
    /// Each replica sends a different result.
    pub(super) fn different() -> WrongResults {
        WrongResults { is_common: false }
    }

    /// All replicas send the same result.
    pub(super) fn common() -> WrongResults {
        WrongResults { is_common: true }
    }

    fn wrong_result(&self, sender: &ByzantineReplica) -> Blob {
        if self.is_common {
            Blob::from("the common lie")
        } else {
            Blob::from(format!("a lie of {:?}", sender.id).as_str())
        }
    }
}

impl Behaviour for WrongResults {
    fn on_reply(&mut self, Outbound { sender, message, .. }: OutboundReply) -> Vec<ToClient> {
        match message {
            ToClient::Reply(mut reply) => {
                reply.outcome = ReplyOutcome::Executed(self.wrong_result(sender));
                vec![ToClient::Reply(reply)]
            }
            ToClient::Tentative(mut reply, epoch) => {
                reply.outcome = ReplyOutcome::Executed(self.wrong_result(sender));
                vec![ToClient::Tentative(reply, epoch)]
            }
            ToClient::ReadAnswer { number, epoch, operation, changed, .. } => {
                vec![ToClient::ReadAnswer {
                    number,
                    epoch,
                    operation,
                    result: self.wrong_result(sender),
                    changed,
                }]
            }
            ToClient::Page(mut page) => {
                for (_, event) in &mut page.events.0 {
                    *event = StreamedEvent::Full(self.wrong_result(sender));
                }
                vec![ToClient::Page(page)]
            }
            ToClient::Session { nonce, epoch, executed, bound, view } => {
                let executed = Seq(false_number(&mut sender.random, executed.0));
                // A low number is most convincing with a bound that is as low (CL-16).
                let bounds = [0, executed.0, u64::MAX, false_number(&mut sender.random, bound.0)];
                let bound = Seq(*sender.random.pick(&bounds).expect("there are four"));
                let view = View(false_number(&mut sender.random, view.0));
                vec![ToClient::Session { nonce, epoch, executed, bound, view }]
            }
            ToClient::Ledger(nonce, LedgerResponse::Records(records)) => {
                vec![ToClient::Ledger(nonce, false_records(sender, records.0))]
            }
            other => vec![other],
        }
    }
}

/// Mostly changes a bit of the first record. Else denies the records, or omits, repeats or reorders
/// them.
fn false_records(sender: &mut ByzantineReplica, mut records: Vec<LedgerRecord>) -> LedgerResponse {
    match (sender.random.below(10), records.first_mut()) {
        (0, _) | (_, None) => return LedgerResponse::Gone,
        (1, _) => return LedgerResponse::Forbidden,
        // An outdated claim, which keeps this replica a source of parts.
        (_, Some(LedgerRecord::State(certificate))) => *certificate = None,
        (2, _) => drop(records.remove(0)),
        (3, _) => records.extend_from_within(..),
        (4, _) => records.reverse(),
        (_, Some(first)) => match forgery::flip_bit(sender, first) {
            Some(forged) => *first = forged,
            None => records.clear(),
        },
    }
    LedgerResponse::Records(records.into())
}

/// Changes a part of each result of the key-value store, so that it is still a possible one.
pub(super) struct FalseResults;

impl Behaviour for FalseResults {
    fn on_reply(&mut self, Outbound { sender, mut message, .. }: OutboundReply) -> Vec<ToClient> {
        let result = match &mut message {
            // The result is true, but claims a commit that this replica has not signed.
            ToClient::Tentative(reply, _) if sender.random.in_thousand(500) => {
                reply.view.0 = false_number(&mut sender.random, reply.view.0);
                return vec![message];
            }
            // The result is true, but not its place in the history.
            ToClient::Reply(Reply { seq, .. })
            | ToClient::Tentative(Reply { seq, .. }, _)
            | ToClient::ReadAnswer { changed: seq, .. }
                if sender.random.in_thousand(100) =>
            {
                seq.0 = false_number(&mut sender.random, seq.0);
                return vec![message];
            }
            ToClient::Reply(Reply { outcome: ReplyOutcome::Executed(result), .. })
            | ToClient::Tentative(Reply { outcome: ReplyOutcome::Executed(result), .. }, _)
            | ToClient::ReadAnswer { result, .. } => result,
            ToClient::Page(page) => {
                falsify_page(sender, page);
                return vec![message];
            }
            _ => return vec![message],
        };
        if let Ok(correct) = KvResult::from_bytes(result) {
            *result = false_result(sender, correct).to_bytes().into();
        }
        vec![message]
    }
}

/// Omits, repeats or withholds events, invents a huge one, or lies about the revisions that the
/// page covers.
fn falsify_page(sender: &mut ByzantineReplica, page: &mut Page) {
    let events = &mut page.events.0;
    match sender.random.below(9) {
        0 => events.clear(),
        1 => drop(events.pop()),
        2 => events.extend(events.last().cloned()),
        3 => page.through = false_number(&mut sender.random, page.through),
        4 => page.is_refused = true,
        5 => {
            // The client continues a stream where it claims to end, which may be at the maximum.
            let revision = page.through.saturating_add(1);
            events.push((revision, StreamedEvent::Digest(Digest::default(), u32::MAX)));
        }
        // The digests are true, but as a carrier this replica withholds the events.
        _ => {
            for (_, event) in events {
                if let StreamedEvent::Full(full) = event {
                    *event = StreamedEvent::abridged(full);
                }
            }
        }
    }
}

fn false_result(sender: &mut ByzantineReplica, correct: KvResult) -> KvResult {
    let KvResult::Done { mut revision, mut outcome } = correct else {
        return KvResult::Done { revision: 1, outcome: KvOutcome::Revision };
    };
    match sender.random.below(8) {
        0 => return KvResult::Refused(KvRefusal::Compacted),
        1 => return KvResult::Refused(KvRefusal::NoLease { lease: LeaseId(1) }),
        2 | 3 => revision = false_number(&mut sender.random, revision),
        _ => falsify(sender, &mut outcome),
    }
    KvResult::Done { revision, outcome }
}

fn falsify(sender: &mut ByzantineReplica, outcome: &mut KvOutcome) {
    let is_short = sender.random.below(2) == 0;
    match outcome {
        KvOutcome::Range { items, count, next } => match items.0.first_mut() {
            Some(item) if !is_short => item.value = "false".into(),
            _ => {
                *next = None;
                if items.0.pop().is_none() {
                    *count = false_number(&mut sender.random, *count);
                }
            }
        },
        KvOutcome::Put { previous } => *previous = None,
        KvOutcome::Deleted { count, previous } => {
            *count = false_number(&mut sender.random, *count);
            previous.0.clear();
        }
        KvOutcome::Txn(blocks) => {
            for block in &mut blocks.0 {
                match block.outcomes.0.first_mut() {
                    Some(outcome) if !is_short => falsify(sender, outcome),
                    _ => block.has_matched ^= true,
                }
            }
        }
        KvOutcome::Lease { remaining, keys, .. } => {
            remaining.0 = false_number(&mut sender.random, remaining.0);
            keys.0.clear();
        }
        KvOutcome::Leases(all) => all.0.clear(),
        KvOutcome::Events { events, through } => match events.0.first_mut() {
            Some(event) if !is_short => match sender.random.below(3) {
                0 => event.item = None,
                1 => events.0.extend_from_within(..1),
                _ => events.0.reverse(),
            },
            _ => {
                events.0.pop();
                *through = false_number(&mut sender.random, *through);
            }
        },
        KvOutcome::Size { first, data_bytes, .. } => {
            *first = false_number(&mut sender.random, *first);
            *data_bytes = false_number(&mut sender.random, *data_bytes);
        }
        KvOutcome::Request(request, edits) => match edits.0.first_mut() {
            Some(edit) if !is_short => edit.value = Some("false".into()),
            _ => request.status = quorate_kv::RequestStatus::Executed(1),
        },
        KvOutcome::Requests(all) => all.0.clear(),
        KvOutcome::History(page) => falsify_history(page, is_short),
        KvOutcome::Usage { clients, .. } => clients.0.clear(),
        KvOutcome::Nested(_) | KvOutcome::Revision | KvOutcome::Called => {}
    }
}

/// Denies or invents a consent, hides the latest line, or invents a gap.
fn falsify_history(page: &mut HistoryPage, is_short: bool) {
    let lines = &mut page.lines.0;
    match lines.first_mut() {
        Some(HistoryLine::Change(change)) if !is_short => {
            change.cause = match change.cause {
                ChangeCause::Consent(_) => ChangeCause::Alone,
                _ => ChangeCause::Consent(vec![Name::numbered("admin", 0_u32)].into()),
            };
        }
        Some(_) => drop(lines.remove(0)),
        None => lines.push(HistoryLine::Gap { first: 2, last: 2 }),
    }
}

/// Sends damaged epoch proofs.
pub(super) struct EpochForger;

impl Behaviour for EpochForger {
    fn on_reply(&mut self, Outbound { sender, message, .. }: OutboundReply) -> Vec<ToClient> {
        if matches!(message, ToClient::EpochProofs(_)) {
            return forgery::flip_bit(sender, &message).into_iter().collect();
        }
        vec![message]
    }
}

/// Never answers clients.
pub(super) struct Denier;

impl Behaviour for Denier {
    fn on_reply(&mut self, _: OutboundReply) -> Vec<ToClient> {
        vec![]
    }
}

/// Refuses requests for false reasons: unlisted client, expired session, no room.
pub(super) struct Refuser;

impl Behaviour for Refuser {
    fn on_reply(&mut self, Outbound { sender, message, .. }: OutboundReply) -> Vec<ToClient> {
        let refusals = [
            SessionRefusal::Unlisted,
            SessionRefusal::Expired,
            SessionRefusal::TooMuchKept { bytes: 1, limit: 1 },
        ];
        let refusal = sender.random.pick(&refusals).copied().unwrap_or(SessionRefusal::Unlisted);
        match message {
            ToClient::Reply(mut reply) if sender.random.in_thousand(500) => {
                reply.outcome = ReplyOutcome::Refused(refusal);
                vec![ToClient::Reply(reply)]
            }
            ToClient::Reply(reply) => {
                vec![ToClient::Refused(sender.epoch.number(), reply.number, refusal)]
            }
            ToClient::ReadAnswer { number, .. } => vec![ToClient::NotReady(number)],
            ToClient::Page(page) => vec![ToClient::Page(Page { is_refused: true, ..page })],
            other => vec![other],
        }
    }
}
