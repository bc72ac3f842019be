//! Asks the peers for epoch proofs that the disk has lost, before the replica starts (ST-12).
//!
//! That needs no message of its own. A replica answers any message of an earlier epoch with the
//! proofs that follow it (EP-8).

use quorate_core::crypto::Ed25519;
use quorate_core::types::Seq;
use quorate_message::{
    ActiveEpoch, Fetch, PeerMessage, VerifiedEpochProof, VerifiedPeerMessage, Verifier,
};
use quorate_net::{Acceptor, Endpoint, FrameReader, Outbox, PeerConnections, Principal};
use quorate_replica::LostProofs;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Time after which a peer is asked again.
const QUERY_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until one peer has completed the chain.
pub(super) async fn fetch(
    lost: LostProofs,
    endpoint: &Endpoint,
    acceptor: &mut Acceptor,
) -> LostProofs {
    let Some(known) = lost.missing_after() else { return lost };
    tracing::warn!(
        after_epoch = known.number().0,
        "epoch proofs are missing on the disk and in the cluster file: waiting for a peer that has \
         them. If none answers, restart with the current cluster file of any party"
    );
    let peers = PeerConnections::default();
    peers.update_from_directory(endpoint, None);
    let mut attempts = JoinSet::new();
    let mut latest = BTreeMap::new();
    loop {
        tokio::select! {
            mut connection = acceptor.accept() => {
                let Principal::Replica(id) = connection.principal else { continue };
                let Some(peer) = peers.to(id) else { continue };
                let lost = lost.clone();
                let attempt = async move { ask(lost, peer.outbox(), &mut connection.reader).await };
                latest.insert(id, attempts.spawn(attempt)).inspect(|earlier| earlier.abort());
            }
            Some(result) = attempts.join_next() => {
                if let Ok(Some(complete)) = result {
                    return complete;
                }
            }
        }
    }
}

/// Completes the chain of epoch proofs from one peer, unless that peer lies or disconnects.
async fn ask(
    mut lost: LostProofs,
    outbox: &Outbox,
    reader: &mut FrameReader,
) -> Option<LostProofs> {
    while let Some(known) = lost.missing_after() {
        let proofs = tokio::select! {
            () = repeat_query(known, outbox) => None,
            proofs = receive_proofs(known, reader) => proofs,
        };
        lost = lost.extend(proofs?)?;
    }
    Some(lost)
}

async fn repeat_query(known: &ActiveEpoch, outbox: &Outbox) {
    let query = PeerMessage::Fetch(Fetch::Stable(Seq::GENESIS));
    loop {
        outbox.push(query.to_frame(known.number()).into(), query.priority());
        tokio::time::sleep(QUERY_INTERVAL).await;
    }
}

async fn receive_proofs(
    known: &Arc<ActiveEpoch>,
    reader: &mut FrameReader,
) -> Option<Vec<VerifiedEpochProof>> {
    let verifier = Verifier::for_epoch(Arc::clone(known), Ed25519);
    loop {
        // A peer that floods us must not keep the others from their turns.
        tokio::task::yield_now().await;
        let frame = reader.next().await.ok()??;
        if let Ok((_, VerifiedPeerMessage::EpochProofs(proofs))) = verifier.peer_frame(&frame) {
            return Some(proofs);
        }
    }
}
