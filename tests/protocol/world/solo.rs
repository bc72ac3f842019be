//! One real replica. The test plays all the others, and signs with their keys.

use crate::{Cluster, Member, Node, parameters};
pub use crate::{Out, SESSION, get, put};
use quorate_core::types::{
    ClientId, Digest, Instant, Nonce, ReplicaId, Seq, Span, Timestamp, View,
};
use quorate_core::wire::{self, List};
use quorate_message::{
    Batch, BatchItem, Checkpoint, CheckpointCertificate, ClientMessage, Commit, DropReason,
    Evidence, Fetch, NewView, NextKey, Parameters, PeerMessage, Prepare, PreparedCertificate,
    Proposed, Reply, Request, Signed, SignedVote, SlotStatus, StartAnswer, StatusMessage, ToClient,
    Verified, VerifiedClientMessage, ViewChange,
};
use quorate_replica::{
    Input, Notice, Outgoing, Participation, ReplicaSettings, To, ViewChangeReason,
};
use quorate_state::Tree;
use quorate_state::tree::Path;

/// The replica under test.
pub type Solo = Node;

impl Solo {
    /// A replica of four, which has started with an empty disk and votes.
    pub fn new(id: u16) -> Solo {
        Solo::of(4, id)
    }

    pub fn of(replicas: u16, id: u16) -> Solo {
        // All replicas reply, and each vote needs a sync.
        let settings = ReplicaSettings { vote_reservation: 0, ..ReplicaSettings::default() };
        Solo::with(replicas, id, parameters(), settings)
    }

    pub fn with(replicas: u16, id: u16, parameters: Parameters, settings: ReplicaSettings) -> Solo {
        let mut solo = Solo::before_start(replicas, id, parameters, settings);
        solo.restart();
        if let Ok(situation) = std::env::var("QUORATE_SITUATION") {
            solo.enter_situation(&situation);
        }
        assert_eq!(*solo.participation(), Participation::Voting);
        solo
    }

    /// Gives a new replica a past that must make no difference: see `rules/situations.rs`.
    fn enter_situation(&mut self, situation: &str) {
        match situation {
            "restarted" => _ = self.restart(),
            "lone-view-change" => {
                let faulty = *self.others().last().expect("there are others");
                self.view_change_from(faulty, 1);
            }
            _ => panic!("unknown situation {situation}"),
        }
    }

    pub fn before_start(
        replicas: u16,
        id: u16,
        parameters: Parameters,
        settings: ReplicaSettings,
    ) -> Solo {
        // Small batches are proposed at once, unless the test changes these settings.
        let usual = ReplicaSettings::default();
        let eager_batches = if settings.eager_batches == usual.eager_batches {
            u64::MAX
        } else {
            settings.eager_batches
        };
        let waits = settings.batching_delay != usual.batching_delay;
        let batching_delay = if waits { settings.batching_delay } else { Span(0) };
        let settings = ReplicaSettings { eager_batches, batching_delay, ..settings };
        Solo::stopped(id, Cluster::new(replicas, 4, parameters), settings)
    }

    /// A replica in an epoch that ends at 40, because replica 3 lost its disk.
    pub fn before_end_of_epoch(id: u16) -> Solo {
        let mut solo = Solo::new(id);
        solo.order_lost_disk(1);
        solo
    }

    /// A replica that has executed 40, which is the last number of its epoch.
    pub fn before_last_checkpoint(id: u16) -> Solo {
        let mut solo = Solo::before_end_of_epoch(id);
        solo.advance_to(32);
        solo.decide_up_to(40);
        solo
    }

    pub fn participation(&self) -> &Participation {
        self.replica().participation()
    }

    pub fn executed(&self) -> u64 {
        self.replica().executed().0
    }

    pub fn stable(&self) -> u64 {
        self.replica().stable().0
    }

    pub fn view(&self) -> u64 {
        self.replica().view().0
    }

    pub fn others(&self) -> Vec<u16> {
        self.committee
            .replicas()
            .map(|replica| replica.0)
            .filter(|replica| *replica != self.id.0)
            .collect()
    }

    /// The other replicas except the primary of this view.
    pub fn backups(&self, view: u64) -> Vec<u16> {
        self.others().into_iter().filter(|replica| *replica != self.primary(view)).collect()
    }

    pub fn wall(&self) -> Timestamp {
        self.clock_at(self.now).wall
    }

    /// Restarts the replica. The others answer that they have none of its messages.
    pub fn restart(&mut self) -> Out {
        let mut out = self.start();
        out.extend(self.answer_start());
        out
    }

    /// Whether the batch is within the limits and all its requests have valid signatures.
    pub fn is_genuine(&self, batch: &Batch) -> bool {
        match self.verifier.proposed(batch.clone()) {
            Proposed::Unverified(batch) => self.verifier.check(batch).verdict.is_ok(),
            Proposed::Null | Proposed::Invalid(..) => false,
        }
    }

    pub fn tick(&mut self) -> Out {
        self.input(Input::Tick)
    }

    /// Lets time pass, and wakes the replica at each deadline.
    pub fn pass(&mut self, span: Span) -> Out {
        let end = self.now.plus(span);
        let mut out = Out::default();
        let mut steps = 0;
        while self.replica().next_deadline() <= end {
            steps += 1;
            assert!(steps < 5_000, "a deadline is due and stays due");
            self.now = Instant(self.replica().next_deadline().0.max(self.now.0 + 1));
            out.extend(self.tick());
        }
        self.now = end.max(self.now);
        out
    }

    // Messages of others.

    /// Delivers a replica's message, which is encoded, decoded and verified on the way.
    pub fn peer(&mut self, from: u16, message: PeerMessage) -> Out {
        let (epoch, message) = self
            .verifier
            .peer_frame(&message.to_packed_frame(&self.epoch))
            .expect("a valid message");
        self.input(Input::Peer { from: ReplicaId(from), epoch, message: Box::new(message) })
    }

    /// Why the verifier rejects a message, if it does.
    pub fn verify(&self, message: PeerMessage) -> Option<DropReason> {
        self.verifier.peer_frame(&message.to_frame(self.epoch.number())).err()
    }

    /// The others answer the start query, and have none of this replica's messages.
    pub fn answer_start(&mut self) -> Out {
        let mut out = Out::default();
        for from in self.others().into_iter().take(self.committee.quorum() - 1) {
            out.extend(self.answer_start_from(from, Vec::new()));
        }
        out
    }

    pub fn answer_start_from(&mut self, from: u16, held: Vec<SignedVote>) -> Out {
        let answer = StartAnswer { held: List(held), ..empty_start_answer(self.nonce()) };
        self.peer(from, PeerMessage::StartAnswer(Box::new(answer)))
    }

    pub fn client(&mut self, from: u32, message: ClientMessage) -> Out {
        let checked = self.verifier.client_bytes(&wire::encode(&message));
        self.checked_client(from, checked.expect("a valid message"))
    }

    pub fn checked_client(&mut self, from: u32, message: VerifiedClientMessage) -> Out {
        self.input(Input::Client { from: crate::process_of(ClientId(from)), message })
    }

    pub fn submit(&mut self, request: &Signed<Request>) -> Out {
        self.client(request.body.client.0, ClientMessage::Request(request.clone()))
    }

    pub fn submit_write(&mut self, client: u32, number: u64) -> Out {
        self.submit(&self.write(client, number))
    }

    pub fn batch_of(&self, requests: &[&Signed<Request>]) -> Batch {
        let items = requests.iter().map(|request| BatchItem::Request((*request).clone())).collect();
        Batch::new(self.wall(), items)
    }

    /// A batch with one write of client 0.
    pub fn batch(&self, number: u64) -> Batch {
        self.batch_of(&[&self.write(0, number)])
    }

    /// A batch with one large write of client 0. Each number has its own key.
    pub fn large_batch(&self, number: u64) -> Batch {
        let operation = put(&format!("large {number}"), &"x".repeat(40_000));
        self.batch_of(&[&self.request(0, number, number - 1, &[&operation])])
    }

    /// A batch that is too large to be sent twice without need.
    pub fn huge_batch(&self, number: u64) -> Batch {
        let operation = put(&format!("huge {number}"), &"x".repeat(100_000));
        self.batch_of(&[&self.request(0, number, number - 1, &[&operation])])
    }

    /// The primary's pre-prepare, with its batch.
    pub fn proposal(&self, view: u64, seq: u64, batch: &Batch) -> PeerMessage {
        PeerMessage::Propose(self.pre_prepare(view, seq, batch.digest()), Some(batch.clone()))
    }

    pub fn propose(&mut self, view: u64, seq: u64, batch: &Batch) -> Out {
        let message = self.proposal(view, seq, batch);
        self.peer(self.primary(view), message)
    }

    pub fn prepare_from(&mut self, by: impl Member, view: u64, seq: u64, digest: Digest) -> Out {
        let vote = self.prepare(by, view, seq, digest);
        self.peer(by.id().0, PeerMessage::Prepare(vote))
    }

    /// The other backups prepare this batch, up to this replica's commit.
    pub fn prepare_batch(&mut self, view: u64, seq: u64, batch: &Batch) -> Out {
        let mut out = self.propose(view, seq, batch);
        for by in self.backups(view) {
            out.extend(self.prepare_from(by, view, seq, batch.digest()));
        }
        assert_eq!(out.commits().len(), 1);
        out
    }

    pub fn commit_from(&mut self, by: impl Member, view: u64, seq: u64, digest: Digest) -> Out {
        let vote = self.commit(by, view, seq, digest);
        self.peer(by.id().0, PeerMessage::Commit(vote))
    }

    pub fn commits_from(&mut self, voters: &[u16], view: u64, seq: u64, digest: Digest) -> Out {
        let mut out = Out::default();
        for by in voters {
            out.extend(self.commit_from(*by, view, seq, digest));
        }
        out
    }

    pub fn checkpoint_from(&mut self, by: impl Member, seq: u64, digest: Digest) -> Out {
        let vote = self.checkpoint(by, seq, digest);
        self.peer(by.id().0, PeerMessage::Checkpoint(vote))
    }

    /// A decided batch, with the commits of `Q` other replicas.
    pub fn decided(&self, view: u64, seq: u64, batch: &Batch) -> PeerMessage {
        let voters: Vec<ReplicaId> =
            self.others().into_iter().take(self.committee.quorum()).map(ReplicaId).collect();
        let certificate = self.committed(view, seq, batch.digest(), &voters);
        PeerMessage::Decided(certificate, Some(batch.clone()))
    }

    pub fn decide(&mut self, view: u64, seq: u64, batch: &Batch) -> Out {
        let message = self.decided(view, seq, batch);
        self.peer(self.others()[0], message)
    }

    /// Decides a batch with these requests, in view 0.
    pub fn decide_requests(&mut self, seq: u64, requests: &[&Signed<Request>]) -> Out {
        self.decide(0, seq, &self.batch_of(requests))
    }

    /// Decides a batch with the write of client 0 that has this number, in view 0.
    pub fn decide_write(&mut self, seq: u64) -> Out {
        self.decide(0, seq, &self.batch(seq))
    }

    /// Decides a batch with one write of client 0 for each number up to `last`.
    pub fn decide_up_to(&mut self, last: u64) -> Out {
        let mut out = Out::default();
        for seq in self.executed() + 1..=last {
            out.extend(self.decide_write(seq));
        }
        out
    }

    /// A checkpoint certificate of all other replicas.
    pub fn certified(&self, seq: u64, digest: Digest) -> CheckpointCertificate {
        self.cluster.stable(seq, digest, &self.others())
    }

    /// The other replicas sign the same state as this replica, so its checkpoint becomes stable.
    pub fn stabilise(&mut self, seq: u64) -> Out {
        self.stable_from(self.others()[0], seq, self.state_at(seq).digest())
    }

    /// A peer shows the certificate of a state with this digest.
    pub fn stable_from(&mut self, by: u16, seq: u64, digest: Digest) -> Out {
        self.peer(by, PeerMessage::Stable(self.certified(seq, digest)))
    }

    /// Answers the fetches in `asking`, and all that follow, from a state.
    pub fn serve_state(&mut self, seq: u64, tree: &Tree, asking: &Out) -> Out {
        let mut asked = parts_asked(asking);
        assert!(!asked.is_empty(), "the replica fetches a state");
        let mut out = Out::default();
        while let Some((from, path)) = asked.pop() {
            let part = tree.part(&path, 256 << 10).expect("the state has it");
            let step = self.peer(from, PeerMessage::Part(Seq(seq), path, part));
            asked.extend(parts_asked(&step));
            out.extend(step);
        }
        out
    }

    /// Executes all numbers up to this checkpoint, and makes it stable.
    pub fn advance_to(&mut self, seq: u64) -> Out {
        let mut out = Out::default();
        let interval = self.genesis.parameters.checkpoint_interval;
        while self.executed() < seq {
            let next = (self.executed() / interval + 1) * interval;
            out.extend(self.decide_up_to(next));
            out.extend(self.stabilise(next));
        }
        assert_eq!(self.stable(), seq);
        out
    }

    /// Enough other replicas complain that this one leaves for a view.
    pub fn others_complain(&mut self, view: u64) -> Out {
        let mut out = Out::default();
        for by in self.others().into_iter().take(self.committee.quorum() - 1) {
            out.extend(self.peer(by, PeerMessage::Complaint(View(view))));
        }
        out
    }

    pub fn view_change_from(&mut self, by: u16, view: u64) -> Out {
        let view_change = self.view_change(by, view);
        self.peer(by, PeerMessage::ViewChange(view_change))
    }

    /// The replica receives a new-view that rests on these prepared certificates.
    pub fn enter(&mut self, view: u64, prepared: Vec<PreparedCertificate>) -> Out {
        let stable = self.replica().stable_certificate().cloned().map(Verified::into_inner);
        let mut view_changes: Vec<_> = self
            .others()
            .into_iter()
            .take(self.committee.quorum())
            .map(|by| self.view_change_with(ReplicaId(by), view, stable.clone(), Vec::new()))
            .collect();
        let by = view_changes[0].body.by;
        view_changes[0] = self.view_change_with(by, view, stable, prepared);
        let new_view = self.new_view(view, view_changes);
        self.peer(self.primary(view), PeerMessage::NewView(new_view))
    }

    /// Decides the announcement of a voting key at this number. After a lost disk, the batch also
    /// has the keys of the others, so that the epoch does not wait for them.
    pub fn order_next_key(&mut self, seq: u64, next: &Signed<NextKey>) -> Out {
        let mut all = vec![next.clone()];
        if next.body.disk_was_lost {
            let next_epoch = self.replica().agreed().next_epoch.clone();
            let is_missing =
                |id: &ReplicaId| *id != next.body.replica && !next_epoch.has_announced(*id);
            let missing = self.committee.replicas().filter(is_missing);
            all.extend(missing.map(|id| self.next_key(id.0, 0)));
        }
        self.order_next_keys(seq, all)
    }

    /// Decides at this number that replica 3 has lost its disk, so that the epoch must end.
    pub fn order_lost_disk(&mut self, seq: u64) -> Out {
        self.order_next_key(seq, &self.next_key(3, 1))
    }

    /// Decides a batch with these announcements.
    pub fn order_next_keys(&mut self, seq: u64, all: Vec<Signed<NextKey>>) -> Out {
        let batch = Batch::new(self.wall(), all.into_iter().map(BatchItem::NextKey).collect());
        let out = self.decide(0, seq, &batch);
        assert_eq!(self.executed(), seq, "{:?}", out.rejects());
        out
    }

    /// The replica repeats its votes to replica 2, which has none.
    pub fn repeat_votes(&mut self, view: u64) -> Out {
        self.now = self.now.plus(self.settings.status_interval);
        let mut status = self.status(view, 0, 0);
        status.slots = List(vec![SlotStatus::Empty; 8]);
        self.hear_status(2, status)
    }

    pub fn status(&self, view: u64, stable: u64, executed: u64) -> StatusMessage {
        StatusMessage {
            view: View(view),
            active: true,
            votes: true,
            stable: Seq(stable),
            executed: Seq(executed),
            ..StatusMessage::default()
        }
    }

    /// All peers report their view and their last executed number. No time passes.
    pub fn others_send_status(&mut self, view: u64, executed: u64) {
        for by in self.others() {
            self.peer(by, PeerMessage::Status(self.status(view, 0, executed)));
        }
    }

    /// A status of a replica that has done nothing yet.
    pub fn status_message(&self) -> PeerMessage {
        PeerMessage::Status(self.status(0, 0, 0))
    }

    /// The replica receives a status, after a pause long enough that it answers again.
    ///
    /// Unless the status names markers, the replica first sends its next one, and the sender has
    /// taken it (TR-2).
    pub fn hear_status(&mut self, by: u16, mut status: StatusMessage) -> Out {
        if status.markers.is_empty() {
            status.markers = List(vec![(self.id, self.next_marker())]);
        } else {
            self.now = self.now.plus(self.settings.status_interval.halved());
        }
        self.peer(by, PeerMessage::Status(status))
    }

    /// Lets time pass until the replica sends a marker, and returns its time.
    pub fn next_marker(&mut self) -> Instant {
        loop {
            let markers =
                self.pass(self.settings.status_interval.halved()).pick(|message| match message {
                    PeerMessage::Marker(marker) => Some(marker.sent),
                    _ => None,
                });
            if let Some(sent) = markers.last() {
                return *sent;
            }
        }
    }

    /// The recipients of these offers fetch all their items (NC-2).
    pub fn fetch_offers(&mut self, mut out: Out) -> Out {
        let offers = out.peers().into_iter().filter_map(|sent| match sent {
            (To::Peer(to), PeerMessage::Offer(offer)) => Some((to, offer.clone())),
            _ => None,
        });
        for (to, offer) in offers.collect::<Vec<_>>() {
            let keys = offer.items.iter().map(|(key, _)| *key).collect();
            out.extend(self.peer(to.0, PeerMessage::Fetch(Fetch::Offered(offer.sent, keys))));
        }
        out
    }

    pub fn pass_and_fetch_offers(&mut self, span: Span) -> Out {
        let out = self.pass(span);
        self.fetch_offers(out)
    }

    /// The status of a peer that is in this view and has nothing undecided.
    pub fn status_from(&mut self, by: u16, view: u64, stable: u64, executed: u64) -> Out {
        let status = self.status(view, stable, executed);
        self.hear_status(by, status)
    }
}

impl Out {
    /// Why the message was rejected, if it was.
    pub fn reject(&self) -> Option<DropReason> {
        self.rejects().first().copied()
    }

    pub fn rejects(&self) -> Vec<DropReason> {
        self.events(|notice| match notice {
            Notice::Rejected(_, reject) => Some(*reject),
            _ => None,
        })
    }

    pub fn events<T>(&self, which: impl Fn(&Notice) -> Option<T>) -> Vec<T> {
        self.notices.iter().filter_map(which).collect()
    }

    /// Number of messages that promise something, and so need a sync.
    pub fn votes(&self) -> usize {
        self.prepares().len()
            + self.commits().len()
            + self.checkpoints().len()
            + self.proposals().len()
            + self.view_changes().len()
            + self.new_views().len()
    }

    fn all(&self) -> impl Iterator<Item = &Outgoing> {
        self.immediate.iter().chain(&self.after_sync)
    }

    /// All messages to replicas.
    pub fn peers(&self) -> Vec<(To, &PeerMessage)> {
        self.all()
            .filter_map(|outgoing| match outgoing {
                Outgoing::Peer(to, _, message) => Some((*to, &**message)),
                Outgoing::Client(..) | Outgoing::Reserved(..) => None,
            })
            .collect()
    }

    pub fn prepares(&self) -> Vec<Prepare> {
        self.pick(|message| match message {
            PeerMessage::Prepare(vote) => Some(vote.body),
            _ => None,
        })
    }

    pub fn commits(&self) -> Vec<Commit> {
        self.pick(|message| match message {
            PeerMessage::Commit(vote) => Some(vote.body),
            _ => None,
        })
    }

    pub fn checkpoints(&self) -> Vec<Checkpoint> {
        self.pick(|message| match message {
            PeerMessage::Checkpoint(vote) => Some(vote.body),
            _ => None,
        })
    }

    pub fn proposals(&self) -> Vec<(Seq, Batch)> {
        self.pick(|message| match message {
            PeerMessage::Propose(proposal, Some(batch)) => Some((proposal.body.seq, batch.clone())),
            _ => None,
        })
    }

    pub fn view_changes(&self) -> Vec<Signed<ViewChange>> {
        self.pick(|message| match message {
            PeerMessage::ViewChange(view_change) => Some(view_change.clone()),
            _ => None,
        })
    }

    pub fn new_views(&self) -> Vec<Signed<NewView>> {
        self.pick(|message| match message {
            PeerMessage::NewView(new_view) => Some(new_view.clone()),
            _ => None,
        })
    }

    pub fn evidence(&self) -> Vec<Evidence> {
        self.pick(|message| match message {
            PeerMessage::Evidence(evidence) => Some(evidence.clone()),
            _ => None,
        })
    }

    pub fn relays(&self) -> Vec<(To, Signed<Request>)> {
        self.peers()
            .into_iter()
            .filter_map(|(to, message)| match message {
                PeerMessage::Relay(request) => Some((to, request.clone())),
                _ => None,
            })
            .collect()
    }

    pub fn fetches(&self) -> Vec<(To, Fetch)> {
        self.peers()
            .into_iter()
            .filter_map(|(to, message)| match message {
                PeerMessage::Fetch(fetch) => Some((to, fetch.clone())),
                _ => None,
            })
            .collect()
    }

    pub fn pick<T>(&self, which: impl Fn(&PeerMessage) -> Option<T>) -> Vec<T> {
        self.peers().into_iter().filter_map(|(_, message)| which(message)).collect()
    }

    /// The number of such messages to replicas.
    pub fn count(&self, which: impl Fn(&PeerMessage) -> bool) -> usize {
        self.peers().into_iter().filter(|(_, message)| which(message)).count()
    }

    pub fn to_clients(&self) -> Vec<(ClientId, ToClient)> {
        self.all()
            .filter_map(|outgoing| match outgoing {
                Outgoing::Client(to, message) => Some((to.client, message.clone())),
                Outgoing::Peer(..) | Outgoing::Reserved(..) => None,
            })
            .collect()
    }

    pub fn replies(&self) -> Vec<Reply> {
        self.to_clients()
            .into_iter()
            .filter_map(|(_, message)| match message {
                ToClient::Reply(reply) => Some(reply),
                _ => None,
            })
            .collect()
    }

    /// The views that the replica asked for, with the reasons.
    pub fn complaints(&self) -> Vec<(u64, ViewChangeReason)> {
        self.events(|notice| match notice {
            Notice::Complains { wanted: view, why, .. } => Some((view.0, *why)),
            _ => None,
        })
    }

    pub fn executed(&self) -> Vec<u64> {
        self.events(|notice| match notice {
            Notice::Executed(seq, _) => Some(seq.0),
            _ => None,
        })
    }

    pub fn decided(&self) -> Vec<u64> {
        self.events(|notice| match notice {
            Notice::Decided(seq, ..) => Some(seq.0),
            _ => None,
        })
    }

    /// Whether a vote or a reply leaves before the sync.
    pub fn sends_votes_before_sync(&self) -> bool {
        self.immediate.iter().any(|outgoing| match outgoing {
            Outgoing::Peer(_, _, message) => matches!(
                **message,
                PeerMessage::Propose(..)
                    | PeerMessage::Prepare(_)
                    | PeerMessage::Commit(_)
                    | PeerMessage::Checkpoint(_)
                    | PeerMessage::ViewChange(_)
                    | PeerMessage::NewView(_)
            ),
            Outgoing::Client(..) | Outgoing::Reserved(..) => true,
        })
    }
}

/// A replica that has fallen behind, and fetches the state of a checkpoint.
pub struct Behind {
    pub solo: Solo,
    /// A replica that has that state.
    pub donor: Solo,
    pub target: u64,
    /// The parts that it has asked for, and of which replica.
    pub asked: Vec<(u16, Path)>,
}

impl Behind {
    pub fn new(id: u16) -> Behind {
        Behind::with_executed(id, 0)
    }

    /// Like [`Behind::new`], but the replica has executed all batches up to `up_to`.
    pub fn with_executed(id: u16, up_to: u64) -> Behind {
        let mut solo = Solo::new(id);
        let mut donor = Solo::new((id + 1) % 4);
        for seq in 1..=40 {
            let batch = donor.large_batch(seq);
            donor.decide(0, seq, &batch);
            if seq <= up_to {
                solo.decide(0, seq, &batch);
            }
            if seq.is_multiple_of(8) {
                donor.stabilise(seq);
            }
        }
        let target = 40;
        let digest = donor.state_at(target).digest();
        let from = solo.others()[0];
        solo.status_from(from, 0, target, target);
        solo.pass(Span::seconds(2));
        let out = solo.stable_from(from, target, digest);
        assert!(solo.replica().is_in_transfer(), "{:?}", out.notices);
        let asked = parts_asked(&out);
        Behind { solo, donor, target, asked }
    }

    /// The correct part.
    pub fn part(&self, path: &Path) -> PeerMessage {
        let tree = self.donor.state_at(self.target);
        let part = tree.part(path, 256 << 10).expect("the donor has it");
        PeerMessage::Part(Seq(self.target), path.clone(), part)
    }

    /// Delivers correct parts until the state is complete.
    pub fn finish(&mut self) -> Out {
        let mut out = Out::default();
        while let Some((from, path)) = self.asked.pop() {
            let part = self.part(&path);
            let step = self.solo.peer(from, part);
            self.asked.extend(parts_asked(&step));
            out.extend(step);
        }
        assert!(!self.solo.replica().is_in_transfer());
        out
    }
}

/// The parts of a state that the replica asks for, and of which replica.
pub fn parts_asked(out: &Out) -> Vec<(u16, Path)> {
    out.fetches()
        .into_iter()
        .filter_map(|(to, fetch)| match (to, fetch) {
            (To::Peer(peer), Fetch::Part(_, path, ..)) => Some((peer.0, path)),
            _ => None,
        })
        .collect()
}

/// The start answer of a peer that is in view 0 and holds nothing.
pub fn empty_start_answer(nonce: Nonce) -> StartAnswer {
    StartAnswer { nonce, view: View(0), highest: None, stable: None, held: List::default() }
}
