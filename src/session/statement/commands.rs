//! Describes the operations that the service never sees: admin commands, and the list of clients.

use super::operations::undecoded;
use super::report::{Describe, Fields, Value, fields, or_else};
use quorate_core::wire::{self, Blob};
use quorate_message::{
    Admins, Change, Command, CommandRefusal, CommandResult, Configuration, Learner, Member,
    NextMember, Overview, Parameters, SignedCommand,
};
use quorate_state::{
    ClientChange, ClientKeys, ClientRecord, ClientRefusal, Right, Rights, clients,
};

/// Describes an operation and its result. None if the operation is for the service.
pub(super) fn describe(operation: &Blob, result: &Blob) -> Option<(Fields, Fields)> {
    let (operation, described) = match SignedCommand::from_operation(operation) {
        Some(command) => {
            let result = wire::decode::<CommandResult>(result, wire::MAX_BYTES).ok();
            let operation =
                command.as_ref().map_or_else(|_| undecoded(operation), describe_command);
            (operation, result.as_ref().map(describe_result))
        }
        None => {
            let from_client = clients::decode_question(operation)?;
            let listed = clients::decode_answer(result).map(|listed| {
                let listed = listed.iter().map(|(client, record)| fields! { client, record });
                fields! { type: "clients", first_clients: Value::from_iter(listed) }
            });
            (fields! { type: "client list", from_client }, listed)
        }
    };
    Some((operation, described.unwrap_or_else(|| undecoded(result))))
}

fn describe_command(signed: &SignedCommand) -> Fields {
    let SignedCommand { command: Command { after, changes }, signatures } = signed;
    // The signatures were verified with the request. The result shows whether they were sufficient.
    let signed_by_keys = Value::from_iter(signatures.iter().map(|(key, _signature)| *key));
    fields! { type: "admin command", after_command: after, changes, signed_by_keys }
}

fn describe_result(result: &CommandResult) -> Fields {
    match result {
        Ok(Overview { configuration, next, learners, last_command, is_ending, end, clients }) => {
            fields! {
                type: "accepted",
                changed_clients: clients,
                last_command,
                configuration,
                next_members: next,
                learners,
                epoch_is_ending: is_ending,
                epoch_ends_at: or_else(end, "not decided"),
            }
        }
        Err(refusal) => {
            let (reason, details) = describe_refusal(refusal);
            fields! { type: "refused", reason }.and(details)
        }
    }
}

fn describe_refusal(refusal: &CommandRefusal) -> (&'static str, Fields) {
    match refusal {
        CommandRefusal::Signatures { needed, found } => {
            ("too few admin signatures", fields! { needed, found })
        }
        CommandRefusal::NewAdmins { needed, found } => {
            ("too few signatures of the new admins", fields! { needed, found })
        }
        CommandRefusal::Outdated => ("outdated command", fields! {}),
        CommandRefusal::NotAMember(replica) => ("not a member", fields! { replica }),
        CommandRefusal::InUse(replica) => ("replica ID in use", fields! { replica }),
        CommandRefusal::BadKey(replica) => ("invalid or reused TLS key", fields! { replica }),
        CommandRefusal::Replaced(replica) => ("already being replaced", fields! { replica }),
        CommandRefusal::Joining(replica) => ("replica is joining", fields! { replica }),
        CommandRefusal::TooManyChanges(limit) => ("too many member changes", fields! { limit }),
        CommandRefusal::NameInUse(replica) => ("replica name in use", fields! { replica }),
        CommandRefusal::Size => ("invalid cluster size", fields! {}),
        CommandRefusal::Address => ("invalid address", fields! {}),
        CommandRefusal::Parameters => ("invalid parameters", fields! {}),
        CommandRefusal::Admins => ("invalid admin list", fields! {}),
        CommandRefusal::Client(refusal) => match refusal {
            ClientRefusal::Unknown(client) => ("client not found", fields! { client }),
            ClientRefusal::Name => ("invalid or duplicate client name", fields! {}),
            ClientRefusal::Key => ("invalid or duplicate client key", fields! {}),
            ClientRefusal::Rights => ("invalid rights", fields! {}),
            ClientRefusal::Own => ("a client cannot revoke itself", fields! {}),
            ClientRefusal::Full => ("too many clients", fields! {}),
        },
    }
}

impl Describe for Change {
    fn describe(&self) -> Value {
        Value::Fields(match self {
            Change::Admit(learner) => fields! { type: "add member", learner },
            Change::Remove(replica) => fields! { type: "remove member", replica },
            Change::Move(replica, address) => fields! { type: "move member", replica, address },
            Change::SetParameters(parameters) => fields! { type: "set parameters", parameters },
            Change::SetAdmins(admins) => fields! { type: "set admins", admins },
            Change::Client(ClientChange::Add(record)) => fields! { type: "add client", record },
            Change::Client(ClientChange::ReplaceKeys(client, signing_key, tls_key, overlap)) => {
                fields! { type: "rotate client keys", client, signing_key, tls_key, overlap }
            }
            Change::Client(ClientChange::SetRights(client, rights)) => {
                fields! { type: "set client rights", client, rights }
            }
            Change::Client(ClientChange::Revoke(client)) => {
                fields! { type: "revoke client", client }
            }
        })
    }
}

/// Shows every field of these structs under its own name, or as the expression after it.
macro_rules! describe_structs {
    ($($type:ident { $($field:ident $(: $value:expr)?),* $(,)? })*) => {$(
        impl Describe for $type {
            fn describe(&self) -> Value {
                let $type { $($field),* } = self;
                Value::Fields(fields! { $($field $(: $value)?),* })
            }
        }
    )*};
}

describe_structs! {
    Admins { names, keys, needed }
    ClientKeys { signing, tls, until: or_else(until, "no end") }
    ClientRecord { name, keys, rights, is_revoked }
    Configuration { epoch, previous, start, members, primary, parameters, admins }
    Learner { id, name, identity, address, replaces: or_else(replaces, "none") }
    Member { id, name, identity, key, address }
    NextMember { member, has_announced }
    Parameters {
        protocol_version, checkpoint_interval, window, batch_items, batch_bytes, bundle_operations,
        bundle_bytes, client_window, client_kept_bytes, client_sessions, result_bytes, data_bytes,
        history_bytes, time_tolerance, recovery_spacing,
    }
    Right { keys, read, write }
    Rights {
        keys, is_manager, max_rate: or_else(max_rate, "none"), max_bytes: or_else(max_bytes, "none"),
    }
}
