//! The report of each kind of statement: what it proves, and what it does not.

use crate::describe::{commands, evidence, operations};
use crate::effects::Ending;
use crate::file::ProvedOperation;
use crate::report::{Describe, FieldValue, Fields, Report, fields, or_else};
use crate::verification::ProvedConflict;
use quorate_core::types::Seq;
use quorate_core::wire::Blob;
use std::fmt;

/// The text of `quorate receipt verify`.
impl fmt::Display for ProvedOperation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report().fmt(out)
    }
}

impl ProvedOperation {
    /// The statement as it is shown.
    #[doc(hidden)]
    pub fn report(&self) -> Report {
        report_receipt(self)
    }
}

fn report_receipt(receipt: &ProvedOperation) -> Report {
    let ProvedOperation {
        cluster,
        epoch,
        epoch_end,
        client,
        key,
        client_name,
        party,
        session,
        number,
        seq,
        time,
        operation,
        result,
        voters,
        voter_names,
    } = receipt;
    let (operation, result) = commands::describe(operation, result)
        .unwrap_or_else(|| operations::describe(operation, result));
    let history = receipt.history();
    let mut sender =
        fields! { executed_as_client: client, client_name, party: or_else(party, "none") };
    if history.is_some() {
        // A script that checks who wrote a value must not find the history's reader in that place.
        sender = fields! { read_by: sender };
    }
    let proven = fields! { cluster }.and(sender).and(fields! {
        signing_key: key,
        session: Blob::from(session.to_string().as_str()),
        request_number: number,
        sequence_number: seq,
        agreed_time: time,
        operation,
        result,
        signed_by_replicas: voters, signed_by: voter_names,
        signed_in_epoch: epoch,
    });
    let not_proven = fields! { current_state: "Later operations may have changed it." };
    let not_proven = not_proven.and(match receipt.accepted_call() {
        Some(_) => {
            fields! { changed_keys: "They follow from the code, and the ledger shows them." }
        }
        None => {
            fields! { policy: "Only a change request names the policy that its keys had then." }
        }
    });
    let report = report_signed("receipt", *epoch_end, proven, not_proven);
    if let Some(history) = history {
        return history.with_verdict_on_page(report);
    }
    match warning_about(receipt) {
        Some(warning) => report.with_warning(warning),
        None => report,
    }
}

/// Many readers stop at the first line, so it names each case in which the requested write did not
/// happen.
fn warning_about(receipt: &ProvedOperation) -> Option<&'static str> {
    Some(match receipt.ending() {
        Ending::Refused => "The receipt proves that the operation was REFUSED.",
        Ending::Unknown => "The receipt does NOT show whether the operation was carried out.",
        Ending::DoneWithoutResult => {
            "The receipt is valid, but the result was too large to be kept."
        }
        Ending::Done if receipt.has_unexecuted_request() => {
            "The receipt is valid, but its change request was NOT executed."
        }
        Ending::Done if receipt.has_failed_conditions() => {
            "The receipt is valid, but a condition of its transaction FAILED."
        }
        Ending::Done => return None,
    })
}

/// The report of a statement that a quorum has signed. It says if that quorum's epoch has ended
/// (EP-9).
pub fn report_signed(
    kind: &'static str,
    epoch_end: Option<Seq>,
    proven: Fields,
    not_proven: Fields,
) -> Report {
    let Some(end) = epoch_end else {
        // The cluster id does not cover the epoch proofs, so anyone can remove them from a cluster
        // file.
        let later_epochs = "This epoch may have ended without the verifier knowing. A quorum that\n\
            kept its voting keys could then have made this file.";
        return Report::new(kind, proven, not_proven.and(fields! { later_epochs }));
    };
    let time_of_signing = "This epoch has ENDED. If a quorum of its replicas kept their voting\n\
        keys, they could have made this file later. If in doubt, compare it\n\
        with a ledger that reaches into the current epoch.";
    let proven = proven.and(fields! { epoch_ended_at_sequence_number: end });
    Report::new(kind, proven, fields! { time_of_signing }.and(not_proven)).in_ended_epoch()
}

impl ProvedConflict {
    /// The statement as it is shown.
    pub fn report(&self) -> Report {
        let ProvedConflict { cluster, epoch, name, identity: _, key, evidence } = self;
        let messages: FieldValue = evidence::describe(evidence).into_iter().collect();
        let proven = fields! {
            cluster,
            epoch,
            replica: evidence.accused(),
            replica_name: name,
            voting_key: key,
            signed_conflicting_messages: messages,
        };
        let not_proven = fields! {
            claims: "The replica signed the messages; what they say may be false.",
            cause: "The replica is faulty, runs twice, or its key was stolen.",
            time: "The messages contain no time.",
        };
        Report::new("evidence", proven, not_proven)
    }
}
