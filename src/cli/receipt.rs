//! `quorate receipt`: verifies receipts and proofs offline.

use super::access::{CommonArgs, OUTPUT_HELP, Output, json_bytes, quote_full, quote_truncated};
use super::evidence::verifier;
use super::{Exit, Failure, clients, files};
use crate::client::proved::SavedProof;
use crate::client::receipt::{self, ProvedOperation, Receipt};
use crate::crypto::Ed25519;
use crate::message::Verifier;
use crate::service::KeyRange;
use crate::service::kv::{
    Action, Compare, KeyValue, KvOperation, KvResult, Outcome, Relation, Target,
};
use crate::types::{ClientId, ReplicaId};
use clap::{Args, Subcommand};
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// Verify receipts and proofs offline
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate receipt verify invoice-7.receipt --cluster demo/config/cluster.toml
  quorate receipt verify invoice-7.proof --cluster demo/config/cluster.toml -o json")]
pub enum Command {
    /// Verify a receipt or a proof
    ///
    /// It needs only the cluster file and contacts no replica. The output truncates long keys and
    /// values, with a mark; -o json prints them in full. It shows the client's number, which no other
    /// client ever gets. The name of a client that was added later needs --config.
    Verify(Verify),
}

impl Command {
    /// Runs the command.
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::Verify(command) => command.run(),
        }
    }
}

/// Verifies a receipt or the proof of a read with only the cluster file.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate put invoice/7 paid --receipt invoice-7.receipt
  quorate receipt verify invoice-7.receipt --cluster demo/config/cluster.toml
  quorate get invoice/7 --read proved --receipt invoice-7.proof
  quorate receipt verify invoice-7.proof --cluster demo/config/cluster.toml -o json

Exit codes: 0 valid, 2 usage, 4 invalid, 7 a file cannot be read")]
pub struct Verify {
    /// File with the receipt or proof
    file: PathBuf,
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// Ask the cluster for the client's name, with this configuration of any client
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table, long_help = OUTPUT_HELP)]
    output: Output,
}

impl Verify {
    /// Runs the command.
    pub fn run(&self) -> Result<(), Failure> {
        let verifier = verifier(&self.cluster)?;
        let bytes = files::read(&self.file)?;
        match SavedProof::from_bytes(&bytes) {
            Some(Ok(proof)) => self.print_proof(proof, &verifier),
            Some(Err(error)) => {
                Err(self.invalid(format!("the proof is truncated or modified ({error})")))
            }
            None => {
                let receipt = Receipt::from_bytes(&bytes).map_err(|error| self.invalid(error))?;
                let proven = receipt::verify(&verifier, &receipt);
                self.print_receipt(&proven.map_err(|error| self.invalid(error))?, &verifier)
            }
        }
    }

    fn invalid(&self, error: impl std::fmt::Display) -> Failure {
        Failure::new(Exit::NotVerified, format!("{}: {error}", self.file.display()))
    }

    /// Finds the name of a client, and whether the cluster file proves it. Names never change.
    fn find_name(
        &self,
        client: ClientId,
        verifier: &Verifier<Ed25519>,
    ) -> Result<Option<(String, bool)>, Failure> {
        let genesis = verifier.epoch().genesis();
        if (client.0 as usize) < genesis.clients.len() {
            return Ok(Some((format!("client-{client}"), true)));
        }
        let Some(config) = &self.config else { return Ok(None) };
        let common = CommonArgs::of(config);
        if common.config()?.cluster.id() != genesis.cluster() {
            let message = "--config belongs to another cluster: name a client of --cluster";
            return Err(Failure::new(Exit::Usage, message));
        }
        let found = clients::ask(&common)?.into_iter().find(|(id, _)| *id == client);
        Ok(found.map(|(_, record)| (record.name.escape_ascii().to_string(), false)))
    }

    fn print_receipt(
        &self,
        proven: &ProvedOperation,
        verifier: &Verifier<Ed25519>,
    ) -> Result<(), Failure> {
        let found = self.find_name(proven.client, verifier)?;
        let name = match &found {
            Some((name, true)) => name.clone(),
            Some((name, false)) => format!("{name} (reported by the cluster, not by the receipt)"),
            None => "not in the cluster file; --config asks the cluster".to_owned(),
        };
        let signers: Vec<u16> = proven.voters.iter().map(|voter| voter.0).collect();
        let (operation, result) = (&proven.operation, &proven.result);
        let json = json!({
            "kind": "receipt",
            "client": proven.client.0,
            "client_name": found.as_ref().map(|(name, _)| name),
            "is_client_name_proved": matches!(found, Some((_, true))),
            "number": proven.number.0,
            "seq": proven.seq.0,
            "operation": describe_operation(operation, quote_full),
            "operation_hex": json_bytes(operation).1,
            "result": describe_result(result, quote_full),
            "result_hex": json_bytes(result).1,
            "signed_by": signers,
        });
        let text = format!(
            "The receipt is valid.\nClient:     {}, request {}\nName:       {name}\nOperation:  {}\n\
             Executed:   sequence number {}\nResult:     {}\nSigned by:  replicas {}\n",
            proven.client,
            proven.number,
            describe_operation(operation, quote_truncated),
            proven.seq,
            describe_result(result, quote_truncated),
            replica_list(proven.voters.iter().copied()),
        );
        self.output.print(&text, &json)
    }

    fn print_proof(&self, proof: SavedProof, verifier: &Verifier<Ed25519>) -> Result<(), Failure> {
        let (client, operation) = (proof.client, proof.operation.clone());
        let proved = proof.verify(verifier, &KeyValue).map_err(|error| self.invalid(error))?;
        let signers: Vec<ReplicaId> = proved.certificate.voters().collect();
        let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(proved.time.0));
        let time = time.map(|time| humantime::format_rfc3339_seconds(time).to_string());
        let time = time.unwrap_or_else(|| "out of range".to_owned());
        let json = json!({
            "kind": "proof",
            "client": client.0,
            "checkpoint": proved.seq().0,
            "time_us": proved.time.0,
            "operation": describe_operation(&operation, quote_full),
            "operation_hex": json_bytes(&operation).1,
            "result": describe_result(&proved.result, quote_full),
            "result_hex": json_bytes(&proved.result).1,
            "signed_by": signers.iter().map(|replica| replica.0).collect::<Vec<_>>(),
        });
        let text = format!(
            "The proof is valid.\nCheckpoint: {}, agreed time {time}\nOperation:  {}\n\
             Result:     {}\nSigned by:  replicas {}\n",
            proved.seq(),
            describe_operation(&operation, quote_truncated),
            describe_result(&proved.result, quote_truncated),
            replica_list(signers.into_iter()),
        );
        self.output.print(&text, &json)
    }
}

fn replica_list(replicas: impl Iterator<Item = ReplicaId>) -> String {
    let replicas: Vec<String> = replicas.map(|replica| replica.to_string()).collect();
    replicas.join(", ")
}

/// Formats bytes in quotes: truncated with a mark, or in full.
type Quote = fn(&[u8]) -> String;

fn describe_operation(operation: &[u8], quote: Quote) -> String {
    let Ok(operation) = KvOperation::from_bytes(operation) else {
        return format!("{} bytes, not of the key-value service", operation.len());
    };
    match operation {
        KvOperation::Do(action) => describe_action(&action, quote),
        KvOperation::Txn(blocks) => {
            let blocks = blocks.iter().map(|block| {
                let list = |actions: &[Action]| {
                    let actions = actions.iter().map(|action| describe_action(action, quote));
                    actions.collect::<Vec<_>>().join("; ")
                };
                let compares =
                    block.compares.iter().map(|compare| describe_compare(compare, quote));
                let compares = compares.collect::<Vec<_>>().join(" and ");
                format!(
                    "if ({compares}) then ({}) else ({})",
                    list(&block.then),
                    list(&block.otherwise)
                )
            });
            blocks.collect::<Vec<_>>().join(", nested: ")
        }
        KvOperation::Compact(revision) => format!("delete the history before revision {revision}"),
        KvOperation::Revision => "read the revision".to_owned(),
        KvOperation::Size => "read the size".to_owned(),
        KvOperation::Lease(operation) => format!("lease: {operation:?}"),
        KvOperation::Watch(watch) => format!("watch {}", describe_keys(&watch.keys, quote)),
    }
}

fn describe_action(action: &Action, quote: Quote) -> String {
    match action {
        Action::Range(range) => format!("get {}", describe_keys(&range.keys, quote)),
        Action::Put(put) => {
            let value = put.value.as_deref().map_or("the present value".to_owned(), quote);
            format!("put {} {value}", quote(&put.key))
        }
        Action::Delete(delete) => format!("del {}", describe_keys(&delete.keys, quote)),
        Action::Nested(block) => format!("nested {block}"),
    }
}

fn describe_keys(keys: &KeyRange, quote: Quote) -> String {
    match &keys.until {
        _ if keys.is_single() => quote(&keys.from),
        Some(until) => format!("from {} until {}", quote(&keys.from), quote(until)),
        None => format!("from {}", quote(&keys.from)),
    }
}

fn describe_compare(compare: &Compare, quote: Quote) -> String {
    let (field, expected) = match &compare.target {
        Target::Value(value) => ("value", quote(value)),
        Target::Version(number) => ("version", number.to_string()),
        Target::Created(number) => ("created", number.to_string()),
        Target::Modified(number) => ("modified", number.to_string()),
        Target::Lease(number) => ("lease", number.to_string()),
    };
    let relation = match compare.relation {
        Relation::Equal => "=",
        Relation::NotEqual => "!=",
        Relation::Greater => ">",
        Relation::Less => "<",
    };
    format!("{field} of {} {relation} {expected}", describe_keys(&compare.keys, quote))
}

fn describe_result(result: &[u8], quote: Quote) -> String {
    match KvResult::from_bytes(result) {
        Err(_) => format!("{} bytes, not of the key-value service", result.len()),
        Ok(KvResult::Refused(refusal)) => format!("refused: {refusal}"),
        Ok(KvResult::Done { outcome, .. }) => describe_outcome(&outcome, quote),
    }
}

fn describe_outcome(outcome: &Outcome, quote: Quote) -> String {
    match outcome {
        Outcome::Put { .. } => "written".to_owned(),
        Outcome::Range { items, .. } => match &items[..] {
            [] => "the key does not exist".to_owned(),
            [item] => {
                format!("value {}, written at revision {}", quote(&item.value), item.modified)
            }
            items => format!("{} keys", items.len()),
        },
        Outcome::Deleted { count: 0, .. } => "the key did not exist".to_owned(),
        Outcome::Deleted { count, .. } => format!("deleted {count} keys"),
        Outcome::Txn(blocks) => {
            let blocks = blocks.iter().map(|block| {
                let outcomes =
                    block.outcomes.iter().map(|outcome| describe_outcome(outcome, quote));
                let branch = if block.has_matched { "then" } else { "else" };
                format!("{branch}: {}", outcomes.collect::<Vec<_>>().join("; "))
            });
            blocks.collect::<Vec<_>>().join(", nested: ")
        }
        Outcome::Nested(block) => format!("nested {block}"),
        Outcome::Revision | Outcome::Size { .. } | Outcome::Leases(_) => "done".to_owned(),
        Outcome::Events { events, .. } => format!("{} changes", events.len()),
        Outcome::Lease { ttl, .. } => format!("the lease lives for {ttl}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONDITION: &str = "unless she owes me more";

    /// A value whose end changes its meaning.
    fn long_value() -> String {
        format!("I owe Anna 1000 crowns{}{CONDITION}", " ".repeat(60))
    }

    #[test]
    fn truncated_value_in_receipt_is_marked() {
        let value = long_value().into_bytes();
        let operation = KvOperation::put(b"debt", &value).to_bytes();
        let truncated = describe_operation(&operation, quote_truncated);
        assert!(
            !truncated.contains(CONDITION) && truncated.ends_with("\"… (105 bytes)"),
            "{truncated}"
        );
        let full = describe_operation(&operation, quote_full);
        assert!(full.ends_with(&format!("{CONDITION}\"")), "{full}");
    }

    #[test]
    fn value_cannot_fake_truncation_mark() {
        assert_eq!(quote_truncated("all\"… (105 bytes)".as_bytes()), r#""all\"… (105 bytes)""#);
    }
}
