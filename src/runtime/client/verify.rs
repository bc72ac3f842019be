//! Verifies receipts offline, with only the cluster file and the cluster's id.
//!
//! A genuine receipt may prove something else than its sender claims, so you state the [`Question`]
//! that it must answer. This example asks whether the fee was 120 within the last 90 seconds, and
//! whether acme and bolt had agreed to that:
//!
//! ```no_run
//! # fn example(published_id: &str) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::verify::{ExpectedValue, Question, ReceiptVerifier};
//! use std::time::Duration;
//!
//! let verifier = ReceiptVerifier::from_file("cluster.toml", published_id.parse()?)?;
//! let parties = ["acme".parse()?, "bolt".parse()?];
//! let question = Question::State {
//!     expected: ExpectedValue::new("contracts/fee", "120").with_consent(parties),
//!     max_age: Duration::from_secs(90),
//! };
//! let verdict = verifier.verify(&std::fs::read("fee.receipt")?, &question)?;
//! println!("{}", verdict.sentence());
//! # Ok(()) }
//! ```

use quorate_config::{ClusterFile, ConfigError, wrong};
use quorate_core::crypto::Ed25519;
use quorate_core::types::{Seq, Span, Timestamp};
use quorate_message::{VerifiedGenesis, Verifier};
use quorate_receipt::TrustedCluster;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

pub use quorate_core::crypto::{ClusterId, ClusterIdError};
pub use quorate_core::types::Epoch;
pub use quorate_receipt::{
    Expected, ExpectedValue, NoTxnError, NotProvenError, OutdatedError, ProvedChange,
    ProvedHistory, ProvedOperation, ProvedTxn, Question, RequiredConsent, Verdict, VerifyError,
};

/// Verifies the receipts of one cluster. It needs no key, connection or async runtime.
pub struct ReceiptVerifier(TrustedCluster<Ed25519>);

quorate_core::debug_as_name!(ReceiptVerifier);

impl ReceiptVerifier {
    /// Loads a `cluster.toml`, and checks that it describes the cluster with the ID `cluster`.
    ///
    /// The ID determines whose signatures are trusted. Get it from the organisations that run the
    /// cluster, and never from the sender of a receipt.
    pub fn from_file(
        path: impl AsRef<Path>,
        cluster: ClusterId,
    ) -> Result<ReceiptVerifier, ConfigError> {
        let path = path.as_ref();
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

    /// Succeeds only if the bytes are a genuine [`Receipt`](crate::Receipt) that proves what you
    /// ask. A maximum age is measured by this computer's clock.
    pub fn verify(&self, file: &[u8], question: &Question) -> Result<Verdict, VerifyError> {
        let now = Span::from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        quorate_receipt::verify(&self.0, file, question, Timestamp(now.0))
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
