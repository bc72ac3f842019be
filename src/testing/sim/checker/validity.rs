//! Checks that batches hold only what was really signed, within the limits.

use super::{Checker, Invariant, replay};
use quorate_core::crypto::{Check, PublicKey, SigningDomain};
use quorate_core::types::{ClientId, Digest, Epoch, ReplicaId};
use quorate_core::wire;
use quorate_message::batch::NULL;
use quorate_message::{Batch, BatchItem, Body, NextKey, PeerMessage, Request, Signable, Signed};
use std::collections::{BTreeMap, BTreeSet};

/// The batches that were sent, and the items that were really signed.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) batches: BTreeMap<Digest, Batch>,
    pub(super) signed_requests: BTreeSet<(ClientId, Digest)>,
    /// Announcements of voting keys and timer reports that replicas signed.
    pub(super) announcements: BTreeSet<Digest>,
    pub(super) checked: BTreeSet<Digest>,
}

impl Checker {
    /// Records a request that a client signed.
    pub fn record_request(&mut self, request: &Request) {
        self.contents.signed_requests.insert((request.client, Digest::of(&wire::encode(request))));
    }

    /// Records the announcement of a voting key that a replica signed.
    pub(super) fn record_next_key(&mut self, next: &NextKey) {
        self.contents.announcements.insert(Digest::of(&wire::encode(next)));
    }

    /// Records a message that a byzantine replica invented.
    ///
    /// Its batch may be executed. Peers may return its timer report after a repair: the replica
    /// then only forwards the report.
    pub fn record_invented(&mut self, message: &PeerMessage) {
        self.record_batch(message);
        if let PeerMessage::TimerReport(report) = message
            && !self.roster.honest.contains(&report.body.replica)
        {
            self.contents.announcements.insert(Digest::of(&wire::encode(&report.body)));
        }
    }

    /// Records a batch that any message carries.
    pub fn record_batch(&mut self, message: &PeerMessage) {
        if let PeerMessage::Propose(_, Some(batch))
        | PeerMessage::Batch(batch)
        | PeerMessage::Decided(_, Some(batch)) = message
        {
            self.contents.batches.entry(batch.digest()).or_insert_with(|| batch.clone());
        }
    }

    /// Checks that a batch is within the limits and holds only signed items, each once.
    pub(super) fn check_batch(&mut self, id: ReplicaId, epoch: Epoch, digest: Digest) {
        if digest == NULL || !self.contents.checked.insert(digest) {
            return;
        }
        let outcome = match self.contents.batches.get(&digest) {
            Some(batch) => self.validate_batch(epoch, batch),
            None => Err("no replica sent the batch".to_string()),
        };
        let outcome =
            outcome.map_err(|why| format!("{id:?} accepted invalid batch {digest:?}: {why}"));
        self.require(Invariant::Validity, outcome);
    }

    fn validate_batch(&self, epoch: Epoch, batch: &Batch) -> Result<(), String> {
        let mut keys = BTreeSet::new();
        if batch.items().len() as u64 > self.configuration(epoch).parameters.batch_items {
            return Err(format!("it has {} items", batch.items().len()));
        }
        for item in batch.items() {
            if !keys.insert(item.key()) {
                return Err(format!("it has {:?} twice", item.key()));
            }
            match item {
                BatchItem::Request(request) => self.validate_request(request)?,
                BatchItem::NextKey(next)
                    if self.may_have_announced(next.body.identity, &next.body) => {}
                BatchItem::TimerReport(report)
                    if self.may_have_announced(report.body.identity, &report.body) => {}
                BatchItem::NextKey(_) | BatchItem::TimerReport(_) => {
                    return Err(format!("{:?} was not signed by the replica", item.key()));
                }
            }
        }
        self.verify_signatures(epoch, batch)
    }

    fn may_have_announced(&self, identity: PublicKey, body: &impl Body) -> bool {
        // Byzantine replicas may invent keys. Their announcements have no effect.
        let signer = self.roster.identities.get(&identity);
        signer.is_none_or(|signer| self.roster.faulty.contains(signer))
            || self.contents.announcements.contains(&Digest::of(&wire::encode(body)))
    }

    fn validate_request(&self, request: &Signed<Request>) -> Result<(), String> {
        let client = request.body.client;
        let key = usize::try_from(client.0)
            .ok()
            .and_then(|index| self.cluster.clients.get(index))
            .copied();
        let digest = Digest::of(&wire::encode(&request.body));
        // Other keys sign requests without effect.
        let is_known = key != Some(request.body.key)
            || self.contents.signed_requests.contains(&(client, digest));
        if is_known {
            return Ok(());
        }
        let first = request.body.first;
        Err(format!("the request {first:?} was not signed by {client:?}"))
    }

    /// Whether the signature over tag, epoch or cluster, and canonical body belongs to this key.
    pub(super) fn is_signed<T: Body>(
        &self,
        key: Option<PublicKey>,
        signed_for: SigningDomain,
        signed: &Signed<T>,
    ) -> bool {
        let body = wire::encode(&signed.body);
        let body = if T::TAG == Request::TAG { replay::abridge_request(&body) } else { body };
        let statement = [&T::TAG[..], &signed_for.0.0, &body].concat();
        let signature = signed.signature;
        key.is_some_and(|key| self.scheme.verify(&Check { key, statement, signature }))
    }
}
