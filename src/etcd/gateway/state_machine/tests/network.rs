//! Questions on their way to the cluster, and replies on their way back. Anything may happen between
//! the two. A question that the gateway has given up may still be executed, and even be answered.

use super::Choices;
use super::cluster::TIMEOUT;
use super::world::World;
use crate::state_machine::context::Actor;
use crate::state_machine::{Question, Reply, Ticket, Topic};
use quorate_client::Error;
use quorate_core::random::Random;
use quorate_core::types::{Instant, Span};
use quorate_kv::KvRefusal;
use quorate_session::ReadFailure;
use quorate_state::{Denial, KeyRange};
use std::mem::replace;

pub(super) struct Exchange {
    pub(super) question: Question,
    asked: Instant,
    stage: Stage,
    is_forgotten: bool,
    failed_at: Option<Instant>,
}

enum Stage {
    Asked,
    Executed(Box<Result<Reply, Error>>),
    Delivered,
}

pub(super) fn is_of_watch(question: &Question) -> bool {
    matches!(question, Question::Watch(_) | Question::Previous { .. })
}

impl World {
    pub(super) fn on_ask(&mut self, ticket: Ticket, question: Question) {
        narrate!("    asks {ticket:?} {question:?}");
        let is_in_vain = matches!(question, Question::Size) && !self.machine.has_quorum();
        require!(!is_in_vain, "a page waits for the size in an outage");
        self.health.on_ask(&question, self.now());
        let exchange = Exchange {
            question,
            asked: self.now(),
            stage: Stage::Asked,
            is_forgotten: false,
            failed_at: None,
        };
        self.exchanges.insert(ticket, exchange);
        self.require_limits_of_questions();
    }

    fn require_limits_of_questions(&self) {
        let count = |is_counted: fn(&Question) -> bool| {
            self.open_questions().filter(|question| is_counted(question)).count()
        };
        let checks = count(|question| matches!(question, Question::Check(_)));
        require!(checks <= self.limits.checks, "{checks} checks are in flight");
        let open = self.exchanges.iter().filter(|(_, exchange)| !exchange.is_forgotten);
        let ordered = open.filter(|(ticket, _)| ticket.actor == Actor::OrderedCheck).count();
        require!(ordered <= 1, "{ordered} ordered checks are in flight");
        // The client library keeps a read until it ends, even if the gateway forgets it.
        let unended = self.exchanges.values().filter(|exchange| exchange.failed_at.is_none());
        let lists = unended.filter(|open| matches!(open.question, Question::List(_))).count();
        require!(lists <= self.limits.lists, "{lists} lists are in flight");
        let history_readers = self.topics().filter(|topic| !topic.follows_revisions).count();
        require!(
            history_readers <= self.limits.history_readers,
            "{history_readers} watches read the history"
        );
        let feeds = self.topics().filter(|topic| topic.keys == KeyRange::all()).count();
        require!(feeds <= 1, "the watches do not share one feed");
        let feeds = self.topics().filter(|topic| topic.follows_revisions).count();
        require!(feeds <= 1 || !self.has_always_had_all_rights(), "one right has {feeds} feeds");
    }

    pub(super) fn on_continue(&mut self, ticket: Ticket) {
        let now = self.now();
        let exchange = self.exchange(ticket);
        require!(exchange.failed_at != Some(now), "a failed watch is continued without a pause");
        let stage = replace(&mut exchange.stage, Stage::Asked);
        require!(matches!(stage, Stage::Delivered), "a watch is continued before its reply");
    }

    pub(super) fn on_forget(&mut self, ticket: Ticket) {
        let now = self.now();
        let exchange = self.exchange(ticket);
        exchange.is_forgotten = true;
        if matches!(exchange.stage, Stage::Delivered) {
            self.exchanges.remove(&ticket);
        } else if matches!(exchange.question, Question::Enter { .. })
            && exchange.failed_at.is_none()
        {
            require!(
                now.since(exchange.asked) >= TIMEOUT,
                "nobody will remove this key from its queue"
            );
        }
    }

    fn exchange(&mut self, ticket: Ticket) -> &mut Exchange {
        self.exchanges.get_mut(&ticket).unwrap_or_else(|| fail!("{ticket:?} is not open"))
    }

    pub(super) fn open_questions(&self) -> impl Iterator<Item = &Question> {
        let open = self.exchanges.values().filter(|exchange| !exchange.is_forgotten);
        open.map(|exchange| &exchange.question)
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.open_questions().filter_map(|question| match question {
            Question::Watch(topic) => Some(topic),
            _ => None,
        })
    }

    /// The exchanges that can take their next step.
    pub(super) fn movable(&self, is_chosen: impl Fn(&Question) -> bool) -> Vec<Ticket> {
        let can_move = |exchange: &Exchange| match (&exchange.stage, &exchange.question) {
            (Stage::Delivered, _) => false,
            (Stage::Asked, Question::Watch(topic)) => self.cluster.has_news_for(topic),
            _ => true,
        };
        self.exchanges
            .iter()
            .filter(|(_, exchange)| can_move(exchange) && is_chosen(&exchange.question))
            .map(|(ticket, _)| *ticket)
            .collect()
    }

    /// Executes a question, or else delivers its reply.
    pub(super) fn move_exchange(&mut self, ticket: Ticket, random: &mut Random) {
        let exchange = self.exchanges.get_mut(&ticket).expect("it is movable");
        match replace(&mut exchange.stage, Stage::Delivered) {
            Stage::Asked => {
                let before = self.cluster.now().latest;
                let reply = self.cluster.answer(&mut exchange.question, random);
                narrate!("  executes {ticket:?}");
                exchange.stage = Stage::Executed(Box::new(reply));
                if let Actor::Call(call) = ticket.actor {
                    self.locks.on_writes_of(call, before, &self.cluster);
                }
            }
            Stage::Executed(reply) if exchange.is_forgotten => {
                narrate!("  replies late to {ticket:?}");
                self.exchanges.remove(&ticket);
                self.input(|machine| machine.on_reply(ticket, *reply));
            }
            Stage::Executed(reply) => self.deliver(ticket, *reply),
            Stage::Delivered => unreachable!("it is movable"),
        }
    }

    /// Lets a question fail in one of the ways in which the client library can fail it.
    pub(super) fn fail_exchange(&mut self, ticket: Ticket, random: &mut Random) {
        let exchange = self.exchanges.get_mut(&ticket).expect("it is movable");
        let is_too_fast = matches!(exchange.stage, Stage::Asked) && random.one_in(4);
        let error = match exchange.question {
            _ if exchange.is_forgotten => return drop(self.exchanges.remove(&ticket)),
            // The responses differ. That excuses nothing, because the check can be ordered.
            Question::Check(_) => Error::Unreadable,
            // The watch goes on where it was, so its failures excuse nothing, either.
            Question::Watch(_) if !matches!(exchange.stage, Stage::Asked) => return,
            Question::Watch(_) | Question::Previous { .. } => {
                exchange.stage = Stage::Delivered;
                if is_too_fast { too_fast() } else { Error::ReadFailure(ReadFailure::TimedOut) }
            }
            _ if is_too_fast => {
                exchange.stage = Stage::Delivered;
                self.cluster.change().refusals_of_rate += 1;
                too_fast()
            }
            Question::Place { .. } => return,
            _ => {
                self.cluster.change().timeouts += 1;
                Error::ReadFailure(ReadFailure::TimedOut)
            }
        };
        exchange.failed_at = Some(self.cluster.now().time);
        self.deliver(ticket, Err(error));
    }

    fn deliver(&mut self, ticket: Ticket, reply: Result<Reply, Error>) {
        narrate!("  replies to {ticket:?} {reply:?}");
        match (ticket.actor, &reply) {
            (Actor::Call(call), _) => self.locks.on_reply(call, &reply, self.cluster.now().time),
            (Actor::Probe, _) => self.health.on_probed(&reply, self.now()),
            (_, Ok(Reply::Size(size))) => self.health.on_size(*size),
            _ => {}
        }
        self.input(|machine| machine.on_reply(ticket, reply));
    }
}

fn too_fast() -> Error {
    Error::Refused(KvRefusal::Denied(Denial::RateLimited { retry_after: Span::seconds(9) }))
}
