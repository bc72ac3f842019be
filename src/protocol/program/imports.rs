//! The functions that a program can import, and the state of a call outside the engine (PG-2).
//!
//! A program cannot know the size of a value in advance. So an import that finds bytes only returns
//! their length, or -1, and *holds* them. The program then allocates room, and calls `take`.

use crate::limits::{
    MAX_CHANGED_KEYS, MAX_KEY_BYTES, MAX_MESSAGE_BYTES, MAX_OUTPUT_BYTES, MAX_VALUE_BYTES,
    MAX_WORK, MAX_WRITTEN_BYTES,
};
use crate::{Call, CallEnding, CallFailure, Fact, Host, prices};
use quorate_core::crypto::{Check, Ed25519, PublicKey, Scheme, Signature};
use quorate_core::types::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use wasmparser::ValType;

pub(crate) const IMPORT_MODULE: &str = "quorate";

/// No import has more parameters.
pub(crate) const MAX_PARAMETERS: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Import {
    Input,
    Caller,
    Time,
    Get,
    Next,
    Take,
    Put,
    Delete,
    Log,
    Reply,
    Refuse,
    Panic,
    Prefix,
    Cluster,
    Parties,
    Client,
    Sha256,
    VerifyEd25519,
}

impl Import {
    pub(crate) const ALL: [Import; 18] = {
        use Import::*;
        [
            Input,
            Caller,
            Time,
            Get,
            Next,
            Take,
            Put,
            Delete,
            Log,
            Reply,
            Refuse,
            Panic,
            Prefix,
            Cluster,
            Parties,
            Client,
            Sha256,
            VerifyEd25519,
        ]
    };

    pub(crate) fn named(name: &str) -> Option<Import> {
        Import::ALL.into_iter().find(|import| import.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Import::Input => "input",
            Import::Caller => "caller",
            Import::Time => "time",
            Import::Get => "get",
            Import::Next => "next",
            Import::Take => "take",
            Import::Put => "put",
            Import::Delete => "delete",
            Import::Log => "log",
            Import::Reply => "reply",
            Import::Refuse => "refuse",
            Import::Panic => "panic",
            Import::Prefix => "prefix",
            Import::Cluster => "cluster",
            Import::Parties => "parties",
            Import::Client => "client",
            Import::Sha256 => "sha256",
            Import::VerifyEd25519 => "verify_ed25519",
        }
    }

    /// All parameters are `i32`. Bytes are passed as an address and a length.
    pub(crate) fn parameters(self) -> usize {
        use Import::*;
        match self {
            Input | Caller | Time | Prefix | Cluster | Parties | Client => 0,
            Take => 1,
            Get | Next | Delete | Log | Reply | Refuse | Panic | Sha256 => 2,
            Put => 4,
            VerifyEd25519 => 6,
        }
    }

    pub(crate) fn result(self) -> Option<ValType> {
        use Import::*;
        match self {
            Input | Caller | Get | Next | Prefix | Cluster | Parties | Client | Sha256
            | VerifyEd25519 => Some(ValType::I32),
            Time => Some(ValType::I64),
            Take | Put | Delete | Log | Reply | Refuse | Panic => None,
        }
    }
}

/// A call of an import. Missing arguments are 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ImportCall {
    pub(crate) import: Import,
    pub(crate) arguments: [usize; MAX_PARAMETERS],
}

/// What follows an import.
pub(crate) enum Served {
    Continue,
    Length(i32),
    Verdict(bool),
    Time(i64),
    End(CallEnding),
}

/// One call, with the changes that it has made so far.
pub(crate) struct Environment<'a> {
    call: Call<'a>,
    host: &'a mut dyn Host,
    work_left: u64,
    held: Vec<u8>,
    // No key is in both. They are apart so that `next` finds a written key without skipping any.
    written: BTreeMap<Vec<u8>, Vec<u8>>,
    deleted: BTreeSet<Vec<u8>>,
    written_bytes: usize,
}

impl<'a> Environment<'a> {
    pub(crate) fn new(call: Call<'a>, host: &'a mut dyn Host) -> Environment<'a> {
        Environment {
            call,
            host,
            work_left: MAX_WORK,
            held: Vec::new(),
            written: BTreeMap::new(),
            deleted: BTreeSet::new(),
            written_bytes: 0,
        }
    }

    pub(crate) fn work_left(&self) -> u64 {
        self.work_left
    }

    /// A call that runs out of work has used exactly its limit.
    pub(crate) fn pay(&mut self, work: u64) -> Result<(), CallFailure> {
        let paid = work.min(self.work_left);
        self.work_left -= paid;
        self.host.count(paid);
        if paid == work { Ok(()) } else { Err(CallFailure::OutOfWork) }
    }

    fn pay_for_bytes(&mut self, bytes: usize) -> Result<(), CallFailure> {
        self.pay(bytes as u64 * prices::BYTE)
    }

    pub(crate) fn serve(
        &mut self,
        ImportCall { import, arguments }: ImportCall,
        memory: &mut [u8],
    ) -> Result<Served, CallFailure> {
        self.pay(prices::IMPORT)?;
        let argument =
            |index: usize| part_of(memory, arguments[2 * index], arguments[2 * index + 1]);
        let [bytes, second, third] = [argument(0)?, argument(1)?, argument(2)?];
        self.pay_for_bytes(bytes.len() + second.len() + third.len())?;
        let message = &bytes[..bytes.len().min(MAX_MESSAGE_BYTES)];
        Ok(match import {
            Import::Input => self.hold(Some(self.call.input.to_vec()))?,
            Import::Caller => self.hold(Some(self.call.caller.as_str().into()))?,
            Import::Time => Served::Time(self.call.time.0.cast_signed()),
            Import::Prefix => self.look_up(Fact::Prefix)?,
            Import::Cluster => self.look_up(Fact::Cluster)?,
            Import::Parties => self.look_up(Fact::Parties)?,
            Import::Client => self.look_up(Fact::Client)?,
            Import::Sha256 => {
                self.pay(prices::HASH + bytes.len() as u64 * prices::HASHED_BYTE)?;
                self.hold(Some(Digest::of(bytes).0.to_vec()))?
            }
            Import::VerifyEd25519 => Served::Verdict(self.verify(bytes, second, third)?),
            Import::Get => {
                let found = self.get(bytes)?;
                self.hold(found)?
            }
            Import::Next => {
                let found = self.next(bytes)?;
                self.hold(found)?
            }
            Import::Take => self.take(&mut memory[arguments[0]..])?,
            Import::Put => self.put(bytes, second)?,
            Import::Delete => self.delete(bytes)?,
            Import::Log => {
                self.host.log(bytes);
                Served::Continue
            }
            Import::Reply if bytes.len() > MAX_OUTPUT_BYTES => {
                return Err(CallFailure::OutputSize { bytes: bytes.len() as u64 });
            }
            Import::Reply => Served::End(self.accept(bytes.to_vec())),
            Import::Refuse => Served::End(CallEnding::Refused { reason: message.to_vec() }),
            Import::Panic => return Err(CallFailure::Panic { message: message.into() }),
        })
    }

    /// Ends the call with all its changes.
    pub(crate) fn accept(&mut self, output: Vec<u8>) -> CallEnding {
        let written = std::mem::take(&mut self.written).into_iter();
        let deleted = std::mem::take(&mut self.deleted).into_iter();
        let written = written.map(|(key, value)| (key, Some(value)));
        let changes = written.chain(deleted.map(|key| (key, None))).collect();
        CallEnding::Accepted { output, changes }
    }

    fn look_up(&mut self, fact: Fact) -> Result<Served, CallFailure> {
        self.pay(prices::LOOKUP)?;
        self.hold(self.host.fact(fact))
    }

    /// Libraries disagree on unusual signatures, so this has the replicas' own rules. Key and signature
    /// usually come from a caller, so a wrong size is no bug of the program.
    fn verify(
        &mut self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<bool, CallFailure> {
        self.pay(prices::SIGNATURE + message.len() as u64 * prices::HASHED_BYTE)?;
        let (Ok(key), Ok(signature)) = (key.try_into(), signature.try_into()) else {
            return Ok(false);
        };
        let check = Check {
            key: PublicKey(key),
            statement: message.to_vec(),
            signature: Signature(signature),
        };
        Ok(Ed25519.verify(&check))
    }

    fn hold(&mut self, found: Option<Vec<u8>>) -> Result<Served, CallFailure> {
        let is_found = found.is_some();
        self.held = found.unwrap_or_default();
        self.pay_for_bytes(self.held.len())?;
        let length = i32::try_from(self.held.len()).expect("more would exceed the limit of work");
        Ok(Served::Length(if is_found { length } else { -1 }))
    }

    /// The bytes were paid for when they were found, so they can be taken only once.
    fn take(&mut self, target: &mut [u8]) -> Result<Served, CallFailure> {
        let held = std::mem::take(&mut self.held);
        target.get_mut(..held.len()).ok_or(CallFailure::BadAddress)?.copy_from_slice(&held);
        Ok(Served::Continue)
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CallFailure> {
        require_key(key)?;
        self.pay(prices::LOOKUP)?;
        if self.deleted.contains(key) {
            return Ok(None);
        }
        Ok(self.written.get(key).cloned().or_else(|| self.host.get(key)))
    }

    /// The first key after this one. No key is empty, so the empty one leads to the very first.
    fn next(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CallFailure> {
        if !key.is_empty() {
            require_key(key)?;
        }
        self.pay(prices::LOOKUP)?;
        let mut stored = self.host.next(key);
        while let Some(gone) = stored.take_if(|stored| self.deleted.contains(stored)) {
            self.pay(prices::LOOKUP)?;
            self.pay_for_bytes(gone.len())?;
            stored = self.host.next(&gone);
        }
        let written = first_key_after(&self.written, key).map(<[u8]>::to_vec);
        Ok(stored.into_iter().chain(written).min())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Served, CallFailure> {
        require_key(key)?;
        if value.len() > MAX_VALUE_BYTES {
            return Err(CallFailure::ValueSize { bytes: value.len() as u64 });
        }
        self.written_bytes += value.len();
        self.deleted.remove(key);
        self.written.insert(key.to_vec(), value.to_vec());
        self.require_few_changes()
    }

    fn delete(&mut self, key: &[u8]) -> Result<Served, CallFailure> {
        require_key(key)?;
        self.written.remove(key);
        self.deleted.insert(key.to_vec());
        self.require_few_changes()
    }

    fn require_few_changes(&self) -> Result<Served, CallFailure> {
        let are_few = self.written.len() + self.deleted.len() <= MAX_CHANGED_KEYS
            && self.written_bytes <= MAX_WRITTEN_BYTES;
        if are_few { Ok(Served::Continue) } else { Err(CallFailure::TooManyChanges) }
    }
}

fn part_of(memory: &[u8], address: usize, length: usize) -> Result<&[u8], CallFailure> {
    memory.get(address..).and_then(|rest| rest.get(..length)).ok_or(CallFailure::BadAddress)
}

fn require_key(key: &[u8]) -> Result<(), CallFailure> {
    let is_valid = (1..=MAX_KEY_BYTES).contains(&key.len());
    if is_valid { Ok(()) } else { Err(CallFailure::KeySize { bytes: key.len() as u64 }) }
}

pub(crate) fn first_key_after<'a>(
    keys: &'a BTreeMap<Vec<u8>, Vec<u8>>,
    key: &[u8],
) -> Option<&'a [u8]> {
    let mut later = keys.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
    later.next().map(|(key, _)| &key[..])
}
