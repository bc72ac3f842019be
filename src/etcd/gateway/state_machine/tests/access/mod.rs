//! Who may call, as `docs/guides/access.md` describes it.

mod logins;
mod reload;
mod tokens;

use super::{Choices, Model, explore};
use crate::state_machine::access::{Allowance, Salt, UserName, Users, Verifier, is_open_method};
use crate::state_machine::transitions;
use ed25519_dalek::SigningKey;
use quorate_core::random::Random;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const NAMES: [&str; 3] = ["ann", "bob", "cy"];
const PASSWORDS: [&str; 4] = ["one", "two", "three", "four"];

#[test]
fn logins_match_the_documentation() {
    explore::<logins::Model>(0..150, transitions::LOGINS);
}

#[test]
fn tokens_match_the_documentation() {
    explore::<tokens::Model>(0..100, transitions::TOKENS);
}

#[test]
fn reloads_match_the_documentation() {
    explore::<reload::Model>(0..100, transitions::RELOADS);
}

#[test]
fn allowance_of_a_stranger_matches_the_documentation() {
    explore::<Stranger>(0..100, &[]);
}

#[test]
fn only_the_login_the_members_and_the_health_check_need_no_token() {
    let definitions = prost_reflect::DescriptorPool::decode(crate::api::DEFINITIONS).unwrap();
    let mut open = Vec::new();
    for service in definitions.services() {
        for method in service.methods() {
            if is_open_method(&format!("/{}/{}", service.full_name(), method.name())) {
                open.push(format!("{}.{}", service.name(), method.name()));
            }
        }
    }
    open.sort();
    assert_eq!(open, ["Auth.Authenticate", "Cluster.MemberList", "Health.Check", "Health.Watch"]);
}

/// Stands in for Argon2id, which is slow on purpose.
fn hash(password: &[u8], salt: &Salt) -> SigningKey {
    SigningKey::from_bytes(
        &Sha256::new().chain_update(password).chain_update(salt).finalize().into(),
    )
}

/// A line of the file of users, with its secrets.
#[derive(Clone, PartialEq)]
struct Line {
    name: UserName,
    password: &'static str,
    key: SigningKey,
    salt: Salt,
}

#[derive(Default)]
struct File {
    users: Users,
    lines: BTreeMap<UserName, Line>,
    /// Every line so far, including those that were replaced.
    all_lines: Vec<Line>,
}

fn any_name(random: &mut Random) -> UserName {
    random.one_of(&NAMES).parse().expect("it is valid")
}

impl File {
    /// Adds or removes a user, or sets a password, which may be the same as before.
    fn change(&mut self, random: &mut Random) {
        let name = any_name(random);
        if self.lines.remove(&name).is_some() {
            self.users.remove(&name).expect("the user exists");
        }
        if random.one_in(4) {
            return narrate!("removes {name}");
        }
        let password = random.one_of(&PASSWORDS);
        narrate!("gives {name} the password {password}");
        let salt = u128::from(random.any()).to_be_bytes();
        let key = hash(password.as_bytes(), &salt);
        self.users.insert(&name, Verifier { salt, key: key.verifying_key() }).expect("it is new");
        let line = Line { name: name.clone(), password, key, salt };
        self.lines.insert(name, line.clone());
        self.all_lines.push(line);
    }

    fn has(&self, line: &Line) -> bool {
        self.lines.get(&line.name) == Some(line)
    }
}

#[derive(Default)]
struct Stranger {
    allowance: Allowance,
    bytes: usize,
    requests: usize,
    has_expired_token: bool,
    largest_read: u64,
}

impl Model for Stranger {
    fn new(random: &mut Random) -> Stranger {
        Stranger { largest_read: random.one_of(&[1, 5_000, 200_000]), ..Stranger::default() }
    }

    fn step(&mut self, random: &mut Random) {
        if random.one_in(20) {
            self.allowance.extend();
            self.has_expired_token = true;
        }
        let bytes = random.below(self.largest_read) as usize;
        let requests = random.below(10) as usize;
        self.allowance.spend(bytes, requests);
        self.bytes += bytes;
        self.requests += requests;

        let max_bytes = if self.has_expired_token { 8 << 20 } else { 16 << 10 };
        let max_requests = if self.has_expired_token { 1_024 } else { 32 };
        let is_used_up = self.bytes >= max_bytes || self.requests > max_requests;
        require!(self.allowance.is_used_up() == is_used_up, "is_used_up must be {is_used_up}");
        let is_near = self.bytes > max_bytes / 2 || self.requests > max_requests / 2;
        require!(self.allowance.is_half_spent() == is_near, "is_half_spent must be {is_near}");
    }
}
