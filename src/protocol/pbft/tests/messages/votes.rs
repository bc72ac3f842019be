//! Tests of single votes: who may sign them, and for which views and numbers.

use super::{Cluster, LIMIT, Verdict, clusters, digest, signed, signed_by};
use super::{checkpoint, commit, prepare, view_change};
use crate::{Evidence, MessageError, PrePrepare};
use quorate_core::types::{ReplicaId, Seq};

/// B3
#[test]
fn vote_needs_signature_of_named_replica() {
    for cluster in clusters() {
        let a = digest("a");
        for signer in 0..=cluster.stranger() {
            for named in 0..cluster.size() {
                let expected =
                    if signer == named { Ok(()) } else { Err(MessageError::BadSignature) };
                let commit = signed_by(signer, commit(named, 1, 1, a).body);
                assert_eq!(cluster.check(commit), expected);
                let checkpoint = signed_by(signer, checkpoint(named, 4, a).body);
                assert_eq!(cluster.check(checkpoint), expected);
                let view_change = signed_by(signer, view_change(named, 1, None, vec![]).body);
                assert_eq!(cluster.check(view_change), expected);
                if named != cluster.primary(1) {
                    let prepare = signed_by(signer, prepare(named, 1, 1, a).body);
                    assert_eq!(cluster.check(prepare), expected);
                }
            }
        }
    }
}

/// P7
#[test]
fn only_primary_proposes_and_only_backups_prepare() {
    for cluster in clusters() {
        let a = digest("a");
        let if_allowed = |is_allowed| -> Verdict {
            if is_allowed { Ok(()) } else { Err(MessageError::WrongRole) }
        };
        for view in 0..u64::from(2 * cluster.size()) {
            for by in 0..cluster.size() {
                let is_primary = by == cluster.primary(view);
                let proposal =
                    PrePrepare { by: ReplicaId(by), ..cluster.pre_prepare(view, 1, a).body };
                assert_eq!(cluster.check(signed(proposal)), if_allowed(is_primary));
                assert_eq!(cluster.check(prepare(by, view, 1, a)), if_allowed(!is_primary));
            }
        }
    }
}

/// N4, D3
#[test]
fn rejects_impossible_numbers_and_views() {
    let cluster = Cluster::of(4);
    let a = digest("a");
    for (number, expected) in [(LIMIT - 1, Ok(())), (LIMIT, Err(MessageError::OutOfRange))] {
        let backup = (cluster.primary(number) + 1) % cluster.size();
        assert_eq!(cluster.check(commit(1, number, 1, a)), expected);
        assert_eq!(cluster.check(commit(1, 1, number, a)), expected);
        assert_eq!(cluster.check(prepare(backup, number, 1, a)), expected);
        assert_eq!(cluster.check(prepare(2, 1, number, a)), expected);
        assert_eq!(cluster.check(view_change(1, number, None, vec![])), expected);
    }
    assert_eq!(cluster.check(commit(1, 1, 0, a)), Err(MessageError::OutOfRange));
    assert_eq!(cluster.check(checkpoint(1, u64::MAX - 3, a)), Err(MessageError::OutOfRange));
}

#[test]
fn rejects_checkpoint_between_intervals() {
    let cluster = Cluster::of(4);
    for seq in 0..=16 {
        let expected =
            if seq != 0 && seq % 4 == 0 { Ok(()) } else { Err(MessageError::OutOfRange) };
        assert_eq!(cluster.check(checkpoint(1, seq, digest("state"))), expected, "{seq}");
    }
}

/// EP-9: removed replicas may have kept their keys.
#[test]
fn rejects_votes_after_the_proven_end() {
    let mut cluster = Cluster::of(4);
    cluster.epoch.proven_end = Some((Seq(40), digest("last")));
    let a = digest("a");
    for (seq, expected) in [(40, Ok(())), (44, Err(MessageError::ContradictsProvenEnd))] {
        assert_eq!(cluster.check(prepare(1, 0, seq, a)), expected);
        assert_eq!(cluster.check(commit(1, 0, seq, a)), expected);
        assert_eq!(cluster.check(checkpoint(1, seq, a)), expected);
    }
}

/// EP-9. Single votes stay valid: they are evidence, and the log of a diverged replica has one.
#[test]
fn only_a_certificate_can_contradict_the_state_at_the_proven_end() {
    let mut cluster = Cluster::of(4);
    let last = digest("last");
    let other = digest("other");
    cluster.epoch.proven_end = Some((Seq(40), last));
    assert_eq!(cluster.check(cluster.any_stable(40, last)), Ok(()));
    let verdict = cluster.check(cluster.any_stable(40, other));
    assert_eq!(verdict, Err(MessageError::ContradictsProvenEnd));

    assert_eq!(cluster.check(checkpoint(1, 40, other)), Ok(()));
    let evidence = Evidence::Checkpoint(checkpoint(1, 40, last), checkpoint(1, 40, other));
    assert_eq!(cluster.check(evidence), Ok(()));
}
