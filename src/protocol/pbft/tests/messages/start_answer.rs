//! Tests of the answer to a start query, which is valid only if all its parts are (ST-4).

use super::{Cluster, LIMIT, Verdict, digest, stable_of};
use crate::{MessageError, StartAnswer, Verified};
use quorate_core::model::Model;
use quorate_core::types::{Nonce, Seq, View};
use quorate_core::wire;

fn full_answer(cluster: &Cluster) -> StartAnswer {
    StartAnswer {
        nonce: Nonce(11),
        view: View(2),
        highest: Some(cluster.any_prepared(1, 9, digest("a"))),
        stable: Some(cluster.any_stable(8, digest("state"))),
        held: cluster.vote_of_each_kind().into_iter().collect(),
    }
}

fn verdict_after(change: &dyn Fn(&mut StartAnswer)) -> Verdict {
    let cluster = Cluster::of(4);
    let mut answer = full_answer(&cluster);
    change(&mut answer);
    answer.verify(&cluster.epoch, &Model).map(drop)
}

#[test]
fn rejects_start_answer_with_one_invalid_part() {
    assert_eq!(verdict_after(&|_| {}), Ok(()));

    let seven = verdict_after(&|answer| answer.held.0.push(answer.held[0].clone()));
    assert_eq!(seven, Err(MessageError::TooLarge));

    let unsigned = stable_of(Seq(8), digest("state"), vec![]);
    let few = verdict_after(&|answer| answer.stable = Some(unsigned.clone()));
    assert_eq!(few, Err(MessageError::BadCertificate));

    for place in 0..6 {
        let forged = verdict_after(&|answer| {
            let mut bytes = wire::encode(&answer.held[place]);
            // The last byte is the end of the outermost signature.
            *bytes.last_mut().expect("not empty") ^= 1;
            answer.held.0[place] = wire::decode(&bytes, wire::MAX_BYTES).expect("any signature");
        });
        assert_eq!(forged, Err(MessageError::BadSignature), "{place}");
    }

    let any_nonce = verdict_after(&|answer| answer.nonce = Nonce(u64::MAX));
    assert_eq!(any_nonce, Ok(()), "only the replica knows which nonce it sent");
}

/// N4, D3
#[test]
fn rejects_start_answer_with_impossible_view() {
    assert_eq!(verdict_after(&|answer| answer.view = View(LIMIT - 1)), Ok(()));
    assert_eq!(verdict_after(&|answer| answer.view = View(LIMIT)), Err(MessageError::OutOfRange));
}

#[test]
fn verified_start_answer_keeps_all_parts() {
    let cluster = Cluster::of(4);
    let answer = full_answer(&cluster);
    let verified = answer.clone().verify(&cluster.epoch, &Model).expect("valid");
    assert_eq!(verified.nonce, answer.nonce);
    assert_eq!(verified.view, answer.view);
    assert_eq!(verified.highest.map(Verified::into_inner), answer.highest);
    assert_eq!(verified.stable.map(Verified::into_inner), answer.stable);
    assert!(verified.held.into_iter().map(Verified::into_inner).eq(answer.held));
}
