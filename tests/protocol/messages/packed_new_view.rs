//! New-views that travel with each signature once (TR-6).

use quorate_core::crypto::Signature;
use quorate_core::types::{Epoch, ReplicaId};
use quorate_core::wire::{self, Blob, List};
use quorate_message::{
    DropReason, Endorsement, NewView, Parameters, PeerMessage, Signed, VerifiedPeerMessage,
};
use world::certificates::{CLIENTS, digest, endorsements, parameters};
use world::{Cluster, Signatures, prepared_of};

/// Has certificates with different signers, two proposals for one number, and a gap.
pub(crate) fn sample(cluster: &Cluster) -> Signed<NewView> {
    let first = vec![
        cluster.prepared(1, 1, digest("later"), &[0, 2]),
        cluster.prepared(0, 3, digest("shared"), &[1, 2]),
    ];
    let second = vec![
        cluster.prepared(0, 1, digest("earlier"), &[1, 3]),
        cluster.prepared(0, 3, digest("shared"), &[2, 3]),
    ];
    let view_changes = vec![
        cluster.view_change_with(0, 2, None, first),
        cluster.view_change(2, 2),
        cluster.view_change_with(3, 2, None, second),
    ];
    cluster.new_view(2, view_changes)
}

fn pack(cluster: &Cluster, new_view: &Signed<NewView>) -> Vec<u8> {
    PeerMessage::NewView(new_view.clone()).to_packed_frame(&cluster.epoch)
}

fn receive(cluster: &Cluster, frame: &[u8]) -> Result<Signed<NewView>, DropReason> {
    match cluster.verifier.peer_frame(frame)? {
        (_, VerifiedPeerMessage::NewView(new_view)) => Ok(new_view.into_inner()),
        _ => Err(DropReason::OtherEpoch),
    }
}

fn copies_of(signature: Signature, frame: &[u8]) -> usize {
    frame.windows(signature.0.len()).filter(|bytes| **bytes == signature.0).count()
}

/// A frame with any number of view-changes, and equal tables with any signers and rows.
fn crafted(view_changes: usize, tables: usize, signers: u16, rows: &[u8]) -> Vec<u8> {
    let cluster = Cluster::of(4);
    let outline = cluster.new_view_with(1, vec![cluster.view_change(1, 1); view_changes], &[]);
    let Signed { body: proposal, signature } = cluster.pre_prepare(0, 1, digest("batch"));
    let signatures = (0..signers).map(|by| Endorsement { by: ReplicaId(by), signature });
    let table = (proposal, List::from_iter(signatures), Blob::from(rows));
    wire::encode(&(Epoch::FIRST, *b"pack", outline, List(vec![table; tables])))
}

#[test]
fn largest_new_view_of_sixteen_replicas_arrives_with_each_prepare_sent_once() {
    let parameters = Parameters::default();
    let signatures = Signatures::Modelled { forgeable: Vec::new() };
    let cluster = Cluster::with_signatures(16, CLIENTS, parameters, signatures);
    let checkpoint = parameters.checkpoint_interval;
    let stable = cluster.any_stable(checkpoint, digest("state"));
    let backups = Vec::from_iter(1..16);
    let votes_for = |seq| {
        let prepares = endorsements(&backups, |by| cluster.prepare(by, 0, seq, digest("batch")));
        prepared_of(cluster.pre_prepare(0, seq, digest("batch")), prepares)
    };
    let window = checkpoint + 1..=checkpoint + parameters.window;
    let all_votes = Vec::from_iter(window.map(votes_for));
    let view_change = |by: u16| {
        let first = usize::from(by % 6);
        let prepared = all_votes.iter().map(|votes| {
            prepared_of(votes.proposal().clone(), votes.prepares()[first..first + 10].to_vec())
        });
        cluster.view_change_with(by, 1, Some(stable.clone()), prepared.collect())
    };
    let new_view = cluster.new_view(1, (0..11).map(view_change).collect());
    let largest = cluster.epoch.parameters.max_new_view_bytes(cluster.committee);
    assert_eq!(wire::size(&new_view) as u64, largest);

    let frame = pack(&cluster, &new_view);

    assert_eq!(receive(&cluster, &frame).map(|received| received == new_view), Ok(true));
    for prepare in all_votes.last().expect("a full window").prepares() {
        assert_eq!(copies_of(prepare.signature, &frame), 1);
    }
}

/// A signer may choose its nonce, and so give each replica another valid signature.
#[test]
fn second_signature_of_one_replica_does_not_undo_the_sharing_of_the_others() {
    let cluster = Cluster::of(4);
    let mut new_view = sample(&cluster);
    let certificate = &mut new_view.body.view_changes.0[0].body.prepared.0[1];
    let mut proposal = certificate.proposal().clone();
    proposal.signature.0[0] ^= 1;
    *certificate = prepared_of(proposal, certificate.prepares().to_vec());

    let frame = pack(&cluster, &new_view);

    assert_eq!(copies_of(cluster.prepare(2, 0, 3, digest("shared")).signature, &frame), 1);
    let unpacked = PeerMessage::from_trusted_frame(&frame);
    assert_eq!(unpacked, Ok((Epoch::FIRST, PeerMessage::NewView(new_view))));
}

#[test]
fn version_3_neither_sends_nor_accepts_packed_new_views() {
    let old = Cluster::new(4, CLIENTS, Parameters { protocol_version: 3, ..parameters() });
    let new_view = sample(&old);
    let plain = PeerMessage::NewView(new_view.clone()).to_frame(Epoch::FIRST);

    assert_eq!(pack(&old, &new_view), plain);
    assert_eq!(receive(&old, &pack(&Cluster::of(4), &new_view)), Err(DropReason::Malformed));
}

#[test]
fn no_byte_can_change_unnoticed() {
    let cluster = Cluster::of(4);
    let frame = pack(&cluster, &sample(&cluster));
    assert_eq!(receive(&cluster, &frame), Ok(sample(&cluster)));

    for place in 0..frame.len() {
        let mut changed = frame.clone();
        changed[place] ^= 1 << (place % 8);
        assert!(receive(&cluster, &changed).is_err(), "byte {place}");
    }
}

#[test]
fn table_must_match_its_rows_and_columns() {
    let cluster = Cluster::of(4);
    let verdict = |signers, rows: &[u8]| receive(&cluster, &crafted(3, 1, signers, rows)).err();
    assert_eq!(verdict(3, &[0b111, 0b111, 0]), Some(DropReason::BadNewView), "it is unpacked");

    assert_eq!(verdict(3, &[0b111, 0b111]), Some(DropReason::Malformed), "a missing row");
    assert_eq!(verdict(3, &[0b111, 0b1011, 0]), Some(DropReason::Malformed), "a missing column");
    assert_eq!(verdict(3, &[0b111, 0b110, 0]), Some(DropReason::Malformed), "no pre-prepare");
    assert_eq!(verdict(0, &[]), Some(DropReason::Malformed), "no columns");
}

#[test]
fn unpacking_stops_at_a_quorum_times_the_frame_and_at_the_largest_new_view() {
    let large_window = Cluster::new(4, CLIENTS, Parameters::default());
    let many_rows = crafted(20, 1, 16, &[0xff; 40]);
    assert_eq!(receive(&large_window, &many_rows), Err(DropReason::TooLarge));

    let many_tables = crafted(3, 20, 3, &[0b111; 3]);
    assert_eq!(receive(&large_window, &many_tables), Err(DropReason::BadNewView));
    assert_eq!(receive(&Cluster::of(4), &many_tables), Err(DropReason::TooLarge));
}
