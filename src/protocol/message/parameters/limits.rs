//! Which parameters are allowed, and the message sizes that follow from them.

use super::Parameters;
use crate::genesis::BadGenesis;
use crate::version;
use quorate_core::types::{Committee, Span};
use quorate_core::{Frozen, wire};
use quorate_state::REPLY_OVERHEAD;
use quorate_state::work::CAP;

/// The upper limit for `operation_work`. While one operation executes, all other requests wait, and
/// that wait must stay well below a client's timeout.
const MAX_OPERATION_WORK: Frozen<Span> = Span::seconds(10);

/// Maximum bytes of a new-view. The limit is about half the maximum message size, because the
/// evidence against a primary that has signed two conflicting new-views must fit into one message.
const MAX_NEW_VIEW_BYTES: Frozen<u64> = (wire::MAX_BYTES as u64 - (64 << 10)) / 2;

/// Approximate size of a part of the state in bytes. A single large value may exceed it.
pub const PART_BYTES: Frozen<u64> = 256 << 10;

/// An allowance for all the small fields of a message. We bound a message's size by adding this
/// allowance to the size of its largest field.
const SLACK_BYTES: Frozen<u64> = 64 << 10;

/// Bytes of an encoded replica ID.
const VOTER_BYTES: Frozen<u64> = 2;

/// Bytes of a signed pre-prepare: view, number, digest, voter and signature.
const PROPOSAL_BYTES: Frozen<u64> = 8 + 8 + 32 + VOTER_BYTES + 64;

/// Bytes of an encoded [`crate::Endorsement`].
const ENDORSEMENT_BYTES: Frozen<u64> = VOTER_BYTES + 64;

impl Parameters {
    /// The bytes in the quota of each party (CM-12).
    pub fn party_quota(&self) -> u64 {
        quorate_state::party_bytes(self.data_bytes, self.party_percent)
    }

    /// An upper bound for the bytes of an encoded request.
    fn max_request_bytes(&self) -> u64 {
        let operations = self.bundle_operations.saturating_mul(16);
        self.bundle_bytes.saturating_add(operations).saturating_add(256)
    }

    /// Maximum bytes of a new-view: a quorum of view-changes, each with a prepared certificate for
    /// every sequence number in the window, and a pre-prepare for each of those sequence numbers.
    pub fn max_new_view_bytes(&self, committee: Committee) -> u64 {
        let quorum = committee.quorum() as u64;
        let prepared = PROPOSAL_BYTES + 8 + (quorum - 1) * ENDORSEMENT_BYTES;
        let stable = 8 + 32 + 8 + quorum * ENDORSEMENT_BYTES;
        let window = |bytes: u64| self.window.saturating_mul(bytes);
        let view_change = window(prepared).saturating_add(8 + VOTER_BYTES + 1 + stable + 8 + 64);
        let view_changes = quorum.saturating_mul(view_change);
        let rest = window(PROPOSAL_BYTES).saturating_add(8 + VOTER_BYTES + 8 + 8 + 64);
        view_changes.saturating_add(rest)
    }

    /// The maximum size of evidence against a replica. The largest evidence consists of two
    /// conflicting new-views.
    pub fn max_evidence_bytes(&self, committee: Committee) -> u64 {
        self.max_new_view_bytes(committee).saturating_mul(2).saturating_add(SLACK_BYTES)
    }

    /// Maximum bytes of a message between correct replicas.
    ///
    /// The largest is evidence, or a batch or state part with a large value and a certificate.
    pub fn max_peer_message_bytes(&self, committee: Committee) -> u64 {
        let largest = self.batch_bytes.max(self.result_bytes).saturating_add(PART_BYTES);
        let certificate = committee.quorum() as u64 * ENDORSEMENT_BYTES;
        let largest = largest.saturating_add(certificate).saturating_add(SLACK_BYTES);
        largest.max(self.max_evidence_bytes(committee)).min(wire::MAX_BYTES as u64)
    }

    /// Checks that the parameters are consistent, and allowed for these members.
    pub fn check_for(&self, committee: Committee) -> Result<(), BadGenesis> {
        self.check()?;
        if self.max_new_view_bytes(committee) <= MAX_NEW_VIEW_BYTES {
            Ok(())
        } else {
            Err(BadGenesis::Parameters(
                "the window is too large for this number of replicas: a new-view could exceed the \
                 maximum message size. Reduce the window or the number of replicas",
            ))
        }
    }

    /// Whether this program supports the protocol version.
    pub fn are_supported(&self) -> bool {
        version::SUPPORTED.contains(&self.protocol_version)
    }

    /// Whether these parameters may replace those of the previous epoch. Clients rely on the limits
    /// for requests and results, so those limits may grow but never shrink.
    pub fn may_follow(&self, before: &Parameters) -> bool {
        self.protocol_version >= before.protocol_version
            && self.bundle_operations >= before.bundle_operations
            && self.bundle_bytes >= before.bundle_bytes
            && self.client_window >= before.client_window
            && self.client_kept_bytes >= before.client_kept_bytes
            && self.client_sessions >= before.client_sessions
            && self.result_bytes >= before.result_bytes
    }

    /// Checks that the parameters are consistent.
    pub fn check(&self) -> Result<(), BadGenesis> {
        let rules = [
            (self.checkpoint_interval >= 1, "the checkpoint interval must be at least 1"),
            (
                self.window >= self.checkpoint_interval.saturating_mul(2),
                "the window must be at least two checkpoint intervals",
            ),
            // The window is capped because a view change may have to verify a certificate for every
            // sequence number in it.
            (self.window <= 4_096, "the window must be at most 4096"),
            // A cluster can never lower `client_window` or `client_sessions`, so a huge value that
            // was set by mistake would be permanent.
            (self.client_window <= 1 << 20, "the client window must be at most 1048576"),
            (
                (1..=1 << 16).contains(&self.client_sessions),
                "a client must have 1 to 65536 sessions",
            ),
            (self.batch_items >= 1, "the maximum number of items in a batch must be at least 1"),
            (
                self.bundle_operations >= 1,
                "the maximum number of operations in a request must be at least 1",
            ),
            (
                self.bundle_operations <= self.client_window,
                "the maximum number of operations in a request must not exceed the client window",
            ),
            (
                self.max_request_bytes() <= self.batch_bytes,
                "the largest request must fit into a batch",
            ),
            (self.batch_bytes <= 32 << 20, "the maximum size of a batch must be at most 32 MiB"),
            (self.bundle_bytes >= 1, "the maximum size of a request must be at least 1 byte"),
            (self.result_bytes >= 1, "the maximum size of a result must be at least 1 byte"),
            (self.result_bytes <= 32 << 20, "the maximum size of a result must be at most 32 MiB"),
            (
                self.result_bytes.saturating_add(REPLY_OVERHEAD) <= self.client_kept_bytes,
                "the stored results of a session must have room for the largest result and 1 KiB",
            ),
            (
                (CAP.time()..=MAX_OPERATION_WORK).contains(&self.operation_work),
                "the work of an operation must be capped at 100 ms to 10 s",
            ),
            (
                (1..=100).contains(&self.party_percent),
                "the share of a party must be 1 to 100 percent",
            ),
            // With a tiny tolerance, backups would reject the timestamp of every batch. The cluster
            // could then not even order the command that corrects this parameter.
            (
                self.time_tolerance >= Span::milliseconds(100),
                "the time tolerance must be at least 100 ms",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, message)) => Err(BadGenesis::Parameters(message)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Extreme values must be refused without causing a panic (fault D3).
    #[test]
    fn absurd_parameters_are_refused_without_overflow() {
        let absurd: [fn(&mut Parameters); 12] = [
            |parameters| parameters.client_sessions = 0,
            |parameters| parameters.client_window = (1 << 20) + 1,
            |parameters| parameters.checkpoint_interval = u64::MAX,
            |parameters| parameters.window = 4_097,
            |parameters| parameters.bundle_bytes = u64::MAX,
            |parameters| {
                parameters.bundle_operations = u64::MAX;
                parameters.client_window = u64::MAX;
            },
            |parameters| parameters.batch_bytes = u64::MAX,
            |parameters| parameters.result_bytes = u64::MAX,
            |parameters| parameters.checkpoint_interval = 0,
            |parameters| parameters.time_tolerance = Span::ZERO,
            |parameters| parameters.operation_work = Span::ZERO,
            |parameters| parameters.operation_work = Span(u64::MAX),
        ];
        assert_eq!(Parameters::default().check(), Ok(()));
        for change in absurd {
            let mut parameters = Parameters::default();
            change(&mut parameters);
            assert!(matches!(parameters.check(), Err(BadGenesis::Parameters(_))), "{parameters:?}");
        }
    }

    fn fits(replicas: u16, window: u64) -> bool {
        let committee = Committee::new(replicas).expect("a valid number of replicas");
        let parameters = Parameters { window, ..Parameters::default() };
        parameters.max_new_view_bytes(committee) <= MAX_NEW_VIEW_BYTES
    }

    /// Fault D1: a frame's claimed size cannot reserve more memory than correct replicas need.
    #[test]
    fn max_message_size_follows_from_parameters() {
        let max_mib = |replicas, parameters: Parameters| {
            let committee = Committee::new(replicas).expect("a valid number of replicas");
            parameters.max_peer_message_bytes(committee) >> 20
        };
        let small =
            Parameters { batch_bytes: 1 << 20, result_bytes: 1 << 10, ..Parameters::default() };
        assert_eq!(max_mib(4, Parameters::default()), 4);
        assert_eq!(max_mib(4, small), 1);
        assert_eq!(max_mib(31, Parameters::default()), 29, "two new-views");
    }

    #[test]
    fn refuses_window_for_which_new_view_exceeds_message_size() {
        assert!(fits(4, 512));
        assert!(fits(31, 512));
        assert!(!fits(100, 512));
        assert!(fits(100, 64));
        assert!(fits(4, 4_096));
    }
}
