//! The voting keys of a replica: that of this epoch, and that of the next one (EP-2).
//!
//! Their secrets are in a file that is only valid together with the log, so a replica that loses
//! its logged votes also loses the key with which it could contradict them (ST-8). The key for the
//! next epoch is stored long before it is announced, so no crash can make the cluster list a key
//! whose secret is gone.
//!
//! Only `epoch` can get a signer or a secret from here. It passes the signer to the agreement.
//! Those who need the key for something else get a [`ReceiptSigner`], which cannot sign votes.

use bincode::{Decode, Encode};
use quorate_core::crypto::{PublicKey, Signer, SignerFactory, SigningDomain, VotingSecret};
use quorate_core::types::Epoch;
use quorate_message::{Confirmation, NextKey, ReceiptBody, Signed, TimerReport, Verified};
use std::sync::Arc;

/// Returns new random bytes with each call.
pub type RandomBytes = Box<dyn FnMut() -> [u8; 32] + Send>;

/// The voting keys as they are on disk.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct StoredKeys {
    /// The epoch in which they were stored. After a crash, the log may be in a later one.
    pub epoch: Epoch,
    /// The secret of the key that this epoch lists. None if the replica does not have it.
    pub current: Option<VotingSecret>,
    pub next: VotingSecret,
}

/// Signs statements to clients with the voting key, on any thread.
///
/// Unlike votes, two such statements can never conflict, so they need not pass the vote guard,
/// which prevents conflicting signatures.
pub(crate) struct ReceiptSigner {
    domain: SigningDomain,
    signer: Arc<dyn Signer>,
}

impl ReceiptSigner {
    pub(crate) fn receipt(&self, body: ReceiptBody) -> Signed<ReceiptBody> {
        Signed::sign(body, self.domain, self.signer.as_ref())
    }

    pub(crate) fn confirmation(&self, body: Confirmation) -> Signed<Confirmation> {
        Signed::sign(body, self.domain, self.signer.as_ref())
    }
}

pub(crate) struct VotingKeys {
    /// The secret of the key that the epoch lists. None if this replica lost it.
    current: Option<VotingSecret>,
    /// Signs with `current`.
    signer: Option<Arc<dyn Signer>>,
    next_key: PublicKey,
    next_secret: VotingSecret,
    random: RandomBytes,
    create: SignerFactory,
    /// The replica's long-term identity key. It signs the messages that a replica must be able to
    /// send even without a voting key: announcements of keys, and timer reports.
    identity: PublicKey,
    identity_signer: Arc<dyn Signer>,
}

impl VotingKeys {
    /// A founding member passes its first key as `next_secret`, and
    /// [`VotingKeys::adopt_listed_key`] then makes that key the current one.
    pub(super) fn new(
        current: Option<VotingSecret>,
        next_secret: VotingSecret,
        random: RandomBytes,
        create: SignerFactory,
        (identity, identity_signer): (PublicKey, Arc<dyn Signer>),
    ) -> VotingKeys {
        let (next_key, _) = next_secret.signer(create);
        VotingKeys {
            current,
            signer: None,
            next_key,
            next_secret,
            random,
            create,
            identity,
            identity_signer,
        }
    }

    /// Moves on to a new epoch, in which `listed` is this replica's voting key. See
    /// [`VotingKeys::adopt_listed_key`].
    pub(super) fn begin_epoch(&mut self, listed: Option<PublicKey>) {
        // If the new epoch does not list the key that we generated for it, we discard that key.
        // Suppose that we kept it for a later epoch instead. A backup of our disk from today would
        // then hold the key for that later epoch, but none of our votes in it. A replica restored
        // from that backup could contradict those votes.
        if listed != Some(self.next_key) {
            self.replace_next();
        }
        self.adopt_listed_key(listed);
    }

    /// Makes the key that the epoch lists the current one. Forgets the secrets of earlier keys.
    ///
    /// If this replica does not have that key, it has no signer, and cannot vote in this epoch.
    pub(super) fn adopt_listed_key(&mut self, listed: Option<PublicKey>) {
        if listed == Some(self.next_key) {
            self.current = Some(self.replace_next());
        }

        // An epoch keeps our previous key if we announced none, e.g. because we were down (EP-4).
        let own = self.current.as_ref().map(|secret| secret.signer(self.create));
        self.signer = own.filter(|(key, _)| listed == Some(*key)).map(|(_, signer)| signer);
        if self.signer.is_none() {
            self.current = None;
        }
    }

    pub(crate) fn signer(&self) -> Option<Arc<dyn Signer>> {
        self.signer.clone()
    }

    /// Returns a signer for statements to clients. Panics if this replica has no voting key.
    pub(crate) fn receipt_signer(&self, domain: SigningDomain) -> ReceiptSigner {
        ReceiptSigner {
            domain,
            signer: self.signer().expect("only a replica that votes signs these"),
        }
    }

    /// Generates a new key for the next epoch, and returns the secret of the key that it replaces.
    fn replace_next(&mut self) -> VotingSecret {
        let secret = self.next_secret.next(&(self.random)());
        (self.next_key, _) = secret.signer(self.create);
        std::mem::replace(&mut self.next_secret, secret)
    }

    /// Whether this replica has the key that the epoch lists.
    pub(super) fn has_current(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn next_key(&self) -> PublicKey {
        self.next_key
    }

    /// The identity key.
    pub(crate) fn identity(&self) -> PublicKey {
        self.identity
    }

    pub(super) fn sign_announcement(
        &self,
        body: NextKey,
        epoch: SigningDomain,
    ) -> Verified<Signed<NextKey>> {
        Verified::sign(body, epoch, self.identity_signer.as_ref())
    }

    pub(crate) fn sign_report(
        &self,
        body: TimerReport,
        epoch: SigningDomain,
    ) -> Verified<Signed<TimerReport>> {
        Verified::sign(body, epoch, self.identity_signer.as_ref())
    }

    pub(super) fn stored(&self, epoch: Epoch) -> StoredKeys {
        StoredKeys { epoch, current: self.current.clone(), next: self.next_secret.clone() }
    }
}
