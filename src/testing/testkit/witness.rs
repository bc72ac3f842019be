//! Keeps the recent states of a replica, so that a verdict can compare them with those of others,
//! and passes a test's orders on to that replica.
//!
//! The protocol itself compares states only at checkpoints, which a short test never reaches.
//! Copies of a state share their memory, and nothing is hashed before a verdict asks for it.

use crate::admin;
use crate::attack::{Attack, Faults};
use crate::byzantine::ByzantineInterceptor;
use quorate_byzantine::find_behaviour;
use quorate_config::ConfigError;
use quorate_core::hex::{hex, unhex};
use quorate_core::sync::Mutex;
use quorate_core::types::{Digest, Epoch, View};
use quorate_node::internal::{Inspector, ReplicaConfig};
use quorate_node::{NodeBuilder, NodeStatus};
use quorate_replica::Replica;
use quorate_state::{Fingerprint, State};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// How many recent states are kept. This covers the default interval between two checkpoints, at
/// which the protocol compares states itself.
const KEPT_STATES: usize = 128;

/// How long to wait for an answer from a `Witness` (the recorder of a replica's recent states) that
/// runs in another process. The timeout is generous, because the witness might have to hash large
/// states on a busy machine.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

const PROGRESS: &str = "/witness/progress";
const DIGESTS: &str = "/witness/digests";
const FINGERPRINT: &str = "/witness/fingerprint/";
const ORDER: &str = "/witness/order/";

/// The recent states of one replica, and its faults.
#[derive(Default)]
pub struct Witness {
    seen: Mutex<Seen>,
    pub(crate) faults: Arc<Faults>,
}

/// What a test can tell a replica, even one in another process.
#[derive(Serialize, Deserialize)]
pub enum Order {
    /// Misbehave in the named way.
    Corrupt(String),
    /// Behave honestly for now.
    Suspend,
    /// End one suspension.
    Attack,
    /// Call for a view, as a replica does that wants another primary.
    Complain {
        /// The epoch of that view.
        epoch: u64,
        /// Its number.
        view: u64,
    },
}

#[derive(Default)]
struct Seen {
    progress: Progress,
    /// The recent states, by sequence number. Some numbers are missing, because one step of the
    /// replica may execute several batches.
    recent: BTreeMap<u64, State>,
    /// The states whose digests we last reported for the check at the end of a test. If replicas
    /// disagree on a digest, that check will ask which keys differ, and by then a busy replica
    /// might have dropped the state from `recent`.
    reported: BTreeMap<u64, State>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) executed: u64,
    /// A client may have seen results up to this sequence number. It can exceed `executed`, because
    /// a replica sends tentative replies before a batch is committed.
    pub(crate) barrier: u64,
    /// The first stable checkpoint that contradicted this replica's state.
    pub(crate) diverged_at: Option<u64>,
    pub(crate) epoch: u64,
    pub(crate) view: u64,
    pub(crate) primary: u16,
    /// Whether it has entered that view, and has a key with which it may vote.
    pub(crate) is_active: bool,
    /// The replicas against which it has evidence from this epoch.
    pub(crate) accused: Vec<u16>,
}

impl Progress {
    /// Orders the views of all epochs.
    pub(crate) fn place(&self) -> (u64, u64) {
        (self.epoch, self.view)
    }
}

impl Inspector for Witness {
    fn on_step(&self, replica: &Replica, status: &NodeStatus) {
        let mut seen = self.seen.lock();
        let executed = replica.executed().0;
        if executed != seen.progress.executed {
            seen.recent.insert(executed, replica.state().clone());
            if seen.recent.len() > KEPT_STATES {
                seen.recent.pop_first();
            }
        }
        seen.progress = Progress {
            executed,
            barrier: replica.read_barrier().unwrap_or_default().0.max(executed),
            diverged_at: seen.progress.diverged_at.or(status.diverged_at),
            epoch: status.epoch,
            view: status.view,
            primary: status.primary,
            is_active: status.active && status.is_voting(),
            accused: replica.evidence().iter().map(|evidence| evidence.accused().0).collect(),
        };
    }

    fn page(&self, path: &str) -> Option<String> {
        let page = match path {
            PROGRESS => serde_json::to_string(&self.seen.lock().progress),
            DIGESTS => serde_json::to_string(&self.report_digests()),
            _ if path.starts_with(ORDER) => {
                self.obey(serde_json::from_slice(&unhex(&path[ORDER.len()..])?).ok()?);
                serde_json::to_string(&())
            }
            _ => {
                let seq = path.strip_prefix(FINGERPRINT)?.parse().ok()?;
                let state = self.seen.lock().reported.get(&seq)?.clone();
                let Fingerprint(entries) = Fingerprint::of(&state);
                let entries = entries.into_iter().map(|(key, digest)| (hex(&key), hex(&digest.0)));
                serde_json::to_string(&Vec::from_iter(entries))
            }
        };
        Some(page.expect("our own types can be encoded"))
    }
}

impl Witness {
    /// Gives a witness to a replica that is a process of its own.
    pub fn attach(
        node: NodeBuilder,
        config: &ReplicaConfig,
        has_lied: bool,
    ) -> Result<NodeBuilder, ConfigError> {
        let faults = Faults::of_process(has_lied);
        let interceptor = ByzantineInterceptor::new(Arc::clone(&faults), config, Arc::default())?;
        let witness = Witness { seen: Mutex::default(), faults };
        Ok(node.interceptor(interceptor).inspector(Arc::new(witness)))
    }

    fn obey(&self, order: Order) {
        let faults = &self.faults;
        match order {
            Order::Corrupt(name) => faults.set_attack(find_behaviour(&name).ok().map(Attack::of)),
            Order::Suspend => faults.change(|faults| faults.suspensions += 1),
            // The process may have been restarted during the suspension.
            Order::Attack => {
                faults.change(|faults| faults.suspensions = faults.suspensions.saturating_sub(1))
            }
            Order::Complain { epoch, view } => {
                faults.change(|faults| faults.complaint = Some((Epoch(epoch), View(view))));
            }
        }
    }

    fn report_digests(&self) -> BTreeMap<u64, String> {
        // We hash a copy without holding the lock, so that the replica is not blocked meanwhile.
        let states = self.seen.lock().recent.clone();
        let digests =
            states.iter().map(|(seq, state)| (*seq, state.digest().to_string())).collect();
        self.seen.lock().reported = states;
        digests
    }
}

/// Where to find a [`Witness`]. Each query blocks, and returns `None` if the witness's process is
/// not running.
#[derive(Clone)]
pub enum WitnessAt {
    /// In this process.
    Here(Arc<Witness>),
    /// Behind the admin address of another process.
    Address(SocketAddr),
}

impl WitnessAt {
    /// Gives the replica an order, which is lost if its process is not running.
    pub fn order(&self, order: &Order) {
        let order = serde_json::to_vec(order).expect("our own types can be encoded");
        self.ask::<()>(&format!("{ORDER}{}", hex(&order)));
    }

    pub(crate) fn progress(&self) -> Option<Progress> {
        self.ask(PROGRESS)
    }

    pub(crate) fn digests(&self) -> Option<BTreeMap<u64, String>> {
        self.ask(DIGESTS)
    }

    pub(crate) fn fingerprint(&self, seq: u64) -> Option<Fingerprint> {
        let entries: Vec<(String, String)> = self.ask(&format!("{FINGERPRINT}{seq}"))?;
        let entries = entries.into_iter().map(|(key, digest)| {
            let digest = Digest(unhex(&digest)?.try_into().ok()?);
            Some((unhex(&key)?, digest))
        });
        entries.collect::<Option<_>>().map(Fingerprint)
    }

    fn ask<T: DeserializeOwned>(&self, path: &str) -> Option<T> {
        let page = match self {
            WitnessAt::Here(witness) => witness.page(path)?,
            WitnessAt::Address(address) => {
                admin::get_within(*address, path, ANSWER_TIMEOUT).ok()?.1
            }
        };
        serde_json::from_str(&page).ok()
    }
}
