//! Checks passwords, at a pace that makes guessing slow and leaves room for everybody else.
//!
//! A login passes up to three queues, and a failure keeps its places for a while:
//!
//! | queue | kept after a failure | so that |
//! | --- | --- | --- |
//! | of its source and name | 1 s | a source can try one password a second for each user |
//! | of its source | 100 ms | one source takes a fraction of a core, and one place in the next queue |
//! | of all logins | no | hashing takes at most one core, and the memory of one hash |
//!
//! Most logins need no hash, and leave after the first queue: the gateway has seen their password
//! before. So a thousand instances of an application can start at once, and guessers elsewhere do not
//! delay them. No name is ever blocked for all sources, because anybody could then lock out anybody.

use super::users::{Password, Salt, UserName, Verifier};
use ed25519_dalek::SigningKey;
use quorate_core::sync::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::sync::{self, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until, timeout};

const PAUSE_OF_NAME: Duration = Duration::from_secs(1);
const PAUSE_OF_SOURCE: Duration = Duration::from_millis(100);

/// A login that has waited this long for its hash is refused, so a flood leaves no backlog.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// How many different wrong passwords the instances of an application may repeat for free.
const MAX_OLD_PASSWORDS: usize = 8;

/// Where a login comes from.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Source {
    Host(IpAddr),
    /// A connection that has shown a token of this user. etcd's Go client logs in again for each
    /// stream, and must not wait behind a stranger on its host.
    User(UserName),
}

impl Source {
    /// A host can choose among all loopback addresses, and among those of its site's IPv6 /48.
    pub(super) fn host(address: IpAddr) -> Source {
        Source::Host(match address.to_canonical() {
            address if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 80 << 80).into(),
            address => address,
        })
    }
}

/// A fast hash of a password, which never leaves the memory.
type Fingerprint = [u8; 32];

pub(super) struct Attempt {
    pub(super) name: UserName,
    pub(super) password: Password,
    /// None for an unknown name.
    pub(super) verifier: Option<Verifier>,
}

impl Attempt {
    /// An unknown name is hashed, too, so that the time does not tell which names exist.
    fn salt(&self) -> Salt {
        self.verifier.map_or(Salt::default(), |verifier| verifier.salt)
    }

    fn fingerprint(&self) -> Fingerprint {
        let salted = Sha256::new().chain_update(self.salt());
        salted.chain_update(self.password.as_bytes()).finalize().into()
    }

    fn is_right(&self, key: &SigningKey) -> bool {
        self.verifier.is_some_and(|verifier| verifier.key == key.verifying_key())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    /// The name or the password is wrong.
    Wrong,
    /// The password was not hashed, because too many others wait.
    Busy,
}

#[derive(Default)]
pub(super) struct Logins {
    /// Each queue remembers its last wrong passwords.
    names: Queues<(Source, UserName), Vec<Fingerprint>>,
    sources: Queues<Source, ()>,
    hasher: sync::Mutex<()>,
    /// The last right password of each user.
    known: Known,
}

impl Logins {
    /// The user's signing key, if the password is right. `deny` is called for each failure.
    pub(super) async fn check<E: Send + 'static>(
        self: &Arc<Logins>,
        source: Source,
        attempt: Attempt,
        deny: impl FnOnce(Failure) -> E + Send + 'static,
    ) -> Result<SigningKey, E> {
        let mut turn = self.names.enter((source.clone(), attempt.name.clone())).await;
        let fingerprint = attempt.fingerprint();
        // Instances that still have the old password learn nothing by repeating it. They must not
        // hold up those that have the new one.
        if turn.iter().any(|wrong| wrong.ct_eq(&fingerprint).into()) {
            return Err(deny(Failure::Wrong));
        }
        if let Some(key) = self.known.key_of(&attempt) {
            return Ok(key);
        }

        // The rest runs to its end even if the caller hangs up. Otherwise a guesser would skip the
        // pause and the log by cancelling each call that does not succeed at once.
        let logins = Arc::clone(self);
        let hashing = tokio::spawn(async move {
            logins.hash(source, attempt).await.map_err(|failure| {
                if failure == Failure::Wrong {
                    turn.insert(0, fingerprint);
                    turn.truncate(MAX_OLD_PASSWORDS);
                }
                keep_for(turn, PAUSE_OF_NAME);
                deny(failure)
            })
        });
        hashing.await.expect("the task is never aborted")
    }

    async fn hash(&self, source: Source, attempt: Attempt) -> Result<SigningKey, Failure> {
        let turns = async {
            let turn_of_source = self.sources.enter(source).await;
            (turn_of_source, self.hasher.lock().await)
        };
        let (turn_of_source, _hasher) =
            timeout(MAX_WAIT, turns).await.map_err(|_| Failure::Busy)?;
        // Another instance may have brought the same password meanwhile.
        if let Some(key) = self.known.key_of(&attempt) {
            return Ok(key);
        }
        let derive = move || (attempt.password.derive_key(&attempt.salt()), attempt);
        let (key, attempt) =
            tokio::task::spawn_blocking(derive).await.map_err(|_| Failure::Busy)?;
        if !attempt.is_right(&key) {
            keep_for(turn_of_source, PAUSE_OF_SOURCE);
            return Err(Failure::Wrong);
        }
        self.known.remember(&attempt, key.clone());
        Ok(key)
    }
}

fn keep_for<T: Send + 'static>(turn: OwnedMutexGuard<T>, pause: Duration) {
    let end = Instant::now() + pause;
    tokio::spawn(async move {
        sleep_until(end).await;
        drop(turn);
    });
}

#[derive(Default)]
struct Known(Mutex<HashMap<UserName, (Fingerprint, SigningKey)>>);

impl Known {
    fn key_of(&self, attempt: &Attempt) -> Option<SigningKey> {
        let fingerprint = attempt.fingerprint();
        let known = self.0.lock();
        let (right, key) = known.get(&attempt.name)?;
        (bool::from(right.ct_eq(&fingerprint)) && attempt.is_right(key)).then(|| key.clone())
    }

    fn remember(&self, attempt: &Attempt, key: SigningKey) {
        self.0.lock().insert(attempt.name.clone(), (attempt.fingerprint(), key));
    }
}

/// A first-come, first-served queue for each key that somebody waits for. The first in a queue may
/// leave a note for the next.
struct Queues<K, Note>(Mutex<HashMap<K, Weak<sync::Mutex<Note>>>>);

impl<K, Note> Default for Queues<K, Note> {
    fn default() -> Queues<K, Note> {
        Queues(Mutex::default())
    }
}

impl<K: Eq + Hash, Note: Default> Queues<K, Note> {
    async fn enter(&self, key: K) -> OwnedMutexGuard<Note> {
        self.queue_of(key).lock_owned().await
    }

    fn queue_of(&self, key: K) -> Arc<sync::Mutex<Note>> {
        let mut queues = self.0.lock();
        // Strangers choose the keys. Unused queues go before the map grows, and the room that is
        // reserved spreads the cost of that over many calls.
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
            let used = queues.len();
            queues.reserve(used);
        }
        let place = queues.entry(key).or_default();
        place.upgrade().unwrap_or_else(|| {
            let queue = Arc::default();
            *place = Arc::downgrade(&queue);
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Users;
    use super::*;
    use futures_util::future::join_all;

    const RIGHT: &str = "right";

    struct Fixture {
        logins: Arc<Logins>,
        failures: Arc<Mutex<Vec<Failure>>>,
        users: Users,
    }

    impl Fixture {
        fn new() -> Fixture {
            let mut users = Users::default();
            for name in ["app", "other"] {
                let password = Password::new(RIGHT.to_owned()).expect("a password");
                users.add(&name.parse().expect("a name"), &password).expect("a new user");
            }
            Fixture { logins: Arc::default(), failures: Arc::default(), users }
        }

        async fn log_in(&self, host: &str, name: &str, password: &str) -> bool {
            let source = Source::host(host.parse().expect("an address"));
            let name = name.parse().expect("a name");
            let password = Password::new(password.to_owned()).expect("a password");
            let attempt = Attempt { verifier: self.users.verifier(&name), name, password };
            let failures = Arc::clone(&self.failures);
            let deny = move |failure| failures.lock().push(failure);
            self.logins.check(source, attempt, deny).await.is_ok()
        }
    }

    /// The paused clock stands still while a password is hashed, so it shows only the pauses.
    #[tokio::test(start_paused = true)]
    async fn wrong_password_delays_only_its_own_source() {
        let fixture = Fixture::new();
        for (guesser, host, name, delay) in [
            ("10.0.0.1", "10.0.0.1", "app", PAUSE_OF_NAME),
            ("10.0.0.2", "10.0.0.2", "other", PAUSE_OF_SOURCE),
            ("10.0.0.3", "10.0.0.4", "app", Duration::ZERO),
            ("10.0.0.5", "::ffff:10.0.0.5", "app", PAUSE_OF_NAME),
            ("127.0.0.2", "::1", "app", PAUSE_OF_NAME),
            ("2001:db8::1", "2001:db8:0:1::1", "app", PAUSE_OF_NAME),
        ] {
            assert!(!fixture.log_in(guesser, "app", "wrong").await);
            let failed = Instant::now();
            assert!(fixture.log_in(host, name, RIGHT).await);
            assert_eq!(failed.elapsed(), delay, "{host} {name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_guess_is_reported_and_keeps_its_pause() {
        let fixture = Fixture::new();
        let began = Instant::now();
        tokio::select! {
            biased;
            _ = fixture.log_in("10.0.0.1", "app", "wrong") => panic!("it has not been hashed"),
            () = std::future::ready(()) => {}
        }
        assert!(fixture.log_in("10.0.0.1", "app", RIGHT).await);
        assert_eq!(began.elapsed(), PAUSE_OF_NAME);
        assert_eq!(*fixture.failures.lock(), [Failure::Wrong]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_old_password_pauses_only_once() {
        let fixture = Fixture::new();
        let began = Instant::now();
        let passwords = ["old", "older"].repeat(8).into_iter().chain([RIGHT]);
        let logins = passwords.map(|password| fixture.log_in("10.0.0.1", "app", password));
        assert_eq!(join_all(logins).await.last(), Some(&true));
        assert_eq!(began.elapsed(), 2 * PAUSE_OF_NAME);
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_names_does_not_delay_a_known_password_and_leaves_no_backlog() {
        let fixture = Fixture::new();
        assert!(fixture.log_in("10.0.0.1", "app", RIGHT).await);
        let began = Instant::now();
        let names = Vec::from_iter((0..200).map(|number| format!("guess-{number}")));
        let flood = join_all(names.iter().map(|name| fixture.log_in("10.0.0.1", name, "wrong")));
        let honest = async {
            sleep_until(began + PAUSE_OF_NAME).await;
            assert!(fixture.log_in("10.0.0.1", "app", RIGHT).await);
            assert_eq!(began.elapsed(), PAUSE_OF_NAME);
        };
        tokio::join!(flood, honest);
        assert_eq!(began.elapsed(), MAX_WAIT);
    }

    #[tokio::test(start_paused = true)]
    async fn remembered_password_ends_with_its_user() {
        let mut fixture = Fixture::new();
        let name = "app".parse().expect("a name");
        assert!(fixture.log_in("10.0.0.1", "app", RIGHT).await);
        fixture.users.remove(&name).expect("the user");
        assert!(!fixture.log_in("10.0.0.1", "app", RIGHT).await);
        let password = Password::new("new".to_owned()).expect("a password");
        fixture.users.add(&name, &password).expect("a new user");
        assert!(!fixture.log_in("10.0.0.1", "app", RIGHT).await);
        assert!(fixture.log_in("10.0.0.1", "app", "new").await);
    }

    #[test]
    fn queues_that_nobody_uses_do_not_pile_up() {
        let queues = Queues::<u32, ()>::default();
        let used = queues.queue_of(0);
        for key in 1..10_000 {
            queues.queue_of(key);
        }
        assert!(queues.0.lock().len() < 10);
        assert!(Arc::ptr_eq(&used, &queues.queue_of(0)));
    }
}
