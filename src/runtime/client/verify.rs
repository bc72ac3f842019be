//! Verifies receipts offline, with only the cluster file and the cluster's id.
//!
//! ```no_run
//! # fn example(published_id: &str) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::verify::{Expectation, ReceiptVerifier};
//!
//! let verifier = ReceiptVerifier::from_file("cluster.toml", published_id.parse()?)?;
//! let fee = Expectation::Change {
//!     key: "contracts/fee".into(),
//!     value: Some("120".into()),
//!     consent: vec!["acme".parse()?, "bolt".parse()?],
//! };
//! let statement = verifier.verify(&std::fs::read("fee.receipt")?, &fee)?;
//! print!("{statement}");
//! # Ok(()) }
//! ```
//!
//! A genuine file may prove something else than its sender claims: even a refused write has a
//! receipt. So state an [`Expectation`]. If the result has an `epoch_end`, replicas that
//! kept their old voting keys could have made the file later.

use quorate_config::{ClusterFile, ConfigError};
use quorate_core::crypto::Ed25519;
use quorate_message::{VerifiedGenesis, Verifier};
use std::path::Path;
use std::sync::Arc;

pub use quorate_core::crypto::{ClusterId, ClusterIdError, PublicKey};
pub use quorate_core::name::Name;
pub use quorate_core::types::{ClientId, Epoch, ReplicaId};
pub use quorate_receipt::ProvedOperation;
pub use quorate_receipt::{
    Expectation, ExpectedCall, NoTxnError, ProvedCall, ProvedHistory, ProvedTxn, UnexpectedError,
    VerifyError,
};

/// Verifies the receipts of one cluster. It needs no key, connection or async runtime.
pub struct ReceiptVerifier(Verifier<Ed25519>);

impl ReceiptVerifier {
    /// Loads a `cluster.toml`, and requires that it describes this cluster.
    ///
    /// The id decides whose signatures count, so get it from the parties, and not from a receipt's
    /// sender.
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
        ReceiptVerifier(Verifier::new(genesis, Ed25519))
    }

    /// Verifies the bytes of a [`Receipt`](crate::Receipt), and returns what they prove. Fails
    /// unless that is what was expected.
    pub fn verify(
        &self,
        file: &[u8],
        expected: &Expectation,
    ) -> Result<ProvedOperation, VerifyError> {
        let statement = quorate_receipt::verify(&self.0, file)?;
        statement.require(expected)?;
        Ok(statement)
    }
}
