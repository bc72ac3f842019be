//! Changes in plain words, for administrators, logs and receipts.
//!
//! A description depends only on the change, and is one line of printable ASCII. The code
//! destructures each change completely, so that no field can be left out by accident. Bytes that
//! others chose are quoted and have their spaces escaped, so that they cannot pose as part of the
//! description.

use super::key_requests::{
    AdminRequest, ClientRequest, PartyRequest, ReplicaRequest, replica_fingerprint,
};
use super::parameters::{Parameters, for_key_renewal};
use super::proposal::{Approvers, Change, ChangeRecord, ClientChange, ReplicaRef};
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_state::{Amendment, KeyRange, Policy, Reassignment, Right, Rights};
use std::fmt;

/// A list of names: `acme, bolt`.
pub fn names(names: &[Name]) -> String {
    let names: Vec<&str> = names.iter().map(Name::as_str).collect();
    if names.is_empty() { "nobody".into() } else { names.join(", ") }
}

/// One right: `read keys under "a/"`.
pub fn right(Right { keys, read, write }: &Right) -> String {
    let access = match (read, write) {
        (true, true) => "read and write",
        (true, false) => "read",
        (false, true) => "write",
        (false, false) => "neither read nor write",
    };
    let from = quote::word(&keys.from);
    match &keys.until {
        _ if *keys == KeyRange::all() => format!("{access} all keys"),
        _ if *keys == KeyRange::prefix(&keys.from) => format!("{access} keys under {from}"),
        Some(until) => format!("{access} keys from {from} to before {}", quote::word(until)),
        None => format!("{access} all keys from {from} on"),
    }
}

/// What a client may do: `may read all keys, no rate limit, no quota`.
pub fn rights(granted: &Rights) -> String {
    each_right(granted).join(", ")
}

/// Describes each right and limit of a client. Rights to write come after the read-only rights, so
/// that an approver still sees them on the screen at the end of a long list.
pub fn each_right(granted: &Rights) -> Vec<String> {
    let Rights { keys, max_rate, max_bytes } = granted;
    let (writes, reads): (Vec<&Right>, Vec<&Right>) = keys.iter().partition(|keys| keys.write);
    let mut parts =
        Vec::from_iter(reads.iter().chain(&writes).map(|keys| format!("may {}", right(keys))));
    parts.extend(keys.is_empty().then(|| "may access no keys".into()));
    parts.push(
        max_rate.map_or("no rate limit".into(), |rate| format!("at most {rate} writes a second")),
    );
    parts.push(match max_bytes {
        Some(bytes) => format!("a quota of {bytes} bytes within its party's quota"),
        None if granted.use_party_quota() => "shares its party's quota".into(),
        None => "no quota".into(),
    });
    parts
}

/// A policy: `write-once`, `owned` or `consent of 2 of acme, bolt, cora`.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn policy(policy: &Policy) -> String {
    match policy {
        Policy::WriteOnce => "write-once".into(),
        Policy::Owned => "owned".into(),
        Policy::Consent { needed, parties } => format!("consent of {needed} of {}", names(parties)),
        Policy::Program { .. } => "a WebAssembly program, which only release 0.7 supports".into(),
        _ => quorate_core::unknown_variant(),
    }
}

fn amendment(Amendment { key, holder, reassignment }: &Amendment) -> String {
    let key = quote::word(key);
    match reassignment {
        None => format!("delete {key} of {holder}"),
        Some(Reassignment { party, value }) => {
            format!("give {key} of {holder} to {party}, with the value {}", quote::word(value))
        }
    }
}

fn parameter_changes(from: &Parameters, to: &Parameters) -> String {
    let changed = Vec::from_iter(from.diff(*to).map(|difference| difference.to_string()));
    if changed.is_empty() { "no parameter".into() } else { changed.join(", ") }
}

fn replacing(replaces: Option<&ReplicaRef>) -> String {
    replaces.map_or_else(String::new, |old| format!("; in the place of {old}"))
}

impl fmt::Display for ReplicaRef {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReplicaRef { id, name, identity } = self;
        write!(out, "{} with TLS key {identity}", name.label(*id))
    }
}

impl fmt::Display for ReplicaRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReplicaRequest { id, address, identity: _in_fingerprint, proof: _ } = self;
        write!(out, "replica {id} at {}; fingerprint {}", quote::word(address), self.fingerprint())
    }
}

impl fmt::Display for ClientRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClientRequest { name, owner, keys: [key, _in_fingerprint], proofs: _ } = self;
        write!(
            out,
            "client {name}, owned by {owner}; signing key {key}; fingerprint {}",
            self.fingerprint()
        )
    }
}

impl fmt::Display for ClientChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientChange::Add { request, rights: granted } => {
                write!(out, "add {request}; {}", rights(granted))
            }
            ClientChange::Rotate { request, overlap } => {
                write!(
                    out,
                    "replace the keys of {request}; the previous keys stay valid for {}",
                    overlap
                )
            }
            ClientChange::SetRights { name, from, to } => {
                write!(
                    out,
                    "change the rights of client {name}; before: {}; after: {}",
                    rights(from),
                    rights(to)
                )
            }
            ClientChange::Revoke { name, owner } => {
                write!(out, "revoke client {name}, owned by {owner}")
            }
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Admit { replica, address, replaces } => {
                write!(
                    out,
                    "admit {replica}{}; fingerprint {}; at {}",
                    replacing(replaces.as_ref()),
                    replica_fingerprint(replica.id, address, replica.identity),
                    quote::word(address),
                )
            }
            Change::Remove(replica) => write!(out, "remove {replica}"),
            Change::Move(replica, address) => {
                write!(out, "move {replica}; to {}", quote::word(address))
            }
            Change::SetParameters { from, to } if *to == for_key_renewal(*from) => {
                write!(out, "renew all voting keys, by setting {}", parameter_changes(from, to))
            }
            Change::SetParameters { from, to } => {
                write!(out, "set {}", parameter_changes(from, to))
            }
            Change::AddParty { party, replica, replaces } => {
                let PartyRequest {
                    name,
                    address,
                    rights: granted,
                    keys: _in_fingerprint,
                    proofs: _,
                } = &**party;
                write!(
                    out,
                    "add party {name}; fingerprint {}; replica {replica}{}; at {}; client {name} {}",
                    party.fingerprint(),
                    replacing(replaces.as_ref()),
                    quote::word(address),
                    rights(granted),
                )
            }
            Change::SetAdmin(AdminRequest { name, key, proof: _ }) => {
                write!(out, "give party {name} the admin key {key}")
            }
            Change::RemoveAdmin(name) => {
                write!(out, "remove party {name} with its admin key, and revoke all its clients")
            }
            Change::SetNeeded(needed) => {
                write!(out, "require {needed} approvals for each proposal")
            }
            Change::Client(change) => change.fmt(out),
            Change::SetPolicy { prefix, from, to } => {
                let verb = if to.is_some() { "set" } else { "lift" };
                let [from, to] =
                    [from, to].map(|side| side.as_ref().map_or("no policy".into(), policy));
                let prefix = quote::word(prefix);
                write!(out, "{verb} the policy of keys under {prefix}; before: {from}; after: {to}")
            }
            Change::AmendKeys(amendments) => {
                write!(out, "override the policy of protected keys")?;
                amendments.iter().try_for_each(|one| write!(out, "; {}", amendment(one)))
            }
        }
    }
}

impl fmt::Display for ChangeRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangeRecord { applied, changes, by } = self;
        match by {
            Approvers::Admins(id, approvers) => {
                write!(out, "proposal {id}, approved by {}:", names(approvers))?
            }
            Approvers::Client(name) => write!(out, "made by client {}:", name.escape_ascii())?,
        }
        changes.iter().try_for_each(|change| write!(out, " {change}."))?;
        match applied.also_revoked {
            0 => Ok(()),
            count => write!(out, " Clients revoked with their owner: {count}."),
        }
    }
}
