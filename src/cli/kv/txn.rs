//! `quorate txn`: runs a transaction.

use crate::globals::Globals;
use crate::{Failure, files};
use clap::Args;
use quorate_admin::store_output::ItemJson;
use quorate_client::Error;
use quorate_core::quote;
use quorate_core::types::Seq;
use quorate_kv::{
    Action, Block, BlockOutcome, Compare, Delete, Item, KvOperation, KvOutcome, Range, Relation,
    Target,
};
use quorate_state::KeyRange;
use serde::Serialize;
use std::path::PathBuf;

/// Run an atomic transaction
///
/// Each argument or line is one condition or action. If all conditions hold, the actions before 'else'
/// are executed. Otherwise the actions after 'else' are executed, and the command exits with 1.
///
///   if exists KEY              put KEY VALUE
///   if absent KEY              get KEY
///   if value KEY = VALUE       del KEY
///   if modified KEY = REVISION list PREFIX
///   if version KEY > NUMBER    del-prefix PREFIX
///
/// A condition compares value, created, modified or version, using =, !=, < or >. Quote words that
/// contain spaces.
#[derive(Args)]
#[command(verbatim_doc_comment)]
#[command(after_help = "Examples:
  quorate txn 'if absent acme/leader' 'put acme/leader host-1' 'put acme/epoch 7' \\
      else 'get acme/leader'
  quorate txn --file move.txn")]
pub struct Txn {
    /// Conditions and actions
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    lines: Vec<String>,
    /// File with one condition or action per line, or - for standard input; lines starting with # are ignored
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Save a receipt in this new file: a proof of the operation, signed by the replicas, that
    /// third parties can check with 'quorate receipt verify'
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

#[derive(Serialize)]
struct TxnJson {
    succeeded: bool,
    revision: u64,
    seq: Seq,
    results: Vec<OutcomeJson>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum OutcomeJson {
    Range { items: Vec<ItemJson>, is_complete: bool },
    Deleted { deleted: u64 },
    Written {},
}

impl Txn {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let lines = match &self.file {
            None => self.lines.clone(),
            Some(file) => {
                let text = files::read_file_or_stdin(file)?;
                String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
            }
        };
        let block = parse(&lines).map_err(Failure::usage)?;
        let operation = KvOperation::Txn(vec![block].into());
        let ((at, outcome), saved) = globals.execute(operation, self.receipt.as_deref())?;
        let KvOutcome::Txn(blocks) = outcome else { return Err(Error::Unreadable.into()) };
        let result = blocks.first().ok_or(Error::Unreadable)?;
        let json = TxnJson {
            succeeded: result.has_matched,
            revision: at.revision,
            seq: at.seq,
            results: result.outcomes.iter().map(outcome_json).collect(),
        };
        globals
            .output()
            .print(&text(result, at.revision), &json)
            .map_err(Failure::after_success)?;
        saved?;
        if result.has_matched {
            return Ok(());
        }
        Err(Failure::refused("a condition did not hold").beside_answer())
    }
}

fn text(result: &BlockOutcome, revision: u64) -> String {
    let lines: String = result
        .outcomes
        .iter()
        .map(|outcome| match outcome {
            KvOutcome::Put { .. } => "written\n".to_owned(),
            KvOutcome::Deleted { count, .. } => format!("deleted {count}\n"),
            KvOutcome::Range { items, .. } => {
                let line = |item: &Item| {
                    format!("{} {}\n", quote::text(&item.key), quote::text(&item.value))
                };
                items.iter().map(line).collect()
            }
            _ => String::new(),
        })
        .collect();
    format!("revision {revision}\n{lines}")
}

fn outcome_json(outcome: &KvOutcome) -> OutcomeJson {
    match outcome {
        KvOutcome::Range { items, next, .. } => OutcomeJson::Range {
            items: items.iter().map(|item| ItemJson::new(item, None)).collect(),
            is_complete: next.is_none(),
        },
        KvOutcome::Deleted { count, .. } => OutcomeJson::Deleted { deleted: *count },
        _ => OutcomeJson::Written {},
    }
}

fn parse(lines: &[String]) -> Result<Block, String> {
    let mut block = Block::default();
    let mut is_otherwise = false;
    for line in lines.iter().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
        let words = shlex::split(line)
            .ok_or_else(|| format!("unbalanced quotes in transaction line: {line}"))?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match &words[..] {
            ["else"] if !is_otherwise => is_otherwise = true,
            ["if", condition @ ..] if !is_otherwise => {
                block.compares.0.push(compare(condition).ok_or_else(|| unknown(line))?);
            }
            action => {
                let actions = if is_otherwise { &mut block.otherwise } else { &mut block.then };
                actions.0.push(parse_action(action).ok_or_else(|| unknown(line))?);
            }
        }
    }
    Ok(block)
}

fn unknown(line: &str) -> String {
    format!("invalid condition or action: {line}; see 'quorate txn --help' for the syntax")
}

fn parse_action(words: &[&str]) -> Option<Action> {
    let prefix = |prefix: &str| KeyRange::prefix(prefix.as_bytes());
    match words {
        ["put", key, value] => Some(Action::put(key.as_bytes(), value.as_bytes())),
        ["get", key] => Some(Action::get(key.as_bytes())),
        ["del", key] => Some(Action::delete(key.as_bytes())),
        ["list", keys] => Some(Action::Range(Range::of(prefix(keys)))),
        ["del-prefix", keys] => {
            Some(Action::Delete(Delete { keys: prefix(keys), returns_previous: false }))
        }
        _ => None,
    }
}

fn compare(words: &[&str]) -> Option<Compare> {
    let (field, key, relation, expected) = match words {
        ["exists", key] => return Some(Compare::exists(key.as_bytes())),
        ["absent", key] => return Some(Compare::absent(key.as_bytes())),
        [field, key, relation, expected] => (*field, key, *relation, expected),
        _ => return None,
    };
    let relation = match relation {
        "=" => Relation::Equal,
        "!=" => Relation::NotEqual,
        "<" => Relation::Less,
        ">" => Relation::Greater,
        _ => return None,
    };
    let number = || expected.parse().ok();
    let target = match field {
        "value" => Target::Value((*expected).into()),
        "created" => Target::Created(number()?),
        "modified" => Target::Modified(number()?),
        "version" => Target::Version(number()?),
        _ => return None,
    };
    Some(Compare { keys: KeyRange::single(key.as_bytes()), target, relation })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn transaction_is_read_from_lines() {
        let text = "# take the lock\nif absent lock\nif version 'a b' > 3\nput lock \"host 1\"\nelse\nget lock";
        let block = parse(&lines(text)).expect("valid");
        let version = Compare {
            keys: KeyRange::single(b"a b"),
            target: Target::Version(3),
            relation: Relation::Greater,
        };
        assert_eq!(block.compares[..], [Compare::absent(b"lock"), version]);
        assert_eq!(block.then[..], [Action::put(b"lock", b"host 1")]);
        assert_eq!(block.otherwise[..], [Action::get(b"lock")]);
    }

    #[test]
    fn malformed_lines_are_refused() {
        for line in ["put a", "if a", "if version a = x", "if value a ~ x", "put 'a b", "set a b"] {
            let problem = parse(&lines(line)).expect_err("malformed");
            assert!(problem.contains(line), "{problem}");
        }
        assert!(parse(&lines("else\nif absent a")).is_err());
    }
}
