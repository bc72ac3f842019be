//! "What a guesser can do": honest users and guessers log in and hang up, while passwords change.

use super::{Choices, File, Line, PASSWORDS, any_name, hash};
use crate::state_machine::access::{
    Attempt, Failure, LoginId, LoginOrigin, LoginOutput, LoginTimer, Logins, Password, UserName,
};
use ed25519_dalek::SigningKey;
use quorate_core::random::Random;
use quorate_core::types::{Instant, Span};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Each source with two of its addresses.
const SOURCES: [[&str; 2]; 4] = [
    ["127.0.0.9", "::1"],
    ["10.0.0.1", "::ffff:10.0.0.1"],
    ["10.0.0.2", "::ffff:10.0.0.2"],
    ["2001:db8:1:2::1", "2001:db8:1:ff00::2"],
];

const SECOND: Span = Span::seconds(1);

#[derive(Clone)]
struct Login {
    source: usize,
    name: UserName,
    password: &'static str,
    /// The user when the login began.
    line: Option<Line>,
    began: Instant,
    is_hashed: bool,
}

impl Login {
    fn right_key(&self) -> Option<&SigningKey> {
        self.line.as_ref().filter(|line| line.password == self.password).map(|line| &line.key)
    }

    fn shares_queue_with(&self, other: &Login) -> bool {
        self.source == other.source && self.name == other.name
    }

    fn repeats(&self, other: &Login) -> bool {
        self.shares_queue_with(other) && self.password == other.password && self.line == other.line
    }
}

#[derive(Default)]
pub(super) struct Model {
    logins: Logins,
    file: File,
    sources: u64,
    now: Instant,
    timers: BTreeSet<(Instant, LoginId, LoginTimer)>,
    hashing: Option<(LoginId, SigningKey)>,
    open: BTreeMap<LoginId, Login>,
    /// The failures from which their callers have learnt something.
    guesses: Vec<(Instant, Login)>,
    /// The key of each user's last successful login.
    known: BTreeMap<UserName, SigningKey>,
}

impl super::Model for Model {
    fn new(random: &mut Random) -> Model {
        Model { sources: random.one_of(&[1, 2, 4]), ..Model::default() }
    }

    fn step(&mut self, random: &mut Random) {
        match random.below(20) {
            0 => self.file.change(random),
            1..8 => self.begin(random),
            8 | 9 => self.hang_up(random),
            10..15 => self.end_hash(),
            _ => self.wait(Span::milliseconds(random.one_of(&[20, 20, 100, 100, 500, 900, 3_000]))),
        }
    }

    /// Each login ends, and leaves nothing behind.
    fn finish(&mut self) {
        while self.hashing.is_some() || !self.timers.is_empty() {
            self.end_hash();
            self.wait(Span::milliseconds(100));
        }
        require!(self.open.is_empty(), "{:?} never end", self.open.keys());
        require!(self.logins.is_empty(), "logins that have ended still hold memory");
    }
}

impl Model {
    fn begin(&mut self, random: &mut Random) {
        let name = any_name(random);
        let line = self.file.lines.get(&name).cloned();
        let right = line.as_ref().map(|line| line.password).filter(|_| random.one_in(2));
        let password = right.unwrap_or_else(|| random.one_of(&PASSWORDS));
        let source = random.below(self.sources) as usize;
        let address = random.one_of(&SOURCES[source]).parse().expect("it is valid");
        let attempt = Attempt {
            name: name.clone(),
            password: Arc::new(Password::new(password.into()).expect("it is valid")),
            verifier: self.file.users.verifier(&name),
        };
        let id = self.logins.begin(LoginOrigin::host(address), attempt);
        narrate!("at {:?}, {id:?} from {address} tries {name} with {password}", self.now);

        let login = Login { source, name, password, line, began: self.now, is_hashed: false };
        let is_known =
            login.right_key().is_some_and(|key| self.known.get(&login.name) == Some(key));
        let must_succeed_at_once = is_known && !self.is_behind_its_own(id, &login);
        self.open.insert(id, login);
        self.take_outputs();
        require!(!must_succeed_at_once || !self.open.contains_key(&id), "a known password waits");
    }

    /// Whether another login of its source and name is open, or has failed in the last second.
    fn is_behind_its_own(&self, id: LoginId, login: &Login) -> bool {
        let earlier = self.open.range(..id).map(|(_, other)| other);
        earlier.chain(self.guesses_within(SECOND)).any(|other| other.shares_queue_with(login))
    }

    fn guesses_within(&self, span: Span) -> impl Iterator<Item = &Login> {
        let recent =
            self.guesses.iter().rev().take_while(move |(at, _)| self.now.since(*at) < span);
        recent.map(|(_, login)| login)
    }

    fn hang_up(&mut self, random: &mut Random) {
        let Some(&id) = random.pick(&Vec::from_iter(self.open.keys().copied())) else { return };
        narrate!("{id:?} hangs up");

        // Once a login is first in its queue, not succeeding at once tells the caller that its
        // password is not the known one.
        let has_learnt_nothing = self.is_behind_its_own(id, &self.open[&id]);
        let is_dropped = self.logins.abandon(id);
        require!(is_dropped == has_learnt_nothing, "is_dropped must be {has_learnt_nothing}");
        if is_dropped {
            self.open.remove(&id);
        }
        self.take_outputs();
    }

    fn end_hash(&mut self) {
        if let Some((id, key)) = self.hashing.take() {
            self.logins.on_hashed(id, key);
            self.take_outputs();
        }
    }

    fn wait(&mut self, span: Span) {
        let end = self.now.plus(span);
        while let Some(&(due, id, timer)) = self.timers.first().filter(|(due, ..)| *due <= end) {
            self.timers.pop_first();
            self.now = due;
            self.logins.on_timer(id, timer);
            self.take_outputs();
        }
        self.now = end;

        // Nobody is held up by the pauses of others.
        for (id, login) in
            self.open.iter().filter(|(id, login)| !self.is_behind_its_own(**id, login))
        {
            require!(
                self.hashing.is_some() || self.is_source_paused(login),
                "{id:?} waits for nothing"
            );
        }
    }

    fn is_source_paused(&self, login: &Login) -> bool {
        let mut recent = self.guesses_within(Span::milliseconds(100));
        recent.any(|guess| guess.is_hashed && guess.source == login.source)
    }

    fn take_outputs(&mut self) {
        while let Some(output) = self.logins.poll() {
            match output {
                LoginOutput::StartTimer(id, timer, span) => {
                    _ = self.timers.insert((self.now.plus(span), id, timer))
                }
                LoginOutput::Hash(id, password, salt) => {
                    narrate!("  hashes {id:?}");
                    require!(self.hashing.is_none(), "two passwords are hashed at once");
                    require!(
                        !self.is_source_paused(&self.open[&id]),
                        "a source gets too many hashes"
                    );
                    self.open.get_mut(&id).expect("it is open").is_hashed = true;
                    self.hashing = Some((id, hash(password.as_bytes(), &salt)));
                }
                LoginOutput::Ended(id, result) => self.on_ended(id, result),
            }
        }
    }

    fn on_ended(&mut self, id: LoginId, result: Result<Box<SigningKey>, Failure>) {
        narrate!("  at {:?}, {id:?} ends with {:?}", self.now, result.as_ref().map(drop));
        let Some(login) = self.open.remove(&id) else { fail!("it is not open") };
        require!(!self.is_behind_its_own(id, &login), "a source tries two passwords in a second");
        match result {
            Ok(key) => {
                require!(login.right_key() == Some(&key), "a wrong password is accepted");
                self.known.insert(login.name, *key);
                return;
            }
            Err(Failure::Busy) => {
                require!(self.now.since(login.began) >= Span::seconds(5), "it has hardly waited")
            }
            Err(Failure::Wrong) if login.right_key().is_some() => fail!("the password is right"),
            Err(Failure::Wrong) if login.is_hashed => {}
            Err(Failure::Wrong) => {
                let is_repeated = self.guesses.iter().any(|(_, guess)| guess.repeats(&login));
                return require!(is_repeated, "a new guess is refused without the time of a hash");
            }
        }
        self.guesses.push((self.now, login));
    }
}
