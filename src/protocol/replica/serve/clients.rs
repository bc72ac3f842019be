//! Answers to clients that follow from the replicated state alone: results, sessions and receipts.

use crate::Effects;
use crate::core::Core;
use crate::deferred::DeferredAnswer;
use crate::epoch::epoch_proofs_after;
use crate::epoch::voting_keys::VotingKeys;
use crate::mempool::Pool;
use quorate_core::types::{ClientProcess, Digest, Epoch, Instant, Nonce, RequestNumber, SessionId};
use quorate_message::transport::MAX_OFFERED;
use quorate_message::{
    ClientNames, DropReason, ReceiptBody, Reply, ReplyOutcome, Request, ToClient,
};
use quorate_message::{Confirmation, EpochProof};
use quorate_state::{Kept, NumberStatus, SessionRefusal};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Sends clients the results of their operations.
///
/// A replica that lost its disk, and has no new voting key yet, sends no results. If it crashed
/// again, it could restart from an older checkpoint, and then answer reads from a state that lacks
/// writes whose results it had already sent.
pub(crate) fn send_replies(
    answers: Vec<quorate_execution::OperationReply>,
    core: &Core,
    out: &mut Effects,
) {
    if core.awaits_next_epoch() {
        return;
    }
    for answer in answers {
        let reply = Reply {
            client: answer.to.client,
            number: answer.number,
            view: core.view_for_clients(),
            seq: answer.seq,
            operation: answer.operation,
            outcome: answer.outcome,
        };
        out.reply(answer.to, ToClient::Reply(reply));
    }
}

/// Answers a marker, a small message with which a client process probes for lost messages, by
/// listing the session's requests that wait in our pool. This answer leaves after our answers to
/// all earlier messages of that process. So when it arrives, none of those answers is still in
/// transit, and the process can tell which messages were lost, and not just delayed (TR-2).
pub(crate) fn on_client_marker(
    from: ClientProcess,
    sent: Instant,
    session: SessionId,
    pool: &Pool,
    out: &mut Effects,
) {
    let waiting = pool.waiting_of((from.client, session)).take(MAX_OFFERED).collect();
    out.defer_answer(DeferredAnswer::to_client(from, move || {
        vec![ToClient::Marker(sent, waiting)]
    }));
}

/// Tells a client process how far this replica has executed, so that it can choose the id of a new
/// session (CL-16).
///
/// A session's id includes a recent sequence number, called `valid_from`. The state also has a
/// *floor* for each client, and refuses new sessions whose `valid_from` is not above that floor.
/// Evicting a session raises the floor to the session's `valid_from`, so that the session cannot be
/// created again.
///
/// A session just above the floor could be invalidated by the next eviction. So we tell the process
/// to choose `valid_from` above `bound`, which lies halfway between the floor and our last executed
/// batch.
///
/// Unlike a read, this answer need not wait for recent writes, because a stale answer can only make
/// the process ask again.
pub(crate) fn on_session_query(from: ClientProcess, nonce: Nonce, core: &Core, out: &mut Effects) {
    let executed = core.executed();
    let floor = core.executor.state().floor(from.client);
    let bound = floor.plus(executed.since(floor) / 2);
    let epoch = core.epoch.number();
    let view = core.view_for_clients();
    out.reply(from, ToClient::Session { nonce, epoch, executed, bound, view });
}

/// Tells a client process that we no longer store results for some of these request numbers, by
/// naming the highest such number (CL-12). A result is deleted when it expires, or when the process
/// acknowledges that it no longer needs it. A process that is still waiting for a result has not
/// acknowledged it, and so can conclude that the result has expired.
pub(crate) fn report_expiry(
    to: ClientProcess,
    session: SessionId,
    numbers: RangeInclusive<u64>,
    core: &Core,
    out: &mut Effects,
) {
    let highest = core.executor.state().acknowledged(to.client, session).0.min(*numbers.end());
    if numbers.contains(&highest) {
        let epoch = core.epoch.number();
        let highest = RequestNumber(highest);
        out.reply(to, ToClient::Refused(epoch, highest, SessionRefusal::Expired));
    }
}

/// Sends the stored results again for those operations of a repeated request that were already
/// executed.
pub(crate) fn resend_results(to: ClientProcess, body: &Request, core: &Core, out: &mut Effects) {
    let client = body.client;
    let session = body.session;
    let view = core.view_for_clients();
    let state = core.executor.state();
    let numbers = body.numbers().map(RequestNumber);
    let is_executed = |number| state.status(client, session, number) == NumberStatus::Executed;

    // A replica that lost its disk sends no results; see `send_replies`.
    if core.awaits_next_epoch() || !numbers.clone().any(is_executed) {
        return;
    }
    let results = state.replies(client, session);
    out.defer_answer(DeferredAnswer::to_client(to, move || {
        let stored = numbers.filter_map(|number| Some((number, results.get(number)?)));
        let reply = |(number, kept): (RequestNumber, Kept)| {
            let seq = kept.seq;
            let operation = kept.operation;
            let outcome = ReplyOutcome::Executed(kept.result);
            ToClient::Reply(Reply { client, number, view, seq, operation, outcome })
        };
        stored.map(reply).collect()
    }));
}

/// Confirms to a client that this replica's epoch is still the current one (EP-14).
///
/// A client that was away may know only members that have long been replaced. Those have erased
/// their voting keys, so they cannot confirm, even if they have turned faulty since.
pub(crate) fn on_confirm(
    from: ClientProcess,
    nonce: Nonce,
    keys: &VotingKeys,
    core: &Core,
    out: &mut Effects,
) -> Result<(), DropReason> {
    if !core.may_vote() || core.may_have_ended_epoch() {
        return Err(DropReason::NotReady);
    }
    let by = core.id;
    let epoch = core.epoch.number();
    let signer = keys.receipt_signer(core.epoch.id());
    out.defer_answer(DeferredAnswer::to_client(from, move || {
        vec![ToClient::Confirmed(
            epoch,
            signer.confirmation(Confirmation { client: from.client, nonce, by }),
        )]
    }));
    Ok(())
}

/// Sends a client that knows only `epoch` the certificates that prove the later epochs and their
/// members.
pub(crate) fn on_client_epoch_proofs(
    from: ClientProcess,
    epoch: Epoch,
    proofs: &[Arc<EpochProof>],
    out: &mut Effects,
) -> Result<(), DropReason> {
    let epoch_proofs = epoch_proofs_after(proofs, epoch);
    if epoch_proofs.is_empty() {
        return Err(DropReason::NotHere);
    }
    out.reply(from, ToClient::EpochProofs(epoch_proofs.into()));
    Ok(())
}

/// Signs a receipt, with which a client can prove a stored result to others (CL-11).
///
/// A decided operation stays executed, so no later event can contradict a receipt. A replica that
/// may not vote, or whose state differs from the certified one, signs no receipt.
pub(crate) fn on_receipt(
    from: ClientProcess,
    session: SessionId,
    number: RequestNumber,
    keys: &VotingKeys,
    core: &Core,
    out: &mut Effects,
) -> Result<(), DropReason> {
    report_expiry(from, session, number.0..=number.0, core, out);
    let state = core.executor.state();
    let is_stored = state.status(from.client, session, number) == NumberStatus::Executed;
    let is_ready = is_stored && core.may_vote() && !core.states.is_diverged();
    let Some(record) = state.client(from.client).filter(|_| is_ready) else {
        out.reply(from, ToClient::NotReady(number));
        return Err(DropReason::NotReady);
    };
    let results = state.replies(from.client, session);
    let by = core.id;
    let epoch = core.epoch.number();
    let signer = keys.receipt_signer(core.epoch.id());
    out.defer_answer(DeferredAnswer::to_client(from, move || {
        let Some(stored) = results.get(number) else { return Vec::new() };
        let receipt = ReceiptBody {
            client: from.client,
            names: ClientNames::new(&record.name, &record.owner),
            number,
            seq: stored.seq,
            time: stored.time,
            operation: stored.operation,
            result: Digest::of(&stored.result),
            by,
        };
        vec![ToClient::Receipt(epoch, Box::new(signer.receipt(receipt)))]
    }));
    Ok(())
}
