//! Keeps a long-running process up to date with the cluster's epochs (its successive memberships),
//! so that it can verify files that others give it (EP-9).
//!
//! Replicas that have left the cluster might have kept their voting keys, and could use them to
//! sign a false continuation of their old epoch. A verifier can reject such a forgery only if it
//! knows where that epoch ended. The cluster file that the process read at startup is not enough,
//! because it lacks later membership changes.

use crate::health::current_epoch;
use crate::task::Command;
use crate::{Client, Error};
use quorate_core::crypto::Ed25519;
use quorate_core::types::ClientId;
use quorate_core::wire::Blob;
use quorate_message::{EpochProof, VerifiedGenesis};
use quorate_state::clients;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Pause between two queries for the current epoch.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(3);

/// Makes the client learn each epoch soon after it begins. Never returns.
///
/// An idle client is not told when the membership changes, so we poll. If the client asked only on
/// demand, all the members that it knows might have been replaced by then, and a quorum of those
/// former members could impersonate the cluster.
pub async fn follow_epochs(client: Client) {
    loop {
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        // The responses name the current epoch. This kind of read never goes through consensus. We
        // ignore a failure, because the next iteration tries again.
        let _ = client.read_each(empty_page()).await;
    }
}

/// Makes the client learn the current epoch now.
pub async fn learn_current_epoch(client: &Client) -> Result<(), Error> {
    // A read only completes with answers from the client's latest epoch, so the client has to learn
    // of any newer epoch before the read can succeed.
    client.read(empty_page()).await.map(drop)
}

/// A cheap query that needs no rights.
fn empty_page() -> Blob {
    clients::query(ClientId(u32::MAX))
}

/// The genesis, and the proofs of all epochs that a client has followed.
pub struct KnownEpochs {
    genesis: Arc<VerifiedGenesis>,
    /// The proofs of the epochs, from epoch 1 on.
    pub proofs: Vec<EpochProof>,
}

impl KnownEpochs {
    /// Returns the epochs that the client already knows, without asking any replica. To bring them
    /// up to date, call [`learn_current_epoch`] first.
    pub async fn of(client: &Client) -> Result<KnownEpochs, Error> {
        let (reply, proofs) = oneshot::channel();
        client.commands.send(Command::EpochProofs(reply)).await.map_err(|_| Error::Closed)?;
        let proofs = proofs.await.map_err(|_| Error::Closed)?;
        let genesis = Arc::clone(current_epoch(client).genesis());
        Ok(KnownEpochs { genesis, proofs })
    }

    /// Returns the genesis together with the known epochs, as loading an up-to-date cluster file
    /// would. This verifies signatures, so call it on a thread that may block.
    pub fn into_genesis(self) -> Arc<VerifiedGenesis> {
        self.genesis
            .with_epoch_proofs(self.proofs, Ed25519)
            .expect("the session has verified these proofs")
    }
}
