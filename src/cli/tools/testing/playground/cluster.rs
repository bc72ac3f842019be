//! The replicas of a demo, each with at most one fault.

mod verdict;

use super::directory::{DemoDirectory, remove_directory};
use super::guarantees::Guarantees;
use super::{DemoError, Purpose};
use super::{POLL_INTERVAL, TIMEOUT, wait_until};
use quorate_byzantine::find_behaviour;
use quorate_config::Layout;
use quorate_core::types::{Committee, ReplicaId};
use quorate_net::node_status::NodeStatus;
use quorate_node::internal::{Dismissal, ReplicaConfig, dismiss};
use quorate_testkit::Network;
use quorate_testkit::internal::{Order, Processes, Stage, WitnessAt, admin};
use serde::Serialize;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::block_in_place;
use verdict::Incidents;

/// Replaces the current fault of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Kill,
    Pause,
    CutOff,
    /// Restarts the replica with an empty disk.
    Wipe,
    /// Gives the replica this byzantine behaviour.
    Corrupt(&'static str),
    Heal,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Fault {
    Killed,
    Paused,
    CutOff,
    Wiped,
    Byzantine,
}

#[derive(Serialize)]
pub(super) struct ReplicaReport {
    pub(super) id: u16,
    name: String,
    pub(super) fault: Option<Fault>,
    pub(super) behaviour: Option<&'static str>,
    pid: Option<u32>,
    deviations: usize,
    is_busy: bool,
    note: Option<&'static str>,
}

pub(super) struct Cluster {
    pub(super) committee: Committee,
    pub(super) members: Vec<Member>,
    /// The names of all clients, by their numbers.
    pub(super) clients: Vec<String>,
    pub(super) network: Arc<Network>,
    layout: Layout,
    purpose: Purpose,
    /// Lets one action finish before the next one begins.
    turn: Mutex<()>,
    state: Mutex<State>,
}

/// Where to find a replica.
#[derive(Serialize)]
pub struct Member {
    name: String,
    admin: SocketAddr,
    data: PathBuf,
    log: PathBuf,
}

struct State {
    processes: Processes,
    replicas: Vec<Replica>,
    /// The number of actions so far. What was observed before the latest one is out of date.
    actions: u64,
    incidents: Incidents,
    /// No client has had the chance to send a request yet.
    is_new: bool,
    was_unsafe: bool,
    is_stopped: bool,
}

#[derive(Clone, Copy)]
struct Replica {
    latest: Action,
    /// Its process has not answered yet.
    is_starting: bool,
    /// It was wiped, and has not voted since.
    has_lost_disk: bool,
    has_ended_by_itself: bool,
    was_byzantine: bool,
}

impl Replica {
    const STOPPED: Replica = Replica {
        latest: Action::Kill,
        is_starting: false,
        has_lost_disk: false,
        has_ended_by_itself: false,
        was_byzantine: false,
    };

    fn fault(&self) -> Option<Fault> {
        match self.latest {
            Action::Kill => Some(Fault::Killed),
            Action::Pause => Some(Fault::Paused),
            Action::CutOff => Some(Fault::CutOff),
            Action::Corrupt(_) => Some(Fault::Byzantine),
            Action::Wipe | Action::Heal => self.has_lost_disk.then_some(Fault::Wiped),
        }
    }

    fn behaviour(&self) -> Option<&'static str> {
        if let Action::Corrupt(name) = self.latest { Some(name) } else { None }
    }

    fn note(&self) -> Option<&'static str> {
        match self.fault() {
            Some(Fault::Killed) if self.has_ended_by_itself => {
                Some("Its process ended outside the console. Heal restarts it.")
            }
            Some(Fault::CutOff) => Some("It runs and clients reach it, but other replicas do not."),
            Some(Fault::Wiped) => Some(
                "It fetches the state, and votes with a new key in the next epoch. That takes \
                 seconds, or over two minutes while another replica is down.",
            ),
            Some(Fault::Byzantine) if self.behaviour().is_some_and(needs_proposals) => {
                Some("It misbehaves only as primary, so the demo has given it one turn.")
            }
            None if self.was_byzantine => {
                Some("It is honest again. Signed evidence counts until Wipe gives it a new key.")
            }
            _ => None,
        }
    }
}

impl Cluster {
    /// Starts no replica yet.
    pub(super) fn prepare(
        binary: &Path,
        directory: &DemoDirectory,
    ) -> Result<Arc<Cluster>, DemoError> {
        let layout = &directory.layout;
        let processes = Processes::new(binary.to_path_buf(), layout.clone())?;
        let mut members = Vec::new();
        for ((id, entry), config) in (0..).zip(&directory.file.replicas).zip(&layout.replicas) {
            let ReplicaConfig { admin, data, .. } = ReplicaConfig::load(config)?;
            members.push(Member {
                name: entry.name.to_string(),
                admin,
                data,
                log: processes.log(id),
            });
        }
        let stems = layout.clients.iter().filter_map(|config| config.file_stem());
        let clients = stems.map(|stem| stem.display().to_string()).collect();
        let committee = u16::try_from(members.len())
            .ok()
            .and_then(Committee::new)
            .ok_or(DemoError::TooFewReplicas)?;
        let state = Mutex::new(State {
            processes,
            replicas: vec![Replica::STOPPED; members.len()],
            actions: 0,
            incidents: Incidents::default(),
            is_new: true,
            was_unsafe: false,
            is_stopped: false,
        });
        let network = Arc::clone(&directory.network);
        let cluster = Arc::new(Cluster {
            committee,
            members,
            clients,
            network,
            layout: layout.clone(),
            purpose: directory.purpose,
            turn: Mutex::new(()),
            state,
        });
        for id in cluster.ids() {
            tokio::spawn(Arc::clone(&cluster).follow_start(id));
        }
        Ok(cluster)
    }

    pub(super) fn ids(&self) -> std::ops::Range<u16> {
        0..u16::try_from(self.members.len()).unwrap_or(u16::MAX)
    }

    pub(super) fn name(&self, id: u16) -> &str {
        self.members.get(usize::from(id)).map_or("an unknown replica", |member| &member.name)
    }

    /// Applies an action, with the preparations that the testkit makes for it.
    ///
    /// A test is told if its action cannot work now. The demo goes ahead, because its user may want
    /// to see what happens, and it shows the recovery from a wipe instead of waiting for it.
    pub(super) async fn apply(&self, id: u16, action: Action) -> Result<(), DemoError> {
        let _turn = self.turn.lock().await;
        let is_test = self.purpose != Purpose::Demo;
        if is_test && !self.state.lock().await.is_new {
            self.await_attacks().await;
        }
        match action {
            Action::Wipe if is_test => {
                let recovery = self.stage().await.begin_recovery(id)?;
                self.replace_fault(id, action).await?;
                self.await_starts().await?;
                self.stage().await.finish_recovery(recovery).await?;
                self.state.lock().await.replicas[usize::from(id)].has_lost_disk = false;
                Ok(())
            }
            Action::Corrupt(name) => {
                let is_new = self.state.lock().await.is_new;
                self.replace_fault(id, Action::Heal).await?;
                self.await_starts().await?;
                let kind = find_behaviour(name).ok();
                let prepared = self.stage().await.prepare_attack(id, kind, is_new).await;
                if is_test {
                    prepared?;
                }
                self.replace_fault(id, action).await
            }
            _ => self.replace_fault(id, action).await,
        }
    }

    /// Notes that the cluster may get requests from now on.
    pub(super) async fn open(&self) {
        self.state.lock().await.is_new = false;
    }

    async fn stage(&self) -> Stage<'_> {
        let state = self.state.lock().await;
        let latest = |id: &u16| state.replicas[usize::from(*id)].latest;
        let running = self.ids().filter(|id| !matches!(latest(id), Action::Kill | Action::Pause));
        let running = Vec::from_iter(running);
        let witness = |id: &u16| (*id, WitnessAt::Address(state.processes.admin(*id)));
        let witnesses = running.iter().map(witness).collect();
        Stage { layout: &self.layout, network: Some(&self.network), witnesses, running }
    }

    /// Does not wait until the replica has started.
    async fn replace_fault(&self, id: u16, action: Action) -> Result<(), DemoError> {
        let member = &self.members[usize::from(id)];
        let mut state = self.state.lock().await;
        if state.is_stopped {
            return Err(DemoError::Stopped);
        }
        state.actions += 1;
        for (peer, replica) in self.ids().zip(&state.replicas).filter(|(peer, _)| *peer != id) {
            let is_cut = action == Action::CutOff || replica.latest == Action::CutOff;
            self.network.between([id], [peer]).change(|link| link.is_disconnected = is_cut);
        }
        block_in_place(|| state.apply(id, action, &member.data))?;
        state.was_unsafe |= !state.guarantees(self).has_safety;
        Ok(())
    }

    pub(super) async fn report(&self) -> (Vec<ReplicaReport>, Guarantees) {
        let mut state = self.state.lock().await;
        for id in self.ids() {
            // The report shows a process that has ended.
            let _ = state.require_alive(id);
        }
        let report = |(id, replica): (u16, &Replica)| ReplicaReport {
            id,
            name: self.name(id).to_owned(),
            fault: replica.fault(),
            behaviour: replica.behaviour(),
            pid: state.processes.process(id),
            deviations: if replica.was_byzantine { state.processes.deviations(id) } else { 0 },
            is_busy: replica.is_starting,
            note: replica.note(),
        };
        ((0..).zip(&state.replicas).map(report).collect(), state.guarantees(self))
    }

    /// Waits until each replica that was started answers.
    pub(super) async fn await_starts(&self) -> Result<(), DemoError> {
        let starts = async {
            while self.state.lock().await.is_starting()? {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let late = DemoError::Timeout("a replica did not start");
        tokio::time::timeout(TIMEOUT, starts).await.unwrap_or(Err(late))
    }

    /// Waits until all replicas work together, and returns the status of one.
    pub(super) async fn settle(&self) -> Result<NodeStatus, DemoError> {
        let mut status = None;
        wait_until("the replicas did not become healthy", async || {
            status = self.settled_status().await?;
            Ok(status.is_some())
        })
        .await?;
        Ok(status.expect("the wait ends with a status"))
    }

    /// The status of a replica, if it answers.
    pub(super) async fn status(&self, id: u16) -> Option<NodeStatus> {
        let address = self.members.get(usize::from(id))?.admin;
        tokio::task::spawn_blocking(move || admin::status(address).ok()).await.ok()?
    }

    /// The status of a replica, if all vote in the same view and are connected to each other.
    async fn settled_status(&self) -> Result<Option<NodeStatus>, DemoError> {
        let mut agreed: Option<NodeStatus> = None;
        for id in self.ids() {
            self.state.lock().await.require_alive(id)?;
            let Some(status) = self.status(id).await else { return Ok(None) };
            let is_connected = status.peers.iter().all(|peer| peer.connected);
            let is_in_view = agreed.is_none_or(|agreed| agreed.view == status.view);
            if !(status.is_voting() && status.active && is_connected && is_in_view) {
                return Ok(None);
            }
            agreed = Some(status);
        }
        Ok(agreed)
    }

    /// Forgets which replicas were byzantine, because later clients have not seen their lies.
    pub(super) async fn forget_past_faults(&self) {
        let mut state = self.state.lock().await;
        for replica in &mut state.replicas {
            replica.was_byzantine = false;
        }
    }

    /// Kills all replicas for good, also paused ones.
    pub(super) async fn stop(&self) {
        let mut state = self.state.lock().await;
        state.is_stopped = true;
        state.actions += 1;
        for id in self.ids() {
            state.processes.kill(id);
        }
    }

    /// Notices when a replica has started, and when it has recovered from a wipe.
    async fn follow_start(self: Arc<Self>, id: u16) {
        let index = usize::from(id);
        loop {
            tokio::time::sleep(2 * POLL_INTERVAL).await;
            let (actions, replica) = {
                let state = self.state.lock().await;
                (state.actions, state.replicas[index])
            };
            if replica.latest == Action::Wipe {
                // The demo is the operator of all replicas, so it dismisses their evidence. A
                // dismissal is refused until the epoch of the evidence has ended.
                for member in &self.members {
                    let _ = dismiss(&member.data, Dismissal::Evidence(ReplicaId(id)));
                }
            }
            let can_answer = !matches!(replica.latest, Action::Kill | Action::Pause);
            if can_answer
                && (replica.is_starting || replica.has_lost_disk)
                && let Some(status) = self.status(id).await
            {
                let mut state = self.state.lock().await;
                if state.actions == actions {
                    state.replicas[index].is_starting = false;
                    state.replicas[index].has_lost_disk &= !status.is_voting();
                }
            }
        }
    }
}

impl State {
    fn apply(&mut self, id: u16, action: Action, data: &Path) -> Result<(), DemoError> {
        // An action also restarts a process that has ended.
        let _ = self.require_alive(id);
        let replica = &mut self.replicas[usize::from(id)];
        let must_stop = matches!(action, Action::Kill | Action::Wipe);
        if must_stop || replica.behaviour().is_some() {
            self.processes.kill(id);
            replica.latest = Action::Kill;
            replica.is_starting = false;
        }
        match action {
            Action::Wipe => {
                replica.has_lost_disk = true;
                remove_directory(data)
                    .map_err(|error| DemoError::Delete(data.to_owned(), error))?;
            }
            Action::Corrupt(behaviour) => {
                replica.was_byzantine = true;
                self.incidents.begin_attack(id, behaviour, &self.processes);
                let witness = WitnessAt::Address(self.processes.admin(id));
                witness.order(&Order::Corrupt(behaviour.to_owned()));
            }
            Action::Kill | Action::Pause | Action::CutOff | Action::Heal => {}
        }
        if action != Action::Kill {
            self.start(id)?;
        }
        let replica = &mut self.replicas[usize::from(id)];
        if action == Action::Pause {
            self.processes.pause(id);
            replica.is_starting = false;
        } else {
            self.processes.resume(id);
            // The replica may have been paused before it had finished starting.
            replica.is_starting |= replica.latest == Action::Pause && action != Action::Kill;
        }
        replica.latest = action;
        replica.has_ended_by_itself = false;
        Ok(())
    }

    /// Starts a replica, unless it runs.
    fn start(&mut self, id: u16) -> Result<(), DemoError> {
        let replica = &mut self.replicas[usize::from(id)];
        if self.processes.process(id).is_none() {
            let mut arguments = vec!["--witness"];
            arguments.extend(replica.has_lost_disk.then_some("--recover"));
            arguments.extend(self.incidents.has_attacked(id).then_some("--has-lied"));
            self.processes.start_with(id, &arguments)?;
            replica.is_starting = true;
        }
        Ok(())
    }

    /// Whether a replica has not answered yet. Fails if one has ended instead.
    fn is_starting(&mut self) -> Result<bool, DemoError> {
        let starting: Vec<u16> = (0..)
            .zip(&self.replicas)
            .filter(|(_, replica)| replica.is_starting)
            .map(|(id, _)| id)
            .collect();
        starting.iter().try_for_each(|id| self.require_alive(*id))?;
        Ok(!starting.is_empty())
    }

    /// Fails once for a process that has ended by itself. From then on it counts as killed.
    fn require_alive(&mut self, id: u16) -> Result<(), DemoError> {
        self.processes.require_alive(id).map_err(|error| {
            let replica = &mut self.replicas[usize::from(id)];
            // A byzantine replica may halt: its peers may show it a vote that it has not logged.
            if replica.behaviour().is_none() {
                self.incidents.add_crash(id, &error);
            }
            replica.latest = Action::Kill;
            replica.is_starting = false;
            replica.has_ended_by_itself = true;
            error.into()
        })
    }

    fn guarantees(&self, cluster: &Cluster) -> Guarantees {
        let committee = cluster.committee;
        let count = |has: fn(&&Replica) -> bool| self.replicas.iter().filter(has).count();
        let faulty = count(|replica| replica.fault().is_some());
        let untrusted = count(|replica| replica.has_lost_disk || replica.behaviour().is_some());
        let wiped = count(|replica| replica.has_lost_disk);
        let healthy = cluster.ids().filter(|id| self.replicas[usize::from(*id)].fault().is_none());
        let connected = cluster.network.in_quorum(healthy.collect(), committee.quorum());
        Guarantees::of(committee, faulty, untrusted)
            .with_partition(connected.is_empty())
            .with_damage(wiped, self.was_unsafe)
    }
}

fn needs_proposals(behaviour: &str) -> bool {
    find_behaviour(behaviour).is_ok_and(|behaviour| behaviour.trigger.needs_proposals())
}
