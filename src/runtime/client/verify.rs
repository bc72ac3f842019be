//! Verifies receipts and proofs offline, with only the cluster file.
//!
//! ```no_run
//! # fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::verify::{ReceiptVerifier, Statement};
//!
//! let verifier = ReceiptVerifier::from_file("cluster.toml")?;
//! match verifier.verify(&std::fs::read("invoice-7.receipt")?)? {
//!     Statement::Executed(receipt) => println!("at {}: {:?}", receipt.time, receipt.txn()?.actions),
//!     Statement::Stored(proof) => println!("at {}: {:?}", proof.time, proof.items),
//! }
//! # Ok(()) }
//! ```
//!
//! A valid file may prove something else than its sender claims: even a refused write has a receipt. So check
//! the contents of the [`Statement`]. If it has an `epoch_end`, replicas that kept their old voting keys could
//! have made the file later.

use quorate_config::{ClusterFile, ConfigError};
use quorate_core::crypto::Ed25519;
use quorate_message::{VerifiedGenesis, Verifier};
use std::path::Path;
use std::sync::Arc;

pub use quorate_core::crypto::{ClusterId, PublicKey};
pub use quorate_core::name::Name;
pub use quorate_core::types::{ClientId, Epoch, ReplicaId};
pub use quorate_session::receipt::ProvedOperation;
pub use quorate_session::statement::{NoTxnError, ProvedKeys, ProvedTxn, Statement, VerifyError};

/// Verifies the receipts and proofs of one cluster. It needs no key, connection or async runtime.
pub struct ReceiptVerifier(Verifier<Ed25519>);

impl ReceiptVerifier {
    /// Loads a `cluster.toml`. It decides whose signatures count, so do not take it from a receipt's sender.
    pub fn from_file(path: impl AsRef<Path>) -> Result<ReceiptVerifier, ConfigError> {
        let path = path.as_ref();
        let genesis = ClusterFile::load(path)?.verified();
        let genesis = genesis.map_err(|error| ConfigError::Cluster { path: path.into(), error })?;
        Ok(ReceiptVerifier::from_genesis(genesis))
    }

    #[doc(hidden)]
    pub fn from_genesis(genesis: Arc<VerifiedGenesis>) -> ReceiptVerifier {
        ReceiptVerifier(Verifier::new(genesis, Ed25519))
    }

    /// Verifies the bytes of a [`Receipt`](crate::Receipt) or a [`Proof`](crate::Proof), and returns what they prove.
    pub fn verify(&self, file: &[u8]) -> Result<Statement, VerifyError> {
        quorate_session::statement::verify(&self.0, file)
    }
}
