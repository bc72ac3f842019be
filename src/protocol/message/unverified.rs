//! Verifies the signatures of many messages together.
//!
//! That costs less than half of verifying each message alone, with the same verdicts. First,
//! [`Verifier::decode_peer`] and [`Verifier::decode_client`] decode each message and check all
//! other rules, on any thread. Then [`Verifier::verify_messages`] checks the signatures and
//! releases the messages.

use super::drop_reason::DropReason;
use super::envelope::{VerifiedClientMessage, VerifiedPeerMessage};
use super::verify::Verifier;
use quorate_core::crypto::{Check, Scheme};
use quorate_core::sync::Mutex;
use quorate_core::types::Epoch;
use std::collections::{BTreeMap, BTreeSet};

/// A received message that passed all checks that need no state.
#[derive(Clone, Debug)]
pub enum ReceivedMessage {
    /// From a replica, with the epoch that the message names.
    Peer(Epoch, Box<VerifiedPeerMessage>),
    /// From a client.
    Client(VerifiedClientMessage),
}

/// A message that passed all checks but that of its signatures.
///
/// The content already has the type of a verified message, although its signatures are unchecked.
/// The field is therefore private, and only [`Verifier::verify_messages`] gives it out.
pub struct UnverifiedMessage {
    content: ReceivedMessage,
    checks: Vec<Check>,
}

/// A scheme that accepts all signatures and records them for a later check.
#[derive(Default)]
struct SignatureCollector(Mutex<Vec<Check>>);

impl SignatureCollector {
    fn take(&self) -> Vec<Check> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Scheme for SignatureCollector {
    fn verify(&self, check: &Check) -> bool {
        self.verify_all(std::slice::from_ref(check))
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        self.0.lock().extend_from_slice(checks);
        true
    }
}

impl<S: Scheme> Verifier<S> {
    /// Decodes a replica's message, and checks everything but its signatures.
    pub fn decode_peer(&self, frame: &[u8]) -> Result<UnverifiedMessage, DropReason> {
        self.decode(frame, |verifier, bytes| {
            let (epoch, message) = verifier.peer_frame(bytes)?;
            Ok(ReceivedMessage::Peer(epoch, Box::new(message)))
        })
    }

    /// Decodes a client's message, and checks everything but its signatures.
    pub fn decode_client(&self, frame: &[u8]) -> Result<UnverifiedMessage, DropReason> {
        self.decode(frame, |verifier, bytes| {
            verifier.client_bytes(bytes).map(ReceivedMessage::Client)
        })
    }

    fn decode(
        &self,
        frame: &[u8],
        check: impl FnOnce(Verifier<&SignatureCollector>, &[u8]) -> Result<ReceivedMessage, DropReason>,
    ) -> Result<UnverifiedMessage, DropReason> {
        let collector = SignatureCollector::default();
        let content = check(self.with_scheme(&collector), frame)?;
        Ok(UnverifiedMessage { content, checks: collector.take() })
    }

    /// Verifies the signatures of all messages together.
    ///
    /// If a signature is invalid, verifies each sender's messages separately, and rejects
    /// everything from the senders of invalid ones.
    pub fn verify_messages<K: Ord + Copy>(
        &self,
        mut messages: Vec<(K, UnverifiedMessage)>,
    ) -> Vec<(K, Result<ReceivedMessage, DropReason>)> {
        let counts: Vec<usize> = messages.iter().map(|(_, message)| message.signatures()).collect();
        let checks: Vec<Check> = messages
            .iter_mut()
            .flat_map(|(_, message)| std::mem::take(&mut message.checks))
            .collect();
        if self.are_valid(&checks) {
            return messages
                .into_iter()
                .map(|(from, message)| (from, Ok(message.content)))
                .collect();
        }

        // A joint check does not tell which signature is bad. We therefore repeat the joint check
        // for each sender's messages. Checking every message alone would let one bad signature
        // cause much more work.
        let mut by_sender: BTreeMap<K, Vec<Check>> = BTreeMap::new();
        let mut rest = checks.into_iter();
        for ((from, _), count) in messages.iter().zip(counts) {
            by_sender.entry(*from).or_default().extend(rest.by_ref().take(count));
        }
        let is_only_sender = by_sender.len() == 1;
        let invalid: BTreeSet<K> = by_sender
            .into_iter()
            .filter(|(_, checks)| is_only_sender || !self.are_valid(checks))
            .map(|(from, _)| from)
            .collect();
        let verdict = |(from, message): (K, UnverifiedMessage)| {
            let is_invalid = invalid.contains(&from);
            (from, if is_invalid { Err(DropReason::BadSignature) } else { Ok(message.content) })
        };
        messages.into_iter().map(verdict).collect()
    }
}

impl UnverifiedMessage {
    /// Whether answering this message may make the replica search its whole window of sequence
    /// numbers. If so, the caller charges that extra work to the sender's rate limit.
    pub fn is_query(&self) -> bool {
        let peer = match &self.content {
            ReceivedMessage::Peer(_, peer) => peer,
            ReceivedMessage::Client(query) => {
                use VerifiedClientMessage::{Ledger, Marker};
                return matches!(query, Ledger(..) | Marker(..));
            }
        };
        matches!(
            **peer,
            VerifiedPeerMessage::Fetch(_)
                | VerifiedPeerMessage::StartQuery(_)
                | VerifiedPeerMessage::Status(_)
                | VerifiedPeerMessage::Marker(_)
                | VerifiedPeerMessage::Offer(_)
        )
    }

    /// The number of signatures to verify.
    pub fn signatures(&self) -> usize {
        self.checks.len()
    }

    /// The number of bytes that must be hashed to verify the signatures.
    pub fn signed_bytes(&self) -> usize {
        self.checks.iter().map(|check| check.statement.len()).sum()
    }
}
