//! Keeps the recent states of a replica, so that a verdict can compare them with those of others.
//!
//! The protocol itself compares states only at checkpoints, which a short test never reaches.
//! Copies of a state share their memory, and nothing is hashed before a verdict asks for it.

use crate::admin;
use quorate_core::hex::{hex, unhex};
use quorate_core::sync::Mutex;
use quorate_core::types::Digest;
use quorate_node::NodeStatus;
use quorate_node::internal::Inspector;
use quorate_replica::Replica;
use quorate_state::{Fingerprint, State};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Covers the default interval between two checkpoints.
const KEPT_STATES: usize = 128;

/// A witness may have to hash large states, on a busy machine.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

const PROGRESS: &str = "/witness/progress";
const DIGESTS: &str = "/witness/digests";
const FINGERPRINT: &str = "/witness/fingerprint/";

/// The recent states of one replica.
#[derive(Default)]
pub struct Witness(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    progress: Progress,
    /// By sequence number. A step may execute several batches, so there are gaps.
    recent: BTreeMap<u64, State>,
    /// The states whose digests were reported last. A busy replica would otherwise have forgotten
    /// them when it is asked where they differ.
    reported: BTreeMap<u64, State>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) executed: u64,
    /// A client may have seen results up to this number: tentative replies precede the execution.
    pub(crate) barrier: u64,
    /// The first stable checkpoint that contradicted this replica's state.
    pub(crate) diverged_at: Option<u64>,
}

impl Inspector for Witness {
    fn on_step(&self, replica: &Replica, status: &NodeStatus) {
        let mut seen = self.0.lock();
        let executed = replica.executed().0;
        if executed != seen.progress.executed {
            seen.recent.insert(executed, replica.state().clone());
            if seen.recent.len() > KEPT_STATES {
                seen.recent.pop_first();
            }
        }
        seen.progress.executed = executed;
        seen.progress.barrier = replica.read_barrier().unwrap_or_default().0.max(executed);
        seen.progress.diverged_at = seen.progress.diverged_at.or(status.diverged_at);
    }

    fn page(&self, path: &str) -> Option<String> {
        let page = match path {
            PROGRESS => serde_json::to_string(&self.0.lock().progress),
            DIGESTS => serde_json::to_string(&self.report_digests()),
            _ => {
                let seq = path.strip_prefix(FINGERPRINT)?.parse().ok()?;
                let state = self.0.lock().reported.get(&seq)?.clone();
                let Fingerprint(entries) = Fingerprint::of(&state);
                let entries = entries.into_iter().map(|(key, digest)| (hex(&key), hex(&digest.0)));
                serde_json::to_string(&Vec::from_iter(entries))
            }
        };
        Some(page.expect("our own types can be encoded"))
    }
}

impl Witness {
    fn report_digests(&self) -> BTreeMap<u64, String> {
        // The replica does not wait for the hashing.
        let states = self.0.lock().recent.clone();
        let digests =
            states.iter().map(|(seq, state)| (*seq, state.digest().to_string())).collect();
        self.0.lock().reported = states;
        digests
    }
}

/// Where a [`Witness`] is. Each question blocks, and has no answer if its process does not run.
#[derive(Clone)]
pub enum WitnessAt {
    /// In this process.
    Here(Arc<Witness>),
    /// Behind the admin address of another process.
    Address(SocketAddr),
}

impl WitnessAt {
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
