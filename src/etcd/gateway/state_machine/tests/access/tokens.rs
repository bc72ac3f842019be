//! Tokens travel between connections and gateways, while users change and clocks jump.

use super::{Choices, File, Line};
use crate::state_machine::access::{Credentials, LoginOrigin, Rules, TokenError};
use quorate_core::crypto::ClusterId;
use quorate_core::random::Random;
use quorate_core::types::Digest;
use std::time::Duration;

const CLUSTER: ClusterId = ClusterId(Digest([1; 32]));
const OTHER_CLUSTER: ClusterId = ClusterId(Digest([2; 32]));

#[derive(Clone)]
struct Token {
    text: Vec<u8>,
    /// None if it is forged, or from another cluster.
    line: Option<Line>,
    issued: Duration,
}

#[derive(Default)]
struct Connection {
    credentials: Credentials,
    last_token: Option<Vec<u8>>,
    shown: Vec<Line>,
}

pub(super) struct Model {
    file: File,
    lifetime: Option<Duration>,
    now: Duration,
    tokens: Vec<Token>,
    connections: [Connection; 3],
}

impl super::Model for Model {
    fn new(random: &mut Random) -> Model {
        Model {
            file: File::default(),
            lifetime: (!random.one_in(4)).then_some(Duration::from_secs(10)),
            now: Duration::from_secs(1_000_000),
            tokens: Vec::new(),
            connections: Default::default(),
        }
    }

    fn step(&mut self, random: &mut Random) {
        let index = random.below(3) as usize;
        match random.below(20) {
            0 => self.file.change(random),
            1 | 2 => self.now += Duration::from_secs(random.one_of(&[1, 5, 10])),
            3 => self.now -= Duration::from_secs(random.one_of(&[1, 11])),
            4..7 => self.log_in(index, random),
            7 => self.forge(random),
            // A connection is closed a moment after its user has changed. It may call in between.
            8 | 9 => self.connections[index] = Connection::default(),
            _ => self.call(index, random),
        }
        for Connection { credentials, shown, .. } in &self.connections {
            let must_close = shown.iter().any(|line| !self.file.has(line));
            let is_closed = credentials.are_withdrawn(&self.file.users);
            require!(is_closed == must_close, "are_withdrawn must be {must_close}");
            let has_right_source = match credentials.source(LoginOrigin::LocalUser(7)) {
                LoginOrigin::Host(_) | LoginOrigin::LocalUser(_) => shown.is_empty(),
                LoginOrigin::User(name) => shown.iter().any(|line| line.name == name),
            };
            require!(has_right_source, "a connection's logins wait in the wrong queue");
        }
    }
}

fn recent<T: Clone>(all: &[T], random: &mut Random) -> Option<T> {
    random.pick(&all[all.len().saturating_sub(4)..]).cloned()
}

impl Model {
    /// The user may have changed while the password was checked.
    fn log_in(&mut self, index: usize, random: &mut Random) {
        let Some(line) = recent(&self.file.all_lines, random) else { return };
        let connection = &mut self.connections[index];
        let rules = Rules {
            cluster: CLUSTER,
            users: &self.file.users,
            token_lifetime: self.lifetime,
            now: self.now,
        };
        let token = connection.credentials.log_in(&line.name, &line.key, &rules);
        narrate!("at {:?}, {} logs in on connection {index}: {token:?}", self.now, line.name);
        require!(
            token.is_some() == self.file.has(&line),
            "only the current password gives a token"
        );
        if let Some(text) = token.map(String::into_bytes) {
            connection.last_token = Some(text.clone());
            connection.shown.push(line.clone());
            self.tokens.push(Token { text, line: Some(line), issued: self.now });
        }
    }

    fn forge(&mut self, random: &mut Random) {
        let Some(Token { mut text, line: Some(line), .. }) = recent(&self.tokens, random) else {
            return;
        };
        let place = random.below(text.len() as u64) as usize;
        match random.below(3) {
            0 => text.truncate(place),
            1 => text[place] ^= 1,
            _ => {
                let rules = Rules {
                    cluster: OTHER_CLUSTER,
                    users: &self.file.users,
                    token_lifetime: None,
                    now: self.now,
                };
                text = Credentials::default()
                    .log_in(&line.name, &line.key, &rules)
                    .unwrap_or_default()
                    .into();
            }
        }
        self.tokens.push(Token { text, line: None, issued: self.now });
    }

    fn call(&mut self, index: usize, random: &mut Random) {
        let Some(Token { text, line, issued }) = recent(&self.tokens, random) else { return };
        let connection = &mut self.connections[index];
        let rules = Rules {
            cluster: CLUSTER,
            users: &self.file.users,
            token_lifetime: self.lifetime,
            now: self.now,
        };
        let verdict = connection.credentials.admit(&text, &rules);
        narrate!(
            "at {:?}, connection {index} shows {}: {verdict:?}",
            self.now,
            text.escape_ascii()
        );

        let line = line.filter(|line| self.file.has(line));
        let is_old = self.lifetime.is_some_and(|lifetime| self.now.abs_diff(issued) > lifetime);
        let expected = match line {
            _ if connection.last_token.as_ref() == Some(&text) => Ok(()),
            None => Err(TokenError::Invalid),
            Some(_) if is_old => Err(TokenError::Expired),
            Some(_) => Ok(()),
        };
        require!(verdict == expected, "the verdict must be {expected:?}");
        connection.shown.extend(line);
        if verdict.is_ok() {
            connection.last_token = Some(text);
        }
    }
}
