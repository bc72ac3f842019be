//! Tests of the links between epochs (EP-1, EP-8).

use super::{clusters, refused};
use quorate_core::types::{Epoch, ReplicaId};
use quorate_core::wire::List;
use quorate_message::verify::MAX_LINKS;
use quorate_message::{Configuration, EpochProof, PeerMessage, Reject};
use world::Cluster;
use world::certificates::digest;

fn judge(cluster: &Cluster, links: Vec<EpochProof>) -> Result<(), Reject> {
    cluster.verifier.peer(PeerMessage::EpochProofs(List(links))).map(drop)
}

#[test]
fn links_lead_from_one_epoch_to_the_next() {
    for cluster in clusters() {
        let (second, first_link) = cluster.next_epoch(40);
        let (third, second_link) = second.next_epoch(80);
        let links = vec![first_link.clone(), second_link.clone()];
        let checked = cluster.verifier.chain(links).expect("valid links");
        assert_eq!(checked[0].epoch, second.epoch);
        assert_eq!(checked[1].epoch, third.epoch);
        assert_eq!(judge(&second, vec![second_link.clone()]), Ok(()));
        // The second link is signed with the keys of the second epoch.
        assert_eq!(judge(&cluster, vec![second_link]), Err(Reject::BadSignature));
        assert_eq!(judge(&second, vec![first_link]), Err(Reject::BadSignature));
    }
}

/// The configuration of the next epoch, in which no replica changes its key.
fn same_keys(cluster: &Cluster) -> Configuration {
    cluster.configuration(40, |id| cluster.epoch.voting_key(id).expect("a member"))
}

#[test]
fn rejects_configuration_that_does_not_follow() {
    let cluster = Cluster::of(4);
    let valid = same_keys(&cluster);
    let verdict = |configuration: &Configuration| {
        judge(&cluster, vec![cluster.link_to(configuration, configuration.start.0)])
    };
    assert_eq!(verdict(&valid), Ok(()));
    let (other, _) = cluster.next_epoch(40);
    let wrong = [
        Configuration { epoch: Epoch(2), ..valid.clone() },
        Configuration { previous: other.epoch.id(), ..valid.clone() },
        Configuration { members: valid.members.iter().take(3).cloned().collect(), ..valid.clone() },
    ];
    for configuration in wrong {
        assert_eq!(verdict(&configuration), Err(Reject::BadLink), "{configuration:?}");
    }
    // Later states of the epoch have the same configuration.
    let later = cluster.link_to(&valid, 48);
    assert_eq!(judge(&cluster, vec![later]), Err(Reject::BadLink));
}

#[test]
fn rejects_too_many_links() {
    let (cluster, mut links) = (Cluster::of(4), Vec::new());
    let mut last = cluster.clone();
    for epoch in 1..=MAX_LINKS as u64 + 1 {
        let (next, link) = last.next_epoch(40 * epoch);
        last = next;
        links.push(link);
    }
    assert_eq!(judge(&cluster, links.clone()), Err(Reject::TooLarge));
    assert!(cluster.verifier.chain(links.clone()).is_ok());
    links.pop();
    assert_eq!(judge(&cluster, links), Ok(()));
    assert_eq!(judge(&cluster, Vec::new()), Err(Reject::TooLarge));
}

#[test]
fn votes_and_next_keys_are_valid_in_one_epoch() {
    for cluster in clusters() {
        let (next, _) = cluster.next_epoch(40);
        let vote = PeerMessage::Commit(cluster.commit(1, 0, 1, digest("a")));
        assert!(cluster.verifier.peer(vote.clone()).is_ok());
        assert_eq!(refused(next.verifier.peer(vote)), Reject::BadSignature);
        // The replica keeps its key, and still signs for another epoch.
        let link = cluster.link_to(&same_keys(&cluster), 40);
        let same = cluster.verifier.chain(vec![link]).expect("a valid link").remove(0);
        let same = cluster.in_epoch(&same.epoch);
        let vote = PeerMessage::Commit(same.commit(1, 0, 1, digest("a")));
        assert_eq!(same.epoch.voting_key(ReplicaId(1)), cluster.epoch.voting_key(ReplicaId(1)));
        assert_eq!(refused(cluster.verifier.peer(vote)), Reject::BadSignature);
        let next_key = PeerMessage::NextKey(cluster.next_key(1, 0));
        assert!(cluster.verifier.peer(next_key.clone()).is_ok());
        assert_eq!(refused(next.verifier.peer(next_key)), Reject::BadSignature);
    }
}
