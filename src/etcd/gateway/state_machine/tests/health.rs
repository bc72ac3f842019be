//! When a gateway has a quorum (TR-4), and what its health checks say
//! (`docs/reference/gateway.md`).

use super::Choices;
use super::world::World;
use crate::state_machine::health::outage::{self, Exposure, Patience};
use crate::state_machine::health::{Arrivals, Condition, Heard, Observation, Size, TICK};
use crate::state_machine::{Answer, Machine, Question, Reply};
use quorate_client::Error;
use quorate_core::random::Random;
use quorate_core::types::{Committee, Instant, ReplicaId, Span};
use quorate_net::heartbeat::ReplicaStanding::{NotVoting, Serving, Stuck};
use std::collections::BTreeMap;

/// The time for a page of 1 MiB with a last event of 64 KiB, on the slowest supported link.
pub(super) const PAGE_SECONDS: u64 = 44;

fn is_recent(event: Option<Instant>, now: Instant) -> bool {
    event.is_some_and(|then| now.since(then) < Span::seconds(1))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Link {
    Frames,
    /// Only parts of one large frame arrive.
    Parts,
    Silent,
    RefusesKey,
}

struct Replica {
    link: Link,
    heard: Heard,
    /// A new member gets time to connect.
    last_data: Instant,
}

pub(super) struct Health {
    replicas: BTreeMap<u16, Replica>,
    /// The members from the next tick on.
    members: Vec<u16>,
    last_tick: Instant,
    last_quorum: Instant,
    last_inquiry: Option<Instant>,
    last_size_asked: Option<Instant>,
    last_page_in_outage: Option<Instant>,
    last_size: Option<Size>,
    last_probe_sent: Option<Instant>,
    last_probe: Option<(Instant, Condition)>,
}

impl Health {
    pub(super) fn new() -> Health {
        Health {
            replicas: BTreeMap::new(),
            members: vec![0, 1, 2, 3],
            last_tick: Instant(0),
            last_quorum: Instant(0),
            last_inquiry: None,
            last_size_asked: None,
            last_page_in_outage: None,
            last_size: None,
            last_probe_sent: None,
            last_probe: None,
        }
    }

    pub(super) fn next_tick(&self) -> Instant {
        self.last_tick.plus(TICK)
    }

    pub(super) fn set_links(&mut self, link: Link) {
        for replica in self.replicas.values_mut() {
            replica.link = link;
        }
    }

    pub(super) fn change_replicas(&mut self, random: &mut Random) {
        if random.one_in(6) {
            let first = random.one_of(&[0, 2]);
            self.members = (first..first + random.one_of(&[4, 7])).collect();
            return narrate!("the members become {:?}", self.members);
        }
        let link = random.one_of(&[
            Link::Frames,
            Link::Frames,
            Link::Parts,
            Link::Silent,
            Link::RefusesKey,
        ]);
        let standing = random.one_of(&[Serving, Serving, Stuck, NotVoting]);
        for (id, replica) in self.replicas.iter_mut().filter(|_| random.one_in(2)) {
            narrate!("replica {id} is now {standing:?}, with {link:?}");
            replica.link = link;
            replica.heard.standing = Some(standing);
        }
    }

    fn observe(&mut self, now: Instant) -> Observation {
        self.replicas.retain(|id, _| self.members.contains(id));
        let link = self.replicas.values().next().map_or(Link::Frames, |replica| replica.link);
        for id in &self.members {
            let arrivals = Arrivals::default();
            let heard = Heard {
                member: ReplicaId(*id),
                standing: None,
                heartbeat_age: None,
                arrivals,
                is_connected: true,
            };
            let new = Replica { link, heard, last_data: self.last_tick };
            let replica = self.replicas.entry(*id).or_insert(new);
            replica.heard.is_connected = replica.link != Link::RefusesKey;
            replica.heard.heartbeat_age = match replica.link {
                Link::Frames => Some(Span::ZERO),
                _ => replica.heard.heartbeat_age.map(|age| age.plus(TICK)),
            };
            match replica.link {
                Link::Frames => replica.heard.arrivals.frames += 1,
                Link::Parts => replica.heard.arrivals.last_part = Some(now),
                Link::Silent | Link::RefusesKey => continue,
            }
            replica.last_data = now;
        }
        self.last_tick = now;
        Observation {
            committee: Committee::of(self.members.iter().copied().map(ReplicaId))
                .expect("it is valid"),
            members: self.replicas.values().map(|replica| replica.heard).collect(),
            result_bytes: 64 << 10,
        }
    }

    fn is_enough(&self) -> bool {
        let faults = self.members.len() / 3;
        let is_heard =
            |replica: &&Replica| self.last_tick.since(replica.last_data) < Span::seconds(3);
        let standings =
            self.replicas.values().filter(is_heard).map(|replica| replica.heard.standing);
        let voting = standings.filter(|standing| *standing != Some(NotVoting));
        let serving = voting.clone().filter(|standing| *standing != Some(Stuck));
        voting.count() > 2 * faults && serving.count() > faults
    }

    pub(super) fn on_ask(&mut self, question: &Question, now: Instant) {
        let last = match question {
            Question::Probe => &mut self.last_probe_sent,
            Question::Inquire => &mut self.last_inquiry,
            Question::Size => &mut self.last_size_asked,
            _ => return,
        };
        require!(!is_recent(last.replace(now), now), "{question:?} twice in a second");
    }

    pub(super) fn judge_size(
        &mut self,
        answer: &Answer,
        machine: &Machine,
        began: Instant,
        now: Instant,
    ) {
        require!(now.since(began) < Span::seconds(1), "a page waits too long for the size");
        let is_latest = matches!(answer, Answer::Size(told) if *told == self.last_size);
        require!(is_latest, "the latest known size is {:?}", self.last_size);

        if !machine.has_quorum() {
            self.last_page_in_outage = Some(now);
        }
        let last_attempt = self.last_size_asked.max(self.last_page_in_outage);
        require!(is_recent(last_attempt, now), "nobody has asked for the size");
    }

    /// An alarm ends only when the replicas say that there is room, and not when they say nothing.
    pub(super) fn on_size(&mut self, mut size: Size) {
        if let (None, Some(last)) = (size.is_party_full, self.last_size) {
            size.is_party_full = last.is_party_full;
        }
        self.last_size = Some(size);
    }

    pub(super) fn on_probed(&mut self, reply: &Result<Reply, Error>, now: Instant) {
        if let Ok(Reply::Probed { size: Some(size), .. }) = reply {
            self.on_size(*size);
        }
        let condition = match reply {
            Ok(Reply::Probed { is_executed: true, .. }) => match self.last_size {
                Some(Size { is_party_full: Some(true), .. }) => Condition::Full,
                Some(size) if size.data_bytes == size.quota_bytes => Condition::Full,
                _ => Condition::Healthy,
            },
            _ => Condition::Unavailable,
        };
        self.last_probe = Some((now, condition));
    }

    pub(super) fn judge(&self, answer: &Answer, machine: &Machine, now: Instant) {
        let expected = match self.last_probe {
            _ if !machine.has_quorum() => Condition::Unavailable,
            _ if machine.is_stalled() => Condition::Stalled,
            Some((ended, condition)) if now.since(ended) <= Span::seconds(1) => condition,
            _ => fail!("a health check is answered without a recent probe"),
        };
        let is_right = matches!(answer, Answer::Condition(told) if *told == expected);
        require!(is_right, "the gateway is {expected:?}");
    }
}

impl World {
    pub(super) fn tick(&mut self) {
        let observation = self.health.observe(self.now());
        let asked = self.input(|machine| machine.on_observation(&observation));
        for Heard { member, heartbeat_age, is_connected, .. } in observation.members {
            let is_due = is_connected && heartbeat_age.is_none_or(|age| age > Span::seconds(1));
            require!(asked.contains(&member) == is_due, "{member:?} needs a request: {is_due}");
        }
        if self.health.is_enough() {
            self.health.last_quorum = self.now();
        } else {
            let inquires =
                self.open_questions().any(|question| matches!(question, Question::Inquire));
            let has_inquired = is_recent(self.health.last_inquiry, self.now());
            require!(inquires || has_inquired, "the gateway does not look for new members");
        }
        let expected = self.now().since(self.health.last_quorum) <= Span::seconds(1);
        require!(self.machine.has_quorum() == expected, "has_quorum must be {expected}");
    }
}

/// The table under "No quorum".
#[test]
fn each_method_ends_in_an_outage_as_documented() {
    let reads = ["Range", "LeaseTimeToLive", "LeaseLeases", "Leader", "Status"];
    let writes = [
        "Put",
        "DeleteRange",
        "Txn",
        "Compact",
        "LeaseGrant",
        "LeaseRevoke",
        "Unlock",
        "Resign",
        "Proclaim",
    ];
    let streams = ["Watch", "Observe", "LeaseKeepAlive", "RangeStream"];
    let waiters = ["Lock", "Campaign"];
    for method in [&reads[..], &writes, &streams, &waiters].concat() {
        let path = format!("/service/{method}");
        let is_waiter = waiters.contains(&method);

        let with_leader = Exposure::of(&path, true);
        assert_eq!(with_leader.patience, Patience::None, "{method}");
        assert_eq!(with_leader.ends_stream, streams.contains(&method), "{method}");
        let may_write = is_waiter || writes.contains(&method);
        let error =
            if may_write { "etcdserver: request timed out" } else { "etcdserver: no leader" };
        assert_eq!(outage::error(with_leader.may_have_effect).message(), error, "{method}");

        let without = Exposure::of(&path, false);
        let patience = if is_waiter { Patience::Unlimited } else { Patience::Timeout };
        assert_eq!(without.patience, patience, "{method}");
        assert!(!without.ends_stream, "{method}");
    }
}
