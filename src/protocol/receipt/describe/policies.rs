//! Describes policies, change requests, and their refusals.

use crate::report::{Describe, FieldValue, Fields, fields, or_else};
use quorate_kv::{ChangeRequest, Consent, ConsentOperation, Edit, PolicyError, RequestStatus};
use quorate_state::{Owner, Policy, Protection};

pub(super) fn describe_operation(operation: &ConsentOperation) -> Fields {
    match operation {
        ConsentOperation::Propose(edits) => fields! { type: "consent propose", edits },
        ConsentOperation::Approve(request) => fields! { type: "consent approve", request },
        ConsentOperation::Withdraw(request) => fields! { type: "consent withdraw", request },
        ConsentOperation::Show(request) => fields! { type: "consent show", request },
        ConsentOperation::List(after_request) => fields! { type: "consent list", after_request },
    }
}

pub(super) fn describe_request(request: &ChangeRequest) -> Fields {
    let ChangeRequest {
        number,
        protection,
        proposer,
        time,
        first_key,
        key_count,
        status,
        consents,
        withdrawn,
    } = request;
    fields! { request: number }.and(describe_status(*status)).and(fields! {
        policy: protection,
        proposed_by: proposer,
        proposed_at: time,
        consents,
        withdrawn_by: withdrawn,
        first_key,
        key_count,
    })
}

fn describe_status(status: RequestStatus) -> Fields {
    let name = fields! { status: status.name() };
    let RequestStatus::Executed(executed_at_revision) = status else { return name };
    name.and(fields! { executed_at_revision })
}

impl Describe for Consent {
    fn describe(&self) -> FieldValue {
        let Consent { party, client, seq } = self;
        FieldValue::Fields(fields! { party, client, sequence_number: seq })
    }
}

impl Describe for Edit {
    fn describe(&self) -> FieldValue {
        let Edit { key, value, replaces } = self;
        FieldValue::Fields(fields! {
            key,
            // In JSON, a value that is not UTF-8 is null, too.
            is_deleted: value.is_none(),
            value: or_else(value, "deleted"),
            replaces_mod_revision: or_else(replaces, "the current one"),
        })
    }
}

impl Describe for Protection {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn describe(&self) -> FieldValue {
        let Protection { prefix, policy, since } = self;
        let policy = match policy {
            Policy::WriteOnce => fields! { type: "write-once" },
            Policy::Owned => fields! { type: "owned" },
            Policy::Consent { needed, parties } => fields! { type: "consent", needed, parties },
            Policy::Program { code } => match code {
                None => fields! { type: "paused program" },
                Some(code) => fields! { type: "program", code },
            },
            _ => quorate_core::unknown_variant(),
        };
        FieldValue::Fields(fields! { prefix }.and(policy).and(fields! { since_change: since }))
    }
}

impl Describe for Owner {
    fn describe(&self) -> FieldValue {
        FieldValue::Bytes(self.to_string().as_str().into())
    }
}

pub(super) fn describe_error(error: &PolicyError) -> (&'static str, Fields) {
    match error {
        PolicyError::WriteOnce { key } => ("key is write-once", fields! { key }),
        PolicyError::Owned { key, owner } => ("key of another party", fields! { key, owner }),
        PolicyError::NeedsConsent { key } => ("key changes only by consent", fields! { key }),
        PolicyError::NeedsCall { key } => ("key belongs to a program", fields! { key }),
        PolicyError::Lease { key } => ("protected key with a lease", fields! { key }),
        PolicyError::NoParty { key } => ("client has no party", fields! { key }),
        PolicyError::NoConsentPolicy { key } => ("key outside the consent policy", fields! { key }),
        PolicyError::NotNamed => ("party not named in the policy", fields! {}),
        PolicyError::Reserved => ("key is reserved", fields! {}),
        PolicyError::RequestSize => ("request empty or too large", fields! {}),
        PolicyError::TooManyRequests => ("too many open requests", fields! {}),
        PolicyError::Modified { key, modified } => {
            ("key has another revision", fields! { key, mod_revision: modified })
        }
        PolicyError::NoRequest { number } => ("no such request", fields! { request: number }),
        PolicyError::Closed { number, status } => {
            ("request is closed", fields! { request: number }.and(describe_status(*status)))
        }
        PolicyError::Withdrawn { number } => ("party has withdrawn", fields! { request: number }),
    }
}
