//! Tests of view-changes and new-views: valid contents, and the batches that follow from them
//! (`V3` to `V7`).

use super::{Cluster, Verdict, clusters, digest, signed, signed_by, view_change};
use super::{prepared_of, stable_of};
use crate::{CheckpointCertificate, MessageError, NULL, NewView, PreparedCertificate};
use crate::{Signed, ViewChange};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire::List;

fn verdict_on(
    cluster: &Cluster,
    view: u64,
    stable: Option<CheckpointCertificate>,
    prepared: Vec<PreparedCertificate>,
) -> Verdict {
    cluster.check(view_change(1, view, stable, prepared))
}

#[test]
fn rejects_view_change_for_view_zero() {
    for cluster in clusters() {
        assert_eq!(verdict_on(&cluster, 0, None, vec![]), Err(MessageError::BadViewChange));
        assert_eq!(verdict_on(&cluster, 1, None, vec![]), Ok(()));
    }
}

#[test]
fn rejects_prepared_certificates_outside_window() {
    for cluster in clusters() {
        let a = digest("a");
        let prepared = |seq| vec![cluster.any_prepared(1, seq, a)];
        for (seq, fits) in [(1, true), (8, true), (9, false)] {
            let expected = if fits { Ok(()) } else { Err(MessageError::BadViewChange) };
            assert_eq!(verdict_on(&cluster, 2, None, prepared(seq)), expected, "{seq}");
        }
        let stable = || Some(cluster.any_stable(8, digest("state")));
        for (seq, fits) in [(7, false), (8, false), (9, true), (16, true), (17, false)] {
            let expected = if fits { Ok(()) } else { Err(MessageError::BadViewChange) };
            assert_eq!(verdict_on(&cluster, 2, stable(), prepared(seq)), expected, "{seq}");
        }
    }
}

/// V7
#[test]
fn rejects_prepared_certificate_of_requested_or_later_view() {
    for cluster in clusters() {
        for (view, fits) in [(0, true), (4, true), (5, false), (6, false)] {
            let expected = if fits { Ok(()) } else { Err(MessageError::BadViewChange) };
            let prepared = vec![cluster.any_prepared(view, 1, digest("a"))];
            assert_eq!(verdict_on(&cluster, 5, None, prepared), expected, "{view}");
        }
    }
}

#[test]
fn rejects_unordered_or_repeated_prepared_certificates() {
    for cluster in clusters() {
        let a = digest("a");
        let prepared = |places: &[(u64, u64)]| -> Vec<PreparedCertificate> {
            places.iter().map(|(view, seq)| cluster.any_prepared(*view, *seq, a)).collect()
        };
        assert_eq!(verdict_on(&cluster, 3, None, prepared(&[(2, 1), (0, 3), (1, 8)])), Ok(()));
        for bad in [[(0, 3), (0, 1)], [(0, 3), (0, 3)], [(0, 3), (1, 3)]] {
            let verdict = verdict_on(&cluster, 3, None, prepared(&bad));
            assert_eq!(verdict, Err(MessageError::BadViewChange), "{bad:?}");
        }
        let whole: Vec<(u64, u64)> = (1..=8).map(|seq| (0, seq)).collect();
        assert_eq!(verdict_on(&cluster, 3, None, prepared(&whole)), Ok(()));
        let over: Vec<(u64, u64)> = (1..=9).map(|seq| (0, seq)).collect();
        assert_eq!(
            verdict_on(&cluster, 3, None, prepared(&over)),
            Err(MessageError::BadViewChange)
        );
    }
}

/// V5
#[test]
fn rejects_checkpoint_without_valid_certificate() {
    for cluster in clusters() {
        let state = digest("state");
        assert_eq!(
            verdict_on(&cluster, 1, Some(cluster.any_stable(4_000_000, state)), vec![]),
            Ok(())
        );
        let mut few = cluster.any_stable(4_000_000, state).endorsements().to_vec();
        few.pop();
        let few = stable_of(Seq(4_000_000), state, few);
        assert_eq!(verdict_on(&cluster, 1, Some(few), vec![]), Err(MessageError::BadCertificate));
        let bound = cluster.any_stable(4, state).endorsements().to_vec();
        let bound = stable_of(Seq(4_000_000), state, bound);
        assert_eq!(verdict_on(&cluster, 1, Some(bound), vec![]), Err(MessageError::BadSignature));
    }
}

/// V3
#[test]
fn rejects_view_change_with_forged_certificate() {
    for cluster in clusters() {
        let good = cluster.any_prepared(0, 1, digest("a"));
        let prepares = cluster.any_prepared(0, 2, digest("b")).prepares().to_vec();
        let forged = prepared_of(cluster.pre_prepare(0, 2, digest("a")), prepares);
        let verdict = verdict_on(&cluster, 1, None, vec![good.clone(), forged]);
        assert_eq!(verdict, Err(MessageError::BadSignature));
        assert_eq!(verdict_on(&cluster, 1, None, vec![good]), Ok(()));
    }
}

/// A quorum of view-changes and the proposals of the new-view, both of which tests can change.
struct NewViewCase {
    cluster: Cluster,
    view: u64,
    changes: Vec<Signed<ViewChange>>,
    proposals: Vec<(u64, Digest)>,
}

/// A valid new-view for view 3. Number 5 was prepared as `a` in view 0 and as `b` in view 2, number
/// 7 as `c`, and number 6 not at all. The highest stable checkpoint is 4.
fn valid_case(n: u16) -> NewViewCase {
    let cluster = Cluster::of(n);
    let a = digest("a");
    let b = digest("b");
    let c = digest("c");
    let mut changes: Vec<Signed<ViewChange>> =
        (0..cluster.quorum()).map(|by| view_change(by, 3, None, vec![])).collect();
    let below = cluster.any_prepared(0, 3, c);
    let five = cluster.any_prepared(0, 5, a);
    changes[0] = view_change(0, 3, None, vec![below, five]);
    let stable = cluster.any_stable(4, digest("state"));
    let prepared = vec![cluster.any_prepared(2, 5, b), cluster.any_prepared(1, 7, c)];
    changes[1] = view_change(1, 3, Some(stable), prepared);
    NewViewCase { cluster, view: 3, changes, proposals: vec![(5, b), (6, NULL), (7, c)] }
}

impl NewViewCase {
    fn sign(&self) -> Signed<NewView> {
        self.cluster.new_view(self.view, self.changes.clone(), &self.proposals)
    }

    fn judge(&self) -> Verdict {
        self.judge_signed(self.sign())
    }

    fn judge_signed(&self, new_view: Signed<NewView>) -> Verdict {
        self.cluster.check(new_view)
    }
}

/// Changes a valid new-view, and checks that it is then rejected for this reason.
#[track_caller]
fn rejected_after(cause: MessageError, change: &dyn Fn(&mut NewViewCase)) {
    for n in [4, 7] {
        let mut case = valid_case(n);
        assert_eq!(case.judge(), Ok(()), "the unchanged new-view is valid");
        change(&mut case);
        assert_eq!(case.judge(), Err(cause), "{n} replicas");
    }
}

/// V7
#[test]
fn rejects_new_viewout_exactly_one_ordered_quorum() {
    rejected_after(MessageError::BadNewView, &|case| drop(case.changes.pop()));
    rejected_after(MessageError::BadNewView, &|case| {
        let last = case.cluster.size() - 1;
        case.changes.push(view_change(last, 3, None, vec![]));
    });
    rejected_after(MessageError::BadNewView, &|case| case.changes.swap(1, 2));
    rejected_after(MessageError::BadNewView, &|case| {
        // A quorum only if one replica counts twice.
        case.changes[2] = case.changes[1].clone();
    });
    rejected_after(MessageError::BadNewView, &|case| {
        case.changes.push(case.changes.last().expect("a quorum").clone());
    });
}

/// V7
#[test]
fn rejects_new_view_view_change_for_other_view() {
    for view in [2, 4, 7] {
        rejected_after(MessageError::BadNewView, &|case| {
            let by = case.cluster.quorum() - 1;
            *case.changes.last_mut().expect("a quorum") = view_change(by, view, None, vec![]);
        });
    }
}

/// V7
#[test]
fn rejects_new_view_invalid_view_change() {
    rejected_after(MessageError::BadSignature, &|case| {
        case.changes[2].signature.0[0] ^= 1;
    });
    rejected_after(MessageError::BadSignature, &|case| {
        let body = case.changes[2].body.clone();
        case.changes[2] = signed_by(0, body);
    });
    rejected_after(MessageError::UnknownAuthor, &|case| {
        let stranger = case.cluster.stranger();
        *case.changes.last_mut().expect("a quorum") = view_change(stranger, 3, None, vec![]);
    });
    rejected_after(MessageError::BadViewChange, &|case| {
        let late = case.cluster.any_prepared(3, 1, digest("late"));
        case.changes[2] = view_change(2, 3, None, vec![late]);
    });
    rejected_after(MessageError::BadCertificate, &|case| {
        let few = stable_of(Seq(8), digest("state"), vec![]);
        case.changes[2] = view_change(2, 3, Some(few), vec![]);
    });
}

/// V6 (VC-9)
#[test]
fn rejects_new_view_wrong_choice_of_batches() {
    // The null batch of the gap is missing or replaced.
    rejected_after(MessageError::BadNewView, &|case| {
        case.proposals.remove(1);
    });
    rejected_after(MessageError::BadNewView, &|case| case.proposals[1].1 = digest("a"));
    // The certificate of the lower view is chosen, or the null batch.
    rejected_after(MessageError::BadNewView, &|case| case.proposals[0].1 = digest("a"));
    rejected_after(MessageError::BadNewView, &|case| case.proposals[0].1 = NULL);
    // The last number is missing, or there is one more.
    rejected_after(MessageError::BadNewView, &|case| {
        case.proposals.pop();
    });
    rejected_after(MessageError::BadNewView, &|case| case.proposals.push((8, NULL)));
    rejected_after(MessageError::BadNewView, &|case| case.proposals.push((8, digest("new"))));
    // Numbers up to the stable checkpoint are proposed again.
    rejected_after(MessageError::BadNewView, &|case| case.proposals.insert(0, (3, digest("c"))));
    rejected_after(MessageError::BadNewView, &|case| case.proposals.insert(0, (4, NULL)));
    // Wrong order, a repeated number, or no proposals.
    rejected_after(MessageError::BadNewView, &|case| case.proposals.swap(0, 2));
    rejected_after(MessageError::BadNewView, &|case| case.proposals.insert(0, (5, digest("b"))));
    rejected_after(MessageError::BadNewView, &|case| case.proposals.clear());
}

/// V6
#[test]
fn highest_checkpoint_determines_first_chosen_number() {
    rejected_after(MessageError::BadNewView, &|case| {
        case.changes[1] = view_change(1, 3, None, vec![]);
    });
    for n in [4, 7] {
        let mut case = valid_case(n);
        case.changes[1] = view_change(1, 3, None, vec![]);
        let a = digest("a");
        let c = digest("c");
        case.proposals = vec![(1, NULL), (2, NULL), (3, c), (4, NULL), (5, a)];
        assert_eq!(case.judge(), Ok(()));
    }
}

/// P7, V6
#[test]
fn rejects_new_view_proposals_of_other_author_or_view() {
    for n in [4, 7] {
        let case = valid_case(n);
        let verdict_after = |change: &dyn Fn(&mut NewView)| {
            let mut body = case.sign().body;
            change(&mut body);
            case.judge_signed(signed(body))
        };
        let other_author = verdict_after(&|body| {
            let mut proposal = body.pre_prepares[0].body;
            proposal.by = ReplicaId(0);
            body.pre_prepares.0[0] = signed(proposal);
        });
        assert_eq!(other_author, Err(MessageError::BadNewView));
        let other_signer = verdict_after(&|body| {
            let proposal = body.pre_prepares[0].body;
            body.pre_prepares.0[0] = signed_by(0, proposal);
        });
        assert_eq!(other_signer, Err(MessageError::BadSignature));
        let other_view = verdict_after(&|body| {
            let mut proposal = body.pre_prepares[0].body;
            proposal.view = View(3 + u64::from(n));
            body.pre_prepares.0[0] = signed(proposal);
        });
        assert_eq!(other_view, Err(MessageError::BadNewView));
    }
}

/// P7
#[test]
fn rejects_new_view_not_signed_by_its_primary() {
    for n in [4, 7] {
        let case = valid_case(n);
        for by in (0..n).filter(|by| *by != 3) {
            let mut body = case.sign().body;
            body.by = ReplicaId(by);
            let proposals: List<_> = body
                .pre_prepares
                .iter()
                .map(|pre_prepare| {
                    let mut proposal = pre_prepare.body;
                    proposal.by = ReplicaId(by);
                    signed(proposal)
                })
                .collect();
            body.pre_prepares = proposals;
            assert_eq!(case.judge_signed(signed(body)), Err(MessageError::WrongRole));
        }
        let body = case.sign().body;
        let forged = signed_by(1, body);
        assert_eq!(case.judge_signed(forged), Err(MessageError::BadSignature));
        let first = case.cluster.new_view(0, vec![], &[]);
        assert_eq!(case.judge_signed(first), Err(MessageError::BadNewView));
        let far = case.cluster.new_view(u64::MAX / 2, vec![], &[]);
        assert_eq!(case.judge_signed(far), Err(MessageError::OutOfRange));
    }
}
