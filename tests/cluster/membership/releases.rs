//! The previous release and the current one in one cluster. See "Two releases" in
//! `docs/contributing/testing.md`.
//!
//! `QUORATE_PREVIOUS` is the binary of the previous release. `QUORATE` replaces the current one.

pub mod binaries;
mod switch;
mod users;

use super::upgrade::SWITCH;
use crate::faults::torture::Load;
use crate::support::{POLL_INTERVAL, ReplicaProcesses, status_at, status_of, until};
use binaries::{Directory, Release};
use quorate_core::random::Random;
use quorate_net::node_status::NodeStatus;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::task::JoinSet;
use users::Users;

const CORRECT: [u16; 3] = [0, 1, 2];
const LIAR: u16 = 3;

/// One for each start of the liar. Only the last one signs false votes, because a replica that has
/// done so cannot return with its log.
const BEHAVIOURS: [&str; 4] =
    ["client-deceiver", "signature-forger", "exaggerator", "double-voter"];

/// Concurrent operations of the load whose history is checked.
const TASKS: u64 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release: run `cargo xtask test releases`"]
async fn two_releases_work_together() {
    let directory = Directory::new();
    let init = "init --parties acme,bolt,cora,dune --clients 2 --set checkpoint_interval=8 \
                --set protocol_version=3";
    let processes = directory.create_cluster(Release::Previous, init).await;
    let admins = CORRECT.map(|id| processes.admin(id));
    let upgrades = async {
        let mut run = Run::start(&directory, processes).await;
        // The three orders give all three ways to divide four replicas into two and two.
        run.roll_out(Release::Current, [0, 1, 2, LIAR]).await;
        run.roll_out(Release::Previous, [2, 1, 0, LIAR]).await;
        run.roll_out(Release::Current, [LIAR, 1, 0, 2]).await;
        run.rest().await;
        run.switch().await;
        run.restart_all().await;
        run.finish().await;
    };
    // A split stops all writes, so the upgrades themselves would only report a timeout.
    tokio::select! {
        () = upgrades => {}
        () = keep_requiring_agreement(admins) => {}
    }
}

/// A cluster under load.
struct Run<'a> {
    directory: &'a Directory,
    replicas: Replicas,
    users: Users<'a>,
    load: Arc<Load>,
    tasks: JoinSet<()>,
}

impl<'a> Run<'a> {
    async fn start(directory: &'a Directory, processes: ReplicaProcesses) -> Run<'a> {
        let releases = [Release::Previous; 4];
        let mut replicas =
            Replicas { processes, releases, starts_of_liar: 0, earlier_deviations: 0 };
        for id in replicas.processes.ids() {
            replicas.start(id, Release::Previous);
        }
        let users = Users::start(directory).await;
        let client = directory.client("1").await;
        let load = Arc::new(Load::new());
        let mut tasks = JoinSet::new();
        for seed in 0..TASKS {
            tasks.spawn(Arc::clone(&load).run_client(client.clone(), Random::new(seed)));
        }
        let mut run = Run { directory, replicas, users, load, tasks };
        run.work().await;
        run.rest().await;
        run.users.begin_ledger().await;
        run
    }

    /// Restarts each replica with a release, and rests halfway.
    ///
    /// While a correct replica is down, each quorum needs the liar. The cluster must then stay
    /// safe, but may stall. So the load goes on, but we wait for it only between the restarts.
    async fn roll_out(&mut self, release: Release, order: [u16; 4]) {
        for id in order {
            println!("replica {id} restarts with {release}");
            self.replicas.stop(id);
            self.replicas.start(id, release);
            self.work().await;
            if id == order[1] {
                switch::use_new_version_too_early(self.directory).await;
                self.rest().await;
                self.replicas.let_each_lead().await;
                self.begin_epoch(release).await;
            }
        }
    }

    /// Has all replicas execute operations of all kinds, and agree on the resulting state.
    async fn work(&mut self) {
        // A replica that is behind might fetch the state, and never execute the operations.
        self.replicas.wait_for_checkpoint().await;
        self.users.submit_random_operations().await;
        // Counted work enters the state only as a client's debt, which its next request may
        // overwrite. So those clients must be idle until the states are compared.
        self.replicas.wait_for_checkpoint().await;
        self.users.use_gateways().await;
        self.replicas.wait_for_deviation().await;
    }

    async fn rest(&mut self) {
        for release in Release::BOTH {
            println!("the commands of {release} run");
            self.users.use_commands(release).await;
            self.users.save_snapshot(release).await;
        }
    }

    async fn begin_epoch(&mut self, proposer: Release) {
        let epoch = status_of(&self.replicas.processes, CORRECT[0]).await.epoch + 1;
        println!("epoch {epoch} begins");
        self.directory.govern(proposer, &format!("config set batch_items={}", 500 + epoch)).await;
        self.replicas.wait_for("the next epoch", |status| status.epoch >= epoch).await;
    }

    async fn switch(&mut self) {
        println!("the cluster switches");
        let epoch = status_of(&self.replicas.processes, CORRECT[0]).await.epoch + 1;
        let old_data = switch::OldData::write(self.directory).await;
        let change_primary_meanwhile = async {
            let has_begun = |status: &NodeStatus| status.change.is_some() || status.epoch >= epoch;
            self.replicas.wait_for("the approval", has_begun).await;
            self.replicas.change_primary().await;
        };
        tokio::join!(self.directory.govern(Release::Current, SWITCH), change_primary_meanwhile);
        self.replicas.wait_for("the switch", |status| status.epoch >= epoch).await;
        old_data.require_kept(self.directory).await;

        // Both releases support the new version, so they must work together in it, too.
        for id in [0, 1] {
            self.replicas.stop(id);
            self.replicas.start(id, Release::Previous);
            self.replicas.wait_for_checkpoint().await;
        }
        self.replicas.let_each_lead().await;
        self.work().await;
        self.begin_epoch(Release::Previous).await;
    }

    /// Ends all connections, so that each gateway must pass a handshake of the new version.
    /// The liar stays down, because it has signed false votes.
    async fn restart_all(&mut self) {
        println!("all replicas restart");
        self.replicas.processes.terminate_all();
        for id in CORRECT {
            self.replicas.start(id, Release::Current);
        }
        self.work().await;
    }

    async fn finish(mut self) {
        for release in Release::BOTH {
            self.users.use_commands(release).await;
        }
        switch::verify_receipts(self.directory).await;
        self.replicas.wait_for_checkpoint().await;
        let keys = self.load.finish(self.tasks, &self.directory.client("1").await).await;
        println!("the histories of {keys} keys are linearizable");
        switch::verify_backups(self.directory).await;
        switch::found_with_mixed_releases(self.directory).await;
        self.users.restore_old_snapshot(self.replicas.processes.layout()).await;
    }
}

struct Replicas {
    processes: ReplicaProcesses,
    releases: [Release; 4],
    starts_of_liar: usize,
    /// The deviations that the liar had logged before its last start.
    earlier_deviations: usize,
}

impl Replicas {
    fn start(&mut self, id: u16, release: Release) {
        if id == LIAR {
            self.processes.make_byzantine(LIAR, BEHAVIOURS[self.starts_of_liar]);
            self.starts_of_liar += 1;
            self.earlier_deviations = self.processes.deviations(LIAR);
        }
        self.releases[usize::from(id)] = release;
        self.processes.set_program(release.binary());
        self.processes.start(id).expect("the replica starts");
    }

    fn stop(&mut self, id: u16) {
        let status = self.processes.terminate(id).expect("the replica runs");
        assert!(status.success(), "replica {id} has stopped with {status}");
    }

    /// Has each replica send a new-view, whose encoding depends on the protocol version (TR-6).
    async fn let_each_lead(&mut self) {
        for _ in self.processes.ids() {
            self.change_primary().await;
        }
    }

    /// Makes the primary fail, and waits until all correct replicas have entered a later view.
    async fn change_primary(&mut self) {
        let old = status_of(&self.processes, CORRECT[0]).await;
        if old.primary == LIAR {
            // It may have signed false votes, and could then not start again.
            self.processes.pause(LIAR);
        } else {
            self.stop(old.primary);
            self.start(old.primary, self.releases[usize::from(old.primary)]);
        }
        let is_later = |status: &NodeStatus| (status.epoch, status.view) > (old.epoch, old.view);
        self.wait_for("a later view", |status| status.active && is_later(status)).await;
        self.processes.resume(LIAR);

        let new = status_of(&self.processes, CORRECT[0]).await;
        println!(
            "view {} of epoch {} follows view {} of epoch {}",
            new.view, new.epoch, old.view, old.epoch
        );
    }

    /// Waits until the correct replicas have a stable checkpoint after all that is executed now.
    async fn wait_for_checkpoint(&mut self) {
        let mut executed = 0;
        self.wait_for("votes", |status| {
            executed = executed.max(status.executed);
            true
        })
        .await;
        let has_checkpoint = |status: &NodeStatus| status.stable.min(status.executed) > executed;
        self.wait_for("a checkpoint", has_checkpoint).await;
    }

    /// Waits until each correct replica votes, and meets a condition.
    async fn wait_for(&mut self, what: &str, mut condition: impl FnMut(&NodeStatus) -> bool) {
        for id in CORRECT {
            until(&format!("{what} at replica {id}"), async || {
                self.require_alive();
                let status = checked_status(self.processes.admin(id));
                status.is_some_and(|status| status.is_voting() && condition(&status))
            })
            .await;
        }
    }

    async fn wait_for_deviation(&self) {
        let has_deviated = async || self.processes.deviations(LIAR) > self.earlier_deviations;
        until("the liar deviates", has_deviated).await;
    }

    fn require_alive(&mut self) {
        for id in self.processes.ids() {
            self.processes.require_alive(id).unwrap_or_else(|error| panic!("{error}"));
        }
    }
}

async fn keep_requiring_agreement(admins: [SocketAddr; 3]) {
    loop {
        for address in admins {
            checked_status(address);
        }
        tokio::time::sleep(10 * POLL_INTERVAL).await;
    }
}

/// The status of a correct replica, if it answers. Panics if it disagrees with another one.
fn checked_status(address: SocketAddr) -> Option<NodeStatus> {
    const ADVICE: &str = "The two releases execute some operation differently, or count other \
        work for it. Undo that change, or see \"Add a protocol version\" in \
        docs/contributing/releasing.md.";
    let status = status_at(address)?;
    let id = status.id;
    if let Some(seq) = status.diverged_at {
        panic!("Replica {id} has another state than a quorum at checkpoint {seq}. {ADVICE}");
    }
    if let Some(split) = &status.split {
        panic!("The cluster has split after checkpoint {}. {ADVICE}", split.certified);
    }
    for evidence in &status.evidence {
        assert_eq!(evidence.replica, LIAR, "replica {id} has evidence against a correct one");
    }
    Some(status)
}
