//! Statements: what a receipt or an evidence file proves to a third party.
//!
//! [`verify`] and [`verify_evidence`] turn a file into a statement that contains only proven facts.
//! Nothing that an unsigned byte of the file selects is part of it. A statement becomes a
//! [`Report`], and both the text and the JSON output are rendered from that report.
//! [`require`](ProvedOperation::require) tells whether a receipt proves what the
//! user wanted to know.
//!
//! A report is built by exhaustive destructuring, without `..` and without wildcard arms. So a new
//! field or variant of an operation or a result does not compile until the report shows it.
//!
//! ```no_run
//! use quorate_core::crypto::Ed25519;
//! use quorate_message::Verifier;
//!
//! # fn example(verifier: &Verifier<Ed25519>) -> Result<(), Box<dyn std::error::Error>> {
//! let statement = quorate_receipt::verify(verifier, &std::fs::read("invoice-7.receipt")?)?;
//! print!("{}", statement.report());
//! # Ok(())
//! # }
//! ```

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod describe;
mod effects;
mod epoch_proofs;
mod expectation;
mod facts;
mod file;
mod history;
mod report;
mod txn;
mod verification;

pub use describe::executed::Encoding;
pub use describe::operations::name_of_refusal;
pub use effects::ProvedCall;
pub use epoch_proofs::verifier_after;
pub use expectation::{
    CallOptions, Expectation, ExpectationOptions, ExpectationOptionsError, ExpectedCall,
    UnexpectedError,
};
pub use facts::report_signed;
pub use file::{InvalidReceipt, ProvedOperation, Receipt, ReceiptFormatError, authenticate};
pub use history::ProvedHistory;
pub use report::{Describe, FieldValue, Fields, Report, or_else};
pub use txn::{NoTxnError, ProvedTxn};
pub use verification::{
    ProvedConflict, VerifyError, verify, verify_evidence, verify_evidence_record,
};
