//! Describes the operations that the service never sees: commands, and the list of clients.

use super::operations::undecoded;
use crate::report::{Describe, FieldValue, Fields, fields, or_else};
use quorate_core::wire::{self, Blob};
use quorate_message::parameters::ParameterValue;
use quorate_message::{
    AdminVerdict, Admins, Applied, Approvers, Basis, ChangeProposal, ChangeRecord, Command,
    CommandResult, Configuration, Learner, Member, NextMember, Overview, Parameters,
    ProposalStanding, ProposalStatus, Response, SignedProposal,
};
use quorate_state::{ClientKeys, ClientRecord, Right, Rights, clients};

/// Describes an operation and its result. None if the operation is for the service.
pub(crate) fn describe(operation: &Blob, result: &Blob) -> Option<(Fields, Fields)> {
    let (operation, described) = match Command::from_operation(operation) {
        Some(command) => {
            let result = wire::decode::<CommandResult>(result, wire::MAX_BYTES).ok();
            let operation =
                command.as_ref().map_or_else(|_| undecoded(operation), describe_command);
            (operation, result.as_ref().map(describe_result))
        }
        None => {
            let from_client = clients::decode_query(operation)?;
            let listed = clients::decode_answer(result).map(|listed| {
                let listed = listed.iter().map(|(client, record)| fields! { client, record });
                fields! { type: "clients", first_clients: FieldValue::from_iter(listed) }
            });
            (fields! { type: "client list", from_client }, listed)
        }
    };
    Some((operation, described.unwrap_or_else(|| undecoded(result))))
}

/// A text that may contain bytes of the file.
fn text(value: &impl ToString) -> Blob {
    value.to_string().as_str().into()
}

fn describe_command(command: &Command) -> Fields {
    match command {
        Command::Vote(signed) => fields! { type: "vote" }.and(describe_proposal(signed)),
        Command::RevokeSelf(name) => fields! { type: "revoke self", name },
        Command::Overview => fields! { type: "member list" },
        Command::Show(id) => fields! { type: "proposal show", proposal: text(id) },
        Command::Policies => fields! { type: "policy list" },
    }
}

/// The votes were verified with a request. Only the result shows whether the administrators are
/// genuine.
fn describe_proposal(signed: &SignedProposal) -> Fields {
    let ChangeProposal { id, expires, admins, basis, changes } = &signed.proposal;
    fields! {
        proposal: text(id),
        digest: signed.proposal.digest(),
        expires,
        claimed_admins: admins,
        basis,
        changes: FieldValue::from_iter(changes.iter().map(text)),
        approvals: signed.voters(AdminVerdict::Approve),
        withdrawals: signed.voters(AdminVerdict::Withdraw),
    }
}

pub(crate) fn describe_change(ChangeRecord { applied, changes, by }: &ChangeRecord) -> Fields {
    let by = match by {
        Approvers::Admins(id, approved_by) => fields! { proposal: text(id), approved_by },
        Approvers::Client(made_by_client) => fields! { made_by_client },
    };
    fields! { applied, changes: FieldValue::from_iter(changes.iter().map(text)) }.and(by)
}

fn describe_status(status: &ProposalStatus) -> Fields {
    match status {
        ProposalStatus::Open => fields! { status: "open" },
        ProposalStatus::Blocked(refusal) => fields! { status: "blocked", reason: text(refusal) },
        ProposalStatus::Executed(change) => fields! { status: "executed", change },
        ProposalStatus::Refused(refusal) => fields! { status: "refused", reason: text(refusal) },
        ProposalStatus::Withdrawn => fields! { status: "withdrawn" },
        ProposalStatus::Expired => fields! { status: "expired" },
        ProposalStatus::Stale(staleness) => fields! { status: "stale", reason: text(staleness) },
    }
}

fn describe_result(result: &CommandResult) -> Fields {
    match result {
        Ok(Response::Voted(ProposalStanding { status, approvers })) => {
            fields! { type: "voted", approved_by: approvers }.and(describe_status(status))
        }
        Ok(Response::Changed(change)) => fields! { type: "changed", change },
        Ok(Response::Overview(overview)) => fields! { type: "members", overview: **overview },
        Ok(Response::Proposal(signed, status)) => {
            fields! { type: "proposal" }.and(describe_proposal(signed)).and(describe_status(status))
        }
        Ok(Response::Policies(policies)) => fields! { type: "policies", policies },
        Err(refusal) => fields! { type: "refused", reason: text(refusal) },
    }
}

impl Describe for Parameters {
    fn describe(&self) -> FieldValue {
        FieldValue::Fields(Fields::of(self.values()))
    }
}

impl Describe for ParameterValue {
    fn describe(&self) -> FieldValue {
        match self {
            ParameterValue::Number(number) => number.describe(),
            ParameterValue::Size(size) => size.0.describe(),
            ParameterValue::Duration(span) => span.describe(),
        }
    }
}

/// Shows every field of these structs under its own name, or as the expression after it.
macro_rules! describe_structs {
    ($($type:ident { $($field:ident $(: $value:expr)?),* $(,)? })*) => {$(
        impl Describe for $type {
            fn describe(&self) -> FieldValue {
                let $type { $($field),* } = self;
                FieldValue::Fields(fields! { $($field $(: $value)?),* })
            }
        }
    )*};
}

describe_structs! {
    Admins { names, keys, needed }
    Basis { position, chain }
    ClientKeys { signing, tls, until: or_else(until, "no end") }
    Applied { number, seq, clients, also_revoked }
    ClientRecord { name, owner, keys, rights, is_revoked }
    Configuration { epoch, previous, start, members, primary, parameters }
    Learner { id, name, owner, identity, address, replaces: or_else(replaces, "none") }
    Member { id, name, identity, key, address }
    NextMember { member, owner, has_announced }
    Overview {
        configuration, next, learners, next_parameters, is_ending, end: or_else(end, "not decided"),
        time, admins, basis, next_serials,
    }
    Right { keys, read, write }
    Rights {
        keys, max_rate: or_else(max_rate, "none"), max_bytes: or_else(max_bytes, "none"),
    }
}
