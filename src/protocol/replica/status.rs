//! Read-only accessors for the host, which is the program that runs the replica. It uses them to
//! manage its connections, to inform operators, and in tests.

use crate::watchdog::is_behind;
use crate::{Participation, Replica};
use quorate_core::crypto::{PublicKey, Signer};
use quorate_core::types::{ClientId, ReplicaId, Seq, Span, View};
use quorate_execution::Agreed;
use quorate_message::{
    ActiveEpoch, CheckpointCertificate, Contact, EpochProof, Evidence, Learner, Member, Verified,
};
use std::sync::Arc;

impl Replica {
    /// The epoch of this replica. Its messages must be verified for this epoch.
    pub fn epoch(&self) -> &Arc<ActiveEpoch> {
        &self.core.epoch
    }

    pub fn id(&self) -> ReplicaId {
        self.core.id
    }

    /// The current view, or the one that this replica has asked for.
    pub fn view(&self) -> View {
        self.core.agreement.views().current()
    }

    /// Whether this replica has entered its view.
    pub fn is_active(&self) -> bool {
        self.core.agreement.views().is_active()
    }

    /// Whether this replica may vote, and if not, why not.
    pub fn participation(&self) -> &Participation {
        &self.core.participation
    }

    /// Returns a signer that bypasses the checks against conflicting votes, so that a host can make
    /// this replica Byzantine in a test. A lint forbids the protocol's crates to call this.
    pub fn vote_signer(&self) -> Option<Arc<dyn Signer>> {
        self.epochs.keys().signer()
    }

    /// The sequence number of the stable checkpoint.
    pub fn stable(&self) -> Seq {
        self.core.agreement.stable()
    }

    /// This replica's state at one of its recent checkpoints.
    pub fn checkpoint_state(&self, seq: Seq) -> Option<&quorate_state::Tree> {
        self.core.states.state(seq)
    }

    /// The sequence number of the last executed batch.
    pub fn executed(&self) -> Seq {
        self.core.executor.executed()
    }

    /// The replicated state after the last executed batch.
    pub fn state(&self) -> &quorate_state::State {
        self.core.executor.state()
    }

    /// The part of the replicated state that belongs to the protocol.
    pub fn agreed(&self) -> &Agreed {
        self.core.executor.agreed()
    }

    /// The evidence against faulty replicas.
    pub fn evidence(&self) -> &[Verified<Evidence>] {
        self.watchdog.accusations().all()
    }

    /// The certificate of the stable checkpoint; none for the genesis.
    pub fn stable_certificate(&self) -> Option<&Verified<CheckpointCertificate>> {
        self.core.agreement.stable_certificate()
    }

    /// The current view-change timeout (VC-8).
    pub fn view_change_timeout(&self) -> Span {
        self.watchdog.timeouts().view_change()
    }

    /// Whether the view-change timeout has grown above its configured initial value.
    pub fn has_timeout_grown(&self) -> bool {
        self.view_change_timeout() > self.core.settings.view_change_timeout
    }

    /// Whether views have lately failed although the view-change timeout was at its ceiling.
    pub fn is_timeout_capped(&self) -> bool {
        self.watchdog.timeouts().is_capped()
    }

    /// The longest that hostile parties can make a write wait, if all replicas have our settings.
    pub fn worst_case_wait(&self) -> Span {
        self.core.settings.worst_case_wait(&self.core.epoch)
    }

    /// The time after which the current primary is routinely replaced (its term), and how much of
    /// that time it has used (VC-20).
    pub fn term(&self) -> (Span, Span) {
        (self.watchdog.term(), self.watchdog.term_used())
    }

    /// How long a request or proposal may wait for the primary before this replica complains
    /// (VC-2).
    pub fn deadline(&self) -> Span {
        self.watchdog.timeouts().deadline()
    }

    /// How long the oldest request in each client's queue has waited. Yields nothing while this
    /// replica may not vote or is behind, because it does not blame the primary for waits then.
    pub fn waits(&self) -> impl Iterator<Item = ClientWait> {
        let is_timed = self.core.may_vote() && !is_behind(&self.surroundings(), &self.core);

        // Time spent on executing an earlier primary's batches does not count. Otherwise a faulty
        // primary could leave expensive batches behind, and have its successor blamed.
        let from = self.watchdog.timed_from().max(self.core.proposals.inherited_at);
        self.mempool.pool().waiting_clients().filter(move |_| is_timed).map(
            move |(client, since)| ClientWait {
                client,
                in_total: self.core.now.since(since),
                in_this_view: self.core.now.since(since.max(from)).min(self.deadline()),
            },
        )
    }

    /// Whether this replica is fetching a state.
    pub fn is_in_transfer(&self) -> bool {
        self.sync.is_in_transfer()
    }

    /// Whether this replica has found its own state to be wrong, and has not replaced it yet
    /// (CP-5).
    pub fn is_diverged(&self) -> bool {
        self.core.states.is_diverged()
    }

    /// Counts the items that this replica holds in memory.
    pub fn memory_usage(&self) -> MemoryUsage {
        MemoryUsage {
            slots: self.core.agreement.views().slots(Seq::GENESIS).count(),
            prepared: self.core.agreement.certificates().all_prepared().len(),
            decided: self.core.agreement.certificates().count_decided(),
            batches: self.core.batches.len(),
            signed_votes: self.core.agreement.count_signed_votes(),
            view_changes: self.core.agreement.views().view_changes().len(),
            waiting: self.mempool.pool().held(),
            wanted: self.sync.fetches().len(),
            checkpoints: self.core.states.held()
                + self.core.agreement.count_checkpoint_votes()
                + self.sync.count_lent_states(),
            unsaved_states: self.core.states.undurable().count(),
            evidence: self.evidence().len(),
            queries: self.reads.held(),
        }
    }

    /// Returns the number of queries that wait for a change of the data.
    pub fn waiting_queries(&self) -> usize {
        self.reads.count_parked()
    }

    /// Returns the number of watches for which this replica has a stream.
    pub fn streams(&self) -> usize {
        self.reads.count_streams()
    }

    /// Returns the sequence number that this replica must have executed before it answers a read,
    /// or `None` if it refuses reads.
    pub fn read_barrier(&self) -> Option<Seq> {
        self.may_answer_reads().then(|| self.reads.barrier())
    }

    /// The replicas that have been removed from the cluster. We still send them epoch proofs and
    /// checkpoint certificates, but no batches or states.
    pub fn departed(&self) -> impl Iterator<Item = ReplicaId> {
        self.core
            .epoch
            .former_members()
            .iter()
            .map(|member| member.id)
            .filter(|replica| !self.core.may_have_data(*replica))
    }

    /// The replicas that are allowed to connect to this one: the members, the replicas that have
    /// just left the cluster, and the replicas that are preparing to join it.
    pub fn contacts(&self) -> impl Iterator<Item = Contact<'_>> {
        let former = self.core.epoch.former_members();
        let members = &*self.core.epoch.members;
        let next_epoch = self.core.executor.present_plan(self.core.epoch.number());
        let joining = next_epoch.into_iter().flat_map(|next_epoch| {
            let learners = next_epoch.learners().iter().map(Learner::contact);
            next_epoch.joined().map(Member::contact).chain(learners)
        });
        former.iter().chain(members).map(Member::contact).chain(joining)
    }

    /// The highest sequence number for which this replica knows a checkpoint certificate.
    pub fn highest_certified(&self) -> Seq {
        self.core.states.highest_certified()
    }

    /// Returns the epoch proofs from epoch 0 to the current one.
    pub fn epoch_proofs(&self) -> &[Arc<EpochProof>] {
        self.epochs.proofs()
    }

    /// Whether this replica has been removed from the cluster, and may shut down (EP-13).
    pub fn is_removed(&self) -> bool {
        self.epochs.is_removed(&self.core)
    }

    /// A voting key that was announced under this replica's identity key, but not by this replica.
    /// Such a key shows that the identity key was stolen.
    pub fn foreign_key(&self) -> Option<PublicKey> {
        self.epochs.foreign_key(&self.core)
    }
}

/// How long a client's oldest request has waited.
pub struct ClientWait {
    /// The client that has sent the request.
    pub client: ClientId,
    /// The time since the request arrived, across all views.
    pub in_total: Span,
    /// The part of that time which counts against the current primary, up to the deadline.
    pub in_this_view: Span,
}

/// The number of items that a replica holds in memory, for metrics and tests.
///
/// Each count has a limit that follows from the parameters in the genesis (LI-1). The replica's
/// other collections have limits, too, which `check_invariants` states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryUsage {
    /// Slots of the current view; at most the window.
    pub slots: usize,
    /// Prepared certificates; at most the window.
    pub prepared: usize,
    /// Commit certificates; at most the window.
    pub decided: usize,
    /// Batches; at most three for each sequence number of the window.
    pub batches: usize,
    /// Signed votes that the double-sign protection remembers.
    pub signed_votes: usize,
    /// View-changes; at most one for each replica.
    pub view_changes: usize,
    /// Waiting requests; each client has a control queue and a data queue, and each queue admits at
    /// most four times the parameter `client_window`.
    pub waiting: usize,
    /// Fetches in progress. For each sequence number of the window, at most two batches and one
    /// proposal are being fetched.
    pub wanted: usize,
    /// States at checkpoints, checkpoint certificates, and votes on checkpoints.
    pub checkpoints: usize,
    /// States that would not survive a crash yet. There is at most one for each checkpoint in the
    /// window, plus one from a state transfer.
    pub unsaved_states: usize,
    /// Evidence against faulty replicas.
    pub evidence: usize,
    /// Waiting reads; limited for each client and in total.
    pub queries: usize,
}
