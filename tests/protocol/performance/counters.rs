//! What is counted, and signatures that count themselves.

use quorate_core::crypto::{Check, Ed25519, PublicKey, Scheme, SecretKey, Signature, Signer};
use std::cell::Cell;
use std::sync::Arc;

/// A row of the table. Each is the sum for the client and all replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Counter {
    MessageDelays,
    PeerMessages,
    PeerBytes,
    MessagesFromClient,
    BytesFromClient,
    MessagesToClient,
    BytesToClient,
    SignaturesMade,
    BytesSigned,
    SignaturesVerified,
    BytesVerified,
    LogBytes,
    Syncs,
    Allocations,
    AllocatedBytes,
}

/// All counters with their names, in the order of their declaration.
pub const COUNTERS: [(Counter, &str); 15] = [
    (Counter::MessageDelays, "message delays per request"),
    (Counter::PeerMessages, "messages between replicas"),
    (Counter::PeerBytes, "bytes between replicas"),
    (Counter::MessagesFromClient, "messages from the client"),
    (Counter::BytesFromClient, "bytes from the client"),
    (Counter::MessagesToClient, "messages to the client"),
    (Counter::BytesToClient, "bytes to the client"),
    (Counter::SignaturesMade, "signatures made"),
    (Counter::BytesSigned, "bytes signed"),
    (Counter::SignaturesVerified, "signatures verified"),
    (Counter::BytesVerified, "bytes verified"),
    (Counter::LogBytes, "bytes of log records"),
    (Counter::Syncs, "syncs of the log"),
    (Counter::Allocations, "allocations"),
    (Counter::AllocatedBytes, "bytes allocated"),
];

thread_local! {
    /// Not a field of the signers, because a replica creates them with a plain function.
    static TOTALS: [Cell<u64>; COUNTERS.len()] = const { [const { Cell::new(0) }; COUNTERS.len()] };
}

impl Counter {
    pub fn add(self, amount: usize) {
        TOTALS.with(|totals| totals[self as usize].update(|total| total + amount as u64));
    }

    /// Returns the total, and resets it.
    pub fn take(self) -> u64 {
        TOTALS.with(|totals| totals[self as usize].take())
    }
}

/// Counts the allocations of this work.
pub fn count_allocations(work: impl FnOnce()) {
    let allocated = allocation_counter::measure(work);
    Counter::Allocations.add(allocated.count_total as usize);
    Counter::AllocatedBytes.add(allocated.bytes_total as usize);
}

pub struct CountingSigner(pub SecretKey);

impl CountingSigner {
    pub fn from_seed(seed: &[u8; 32]) -> (PublicKey, Arc<dyn Signer>) {
        let key = SecretKey::from_seed(seed);
        (key.public(), Arc::new(CountingSigner(key)))
    }
}

impl Signer for CountingSigner {
    fn sign(&self, statement: &[u8]) -> Signature {
        Counter::SignaturesMade.add(1);
        Counter::BytesSigned.add(statement.len());
        self.0.sign(statement)
    }

    fn key(&self) -> PublicKey {
        self.0.key()
    }
}

pub struct CountingScheme;

impl Scheme for CountingScheme {
    fn verify(&self, check: &Check) -> bool {
        self.verify_all(std::slice::from_ref(check))
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        Counter::SignaturesVerified.add(checks.len());
        Counter::BytesVerified.add(checks.iter().map(|check| check.statement.len()).sum());
        // The size of the tables for curve arithmetic depends on the CPU's vector instructions.
        let mut are_valid = false;
        allocation_counter::opt_out(|| are_valid = Ed25519.verify_all(checks));
        are_valid
    }
}
