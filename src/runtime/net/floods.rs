//! Who has flooded an endpoint below the level of frames, for the log, the metrics and `status`.
//!
//! A member is named only for what its key has authenticated. For all else, we name the address.

use crate::directory::Directory;
use crate::meter::{Account, FloodError, SUSPENSION};
use crate::node_status::{FloodSender, FloodStatus, MAX_REPORTED_FLOODS};
use quorate_core::crypto::PublicKey;
use quorate_core::sync::Mutex;
use quorate_core::types::{Principal, Span};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A flood that goes on is counted and logged once in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// For how long a status shows a flood.
const SHOWN_FOR: Duration = Duration::from_secs(60);

/// The accounts of the members, and the floods so far.
pub struct Floods {
    directory: Arc<Directory>,
    accounts: Mutex<BTreeMap<Payer, Account>>,
    log: Arc<Mutex<FloodLog>>,
}

/// A member, and for a replica its TLS key, because a successor may get the same number. A client
/// has one account for all its keys.
type Payer = (Principal, Option<PublicKey>);

#[derive(Default)]
struct FloodLog {
    /// The number of floods of each member, and under `None` of all addresses.
    totals: BTreeMap<Option<Principal>, u64>,
    members: BTreeMap<Principal, Instant>,
    /// The addresses that have flooded, and when. We keep only the latest ones, because an attacker
    /// may have any number of addresses.
    addresses: VecDeque<(IpAddr, Instant)>,
    /// When a flood of any address was last counted.
    addresses_counted: Option<Instant>,
}

impl FloodLog {
    /// Returns false if this flood is known already.
    fn note_member(&mut self, member: Principal) -> bool {
        if self.members.get(&member).is_some_and(|noted| noted.elapsed() < REPORT_INTERVAL) {
            return false;
        }
        self.members.insert(member, Instant::now());
        *self.totals.entry(Some(member)).or_default() += 1;
        true
    }
}

impl Floods {
    pub(crate) fn new(directory: Arc<Directory>) -> Floods {
        Floods { directory, accounts: Mutex::default(), log: Arc::default() }
    }

    /// The account that all connections to and from a member share.
    pub(crate) fn account(&self, member: Principal, tls_key: PublicKey) -> Account {
        let directory = Arc::clone(&self.directory);
        let log = Arc::clone(&self.log);
        let on_flood = move || {
            if log.lock().note_member(member) {
                tracing::warn!(
                    peer = directory.label(member),
                    "disconnected a peer for {}: {FloodError}, so it is faulty; tell its operator",
                    Span::from(SUSPENSION)
                );
            }
        };
        let payer = (member, matches!(member, Principal::Replica(_)).then_some(tls_key));
        self.accounts.lock().entry(payer).or_insert_with(|| Account::new(on_flood)).clone()
    }

    pub(crate) fn note_member(&self, member: Principal) {
        self.log.lock().note_member(member);
    }

    pub(crate) fn note_address(&self, address: IpAddr) {
        let FloodLog { totals, addresses, addresses_counted, .. } = &mut *self.log.lock();
        addresses.retain(|(known, _)| *known != address);
        addresses.push_front((address, Instant::now()));
        addresses.truncate(MAX_REPORTED_FLOODS);
        if addresses_counted.is_none_or(|counted| counted.elapsed() >= REPORT_INTERVAL) {
            *addresses_counted = Some(Instant::now());
            *totals.entry(None).or_default() += 1;
        }
    }

    /// The number of floods of each member, and under `None` of all addresses.
    pub fn totals(&self) -> BTreeMap<Option<Principal>, u64> {
        self.log.lock().totals.clone()
    }

    /// The floods of the last minute. Replicas come first and addresses last, so that outsiders
    /// cannot push a member off the list.
    pub fn recent(&self) -> Vec<FloodStatus> {
        let FloodLog { members, addresses, .. } = &*self.log.lock();
        let members = members.iter().map(|(member, noted)| (FloodSender::from(*member), noted));
        let addresses = addresses.iter().map(|(from, noted)| (FloodSender::Address(*from), noted));
        members
            .chain(addresses)
            .filter(|(_, noted)| noted.elapsed() < SHOWN_FOR)
            .map(|(from, noted)| FloodStatus { from, ago_ms: noted.elapsed().as_millis() as u64 })
            .take(MAX_REPORTED_FLOODS)
            .collect()
    }
}
