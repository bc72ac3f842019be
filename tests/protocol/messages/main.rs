//! Tests of the message layer: signatures, encodings, and the rules of the verifier.

mod golden;
mod history_samples;
mod limits;
mod packed_new_view;
mod properties;
mod samples;
mod signatures;
mod verifier;
