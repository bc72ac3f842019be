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

use super::{Password, Salt, UserName, Verifier};
use crate::state_machine::transitions::Transition;
use crate::state_machine::turns::Turns;
use ed25519_dalek::SigningKey;
use quorate_core::types::Span;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use subtle::ConstantTimeEq;

const PAUSE_OF_NAME: Span = Span::seconds(1);
const PAUSE_OF_SOURCE: Span = Span::milliseconds(100);

/// A login that has waited this long for its hash is refused, so a flood leaves no backlog.
const MAX_WAIT: Span = Span::seconds(5);

/// How many different wrong passwords the instances of an application may repeat for free.
const MAX_OLD_PASSWORDS: usize = 8;

/// Where a login comes from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LoginOrigin {
    Host(IpAddr),
    /// A local user on a Unix socket, identified by the user ID.
    LocalUser(u32),
    /// A connection that has shown a token of this user. etcd's Go client logs in again for each
    /// stream, and must not wait behind a stranger on its host.
    User(UserName),
}

impl LoginOrigin {
    /// Treats all loopback addresses as one source, and likewise each IPv6 /48, because a guesser
    /// could otherwise change its address for every attempt.
    pub(crate) fn host(address: IpAddr) -> LoginOrigin {
        LoginOrigin::Host(match address.to_canonical() {
            address if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 80 << 80).into(),
            address => address,
        })
    }
}

/// A fast hash of a password, which never leaves the memory.
type Fingerprint = [u8; 32];

pub(crate) struct Attempt {
    pub(crate) name: UserName,
    pub(crate) password: Arc<Password>,
    /// None for an unknown name.
    pub(crate) verifier: Option<Verifier>,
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
pub(crate) enum Failure {
    /// The name or the password is wrong.
    Wrong,
    /// The password was not hashed, because too many others wait.
    Busy,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LoginId(u64);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LoginTimer {
    MaxWait,
    PauseOfSource,
    PauseOfName,
}

pub(crate) enum LoginOutput {
    StartTimer(LoginId, LoginTimer, Span),
    /// Asks for [`Password::derive_key`].
    Hash(LoginId, Arc<Password>, Salt),
    /// A login has ended. The result is the user's signing key if the password is right.
    Ended(LoginId, Result<Box<SigningKey>, Failure>),
}

/// The last queue that a login has joined, or that it has passed them all.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Name,
    Source,
    Hasher,
    Hashing,
    /// It has failed, and keeps its places.
    Pausing,
}

struct Login {
    source: LoginOrigin,
    attempt: Attempt,
    stage: Stage,
}

impl Login {
    fn queue_of_name(&self) -> (LoginOrigin, UserName) {
        (self.source.clone(), self.attempt.name.clone())
    }
}

/// After each input, the caller takes all [outputs](Logins::poll).
#[derive(Default)]
pub(crate) struct Logins {
    open: BTreeMap<LoginId, Login>,
    last_id: u64,
    names: Turns<(LoginOrigin, UserName), LoginId>,
    sources: Turns<LoginOrigin, LoginId>,
    hasher: Turns<(), LoginId>,
    /// The logins that have become the first in their last queue.
    first: VecDeque<LoginId>,
    /// The last wrong passwords in each queue of a name, until it is empty.
    wrong: BTreeMap<(LoginOrigin, UserName), Vec<Fingerprint>>,
    /// The last right password of each user.
    known: BTreeMap<UserName, (Fingerprint, SigningKey)>,
    outputs: VecDeque<LoginOutput>,
}

impl Logins {
    pub(crate) fn begin(&mut self, source: LoginOrigin, attempt: Attempt) -> LoginId {
        self.last_id += 1;
        let id = LoginId(self.last_id);
        let login = Login { source, attempt, stage: Stage::Name };
        self.first.extend(self.names.join(login.queue_of_name(), id).then_some(id));
        self.open.insert(id, login);
        id
    }

    /// The caller has hung up. Returns whether the login is dropped.
    ///
    /// After the first queue, it runs to its end. Otherwise a guesser would skip the pause and the log
    /// by cancelling each call that does not succeed at once.
    pub(crate) fn abandon(&mut self, id: LoginId) -> bool {
        let is_dropped = self.stage(id) == Some(Stage::Name);
        if is_dropped {
            Transition::WaitingLoginIsDropped.note();
            self.remove(id);
        }
        is_dropped
    }

    pub(crate) fn on_timer(&mut self, id: LoginId, timer: LoginTimer) {
        match timer {
            LoginTimer::MaxWait
                if matches!(self.stage(id), Some(Stage::Source | Stage::Hasher)) =>
            {
                Transition::LoginHasWaitedTooLong.note();
                self.first.extend(self.sources.leave(id));
                self.fail(id, Failure::Busy);
            }
            LoginTimer::MaxWait => {}
            LoginTimer::PauseOfSource => self.first.extend(self.sources.leave(id)),
            LoginTimer::PauseOfName => self.remove(id),
        }
    }

    pub(crate) fn on_hashed(&mut self, id: LoginId, key: SigningKey) {
        let login = &self.open[&id];
        let fingerprint = login.attempt.fingerprint();
        if login.attempt.is_right(&key) {
            self.known.insert(login.attempt.name.clone(), (fingerprint, key.clone()));
            return self.end(id, Ok(key));
        }
        let wrong = self.wrong.entry(login.queue_of_name()).or_default();
        wrong.insert(0, fingerprint);
        wrong.truncate(MAX_OLD_PASSWORDS);
        self.outputs.push_back(LoginOutput::StartTimer(
            id,
            LoginTimer::PauseOfSource,
            PAUSE_OF_SOURCE,
        ));
        self.fail(id, Failure::Wrong);
    }

    pub(crate) fn poll(&mut self) -> Option<LoginOutput> {
        while let Some(id) = self.first.pop_front() {
            self.on_turn(id);
        }
        self.outputs.pop_front()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.wrong.is_empty() && self.sources.is_empty()
    }

    fn on_turn(&mut self, id: LoginId) {
        let login = &self.open[&id];
        // While this login waited, another one may have proved the same password right.
        if let Some(key) = self.known_key(&login.attempt) {
            Transition::LoginNeedsNoHash.note();
            return self.end(id, Ok(key));
        }
        // Instances that still have the old password learn nothing by repeating it. They must not
        // hold up those that have the new one.
        if self.repeats_wrong_password(login) {
            Transition::LoginRepeatsAWrongPassword.note();
            return self.end(id, Err(Failure::Wrong));
        }
        let login = self.open.get_mut(&id).expect("it is in a queue");
        match login.stage {
            Stage::Name => {
                login.stage = Stage::Source;
                self.outputs.push_back(LoginOutput::StartTimer(id, LoginTimer::MaxWait, MAX_WAIT));
                self.first.extend(self.sources.join(login.source.clone(), id).then_some(id));
            }
            Stage::Source => {
                login.stage = Stage::Hasher;
                self.first.extend(self.hasher.join((), id).then_some(id));
            }
            Stage::Hasher => {
                login.stage = Stage::Hashing;
                let password = Arc::clone(&login.attempt.password);
                self.outputs.push_back(LoginOutput::Hash(id, password, login.attempt.salt()));
            }
            Stage::Hashing | Stage::Pausing => unreachable!("it waits in no queue"),
        }
    }

    fn known_key(&self, attempt: &Attempt) -> Option<SigningKey> {
        let fingerprint = attempt.fingerprint();
        let (right, key) = self.known.get(&attempt.name)?;
        (bool::from(right.ct_eq(&fingerprint)) && attempt.is_right(key)).then(|| key.clone())
    }

    fn repeats_wrong_password(&self, login: &Login) -> bool {
        let fingerprint = login.attempt.fingerprint();
        let mut earlier = self.wrong.get(&login.queue_of_name()).into_iter().flatten();
        earlier.any(|wrong| wrong.ct_eq(&fingerprint).into())
    }

    fn stage(&self, id: LoginId) -> Option<Stage> {
        self.open.get(&id).map(|login| login.stage)
    }

    /// Ends a login without a pause.
    fn end(&mut self, id: LoginId, result: Result<SigningKey, Failure>) {
        self.outputs.push_back(LoginOutput::Ended(id, result.map(Box::new)));
        self.remove(id);
    }

    /// Ends a login with a failure, and holds up its name's queue for a while. That includes a
    /// login that was never hashed, which has still tested a guess against the known password.
    fn fail(&mut self, id: LoginId, failure: Failure) {
        self.open.get_mut(&id).expect("it is in a queue").stage = Stage::Pausing;
        self.first.extend(self.hasher.leave(id));
        self.outputs.push_back(LoginOutput::Ended(id, Err(failure)));
        self.outputs.push_back(LoginOutput::StartTimer(id, LoginTimer::PauseOfName, PAUSE_OF_NAME));
    }

    fn remove(&mut self, id: LoginId) {
        let queue = self.open.remove(&id).expect("a login is removed once").queue_of_name();
        self.first.extend(self.hasher.leave(id));
        self.first.extend(self.sources.leave(id));
        self.first.extend(self.names.leave(id));
        if self.names.first(&queue).is_none() {
            self.wrong.remove(&queue);
        }
    }
}
