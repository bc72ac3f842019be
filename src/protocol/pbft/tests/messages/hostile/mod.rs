//! Builds hostile messages from parts of valid ones, and requires that the checks accept exactly
//! those that the reference accepts.
//!
//! Each case draws an epoch and a message for it, and then makes up to three changes at any depth.
//! The forger holds all keys, and usually signs the layers around a change again, so that the fault
//! deep inside is the only reason to reject the message.
//!
//! `scene.rs` draws the epoch and the special values of each type. `forge.rs` builds and changes
//! the messages.

mod forge;
mod scene;

use super::Verdict;
use crate::tests::reference::Reference;
use crate::{
    Checkable, Checkpoint, CheckpointCertificate, Commit, CommitCertificate, EpochContext,
    Evidence, MessageError, NewView, PrePrepare, Prepare, PreparedCertificate, Signed, SignedVote,
    StartAnswer, Verified, ViewChange,
};
use forge::Forge;
use quorate_core::crypto::Scheme;
use quorate_core::model::Model;
use scene::Scene;
use std::fmt::Debug;
use std::panic::{self, AssertUnwindSafe};

/// How often each outcome must occur, so that a change to the generators cannot leave a rule idle.
const OFTEN: usize = 5;

/// A message of any kind, on which both the crate and the reference can give their verdict.
trait Subject: Reference + Debug {
    fn verdict(&self, epoch: &EpochContext) -> Verdict;
}

impl<T> Subject for T
where
    T: Checkable<Context = EpochContext, Error = MessageError> + Reference + Clone + Debug,
{
    fn verdict(&self, epoch: &EpochContext) -> Verdict {
        Verified::check(self.clone(), epoch, &Model).map(drop)
    }
}

impl Subject for StartAnswer {
    fn verdict(&self, epoch: &EpochContext) -> Verdict {
        self.clone().verify(epoch, &Model).map(drop)
    }
}

fn hostile<T: Forge>(scene: &mut Scene) -> T {
    let mut message = T::draw(scene);
    for _ in 0..scene.pick(&[0, 1, 1, 1, 1, 2, 2, 3]) {
        message.change(scene);
    }
    message
}

fn any<T: Forge + Subject + 'static>(scene: &mut Scene) -> Box<dyn Subject> {
    Box::new(hostile::<T>(scene))
}

/// Compares the verdicts on as many messages as there are seeds. A tenth of the messages must be
/// accepted, a tenth rejected, and each of the `errors` must occur.
fn compare(seeds: u64, forge: fn(&mut Scene) -> Box<dyn Subject>, errors: &[MessageError]) {
    let mut verdicts = Vec::new();
    for seed in 0..seeds {
        let mut scene = Scene::new(seed);
        let message = forge(&mut scene);
        let epoch = &scene.epoch;
        let case = || format!("seed {seed}\n{message:?}\nin {epoch:?}");

        let verdict = panic::catch_unwind(AssertUnwindSafe(|| message.verdict(epoch)));
        let verdict = verdict.unwrap_or_else(|_| panic!("the check panics for {}", case()));
        let is_valid = message.is_valid(epoch);
        assert!(verdict.is_ok() == is_valid, "the check wrongly says {verdict:?} for {}", case());
        verdicts.push(verdict);
    }

    let count = |wanted: Verdict| verdicts.iter().filter(|verdict| **verdict == wanted).count();
    let accepted = count(Ok(()));
    let tenth = verdicts.len() / 10;
    assert!((tenth..9 * tenth).contains(&accepted), "{accepted} of {seeds} were accepted");
    for error in errors.iter().chain(&[MessageError::BadSignature]) {
        assert!(count(Err(*error)) >= OFTEN, "{error:?} hardly ever occurs");
    }
}

#[test]
fn votes_get_the_verdict_of_the_reference() {
    use MessageError::{ContradictsProvenEnd, OutOfRange, UnknownAuthor, WrongRole};
    let errors = [UnknownAuthor, OutOfRange, ContradictsProvenEnd];
    compare(2_000, any::<Signed<PrePrepare>>, &[WrongRole, OutOfRange]);
    compare(2_000, any::<Signed<Prepare>>, &[&errors[..], &[WrongRole]].concat());
    compare(2_000, any::<Signed<Commit>>, &errors);
    compare(2_000, any::<Signed<Checkpoint>>, &errors);
    compare(1_000, any::<SignedVote>, &errors);
}

#[test]
fn certificates_get_the_verdict_of_the_reference() {
    use MessageError::{
        BadCertificate, ContradictsProvenEnd, OutOfRange, UnknownAuthor, WrongRole,
    };
    let errors = [BadCertificate, UnknownAuthor, OutOfRange];
    compare(3_000, any::<PreparedCertificate>, &[&errors[..], &[WrongRole]].concat());
    let errors = [&errors[..], &[ContradictsProvenEnd]].concat();
    compare(3_000, any::<CommitCertificate>, &errors);
    compare(3_000, any::<CheckpointCertificate>, &errors);
}

/// The errors for which the contents of a view-change can be rejected.
const VIEW_CHANGE_ERRORS: [MessageError; 6] = [
    MessageError::BadViewChange,
    MessageError::BadCertificate,
    MessageError::ContradictsProvenEnd,
    MessageError::OutOfRange,
    MessageError::UnknownAuthor,
    MessageError::WrongRole,
];

#[test]
fn view_changes_get_the_verdict_of_the_reference() {
    compare(6_000, any::<Signed<ViewChange>>, &VIEW_CHANGE_ERRORS);
}

#[test]
fn new_views_get_the_verdict_of_the_reference() {
    let errors = [&VIEW_CHANGE_ERRORS[..], &[MessageError::BadNewView]].concat();
    compare(6_000, any::<Signed<NewView>>, &errors);
}

#[test]
fn evidence_gets_the_verdict_of_the_reference() {
    compare(3_000, any::<Evidence>, &[MessageError::NoConflict, MessageError::UnknownAuthor]);
}

#[test]
fn start_answers_get_the_verdict_of_the_reference() {
    compare(2_000, any::<StartAnswer>, &[MessageError::TooLarge, MessageError::OutOfRange]);
}

/// The checks verify a repeated signature only once. If they compared only its bytes, or only what
/// it signs, a forgery could hide behind a valid twin, so the comparison must include such twins.
#[test]
fn hostile_new_views_include_forged_twins_of_valid_signatures() {
    let mut same_statement = 0;
    let mut same_signature = 0;
    for seed in 0..1_500 {
        let mut scene = Scene::new(seed);
        let new_view: Signed<NewView> = hostile(&mut scene);
        let mut checks = Vec::new();
        if new_view.check(&scene.epoch, &mut checks).is_err() {
            continue;
        }
        let mut forged = checks.clone();
        forged.retain(|check| !Model.verify(check));
        // A second forgery would get the message rejected even if the first went unnoticed.
        let [forged] = &forged[..] else { continue };
        let others = || checks.iter().filter(|check| *check != forged);
        same_statement += usize::from(others().any(|check| check.statement == forged.statement));
        same_signature += usize::from(others().any(|check| check.signature == forged.signature));
    }
    assert!(same_statement >= OFTEN, "only {same_statement} twins have the same statement");
    assert!(same_signature >= OFTEN, "only {same_signature} twins have the same signature");
}
