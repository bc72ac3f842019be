//! Passes waiting events to the replica, and carries out their effects as one [`Step`].
//!
//! So one sync serves all events that arrived during the previous one. The event loop makes no
//! decision of the protocol, and never waits: [`EventLoop::advance`] tells its caller what to wait
//! for.

use crate::budget::cost_of_bytes;
use crate::event::Event;
use crate::{Disk, MessageSource, Outlet, Server, Stage, Step};
use quorate_core::types::{Epoch, Instant, Span};
use quorate_message::{ActiveEpoch, ToClient};
use quorate_replica::{
    DeferredAnswer, Effects, Input, Notice, Now, Outgoing, Participation, Record, Replica,
};
use quorate_storage::StorageError;
use std::collections::VecDeque;
use std::sync::Arc;

/// Time between two attempts to write to a full disk.
const DISK_FULL_RETRY: Span = Span::seconds(1);

/// Provides the disk, and observes the event loop: for operators, or for the checks of the
/// simulator.
pub trait Host {
    fn disk(&mut self) -> &mut dyn Disk;

    /// This many events were taken from the inbox.
    fn on_events(&mut self, _count: usize) {}

    fn on_input(&mut self, _replica: &Replica, _now: Now, _input: &mut Input) {}

    /// Sees the effects of each input, before they are merged.
    fn on_effects(&mut self, _replica: &Replica, _now: Now, _effects: &mut Effects) {}

    /// The replica has begun an epoch. Nothing of it is on disk yet.
    fn on_epoch(&mut self, _replica: &Replica) {}

    /// The members may have changed, and the change is on disk.
    fn on_members(&mut self, _replica: &Replica) {}

    /// The outputs of a step are about to leave.
    fn on_release(&mut self, _replica: &Replica, _records: &[Record], _notices: &[Notice]) {}

    /// Passes a message on to `send`, or others in its place.
    fn on_send(&mut self, outgoing: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        send(outgoing);
    }

    /// The disk is too full for a state. The storage keeps it, and writes it when there is room.
    fn on_state_delayed(&mut self, _error: &StorageError) {}
}

/// The result of [`EventLoop::advance`].
#[derive(Debug)]
pub enum LoopProgress {
    /// There is nothing to do until this deadline, or until [`Server::wait_for_events`] returns.
    Idle(Instant),
    /// A step has reached this stage.
    Reached(Stage),
    /// Try again after this pause. Meanwhile the replica handles nothing: to its peers it is down.
    DiskFull(StorageError, Span),
    /// The server was closed, all events are handled, and the log is synced.
    Stopped,
}

/// Why a replica must stop.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the disk has lost data (ST-5)")]
    RolledBack,
    #[error("epoch {0} has begun without this replica")]
    Removed(Epoch),
    #[error("protocol version {0} is not supported")]
    Version(u16),
}

/// Checks that this binary supports the protocol version of an epoch.
pub fn require_version(epoch: &ActiveEpoch) -> Result<(), StopError> {
    let parameters = &epoch.parameters;
    if !parameters.are_supported() {
        return Err(StopError::Version(parameters.protocol_version));
    }
    Ok(())
}

pub struct EventLoop {
    server: Arc<Server>,
    state: State,
    /// Verified inputs that the replica has not handled yet.
    inputs: VecDeque<Input>,
    /// Whether the replica has got its last input.
    has_stopped: bool,
    /// The epoch and the last change whose members the outboxes follow.
    followed: Option<(Epoch, u64)>,
}

enum State {
    Starting(Effects),
    InStep(Step),
    AfterStep,
    Waiting,
}

impl EventLoop {
    /// `first` are the effects of the replica's start.
    pub fn new(server: Arc<Server>, first: Effects) -> EventLoop {
        let state = State::Starting(first);
        let inputs = VecDeque::new();
        EventLoop { server, state, inputs, has_stopped: false, followed: None }
    }

    /// Begins a step, or brings it to its next stage.
    pub fn advance(
        &mut self,
        replica: &mut Replica,
        host: &mut dyn Host,
    ) -> Result<LoopProgress, StopError> {
        match &mut self.state {
            State::Starting(first) => {
                let first = std::mem::take(first);
                self.begin_step(first, replica, host)
            }
            State::InStep(step) => {
                let server = &*self.server;
                let followed = &mut self.followed;
                match step.advance(&mut ServerOutlet { server, followed, replica, host }) {
                    Ok(Stage::Released) => {
                        self.state = State::AfterStep;
                        Ok(LoopProgress::Reached(Stage::Released))
                    }
                    Ok(stage) => Ok(LoopProgress::Reached(stage)),
                    Err(error) if error.is_full() => {
                        Ok(LoopProgress::DiskFull(error, DISK_FULL_RETRY))
                    }
                    Err(error) => Err(error.into()),
                }
            }
            State::AfterStep => {
                self.state = State::Waiting;
                require_running(replica, host.disk())?;
                if self.inputs.is_empty() {
                    self.server.grant_time_if_idle();
                }
                self.handle_events(replica, host)
            }
            State::Waiting => self.handle_events(replica, host),
        }
    }

    /// Passes waiting inputs to the replica, and then a tick if one of its timers has expired.
    fn handle_events(
        &mut self,
        replica: &mut Replica,
        host: &mut dyn Host,
    ) -> Result<LoopProgress, StopError> {
        if self.has_stopped {
            return Ok(LoopProgress::Stopped);
        }

        // Even an idle replica comes here whenever it sends its status, so the thread that finds
        // damage need not wake the event loop.
        if let Some(seq) = host.disk().poll_repair()? {
            self.inputs.push_front(Input::LogDamaged(seq));
        }
        if self.inputs.is_empty() {
            self.server.run_small_job();
            match self.server.inbox.take(self.server.limits.step_events) {
                Some(events) if events.is_empty() => {
                    let deadline = replica.next_deadline();
                    if deadline > self.server.platform.now().instant {
                        return Ok(LoopProgress::Idle(deadline));
                    }
                }
                Some(events) => self.queue_inputs(events, host)?,
                None => {
                    self.has_stopped = true;
                    let effects = self.handle(Input::Shutdown, replica, host);
                    return self.begin_step(effects, replica, host);
                }
            }

            // Timers come last, so that a timeout does not expire while its answer waits in the
            // inbox.
            self.inputs.push_back(Input::Tick);
        }

        // Results wait in memory until the step is released, so a step ends early if they are
        // large.
        let mut effects = Effects::default();
        while effects.answer_bytes() <= self.server.limits.step_result_bytes
            && let Some(input) = self.inputs.pop_front()
        {
            let is_early = matches!(input, Input::Tick)
                && replica.next_deadline() > self.server.platform.now().instant;
            if !is_early {
                effects.merge(self.handle(input, replica, host));
            }
        }
        self.begin_step(effects, replica, host)
    }

    fn handle(&self, mut input: Input, replica: &mut Replica, host: &mut dyn Host) -> Effects {
        let now = self.server.platform.now();
        host.on_input(replica, now, &mut input);
        let mut effects = replica.handle(now, input);
        host.on_effects(replica, now, &mut effects);
        effects
    }

    fn begin_step(
        &mut self,
        mut effects: Effects,
        replica: &mut Replica,
        host: &mut dyn Host,
    ) -> Result<LoopProgress, StopError> {
        self.server.drop_outdated_batches(replica);

        // Small batches are checked right here, so that their votes leave with this step.
        while let checked = self.server.submit_batches(effects.take_checks())
            && !checked.is_empty()
        {
            for verdict in checked {
                effects.merge(self.handle(Input::BatchChecked(verdict), replica, host));
            }
        }

        for chore in effects.take_chores() {
            self.server.spawn_chore(chore);
        }

        // If a new epoch needs a newer binary, we stop before we write anything about it. That
        // binary then starts from the previous epoch.
        require_version(replica.epoch())?;
        if self.server.follow_epoch(replica.epoch()) {
            host.on_epoch(replica);
        }

        // The last step always syncs. It releases the vote reservation, which is only safe if all
        // votes under it are on disk.
        let step = if self.has_stopped { Step::with_sync(effects) } else { Step::new(effects) };
        assert!(
            !matches!(self.state, State::InStep(_)),
            "a step's outputs may rest on earlier records"
        );
        self.state = State::InStep(step);
        Ok(LoopProgress::Reached(Stage::Handled))
    }

    fn queue_inputs(&mut self, events: Vec<Event>, host: &mut dyn Host) -> Result<(), StopError> {
        host.on_events(events.len());

        // With few cores, the signatures of peers are still unchecked: a few for each batch.
        for event in self.server.verify(events).into_iter().flatten() {
            match event {
                Event::Unverified(..) => unreachable!("it has just been verified"),
                Event::Input(input) => self.inputs.push_back(input),
                Event::SaveFailed(error) if error.is_full() => {
                    host.on_state_delayed(&error);
                    self.inputs.push_back(Input::NoRoom);
                }
                Event::SaveFailed(StorageError::WrongValue) => {
                    self.inputs.push_back(Input::WrongValue)
                }
                Event::SaveFailed(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

fn require_running(replica: &Replica, disk: &mut dyn Disk) -> Result<(), StopError> {
    if replica.is_removed() {
        return Err(StopError::Removed(replica.epoch().number()));
    }
    if *replica.participation() == Participation::Halted {
        // At the next start, the peers may have forgotten the signatures that prove the loss.
        if let Err(error) = disk.mark_rolled_back() {
            tracing::error!(%error, "cannot mark the data directory: do not use it again");
        }
        return Err(StopError::RolledBack);
    }
    Ok(())
}

/// Passes the outputs of a step to the outboxes and workers, and charges clients for them.
struct ServerOutlet<'a> {
    server: &'a Server,
    followed: &'a mut Option<(Epoch, u64)>,
    replica: &'a Replica,
    host: &'a mut dyn Host,
}

impl Outlet for ServerOutlet<'_> {
    fn disk(&mut self) -> &mut dyn Disk {
        self.host.disk()
    }

    fn send(&mut self, outgoing: Outgoing) {
        let Server { budgets, inbox, outboxes, .. } = self.server;
        match &outgoing {
            Outgoing::Peer(..) => {}
            Outgoing::Client(to, _) if !outboxes.is_connected(*to) => return,
            Outgoing::Client(to, message) => {
                let cost = cost_of_bytes(message.result_bytes());
                if cost > Span::ZERO {
                    let is_page = matches!(message, ToClient::Page(_));
                    budgets.charge(MessageSource::paying_for(to.client, is_page), cost);
                }
            }
            Outgoing::Reserved(view, up_to) => {
                return inbox.put_urgent(Event::Input(Input::Reserved(*view, *up_to)));
            }
        }
        self.host.on_send(outgoing, &mut |message| _ = outboxes.send(message));
    }

    fn answer(&mut self, answer: DeferredAnswer) {
        self.server.submit_answer(answer);
    }

    fn report(&mut self, records: &[Record], notices: &[Notice]) {
        let latest = (self.replica.epoch().number(), self.replica.agreed().changes);
        if self.followed.replace(latest) != Some(latest) {
            self.server.outboxes.exclude(self.replica.departed());
            self.host.on_members(self.replica);
        }
        for notice in notices {
            if let Notice::Worked(client, time) = notice {
                self.server.budgets.charge(MessageSource::Client(*client), *time);
            }
        }
        self.host.on_release(self.replica, records, notices);
    }
}
