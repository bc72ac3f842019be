//! A verdict: the answer, what remains unproven, and the details of the receipt.

use crate::answer::{Answer, answer};
use crate::describe::{commands, history, operations};
use crate::report::{Describe, FieldValue, Fields, Report, fields, or_else};
use crate::sentence::sentence;
use crate::{NotProvenError, ProvedChange, ProvedOperation, Question};
use quorate_core::name::Name;
use quorate_core::types::Timestamp;
use quorate_core::wire::Blob;
use quorate_kv::RecordedValue;
use std::fmt;

/// What a receipt has proven. It displays as the text of `quorate receipt verify`, and with `{:#}` as
/// that of `--details`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verdict {
    /// The operation that the replicas signed for. Its client may only have read the key, so use
    /// [`Verdict::party`] to learn who made a change.
    pub operation: ProvedOperation,
    /// What the key held, if you asked for its state and it existed. A history has only the digest of
    /// a value of more than 256 bytes.
    pub value: Option<RecordedValue>,
    /// The change that you asked about, or the one that led to the state that you asked about.
    pub change: Option<ProvedChange>,
    /// The party that made the change or sent the operation. It is `None` if that party is unknown,
    /// and never a party that has merely read the key.
    pub party: Option<Name>,
    report: Report,
}

impl Verdict {
    /// Judges an operation whose signatures have been checked.
    pub fn of(
        operation: ProvedOperation,
        question: &Question,
        now: Timestamp,
    ) -> Result<Verdict, NotProvenError> {
        let answer = answer(&operation, question, now)?;
        let change = match &answer {
            Answer::State(_, _, change) => change.clone(),
            Answer::Change(_, _, change) => Some(change.clone()),
            Answer::History(_) | Answer::Refusal | Answer::Operation => None,
        };
        let party = match &change {
            Some(change) => change.party.clone(),
            None if operation.is_sender_only_a_reader() || operation.plain_get().is_some() => None,
            None => operation.party.clone(),
        };
        let mut proven = describe_receipt(&operation, change.as_ref());
        let mut value = None;
        if let Answer::State(key, found, _) = &answer {
            proven = fields! { state: describe_state(key, found.as_ref()) }.and(proven);
            value.clone_from(found);
        }
        let not_proven = list_unproven(&operation, question, change.as_ref());
        let report = Report::new("receipt", proven, not_proven)
            .with_verdict(sentence(&operation, &answer))
            .replaced_by_restore(operation.is_cluster_replaced)
            .signed_by_quorum(operation.epoch_end, operation.is_cluster_restored);
        // The other questions accept any operation, so only the details say what has happened.
        let is_specific = !matches!(answer, Answer::Refusal | Answer::Operation);
        let report = if is_specific { report.brief() } else { report };
        Ok(Verdict { operation, value, change, party, report })
    }

    /// The answer in one sentence, for people.
    pub fn sentence(&self) -> &str {
        self.report.verdict()
    }

    pub fn report(&self) -> &Report {
        &self.report
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.fmt(out)
    }
}

const CHANGED_SINCE: &str = "The key may have changed since the time above.";

const MAY_BE_UNDONE: &str = "This change passes even if a later one has undone it. To learn what\n\
    the key holds now, ask the question 'state' of a new receipt.";

const ANY_OPERATION: &str = "The receipt of any such operation passes, so read below which one\n\
    this is. To check a key, ask a more specific question.";

const ATTESTED_CONSENT: &str = "The replicas vouch for the consent. Only a ledger has the parties'\n\
    own signatures.";

const GAPS: &str = "A gap may hide changes that fewer than two parties consented to, and\n\
    any change from before protocol version 4. A ledger shows them.";

/// What a reader must not conclude from the answer, each with what to do about it.
fn list_unproven(
    receipt: &ProvedOperation,
    question: &Question,
    change: Option<&ProvedChange>,
) -> Fields {
    let of_question = match question {
        Question::State { .. } | Question::History { .. } => {
            fields! { current_state: CHANGED_SINCE }
        }
        Question::Change { .. } => fields! { current_state: MAY_BE_UNDONE },
        Question::Refusal { .. } | Question::Operation => fields! { relevance: ANY_OPERATION },
    };
    let lines = receipt.history().map(|history| history.page.lines).unwrap_or_default();
    let has_gap = lines.iter().any(|line| line.change().is_none());
    let mut recorded = lines.iter().filter_map(|line| line.change());
    let shows_consent = receipt.executed_request().is_some()
        || recorded.any(|change| !change.cause.parties().is_empty());
    of_question
        .and_if(shows_consent, fields! { signatures_of_the_parties: ATTESTED_CONSENT })
        .and_if(has_gap && change.is_none(), fields! { gaps: GAPS })
}

fn describe_state(key: &Blob, found: Option<&RecordedValue>) -> Fields {
    let state = fields! { key, exists: found.is_some() };
    let Some(RecordedValue { digest, size, bytes }) = found else { return state };
    state.and(fields! { value: or_else(bytes, "too large to be shown"), value_bytes: size, sha256: digest })
}

fn describe_receipt(receipt: &ProvedOperation, change: Option<&ProvedChange>) -> Fields {
    let ProvedOperation {
        cluster,
        is_cluster_restored: _,
        is_cluster_replaced: _,
        epoch,
        epoch_end: _,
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
    let (operation, mut result) = commands::describe(operation, result)
        .unwrap_or_else(|| operations::describe(operation, result));
    if let (Some(read), Some(store_revision)) = (receipt.history(), receipt.store_revision()) {
        // Unlike the signed bytes, this page knows from the cluster file about a restore.
        result = history::describe_page(&read.query, &read.page).and(fields! { store_revision });
    }
    let mut sender =
        fields! { executed_as_client: client, client_name, party: or_else(party, "none") };
    if receipt.is_sender_only_a_reader() {
        // A script that checks who wrote a value must not find a reader in that place.
        sender = fields! { read_by: sender };
    }
    let change = change.map_or(fields! {}, |change| fields! { change });
    change.and(fields! { cluster }).and(sender).and(fields! {
        signing_key: key,
        session: Blob::from(session.to_string().as_str()),
        request_number: number,
        sequence_number: seq,
        agreed_time: time,
        operation,
        result,
        attested_by_the_replicas: voter_names,
        ids_of_these_replicas: voters,
        signed_in_epoch: epoch,
    })
}

impl Describe for ProvedChange {
    fn describe(&self) -> FieldValue {
        let ProvedChange { revision, time, party, client_name, cause } = self;
        let described = fields! {
            revision: or_else(revision, "unknown"),
            agreed_time: or_else(time, "unknown"),
            party: or_else(party, "unknown"),
            client_name: or_else(client_name, "unknown"),
            cause: cause.name(),
        };
        let consent = cause.parties();
        FieldValue::Fields(described.and_if(!consent.is_empty(), fields! { consent }))
    }
}
