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

/// One fact about a change. A description is its clauses in one line, whereas an approver's screen
/// arranges them by their kinds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Clause {
    pub kind: ClauseKind,
    pub text: String,
    /// The same words, but with only the beginning of each long quotation.
    pub brief: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClauseKind {
    Fact,
    /// A right to keys, which continues the list that an earlier clause has begun.
    Right {
        writes: bool,
    },
    /// A rate limit or a quota, at the end of such a list.
    Limit,
}

type Quote = fn(&[u8]) -> String;

impl Clause {
    fn new(kind: ClauseKind, write: impl Fn(Quote) -> String) -> Clause {
        Clause { kind, text: write(quote::word), brief: write(quote::brief_word) }
    }
}

/// A clause in our own words alone.
fn fact(text: String) -> Clause {
    Clause::new(ClauseKind::Fact, |_| text.clone())
}

/// A clause that ends with bytes of the proposer's choice.
fn fact_about(words: &str, bytes: &[u8]) -> Clause {
    Clause::new(ClauseKind::Fact, |quote| format!("{words} {}", quote(bytes)))
}

/// Joins clauses. `separator` says what precedes each one but the first.
pub fn join<'a>(
    clauses: &'a [Clause],
    text: impl Fn(&'a Clause) -> &'a str,
    separator: impl Fn(ClauseKind) -> &'a str,
) -> String {
    let pieces = clauses.iter().flat_map(|clause| [separator(clause.kind), text(clause)]);
    pieces.skip(1).collect()
}

fn in_one_line(clauses: &[Clause]) -> String {
    join(clauses, |clause| &clause.text, |kind| if kind == ClauseKind::Fact { "; " } else { ", " })
}

/// A list of names: `acme, bolt`.
pub fn names(names: &[Name]) -> String {
    let names: Vec<&str> = names.iter().map(Name::as_str).collect();
    if names.is_empty() { "nobody".into() } else { names.join(", ") }
}

/// One right: `read keys under "a/"`.
pub fn right(right: &Right) -> String {
    right_with(right, quote::word)
}

fn right_with(Right { keys, read, write }: &Right, quote: Quote) -> String {
    let access = match (read, write) {
        (true, true) => "read and write",
        (true, false) => "read",
        (false, true) => "write",
        (false, false) => "neither read nor write",
    };
    let from = quote(&keys.from);
    match &keys.until {
        _ if *keys == KeyRange::all() => format!("{access} all keys"),
        _ if *keys == KeyRange::prefix(&keys.from) => format!("{access} keys under {from}"),
        Some(until) => format!("{access} keys from {from} to before {}", quote(until)),
        None => format!("{access} all keys from {from} on"),
    }
}

/// What a client may do: `may read all keys, no rate limit, no quota`.
pub fn rights(granted: &Rights) -> String {
    in_one_line(&each_right(granted))
}

/// Describes each right and limit of a client. Rights to write come after the read-only rights, so
/// that an approver still sees them on the screen at the end of a long list.
pub fn each_right(granted: &Rights) -> Vec<Clause> {
    let Rights { keys, max_rate, max_bytes } = granted;
    let (writes, reads): (Vec<&Right>, Vec<&Right>) = keys.iter().partition(|keys| keys.write);
    let mut clauses = Vec::from_iter(reads.iter().chain(&writes).map(|right| {
        let kind = ClauseKind::Right { writes: right.write };
        Clause::new(kind, |quote| format!("may {}", right_with(right, quote)))
    }));
    let rate =
        max_rate.map_or("no rate limit".into(), |rate| format!("at most {rate} writes a second"));
    let quota = match max_bytes {
        Some(bytes) => format!("a quota of {bytes} bytes within its party's quota"),
        None if granted.use_party_quota() => "shares its party's quota".into(),
        None => "no quota".into(),
    };
    let limits =
        keys.is_empty().then(|| "may access no keys".into()).into_iter().chain([rate, quota]);
    clauses.extend(limits.map(|text| Clause { kind: ClauseKind::Limit, ..fact(text) }));
    clauses
}

/// The rights of a client, as a new fact that begins with these words.
fn rights_after(words: &str, granted: &Rights) -> Vec<Clause> {
    let mut clauses = each_right(granted);
    let first = &mut clauses[0];
    first.kind = ClauseKind::Fact;
    first.text.insert_str(0, words);
    first.brief.insert_str(0, words);
    clauses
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

fn amendment(Amendment { key, holder, reassignment }: &Amendment) -> Clause {
    Clause::new(ClauseKind::Fact, |quote| match reassignment {
        None => format!("delete {} of {holder}", quote(key)),
        Some(Reassignment { party, value }) => {
            format!("give {} of {holder} to {party}, with the value {}", quote(key), quote(value))
        }
    })
}

fn parameter_changes(from: &Parameters, to: &Parameters) -> String {
    let changed = Vec::from_iter(from.diff(*to).map(|difference| difference.to_string()));
    if changed.is_empty() { "no parameter".into() } else { changed.join(", ") }
}

fn replacing(replaces: Option<&ReplicaRef>) -> Option<Clause> {
    replaces.map(|old| fact(format!("in the place of {old}")))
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

impl ClientRequest {
    fn clauses(&self, verb: &str) -> Vec<Clause> {
        let ClientRequest { name, owner, keys: [key, _in_fingerprint], proofs: _ } = self;
        vec![
            fact(format!("{verb}client {name}, owned by {owner}")),
            fact(format!("signing key {key}")),
            fact(format!("fingerprint {}", self.fingerprint())),
        ]
    }
}

impl fmt::Display for ClientRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&in_one_line(&self.clauses("")))
    }
}

impl ClientChange {
    fn clauses(&self) -> Vec<Clause> {
        match self {
            ClientChange::Add { request, rights } => {
                [request.clauses("add "), rights_after("", rights)].concat()
            }
            ClientChange::Rotate { request, overlap } => {
                let overlap = fact(format!("the previous keys stay valid for {overlap}"));
                [request.clauses("replace the keys of "), vec![overlap]].concat()
            }
            ClientChange::SetRights { name, from, to } => {
                let title = fact(format!("change the rights of client {name}"));
                [vec![title], rights_after("before: ", from), rights_after("after: ", to)].concat()
            }
            ClientChange::Revoke { name, owner } => {
                vec![fact(format!("revoke client {name}, owned by {owner}"))]
            }
        }
    }
}

impl fmt::Display for ClientChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&in_one_line(&self.clauses()))
    }
}

impl Change {
    /// All facts about the change. The first one can serve as its title.
    pub fn clauses(&self) -> Vec<Clause> {
        let only = |text| vec![fact(text)];
        match self {
            Change::Admit { replica, address, replaces } => {
                let fingerprint = replica_fingerprint(replica.id, address, replica.identity);
                let mut clauses = only(format!("admit {replica}"));
                clauses.extend(replacing(replaces.as_ref()));
                clauses.push(fact(format!("fingerprint {fingerprint}")));
                clauses.push(fact_about("at", address));
                clauses
            }
            Change::Remove(replica) => only(format!("remove {replica}")),
            Change::Move(replica, address) => {
                vec![fact(format!("move {replica}")), fact_about("to", address)]
            }
            Change::SetParameters { from, to } if *to == for_key_renewal(*from) => {
                only(format!("renew all voting keys, by setting {}", parameter_changes(from, to)))
            }
            Change::SetParameters { from, to } => {
                only(format!("set {}", parameter_changes(from, to)))
            }
            Change::AddParty { party, replica, replaces } => {
                let PartyRequest { name, address, rights, keys: _in_fingerprint, proofs: _ } =
                    &**party;
                let mut clauses = only(format!("add party {name}"));
                clauses.push(fact(format!("fingerprint {}", party.fingerprint())));
                clauses.push(fact(format!("replica {replica}")));
                clauses.extend(replacing(replaces.as_ref()));
                clauses.push(fact_about("at", address));
                clauses.extend(rights_after(&format!("client {name} "), rights));
                clauses
            }
            Change::SetAdmin(AdminRequest { name, key, proof: _ }) => {
                only(format!("give party {name} the admin key {key}"))
            }
            Change::RemoveAdmin(name) => {
                only(format!("remove party {name} with its admin key, and revoke all its clients"))
            }
            Change::SetNeeded(needed) => {
                only(format!("require {needed} approvals for each proposal"))
            }
            Change::Client(change) => change.clauses(),
            Change::SetPolicy { prefix, from, to } => {
                let verb = if to.is_some() { "set" } else { "lift" };
                let [from, to] =
                    [from, to].map(|side| side.as_ref().map_or("no policy".into(), policy));
                vec![
                    fact_about(&format!("{verb} the policy of keys under"), prefix),
                    fact(format!("before: {from}")),
                    fact(format!("after: {to}")),
                ]
            }
            Change::AmendKeys(amendments) => {
                let mut clauses = only("override the policy of protected keys".into());
                clauses.extend(amendments.iter().map(amendment));
                clauses
            }
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&in_one_line(&self.clauses()))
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
