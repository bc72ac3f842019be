//! A hostile party cannot make a correct new primary stall, and so double the timeout (VC-8).
//!
//! The timeout doubles once two primaries have each gone `2T` without executing a batch. The hostile
//! replica 0 is the first of them. In each round, it tries to make replica 2 the second:
//!
//! 1. In the views of replicas 3 and 1, it makes one backup vote again on the batches since the last
//!    checkpoint (VC-12), and completes only that backup's certificates. The correct replicas then
//!    have certificates of different views, so that any new-view from theirs alone is large (TR-6).
//! 2. In its own view, it sends its new-view after `2T`. It then has replicas 1 and 3 prepare empty
//!    batches just as they leave the view. Only it gets the certificates, and they delete the batches.
//! 3. It withholds its small view-change from replica 2 for `1.5T`, and then sends one that names such
//!    a batch, which it withholds for another `T / 2` (VC-10).
//!
//! The attack succeeds against a primary that waits for a smaller view-change.

use crate::hostile_scene::{Attack, HOSTILE_CLIENT, LATENCY, Scene};
use quorate_core::types::{Instant, ReplicaId, Seq, Span, Timestamp, View};
use quorate_message::{Batch, NewView, Parameters, PeerMessage, Signed, StatusMessage};
use quorate_replica::{Input, ReplicaSettings};
use std::collections::BTreeMap;
use std::ops::Range;
use world::{Flight, R0, R1, R2, R3, World};

/// With so many batches after a checkpoint, certificates that only one replica has are large.
const BATCHES_AFTER_CHECKPOINT: Range<u64> = 88..118;

/// The party acts this long before each of the new primary's waits would end.
const MARGIN: Span = Span::milliseconds(60);

const SIGN_OF_LIFE_INTERVAL: Span = Span::milliseconds(200);

/// How far the attack has come in the current view.
#[derive(Clone, Copy, PartialEq, Default)]
enum Step {
    #[default]
    Began,
    SentNewView,
    Resigned,
    SentViewChange,
    Done,
}

#[derive(Default)]
struct Growth {
    view: View,
    step: Step,
    stepped_at: Instant,
    /// What the hostile replica's ordinary code last wanted to send.
    own_status: StatusMessage,
    own_new_view: Option<Signed<NewView>>,
    /// The latest new-view of a correct primary.
    new_view: Option<NewView>,
    /// The batches of step 2, and the view in which they were proposed.
    hidden: BTreeMap<Seq, (View, Batch)>,
}

impl Growth {
    /// Step 1
    fn complete_certificates_of(&self, backup: ReplicaId, world: &mut World) {
        let proposals = self.new_view.iter().flat_map(|new_view| &new_view.pre_prepares);
        for proposal in proposals.map(|signed| signed.body) {
            let prepare = world.prepare(R0, self.view.0, proposal.seq.0, proposal.digest);
            world.inject(R0, backup, PeerMessage::Prepare(prepare));
        }
        let lagging = StatusMessage {
            view: self.view,
            active: true,
            executed: self.own_status.stable,
            slots: Default::default(),
            ..self.own_status.clone()
        };
        world.inject(R0, backup, PeerMessage::Status(lagging));
    }

    /// Step 2: replica 2 has complained already, so our resignation makes the other two leave at once.
    fn hide_batches(&mut self, world: &mut World) {
        self.hidden.clear();
        for ahead in 1..=8 {
            let batch = Batch::new(Timestamp(world.now_at(R0).wall.0 + ahead), Vec::new());
            let seq = world.replica(1).executed().plus(ahead);
            let proposal = world.pre_prepare(self.view.0, seq.0, batch.digest());
            world.inject_each(R0, &[R1, R3], &PeerMessage::Propose(proposal, Some(batch.clone())));
            self.hidden.insert(seq, (self.view, batch));
        }
        world.inject_each(R0, &[R1, R3], &PeerMessage::Complaint(self.view.next()));
    }

    /// Step 3
    fn show_hidden_certificate(&mut self, world: &mut World) {
        let seq = world.replica(2).executed().next();
        self.hidden.retain(|hidden, _| *hidden == seq);
        let Some((view, batch)) = self.hidden.get(&seq) else { return };
        let prepared = vec![world.prepared(view.0, seq.0, batch.digest(), &[R1, R3])];
        let stable =
            world.replica(0).stable_certificate().map(|stable| stable.clone().into_inner());
        let view_change = world.view_change_with(R0, self.view.0, stable, prepared);
        world.inject(R0, R2, PeerMessage::ViewChange(view_change));
    }

    /// Takes the next step if it is due, and returns it.
    fn take_step(&mut self, world: &mut World) -> Option<Step> {
        let waited = world.now.since(self.stepped_at);
        let timeout = world.replica(2).view_change_timeout();
        let pause = Span::milliseconds(300);
        let has_begun = waited > pause && world.running().all(|replica| replica.is_active());
        match (ReplicaId(world.primary(self.view.0)), self.step) {
            (R0, Step::Began) if waited > timeout.times(2).plus(pause) => {
                for to in [R1, R2, R3] {
                    world.inject(R0, to, PeerMessage::NewView(self.own_new_view.clone()?));
                }
                return Some(Step::SentNewView);
            }
            (R0, Step::SentNewView) if waited > pause => {
                world.inject(R0, R2, PeerMessage::Complaint(self.view.next()));
                return Some(Step::Resigned);
            }
            (R0, Step::Resigned) if waited > pause => self.hide_batches(world),
            (R1, Step::Began) if has_begun => self.complete_certificates_of(R3, world),
            (R3, Step::Began) if has_begun => self.complete_certificates_of(R1, world),
            (R2, Step::Began) if waited.plus(MARGIN) >= timeout.plus(timeout.halved()) => {
                self.show_hidden_certificate(world);
                return Some(Step::SentViewChange);
            }
            (R2, Step::SentViewChange) if waited.plus(MARGIN) >= timeout.halved() => {
                let (_, (_, batch)) = self.hidden.pop_first()?;
                world.inject(R0, R2, PeerMessage::Batch(batch));
            }
            _ => return None,
        }
        Some(Step::Done)
    }
}

impl Attack for Growth {
    fn lets_pass(&mut self, flight: &mut Flight, _: &mut World, _: &[ReplicaId]) -> bool {
        match (flight.from, &flight.message) {
            (R0, PeerMessage::Status(status)) => self.own_status = status.clone(),
            (R0, PeerMessage::NewView(signed)) => self.own_new_view = Some(signed.clone()),
            (_, PeerMessage::NewView(signed)) => self.new_view = Some(signed.body.clone()),
            _ => {}
        }
        use PeerMessage::{Checkpoint, Fetch, Status};
        flight.from != R0
            || flight.crafted
            || matches!(flight.message, Status(_) | Checkpoint(_) | Fetch(_))
    }

    fn act(&mut self, world: &mut World, _: &[ReplicaId]) {
        // Silence would end the hostile view too early.
        if world.now.0 % SIGN_OF_LIFE_INTERVAL.0 < LATENCY.0 {
            [R1, R2, R3].into_iter().for_each(|to| world.input(to, Input::Sending(R0)));
        }

        let view = world.replica(2).view();
        let step = if view == self.view { self.take_step(world) } else { Some(Step::Began) };
        if let Some(step) = step {
            (self.view, self.step, self.stepped_at) = (view, step, world.now);
        }
    }
}

impl Scene<Growth> {
    /// The hostile client writes only as often as the terms need, so that the checkpoint stays.
    fn await_turn_of(&mut self, primary: ReplicaId) {
        loop {
            let view = self.world.replica(2).view();
            if self.world.primary(view.0) == primary.0 {
                return;
            }
            if self.world.primary(view.0) != 0 {
                self.put(HOSTILE_CLIENT);
            }
            let pause_ends =
                self.world.now.plus(self.world.replica(2).view_change_timeout().times(3));
            while self.world.replica(2).view() == view && self.world.now < pause_ends {
                self.pass(Span::milliseconds(10));
            }
        }
    }
}

#[test]
#[ignore = "slow without optimization"]
fn hostile_party_cannot_add_up_the_waits_of_a_new_primary_to_a_stall() {
    let settings = ReplicaSettings { term: Span::seconds(4), ..ReplicaSettings::default() };
    let mut scene = Scene::<Growth>::new(4, Parameters::default(), settings);
    scene.order_up_to(Seq(BATCHES_AFTER_CHECKPOINT.start), Span::milliseconds(10));
    scene.await_turn_of(R2);
    scene.attack = Some(Growth::default());

    while BATCHES_AFTER_CHECKPOINT.contains(&scene.world.replica(2).executed().0) {
        for primary in [R3, R0, R1, R2] {
            scene.await_turn_of(primary);
            assert!(scene.world.running().skip(1).all(|replica| !replica.has_timeout_grown()));
        }
    }
    assert!(scene.world.replica(2).view() > View(10), "the attack has had too few rounds");
}
