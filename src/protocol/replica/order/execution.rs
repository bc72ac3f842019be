//! Executes the decided batches in order (NC-9), or skips them with a fetched state (SY-2).

use crate::serve::agreed_timers::AgreedTimers;
use crate::serve::clients;
use crate::states::saved::effort_of;
use crate::{Chore, Notice, Record, Replica};
use quorate_core::types::{Instant, Seq, Span};
use quorate_execution::ItemOutcome;
use quorate_message::batch::NULL;
use quorate_message::{CheckpointCertificate, CommitCertificate, Verified};
use quorate_state::{Tree, work};

impl Replica {
    /// Returns when execution continues, if it has paused.
    ///
    /// After a lot of work, execution pauses until the next tick, so that the replies can be sent
    /// and other inputs can be handled.
    pub(crate) fn execution_deadline(&self) -> Option<Instant> {
        (self.work_since_tick >= work::CAP).then_some(self.core.now)
    }

    /// Executes the next batch. Returns false if that is not possible now, for example because the
    /// batch is not decided or has not arrived.
    pub(crate) fn execute_next(&mut self) -> bool {
        let seq = self.executed().next();
        let Some(certificate) = self.core.agreement.certificates().decided(seq) else {
            return false;
        };
        let digest = certificate.digest();
        if !self.core.batches.has(digest) || self.execution_deadline().is_some() {
            return false;
        }

        // Our state is wrong or missing, so its results would be worthless.
        if self.core.states.is_diverged() || self.core.executor.lacks_base() {
            return false;
        }

        // The sequence numbers after the end of this epoch belong to the members of the next one
        // (EP-16).
        if self.core.epoch_end().is_some_and(|end| seq > end) {
            return false;
        }
        let batch = self.core.batches.get(digest).cloned();
        assert_eq!(certificate.seq(), seq, "a batch is executed at its decided number");
        assert!(batch.is_some() || digest == NULL, "only the null batch has no content");

        let executed = self.core.executor.execute(digest, batch.as_ref());
        assert_eq!(self.executed(), seq, "execution advances by one number at a time");
        self.work_since_tick = self.work_since_tick.plus(executed.work);

        let first_skipped = executed.items.iter().find(|item| item.outcome == ItemOutcome::Skipped);
        if let Some(item) = first_skipped {
            self.out.notice(Notice::Skipped(seq, item.key));
        }
        self.out.notice(Notice::Executed(seq, digest));

        // We log every executed batch, because we may have fetched it without voting for it. Our
        // next checkpoint vote promises that we can rebuild the state from our own disk (CP-1).
        self.core.states.on_executed(effort_of(batch.as_ref(), executed.work));
        self.out.record(Record::Decided(CommitCertificate::clone(certificate), batch));
        self.on_executed(seq, executed);
        true
    }

    /// Passes the effects of an executed batch on to the other components and to the clients.
    fn on_executed(&mut self, seq: Seq, executed: quorate_execution::BatchOutcome) {
        let now = self.core.now;
        self.sync.on_executed(seq, &mut self.out);
        let waiting = self.mempool.on_executed(&executed, &self.core);
        self.proposer.on_executed(&executed.items, waiting, self.mempool.pool(), &self.core);
        if let Some(accepted) = self.core.proposals.accepted_at(seq) {
            self.watchdog.measure_agreement(now.since(accepted));
        }
        if !self.core.agreement.views().is_free(seq) {
            self.core.proposals.inherited_at = now;
        }
        self.watchdog.on_progress(now);
        self.watchdog.on_work(executed.work, now);
        self.agreed_timers.on_work(executed.work, now);
        let least_time = self.watchdog.timeouts().least_agreement_time();
        self.tentative.on_executed(seq, executed.work, least_time, &self.core);
        self.due.proposal = true;
        self.update_empty_batch_timer();

        if executed.changed_timers {
            let executor = &self.core.executor;
            self.agreed_timers.track_started(executor.state(), now);
            self.agreed_timers.settle_report(|report| executor.accepts_report(report), now);
        }
        self.reads.wake_watches(&executed.changed_keys);
        clients::send_replies(executed.answers, &self.core, &mut self.out);

        if executed.time_set_back > Span::ZERO {
            self.out.notice(Notice::TimeSetBack(executed.time_set_back));
        }
        for record in executed.changes {
            self.out.notice(Notice::Changed(Box::new(record)));
        }
        if let Some(tree) = executed.checkpoint {
            self.core.states.on_checkpoint(seq, tree, self.core.epoch_end());
        }
        self.try_accept_pending();
    }

    /// Replaces this replica's state with a fetched one.
    pub(crate) fn install_state(
        &mut self,
        certificate: Verified<CheckpointCertificate>,
        tree: Tree,
    ) {
        let seq = certificate.seq();
        assert_eq!(tree.digest(), certificate.digest(), "a fetched state has the certified digest");
        assert!(
            seq > self.executed() || self.core.states.is_diverged(),
            "no right state is set back"
        );
        let replaced = self.core.executor.replace(tree.clone());
        let Some(executor) = replaced.ok().filter(|executor| executor.executed() == seq) else {
            // A quorum has certified an invalid state, which can only happen if more than `f`
            // replicas are faulty.
            return;
        };
        let previous = std::mem::replace(&mut self.core.executor, executor);
        if self.core.states.is_diverged() {
            // The fetched state may be older than the diverged one, from which we may have answered
            // reads. So we answer no more reads until we have executed as far as before (RD-5).
            self.reads
                .raise_barrier(self.core.agreement.views().last_entered(), previous.executed());
            // We measure the replicated timers, such as those of leases, afresh, because the wrong
            // state may have given them other durations.
            self.agreed_timers = AgreedTimers::new(self.core.executor.state(), self.core.now);
        }
        self.core.states.on_fetched(certificate, tree, self.core.epoch_end());
        self.out.notice(Notice::TransferDone(seq));
        self.report_skipped_changes(previous.agreed().changes);
        self.out.chore(Chore::free(previous));
        self.reads.wake_all_watches();
        self.agreed_timers.resume(self.core.executor.state(), self.core.now);
        self.mempool.on_state_fetched(&self.core);
        self.proposer.on_state_fetched(&self.core);
        self.watchdog.on_progress(self.core.now);
        self.update_empty_batch_timer();
        self.sync.on_state_installed(&self.core);
        self.try_accept_pending();
        self.due.proposal = true;
    }

    /// Reports the administrative changes that a state transfer has skipped. `last` is the number
    /// of the last change that this replica knew before the transfer (GV-7).
    fn report_skipped_changes(&mut self, last: u64) {
        let kept = quorate_execution::changes_after(self.core.executor.state(), last);
        let missed = self.core.executor.agreed().changes.saturating_sub(last + kept.len() as u64);
        for record in kept {
            self.out.notice(Notice::Changed(Box::new(record)));
        }
        if missed > 0 {
            self.out.notice(Notice::MissedChanges(missed));
        }
    }
}
