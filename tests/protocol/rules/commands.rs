//! Builds and orders commands, for the tests of members, clients and governance.

use quorate_core::crypto::SecretKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, RequestNumber, Span, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_message::{
    AdminVerdict, Applied, Basis, Change, ChangeProposal, ClientChange, ClientRequest, Command,
    CommandRefusal, CommandResult, Overview, ProposalId, ProposalStatus, ReplyOutcome, Request,
    Response, Signed, SignedProposal,
};
use quorate_state::{NumberStatus, Owner, Rights};
use world::solo::{Out, SESSION, Solo};
use world::{Cluster, client_key};

pub fn name(text: &str) -> Name {
    text.parse().expect("a valid name")
}

pub fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed(&[seed; 32])
}

pub fn party(text: &str) -> Owner {
    Owner::Party(name(text))
}

/// A request for the signing key with this seed.
pub fn keys_for(cluster: &Cluster, client: &str, owner: Owner, seed: u8) -> Box<ClientRequest> {
    let client = client.parse().expect("a valid name");
    let cluster = cluster.genesis.cluster();
    Box::new(ClientRequest::new(client, owner, &cluster, [&key(seed), &key(seed + 1)]))
}

/// A request with one operation, signed by any key.
pub fn request(
    cluster: &Cluster,
    id: ClientId,
    key: &SecretKey,
    number: u64,
    operation: &[u8],
) -> Signed<Request> {
    let body = Request {
        client: id,
        key: key.public(),
        session: SESSION,
        first: RequestNumber(number),
        acknowledged: RequestNumber(number - 1),
        operations: vec![Blob::from(operation)].into(),
    };
    Signed::sign(body, &cluster.genesis.cluster(), key)
}

pub fn next_request(
    solo: &Solo,
    client: u32,
    key: &SecretKey,
    operation: &[u8],
) -> Signed<Request> {
    let client = ClientId(client);
    let state = solo.replica().state();
    let is_open =
        |number: &u64| state.status(client, SESSION, RequestNumber(*number)) == NumberStatus::Open;
    request(solo, client, key, (1..1_000_000).find(is_open).expect("a free number"), operation)
}

/// Executes a request in a batch of its own.
pub fn order(solo: &mut Solo, request: &Signed<Request>) -> Out {
    let batch = solo.batch_of(&[request]);
    let seq = solo.executed() + 1;
    let mut out = solo.decide(0, seq, &batch);
    // Execution pauses after much work.
    if solo.executed() < seq {
        out.extend(solo.tick());
    }
    assert_eq!(solo.executed(), seq);
    if solo.epoch.is_checkpoint(quorate_core::types::Seq(seq)) {
        solo.stabilise(seq);
    }
    out
}

pub fn send_as(solo: &mut Solo, client: u32, key: &SecretKey, command: &Command) -> CommandResult {
    let request = next_request(solo, client, key, &command.to_operation());
    let outcome = order(solo, &request).replies().pop().expect("a reply").outcome;
    let ReplyOutcome::Executed(result) = outcome else { panic!("{outcome:?}") };
    wire::decode(&result, wire::MAX_BYTES).expect("the result of a command")
}

/// Sends a command as client 0.
pub fn send(solo: &mut Solo, command: &Command) -> CommandResult {
    send_as(solo, 0, &client_key(0), command)
}

pub fn overview(solo: &mut Solo) -> Overview {
    match send(solo, &Command::Overview) {
        Ok(Response::Overview(overview)) => *overview,
        other => panic!("{other:?}"),
    }
}

pub fn signed(
    cluster: &Cluster,
    proposal: &ChangeProposal,
    verdict: AdminVerdict,
    keys: &[&SecretKey],
) -> Command {
    let mut signed = SignedProposal::new(proposal.clone());
    for key in keys {
        signed.vote(verdict, &cluster.genesis.cluster(), *key).expect("a listed key");
    }
    Command::Vote(signed)
}

/// A proposal of the only first administrator for the first state, with its approval.
pub fn approved(cluster: &Cluster, serial: u64, now: Timestamp, change: Change) -> Command {
    approved_for(Basis::first(&cluster.genesis.cluster()), cluster, serial, now, change)
}

/// The same for a later state.
pub fn approved_for(
    basis: Basis,
    cluster: &Cluster,
    serial: u64,
    now: Timestamp,
    change: Change,
) -> Command {
    let proposal = ChangeProposal {
        id: ProposalId { proposer: name("admin-0"), serial },
        expires: Timestamp(now.0 + Span::seconds(86_400).0),
        admins: cluster.genesis.admins.clone(),
        basis,
        changes: vec![change].into(),
    };
    signed(cluster, &proposal, AdminVerdict::Approve, &[&client_key(99)])
}

/// The only first administrator makes a change.
pub fn administer(solo: &mut Solo, change: Change) -> Result<Applied, CommandRefusal> {
    let Overview { basis, next_serials, .. } = overview(solo);
    let command = approved_for(basis, solo, next_serials[0], solo.wall(), change);
    match send(solo, &command)? {
        Response::Voted(standing) => match standing.status {
            ProposalStatus::Executed(applied) => Ok(applied),
            ProposalStatus::Refused(refusal) => Err(refusal),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

/// Replaces the rights of a first client.
pub fn set_rights(solo: &Solo, client: u32, to: Rights) -> Change {
    let from = solo.replica().state().client(ClientId(client)).expect("a client").rights.clone();
    Change::Client(ClientChange::SetRights { name: Name::numbered("client", client), from, to })
}

pub fn revoke(client: &str, owner: Owner) -> ClientChange {
    ClientChange::Revoke { name: client.parse().expect("a valid name"), owner }
}

/// The only first administrator gives a first client these rights.
pub fn limit(solo: &mut Solo, client: u32, rights: Rights) {
    let change = set_rights(solo, client, rights);
    administer(solo, change).expect("allowed");
}
