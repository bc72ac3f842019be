//! Bounds the work for a client's chain of certificates, before any of it is done.
//!
//! The verifier tries every path through the presented certificates. Ten with the same name make
//! hundreds of thousands of paths, and keep a thread for many seconds. No signature is checked
//! meanwhile, so any stranger could send them.

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, OtherError};
use std::collections::BTreeSet;
use std::sync::Arc;
use webpki::EndEntityCert;

/// The verifier accepts a path with up to six intermediates. We allow more, because a client may
/// also send its root, and certificates of other paths.
const MAX_INTERMEDIATES: usize = 10;

/// A name repeats if its CA is cross-signed, or has a new key.
const MAX_REPEATED_NAMES: usize = 2;

/// Each path parses all certificates again, so a chain with several paths must be short.
const MAX_BYTES_WITH_REPEATS: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
#[error(
    "the client has sent more than {MAX_INTERMEDIATES} certificates of CAs, or too many or too \
     large ones that repeat a name: let it send only its own chain"
)]
pub(crate) struct ComplexChainError;

pub(super) fn require_few_paths(
    intermediates: &[CertificateDer<'_>],
) -> Result<(), CertificateError> {
    let count = intermediates.len();
    let bytes: usize = intermediates.iter().map(|certificate| certificate.len()).sum();
    let repeats = if bytes <= MAX_BYTES_WITH_REPEATS { MAX_REPEATED_NAMES } else { 0 };
    if count > MAX_INTERMEDIATES || count > count_names(intermediates) + repeats {
        return Err(CertificateError::Other(OtherError(Arc::new(ComplexChainError))));
    }
    Ok(())
}

fn count_names(certificates: &[CertificateDer<'_>]) -> usize {
    let parsed = certificates.iter().flat_map(EndEntityCert::try_from);
    BTreeSet::from_iter(parsed.map(|certificate| certificate.subject().to_vec())).len()
}
