//! Tentative replies, which save a distant client one message delay (TE-1 to TE-5).
//!
//! A batch can no longer change once a quorum has *sent* commits for it. So when a replica sends
//! its commit, it also tells the clients what their results will be. A client counts these replies
//! as a replica counts commits, and need not wait until the commits have crossed the network.
//!
//! | message delay | between the replicas | to the client |
//! | --- | --- | --- |
//! | 1 | the request reaches the primary | |
//! | 2 | pre-prepare | |
//! | 3 | prepares | |
//! | 4 | commits | **tentative replies**: a quorum is a result |
//! | 5 | | final replies: `f + 1` are a result |
//!
//! The batch may still be replaced if too few others commit it, and the real state is never rolled
//! back. So the results come from a **speculative state**: a copy of the state that runs a few
//! batches ahead, and is simply dropped if it has guessed wrong. A copy shares almost all its
//! memory with the real state.
//!
//! The speculative state executes one batch at a time, in a [`Chore`] (a background task) on
//! another thread. Otherwise a heavy batch would block the event loop twice, once for the
//! speculative state and once for the real state, and delay votes and timers each time.

use crate::core::Core;
use crate::{Chore, Effects, Input};
use quorate_core::types::{Digest, Epoch, Instant, RateLimit, Seq, Span, View};
use quorate_execution::{Executor, OperationReply};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{Batch, Reply, ReplyOutcome, ToClient};
use quorate_state::Work;
use std::collections::BTreeMap;
use std::{fmt, mem};

/// A replica sends tentative replies (results of batches that are not decided yet) only while
/// executing batches takes less than `1 / BUSY_FRACTION` of its time. These replies require
/// executing each batch a second time, on a copy of the state, and both must fit one core (TE-5).
const BUSY_FRACTION: u64 = 2;

/// The period over which the execution load is averaged for the limit of `BUSY_FRACTION`.
const RESERVE: Span = Span::seconds(1);

/// A copy of the state that has executed batches which are not decided yet.
#[derive(Clone)]
struct SpeculativeState {
    executor: Executor,
    /// The epoch and view in which the replica has signed a commit for each batch that the
    /// speculative state has executed.
    epoch: Epoch,
    view: View,
    /// The hash chain of executed batches, at the time of the copy and after each batch since.
    /// Comparing it with the real state's chain shows whether both have executed the same batches.
    chains: BTreeMap<Seq, Digest>,
    /// The speculative state is dropped once the real state has executed this sequence number. A
    /// long-lived copy would keep all the data in memory that the real state has overwritten since.
    expires: Seq,
}

impl SpeculativeState {
    fn of(real: &Executor, epoch: Epoch, view: View) -> SpeculativeState {
        let interval = real.configuration().parameters.checkpoint_interval;
        SpeculativeState {
            executor: real.clone(),
            epoch,
            view,
            chains: BTreeMap::from([(real.executed(), real.agreed().chain)]),
            expires: real.executed().plus(interval),
        }
    }

    /// Whether the speculative state is still usable: it has not expired, and it equals the real
    /// state plus further batches for which this replica has sent commits in this view (TE-4).
    fn continues(&self, real: &Executor, epoch: Epoch, view: View) -> bool {
        self.epoch == epoch
            && self.view == view
            && real.executed() < self.expires
            && self.chains.get(&real.executed()) == Some(&real.agreed().chain)
    }

    fn execute(mut self, digest: Digest, batch: Option<Batch>) -> SpeculationOutcome {
        let executed = self.executor.execute(digest, batch.as_ref());
        self.chains.insert(self.executor.executed(), self.executor.agreed().chain);

        // Large results get no tentative reply, because the final reply repeats the result, and
        // sending it twice would take longer than the message delay that we save. We also skip
        // operations that were refused because their session is full. Such an operation is not
        // finished, so its client has to wait anyway.
        let mut answers = executed.answers;
        answers.retain(|answer| match &answer.outcome {
            ReplyOutcome::Executed(result) => result.len() <= SMALL_BYTES,
            ReplyOutcome::Refused(_) => false,
        });
        SpeculationOutcome { speculative: self, work: executed.work, answers }
    }
}

/// A speculative state after it has executed one more batch, together with the results of that
/// batch.
#[derive(Clone)]
pub struct SpeculationOutcome {
    speculative: SpeculativeState,
    work: Work,
    answers: Vec<OperationReply>,
}

impl fmt::Debug for SpeculationOutcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "SpeculationOutcome({:?})", self.speculative.executor.executed())
    }
}

/// Where the replica's only speculative state currently is.
#[derive(Default)]
enum Speculation {
    #[default]
    Absent,
    Idle(Box<SpeculativeState>),
    InChore,
    /// A background task is executing a batch on the speculative state. We no longer want that
    /// speculative state, and will drop it when the task returns it.
    InAbandonedChore,
}

/// Sends clients early replies from the speculative state. Also measures whether early replies are
/// worth their cost, which they are only if the replicas are far apart and this one has CPU time
/// to spare (TE-5).
#[derive(Default)]
pub(crate) struct Tentative {
    speculation: Speculation,
    is_distant: bool,
    load: RateLimit,
    /// The last batch whose work was added to `load`. Both the speculative state and the real state
    /// execute each batch, but its work must count only once.
    counted_through: Seq,
}

impl Tentative {
    fn is_worthwhile(&self, now: Instant) -> bool {
        self.is_distant && self.load.excess(now, RESERVE) == Span::ZERO
    }

    fn count_batch(&mut self, seq: Seq, work: Work, now: Instant) {
        if seq > self.counted_through {
            self.counted_through = seq;
            self.count(work, now);
        }
    }

    fn count(&mut self, work: Work, now: Instant) {
        // `load` is a rate limiter, which is charged `BUSY_FRACTION` times the duration of the
        // work, and tentative replies stay off until it has recovered. We stop charging once it is
        // well above its limit, because recovering from one busy hour would otherwise take days.
        if self.load.excess(now, RESERVE.times(2)) == Span::ZERO {
            self.load.charge(now, work.times(BUSY_FRACTION).time());
        }
    }
}

impl Tentative {
    /// Notes a batch that the real state has executed, and the least time that agreement on any
    /// recent batch has taken.
    pub(crate) fn on_executed(&mut self, seq: Seq, work: Work, least_time: Span, core: &Core) {
        // Load makes agreement slow, too, and then executing twice would only add to the load. But
        // load lets a batch through quickly now and then, which distance never does.
        self.is_distant = least_time >= core.settings.tentative_threshold;
        self.count_batch(seq, work, core.now);
    }

    /// Lets the speculative state execute its next batch, if this replica has signed a commit for
    /// that batch (TE-1).
    pub(crate) fn speculate(&mut self, may_answer: bool, core: &Core, out: &mut Effects) {
        // A client treats its write as complete once it has enough tentative replies, so its later
        // reads must see the write. We therefore send such replies only while we may answer reads:
        // we must trust our state, and know which batches a read has to wait for (RD-3).
        //
        // It is not enough to pause meanwhile. A copy of a diverged state has the right hash chain,
        // so it would pass for a continuation of the state that we fetch in its place (TE-4).
        if !may_answer || !self.is_worthwhile(core.now) {
            return self.drop_speculative_state(out);
        }
        let epoch = core.epoch.number();
        let view = core.views().current();
        let next = match &self.speculation {
            Speculation::InChore | Speculation::InAbandonedChore => return,
            Speculation::Idle(speculative)
                if speculative.continues(&core.executor, epoch, view) =>
            {
                speculative.executor.executed().next()
            }
            Speculation::Idle(_) | Speculation::Absent => {
                self.drop_speculative_state(out);
                core.executed().next()
            }
        };
        let own_commit = core.views().slot(next).and_then(|slot| slot.commits().vote_of(core.id));
        let Some(commit) = own_commit.map(|commit| commit.body) else { return };
        assert_eq!(commit.view, view, "the slots are those of the current view");
        let batch = core.batches.get(commit.digest).cloned();

        let speculative = match mem::replace(&mut self.speculation, Speculation::InChore) {
            Speculation::Idle(speculative) => *speculative,
            _ => {
                // We count the cost of copying the state towards the load at which tentative
                // replies are turned off. Otherwise a faulty primary could keep us busy copying, by
                // invalidating one speculative copy after another.
                self.count(core.executor.state().work_of_copy(), core.now);
                SpeculativeState::of(&core.executor, epoch, view)
            }
        };
        out.chore(Chore::with_result(move || {
            Input::Speculated(Box::new(speculative.execute(commit.digest, batch)))
        }));
    }

    /// Sends clients the tentative results of a batch that was executed on the speculative state
    /// (TE-2).
    pub(crate) fn on_speculated(
        &mut self,
        outcome: SpeculationOutcome,
        core: &Core,
        out: &mut Effects,
    ) {
        let SpeculationOutcome { speculative, work, answers } = outcome;
        let seq = speculative.executor.executed();
        self.count_batch(seq, work, core.now);

        let is_wanted = matches!(self.speculation, Speculation::InChore);
        if is_wanted && seq > core.executed() && self.is_worthwhile(core.now) {
            for answer in answers {
                // The reply names the view in which we signed our commits for the speculatively
                // executed batches, even if we have left that view since. The client counts the
                // reply like a commit, and commits of different views must not be counted together.
                let reply = Reply {
                    client: answer.to.client,
                    number: answer.number,
                    view: speculative.view,
                    seq: answer.seq,
                    operation: answer.operation,
                    outcome: answer.outcome,
                };

                // Like any reply, this one waits until all earlier log records are synced. Syncing
                // only the records of the speculatively executed batches would not be enough,
                // because the result also depends on the decided batches before them. The last of
                // those decisions might rely on our own commit, and a crash could still erase that
                // commit.
                out.reply(answer.to, ToClient::Tentative(reply, speculative.epoch));
            }
        }

        self.speculation = Speculation::Idle(Box::new(speculative));
        if !is_wanted {
            self.drop_speculative_state(out);
        }
    }

    fn drop_speculative_state(&mut self, out: &mut Effects) {
        self.speculation = match mem::take(&mut self.speculation) {
            Speculation::Absent => Speculation::Absent,
            Speculation::InChore | Speculation::InAbandonedChore => Speculation::InAbandonedChore,
            Speculation::Idle(speculative) => {
                out.chore(Chore::free(speculative));
                Speculation::Absent
            }
        };
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Tentative {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Tentative {
                counted: speculation;
                fixed: is_distant, load, counted_through;
            });
            if let Speculation::Idle(speculative) = speculation {
                // `chains` has one entry for the copied state, and one for each batch executed on
                // the copy. The copy is dropped once the real state has advanced by a checkpoint
                // interval (at most one window of sequence numbers), and it runs at most another
                // window ahead.
                inspection.at_most(
                    "batches of the speculative state",
                    speculative.chains.len(),
                    2 * inspection.scale.window + 1,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// TE-5
    #[test]
    fn distant_replica_speculates_while_it_has_time_to_execute_twice() {
        for (busy_percent, is_worthwhile) in [(45, true), (55, false)] {
            let mut tentative = Tentative { is_distant: true, ..Tentative::default() };
            let mut now = Instant(0);
            for _ in 0..200 {
                now = now.plus(Span::milliseconds(100));
                tentative.count(Work::of_time(Span::milliseconds(busy_percent)), now);
            }
            assert_eq!(tentative.is_worthwhile(now), is_worthwhile, "at {busy_percent} %");
        }
    }
}
