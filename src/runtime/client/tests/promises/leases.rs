//! Leases, locks, elections, and closing the client.

use super::*;
use crate::tests::scripted::Store;
use crate::{Action, Lease, Lock, Refusal};
use quorate_kv::{Block, LeaseId, LeaseOperation};
use std::cell::Cell;
use tokio::time::{Instant, sleep, timeout};

#[test]
fn lease_is_held_only_while_the_cluster_has_it() {
    explore(use_lease, 40, false);
}

#[test]
fn lock_is_held_only_by_the_first_in_its_queue() {
    explore(use_lock, 70, false);
}

#[test]
fn observer_sees_true_leaders_and_ends_with_the_current_one() {
    explore(observe_leaders, 25, false);
}

#[test]
#[ignore = "slow without optimization"]
fn further_leases_and_locks_keep_their_promises() {
    explore(use_lease, 40, true);
    explore(use_lock, 70, true);
    explore(observe_leaders, 25, true);
}

impl Scene {
    fn any_ttl(&self) -> Duration {
        Duration::from_secs(self.one_of(&[3, 6, 6, 24]))
    }

    /// Whether the faults are too few and too brief to cost a lease.
    fn is_mild(&self) -> bool {
        let failures = self.plan.faults.iter().map(|(_, fault)| match fault {
            Fault::Fails(error, _, count) if *error != Error::Closed => Some(*count),
            Fault::HangsUp | Fault::Compacts | Fault::RefusesStream => Some(0),
            _ => None,
        });
        failures.sum::<Option<usize>>().is_some_and(|failures| failures <= 8)
    }

    /// Checks a promise at each step of the cluster, for as long as somebody has the value.
    fn keep_checking<T: 'static>(
        &self,
        value: &Rc<T>,
        promise: &'static str,
        is_kept: impl Fn(&T, &Store) -> bool + 'static,
    ) {
        assert!(is_kept(value, &self.cluster.store()), "{promise}");
        let value = Rc::downgrade(value);
        let broken = Rc::clone(&self.broken);
        self.cluster.observe(move |store| {
            if value.upgrade().is_some_and(|value| !is_kept(&value, store)) {
                broken.borrow_mut().get_or_insert(promise);
            }
        });
    }

    /// Holds a lease for a while. Returns whether `lost` has returned, which it must as soon as the
    /// lease may have ended.
    async fn hold(
        &self,
        lease: &Lease,
        lost: impl Future<Output = ()>,
        duration: Duration,
    ) -> bool {
        self.cluster.note("holds the lease");
        let mut lost = pin!(lost);
        let end = Instant::now() + duration;
        while Instant::now() < end {
            // Timers stand still while the machine sleeps, so `lost` may notice the end of the
            // lease only a second later.
            let grace = if self.cluster.record().was_suspended { 1_005 } else { 5 };
            let was_held = lease.is_held();
            let slice = Duration::from_millis(if was_held { 500 } else { grace });
            if timeout(slice, &mut lost).await.is_ok() {
                return true;
            }
            assert!(was_held || lease.is_held(), "the loss of the lease goes unnoticed");
        }
        false
    }

    fn leases_asked_for(&self) -> Vec<LeaseId> {
        let record = self.cluster.record();
        let grants = record.sent.iter().filter_map(|(_, operation)| match operation {
            KvOperation::Lease(LeaseOperation::Grant(id, _)) => Some(*id),
            _ => None,
        });
        grants.collect()
    }

    /// Requires that the client has tried to revoke each lease that it may have got.
    fn check_revocations(&self) {
        for id in self.leases_asked_for() {
            let record = self.cluster.record();
            let times_of = |operation| {
                let sent = record.sent.iter();
                sent.filter(move |(_, sent)| *sent == KvOperation::Lease(operation))
                    .map(|(at, _)| *at)
            };
            let revoked =
                times_of(LeaseOperation::Revoke(id)).next().expect("a lease is left to expire");

            // A renewal that was begun just before the revocation may leave in the same moment.
            let is_renewed =
                times_of(LeaseOperation::KeepAlive(id)).any(|renewed| renewed > revoked);
            assert!(!is_renewed, "a revoked lease is renewed");
        }
    }

    /// Revokes or unlocks. The client may discard the request of a caller that stops waiting, so
    /// the dropped lease must then be revoked again.
    async fn release(
        &self,
        method: impl Future<Output = Result<(), Error>>,
    ) -> Option<Result<(), Error>> {
        let patience = self.one_of(&[Duration::from_millis(1), 10 * TIMEOUT, 10 * TIMEOUT]);
        let result = self.call("release", timeout(patience, method)).await.and_then(Result::ok);
        if result.is_none() {
            sleep(Duration::from_millis(1)).await;
            let record = self.cluster.record();
            let revocations = record
                .sent
                .iter()
                .filter(|(_, sent)| matches!(sent, KvOperation::Lease(LeaseOperation::Revoke(_))));
            assert!(revocations.count() >= 2, "a dropped lease is not revoked");
        }
        result
    }

    /// The application has dropped everything, so no lease may be left for long.
    async fn check_that_leases_end(&self, ttl: Duration) {
        self.cluster.note("has dropped its lease");
        self.cluster.heal(QUIET).await;
        self.check_revocations();
        if !self.is_calm() {
            sleep(ttl + QUIET).await;
        }
        let ids = self.leases_asked_for();
        assert!(!ids.iter().any(|id| self.cluster.store().has_lease(*id)), "a lease stays");
    }

    /// Closes the client while another task waits for a change, and a third wants a new lease.
    async fn close(&self) {
        let mut further = Vec::new();
        for _ in 0..self.one_of(&[0, 0, 2]) {
            further.extend(self.client.grant(Duration::from_secs(3)).await);
        }

        // The revocation of a lease that was just dropped may not have left yet, or be on its way.
        if let milliseconds @ 1.. = self.one_of(&[0, 1, 1, 3]) {
            sleep(Duration::from_millis(milliseconds)).await;
        }
        self.cluster.note("close");
        let began = Instant::now();
        let leases = self.leases_asked_for();
        let mut idle = self.client.watch_after(KeyRange::single("idle"), u64::MAX / 2);
        let again = async {
            sleep(Duration::from_millis(1)).await;
            self.client.grant(TIMEOUT).await
        };
        let close = async { tokio::join!(self.client.clone().close(), idle.next(), again) };
        let ((), event, again) = timeout(TIMEOUT, close).await.expect("the calls end");
        assert!(began.elapsed() < Duration::from_millis(3_100), "closing takes too long");
        assert_eq!((event.err(), again.err()), (Some(Error::Closed), Some(Error::Closed)));
        assert_eq!(self.client.get("a/1").await, Err(Error::Closed));

        assert_eq!(self.leases_asked_for(), leases, "a new lease outlives the client");
        self.check_revocations();
        let is_late = |(sent, operation): &(Instant, KvOperation)| {
            *sent > began && matches!(operation, KvOperation::Lease(LeaseOperation::Revoke(_)))
        };
        assert!(!self.cluster.record().sent.iter().any(is_late), "a revocation waits for another");
        let is_left = leases.iter().any(|id| self.cluster.store().has_lease(*id));
        assert!(!is_left || !self.is_calm(), "closing does not wait for the revocations");
    }
}

async fn use_lease(scene: &Scene) {
    let ttl = scene.any_ttl();
    match scene.call("grant", scene.client.grant(ttl)).await {
        Some(Ok(lease)) => hold_lease(scene, Rc::new(lease), ttl).await,
        Some(Err(error)) => scene.check_error(&error),
        None => {}
    }
    if scene.below(2) == 0 {
        return scene.close().await;
    }
    scene.check_that_leases_end(ttl).await;
}

async fn hold_lease(scene: &Scene, lease: Rc<Lease>, ttl: Duration) {
    let id = LeaseId(lease.id());
    let is_taken_away = Rc::new(Cell::new(false));
    let is_excused = Rc::clone(&is_taken_away);
    scene.keep_checking(&lease, "a lease that is held exists", move |lease, store| {
        !lease.is_held() || store.has_lease(id) || is_excused.get()
    });
    let put = async {
        match scene.below(2) {
            0 => lease.put("c", "attached").await,
            _ => scene.client.txn().then(lease.attached("c", "attached")).commit().await,
        }
    };
    match scene.call("put", put).await {
        Some(Ok(written)) => {
            assert_eq!(scene.item_at("c", written.revision).and_then(|item| item.lease), Some(id.0))
        }
        Some(Err(error)) => scene.check_error(&error),
        None => {}
    }

    if scene.hold(&lease, lease.lost(), 3 * ttl / 2).await {
        assert!(!lease.is_held() && !scene.is_mild(), "the lease is lost without a reason");
    }
    match scene.below(4) {
        0 => {
            is_taken_away.set(true);
            scene.cluster.write_for_other(KvOperation::Lease(LeaseOperation::Revoke(id)));
            let patience = if scene.is_calm() { ttl / 2 } else { ttl + 2 * TIMEOUT };
            assert!(
                scene.hold(&lease, lease.lost(), patience).await,
                "a revocation goes unnoticed"
            );
        }
        1 => {
            let lease = Rc::into_inner(lease).expect("the story has the only reference");
            match scene.release(lease.revoke()).await {
                Some(Ok(())) => assert!(!scene.cluster.store().has_lease(id)),
                Some(Err(error)) => scene.check_error(&error),
                None => {}
            }
        }
        2 => {
            scene.close().await;
            assert!(!lease.is_held(), "the lease of a closed client is held");
        }
        _ => {}
    }
}

/// Adds waiters. The order of their keys, and of ours, has nothing to do with that of the queue.
fn add_rivals(scene: &Scene, name: &str, count: u64) {
    let put = |number: u64| {
        raw::Action::put(format!("{name}/{}{number:02}", scene.one_of(&["!", "z", "z"])), "rival")
    };
    let first = 99 - scene.revision();
    scene.cluster.write_for_other(KvOperation::Do(put(first)));
    if count > 1 {
        let block = Block {
            then: (1..count).map(|later| put(first - later)).collect(),
            ..Block::default()
        };
        scene.cluster.write_for_other(KvOperation::Txn(vec![block].into()));
    }
}

/// Removes some of these keys from their queue.
fn remove_some(scene: &Scene, mut waiters: Vec<raw::Item>) {
    match scene.below(4) {
        0 => waiters.truncate(1),
        1 => drop(waiters.drain(..waiters.len() - 1)),
        2 if waiters.len() > 1 => drop(waiters.remove(0)),
        _ => {}
    }
    let then = waiters.iter().map(|waiter| raw::Action::delete(&waiter.key[..])).collect();
    scene
        .cluster
        .write_for_other(KvOperation::Txn(vec![Block { then, ..Block::default() }].into()));
}

fn queue(store: &Store, name: &str) -> Vec<raw::Item> {
    store.queue_at(name.as_bytes(), store.revision())
}

async fn use_lock(scene: &Scene) {
    let name = scene.one_of(&["free", "held"]);
    let ttl = scene.any_ttl();
    if let count @ 1.. = scene.one_of(&[0, 0, 1, 1, 2, 2, 6]) {
        add_rivals(scene, name, count);
    }

    // Further waiters arrive around the moment at which we read the queue.
    let arrive = async {
        if let count @ 1.. = scene.one_of(&[0, 1, 5]) {
            sleep(Duration::from_millis(scene.one_of(&[3, 7, 11]))).await;
            add_rivals(scene, name, count);
        }
    };
    if let (Some(lock), ()) = tokio::join!(acquire(scene, name, ttl), arrive) {
        hold_lock(scene, name, Rc::new(lock), ttl).await;
    }
    scene.check_that_leases_end(ttl).await;
}

fn was_removed(scene: &Scene, name: &str) -> bool {
    scene.cluster.record().writes.contains(&delete_prefix(&format!("{name}/")))
}

async fn acquire(scene: &Scene, name: &str, ttl: Duration) -> Option<Lock> {
    let election = scene.client.election(name);
    let mut lock = pin!(async {
        match scene.below(2) {
            0 => scene.client.lock(name, "ours", ttl).await,
            _ => election.campaign("ours", ttl).await,
        }
    });
    let error = loop {
        match scene.wait("lock", &mut lock).await {
            End::Returned(Ok(lock)) => return Some(lock),
            End::Returned(Err(error)) => break error,
            End::HungUp => return None,
            End::Waiting => {
                let waiters = queue(&scene.cluster.store(), name).into_iter();
                let ahead = Vec::from_iter(waiters.take_while(|waiter| *waiter.value != *b"ours"));
                assert!(!ahead.is_empty(), "the first waiter does not get the lock");
                if scene.below(3) == 0 {
                    add_rivals(scene, name, 1);
                }
                remove_some(scene, ahead);
            }
        }
    };

    let is_granted =
        scene.cluster.record().sent.iter().any(|(_, sent)| matches!(sent, KvOperation::Txn(_)));
    if error.refusal() == Some(Refusal::NoLease) {
        assert!(!scene.is_mild() || was_removed(scene, name), "the waiter fails without a reason");
    } else if is_granted {
        scene.check_final_error(&error);
        assert_ne!(error, COMPACTED);
    } else {
        scene.check_error(&error);
    }
    None
}

async fn hold_lock(scene: &Scene, name: &'static str, lock: Rc<Lock>, ttl: Duration) {
    let token = lock.token();
    let id = lock.lease().id();
    assert!(lock.lease().is_held(), "the lock is acquired with a lease that may have ended");
    let own = scene.item_at(lock.key(), token).expect("the token is the key's first revision");
    assert!(own.created == token && own.value == "ours" && own.lease == Some(id), "{own:?}");
    scene.keep_checking(&lock, "no earlier waiter is left", move |_, store| {
        queue(store, name).first().is_none_or(|first| first.created >= token)
    });
    scene.keep_checking(&lock, "a lock that is held has its lease", move |lock, store| {
        !lock.lease().is_held() || store.has_lease(LeaseId(id))
    });
    let key = lock.key().to_vec();
    let owns_at =
        |revision| scene.item_at(&key, revision).is_some_and(|item| item.created == token);

    // The key's value may change, and other keys of the queue may come and go.
    add_rivals(scene, name, 1);
    let disturbance = scene.below(4);
    let disturb = async {
        sleep(Duration::from_millis(scene.one_of(&[0, 1, 5, 9, 500]))).await;
        if disturbance <= 1 {
            scene.cluster.write_for_other(KvOperation::delete(&key));
        }
        if (1..=2).contains(&disturbance) {
            scene.cluster.write_for_other(KvOperation::put(&key, b"without a lease"));
        }
    };
    let mut lost = Box::pin(lock.lost());
    let (is_lost, ()) = tokio::join!(scene.hold(lock.lease(), &mut lost, ttl / 2), disturb);
    if is_lost {
        assert!(!lock.lease().is_held() || !owns_at(scene.revision()), "the lock is not lost");
    } else if !owns_at(scene.revision()) {
        assert!(!scene.is_calm(), "the removal of the key goes unnoticed");
        while scene.call("lost", &mut lost).await.is_none() {}
    }
    drop(lost);
    assert!(lock.lease().is_held() || !scene.is_mild(), "the lease is lost without a reason");

    let guarded = scene.client.txn().when(lock.is_owner()).then(Action::put("plan", "A"));
    if let Some(Ok(written)) = scene.call("a guarded write", guarded.commit()).await {
        assert_eq!(written.has_matched, owns_at(written.revision));
    }
    match scene.below(4) {
        0 => scene.close().await,
        1 if scene.below(2) == 0 => {
            drop(lock);
            scene.close().await;
        }
        1 => {}
        _ => unlock(scene, Rc::into_inner(lock).expect("the story has the only reference")).await,
    }
}

async fn unlock(scene: &Scene, lock: Lock) {
    let key = lock.key().to_vec();
    let token = lock.token();
    let id = LeaseId(lock.lease().id());
    let successor = scene.item_at(&key, scene.revision()).filter(|item| item.created != token);
    let writes = scene.cluster.record().writes.len();
    match scene.release(lock.unlock()).await {
        Some(Ok(())) => {
            let left = scene.item_at(&key, scene.revision());
            assert!(left.as_ref().is_none_or(|item| item.created != token), "the key stays");
            assert!(!scene.cluster.store().has_lease(id), "the lease stays");
            let is_undisturbed = scene.cluster.record().writes.len() == writes;
            assert!(left == successor || !is_undisturbed, "the key of another holder is deleted");
        }
        Some(Err(error)) => scene.check_error(&error),
        None => {}
    }
}

async fn observe_leaders(scene: &Scene) {
    let name = scene.one_of(&["free", "held"]);
    let leader_at =
        |revision| scene.cluster.store().queue_at(name.as_bytes(), revision).first().map(named);
    let token_of = |leader: &Option<Item>| leader.as_ref().map(|leader| leader.created);
    let mut known = scene.revision();
    let election = scene.client.election(name);
    let Some(mut leaders) = scene.read("observe", election.observe()).await else { return };

    let mut last = None;
    let mut rounds = 0..3;
    loop {
        match scene.wait("next", leaders.next()).await {
            End::Returned(Ok(leader)) => {
                let led_at =
                    (known..=scene.revision()).find(|revision| leader_at(*revision) == leader);
                known = led_at.unwrap_or_else(|| panic!("{leader:?} has not led since {known}"));
                assert_ne!(
                    last.replace(token_of(&leader)),
                    Some(token_of(&leader)),
                    "it is repeated"
                );
            }
            End::Returned(Err(error)) => {
                assert_ne!(error, COMPACTED);
                return scene.check_final_error(&error);
            }
            End::HungUp => {}
            End::Waiting => {
                assert_eq!(
                    last,
                    Some(token_of(&leader_at(scene.revision()))),
                    "a leader is missed"
                );
                if rounds.next().is_none() {
                    return;
                }
                let waiters = queue(&scene.cluster.store(), name);
                match waiters.first() {
                    Some(first) if scene.below(4) == 0 => {
                        scene.cluster.write_for_other(KvOperation::put(&first.key, b"proclaimed"))
                    }
                    Some(_) if scene.below(3) > 0 => remove_some(scene, waiters),
                    _ => add_rivals(scene, name, 2),
                }

                // If the watch misses that change, one fault is enough to disturb its recovery.
                if scene.below(2) == 0 {
                    scene.cluster.write_for_other(KvOperation::put(b"elsewhere", b""));
                    scene.cluster.write_for_other(KvOperation::Compact(scene.revision()));
                }
            }
        }
    }
}
