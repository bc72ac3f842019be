//! What the event loop shares with connections and workers.

use crate::answers::Answers;
use crate::budget::Budgets;
use crate::event::Event;
use crate::inbox::Inbox;
use crate::pool::SignaturePool;
use crate::signature_cache::SignatureCache;
use crate::{Depth, MessageSource, Outboxes, Platform, QueueLimits};
use quorate_core::crypto::Scheme;
use quorate_core::sync::RwLock;
use quorate_message::{ActiveEpoch, Verifier};
use quorate_replica::{Chore, Input};
use quorate_storage::OnSaved;
use std::sync::Arc;

/// The queues and budgets of one replica. Any thread may use them.
pub struct Server {
    pub(crate) platform: Arc<dyn Platform>,
    pub(crate) limits: QueueLimits,
    pub(crate) inbox: Arc<Inbox<Event>>,
    pub(crate) budgets: Arc<Budgets>,
    pub(crate) outboxes: Outboxes,
    pub(crate) pool: SignaturePool,
    pub(crate) answers: Answers,
    scheme: &'static dyn Scheme,
    verifier: RwLock<Arc<Verifier<SignatureCache>>>,
}

fn verifier_for(
    epoch: Arc<ActiveEpoch>,
    scheme: &'static dyn Scheme,
) -> Arc<Verifier<SignatureCache>> {
    let cache = SignatureCache::new(scheme, &epoch);
    Arc::new(Verifier::for_epoch(epoch, cache))
}

impl Server {
    pub fn new(
        platform: Arc<dyn Platform>,
        scheme: &'static dyn Scheme,
        limits: QueueLimits,
        epoch: Arc<ActiveEpoch>,
    ) -> Arc<Server> {
        let outboxes = Outboxes::new(&limits);
        outboxes.follow(&epoch);
        Arc::new(Server {
            inbox: Arc::new(Inbox::new(&limits)),
            budgets: Arc::new(Budgets::new(
                Arc::clone(&platform),
                &epoch.parameters,
                epoch.committee(),
            )),
            outboxes,
            pool: SignaturePool::default(),
            answers: Answers::new(limits.waiting_answers),
            verifier: RwLock::new(verifier_for(epoch, scheme)),
            platform,
            limits,
            scheme,
        })
    }

    /// The verifier of the replica's current epoch.
    pub fn verifier(&self) -> Arc<Verifier<SignatureCache>> {
        Arc::clone(&self.verifier.read())
    }

    /// Prepares for the messages of an epoch. Returns whether it is another one than before.
    pub fn follow_epoch(&self, epoch: &Arc<ActiveEpoch>) -> bool {
        let is_new = self.verifier.read().epoch().number() != epoch.number();
        if is_new {
            *self.verifier.write() = verifier_for(Arc::clone(epoch), self.scheme);
            self.budgets.follow(&epoch.parameters, epoch.committee());
            self.outboxes.follow(epoch);
        }
        is_new
    }

    pub fn outboxes(&self) -> &Outboxes {
        &self.outboxes
    }

    /// The function with which the storage reports saved states.
    pub fn on_saved(&self) -> OnSaved {
        let inbox = Arc::clone(&self.inbox);
        let is_full = |event: &Event| matches!(event, Event::SaveFailed(error) if error.is_full());
        Box::new(move |result| match result {
            Ok((seq, digest)) => inbox.put_urgent(Event::Input(Input::Saved(seq, digest))),
            // Each retry of the save reports the full disk again, and the event loop takes no
            // events while its log has no room. So we merge these reports, or they would pile up.
            Err(error) if error.is_full() => inbox.repeat_urgent(Event::SaveFailed(error), is_full),
            Err(error) => inbox.put_urgent(Event::SaveFailed(error)),
        })
    }

    /// Does a chore on another thread, and passes its result to the replica.
    pub(crate) fn spawn_chore(&self, chore: Chore) {
        let inbox = Arc::clone(&self.inbox);
        self.platform.spawn_blocking(Box::new(move || {
            if let Some(result) = chore.run() {
                inbox.put_urgent(Event::Input(result));
            }
        }));
    }

    /// Passes an input to the replica, ahead of all messages.
    pub fn put_input(&self, input: Input) {
        self.inbox.put_urgent(Event::Input(input));
    }

    /// Lets a sender beyond its budget go on, if no other work waits (LI-2).
    pub(crate) fn grant_time_if_idle(&self) {
        if !self.inbox.has_waiting() && !self.pool.has_backlog() {
            self.budgets.grant_idle_time();
        }
    }

    /// Refuses further messages. The event loop stops when it has emptied the inbox.
    pub fn close(&self) {
        self.inbox.close();
    }

    /// Waits until the event loop has something to do. Only its task may call this.
    pub async fn wait_for_events(&self) {
        self.inbox.wait_for_events(|| self.has_small_job()).await;
    }

    /// Only the task of the event loop may call this.
    pub async fn wait_until_closed(&self) {
        self.inbox.wait_until_closed().await;
    }

    pub fn inbox_depth(&self) -> Depth {
        self.inbox.depth()
    }

    /// The size of each waiting message, for checks that do not trust the counters.
    pub fn inbox_sizes(&self) -> Vec<(MessageSource, Vec<usize>)> {
        let mut all = self.inbox.sizes();
        for (source, sizes) in &mut all {
            sizes.extend(self.pool.sizes(*source));
        }
        all
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    /// The simulator reads the sizes in the outboxes itself.
    impl Invariants for Server {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Server {
                counted: inbox;
                nested: pool, answers;
                single: platform, budgets, outboxes, scheme, verifier;
                fixed: limits;
            });
            inbox.check_invariants(inspection, &self.inbox_sizes());
        }
    }
}
