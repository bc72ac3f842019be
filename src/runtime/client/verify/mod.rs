//! Verifies receipts offline, with only the cluster file and the cluster's id.
//!
//! A genuine receipt may prove something else than its sender claims, so you state the [`Question`]
//! that it must answer. This example asks whether the fee was 120 within the last 90 seconds, and
//! whether acme and bolt had agreed to that:
//!
//! ```no_run
//! # fn example(published_id: &str) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::verify::{Question, ReceiptVerifier};
//! use std::time::Duration;
//!
//! let verifier = ReceiptVerifier::from_file("cluster.toml", published_id)?;
//! let question = Question::state("contracts/fee", Duration::from_secs(90))
//!     .value("120")
//!     .consent_of(["acme", "bolt"]);
//! let verdict = verifier.verify(&std::fs::read("fee.receipt")?, &question)?;
//! println!("{}", verdict.sentence);
//! # Ok(()) }
//! ```

mod question;
mod verdict;

use quorate_config::{ClusterFile, ConfigError, wrong};
use quorate_core::crypto::{ClusterId, Ed25519};
use quorate_core::types::{Seq, Span, Timestamp};
use quorate_message::{VerifiedGenesis, Verifier};
use quorate_receipt::{self as raw, TrustedCluster};
use quorate_service::Service;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

pub use question::Question;
pub use verdict::{ProvedCall, Verdict, VerifyError};

/// Verifies the receipts of one cluster. It needs no key, connection or async runtime.
pub struct ReceiptVerifier(TrustedCluster<Ed25519>);

quorate_core::debug_as_name!(ReceiptVerifier);

impl ReceiptVerifier {
    /// Loads a `cluster.toml`, and checks that it describes the cluster with this ID.
    ///
    /// The ID determines whose signatures are trusted. Get it from the organisations that run the
    /// cluster, and never from the sender of a receipt.
    pub fn from_file(
        path: impl AsRef<Path>,
        cluster_id: &str,
    ) -> Result<ReceiptVerifier, ConfigError> {
        let path = path.as_ref();
        let cannot_check =
            |error| wrong(path, format!("cannot check it against the given ID: {error}"));
        let cluster = cluster_id.parse::<ClusterId>().map_err(cannot_check)?;
        let genesis = ClusterFile::load_expected(path, cluster)?
            .verified()
            .map_err(|error| ConfigError::Cluster { path: path.into(), error })?;
        Ok(ReceiptVerifier::from_genesis(genesis))
    }

    #[doc(hidden)]
    pub fn from_genesis(genesis: Arc<VerifiedGenesis>) -> ReceiptVerifier {
        let verifier = Verifier::new(genesis, Ed25519);
        ReceiptVerifier(TrustedCluster { verifier, kept_by_restore: None })
    }

    /// Tells the verifier that this cluster was later restored from a snapshot. Pass the
    /// `cluster.toml` of the restored cluster. The verifier will then refuse receipts for
    /// operations that the restore has undone.
    ///
    /// The old cluster does not sign its restore, so anyone can write such a file. Get the file
    /// from the organisations that run the cluster, and never from the sender of a receipt.
    pub fn restored_as(mut self, path: impl AsRef<Path>) -> Result<ReceiptVerifier, ConfigError> {
        let old = self.0.verifier.epoch().cluster();
        self.0.kept_by_restore = Some(kept_by_restore(old, path.as_ref())?);
        Ok(self)
    }

    /// Succeeds only if the bytes are a genuine receipt of the key-value store that proves what you
    /// ask. A maximum age is measured by this computer's clock.
    pub fn verify(&self, receipt: &[u8], question: &Question) -> Result<Verdict, VerifyError> {
        Ok(Verdict::new(self.raw_verify(receipt, &question.to_raw()?)?))
    }

    /// Succeeds only if the bytes are a genuine receipt of an operation that reached
    /// [`Service::apply`]. The cluster's ID tells you which service it runs; the receipt does not.
    ///
    /// **The receipt of any such operation passes,** even of one that the service has refused. So
    /// compare the operation, its result and its party with what the sender claims.
    pub fn verify_call<S: Service>(&self, receipt: &[u8]) -> Result<ProvedCall<S>, VerifyError> {
        ProvedCall::new(raw::prove(&self.0, receipt)?)
    }

    #[doc(hidden)]
    pub fn raw_verify(
        &self,
        file: &[u8],
        question: &raw::Question,
    ) -> Result<raw::Verdict, raw::VerifyError> {
        let now = Span::from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        raw::verify(&self.0, file, question, Timestamp(now.0))
    }
}

/// The last batch of the cluster `old` that the restored cluster with this file has kept.
#[doc(hidden)]
pub fn kept_by_restore(old: ClusterId, path: &Path) -> Result<Seq, ConfigError> {
    let origin = ClusterFile::load(path)?.origin.filter(|origin| origin.cluster == old);
    let Some(origin) = origin else {
        let problem = format!("its cluster was not restored from cluster {}", old.0.short());
        return Err(wrong(path, format!("{problem}: use the file of the direct successor")));
    };
    Ok(origin.seq)
}
