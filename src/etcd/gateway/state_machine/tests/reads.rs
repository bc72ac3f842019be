//! What a read may be told (`docs/concepts/gateway.md`).

use super::Choices;
use super::cluster::{Cluster, Mark, any_keys};
use super::world::World;
use crate::api::etcdserverpb::RangeResponse;
use crate::api::mvccpb::KeyValue;
use crate::convert::key_value;
use crate::errors;
use crate::state_machine::{Answer, Call, RangeAnswer, ReadKind};
use quorate_core::random::Random;
use quorate_kv::{Content, Field, Filter, Range, Sort};
use std::mem::take;

pub(super) fn any_read(cluster: &Cluster, random: &mut Random) -> Call {
    let latest = cluster.now().latest;
    let mut range = Range::of(any_keys(random));
    range.limit = random.one_of(&[0, 0, 0, 1, 1, 3]);
    if random.one_in(4) {
        range.content = random.one_of(&[Content::Keys, Content::Count]);
    }
    if random.one_in(4) {
        range.revision = (latest + 1).saturating_sub(random.below(6));
    }
    let kind = match random.below(12) {
        0..2 => ReadKind::Streamed,
        2 if range.revision <= latest => ReadKind::AsOf(latest),
        3..7 => ReadKind::Serializable,
        _ => ReadKind::Linearizable,
    };
    if random.one_in(8) {
        let fields = [Field::Key, Field::Value, Field::Version, Field::Created, Field::Modified];
        range.sort = Some(Sort { by: random.one_of(&fields), is_descending: random.one_in(2) });
    }
    if random.one_in(8) {
        let modified = (random.below(latest), u64::MAX);
        range.filter = Some(Filter { modified, created: (0, random.below(2 * latest)) });
    }
    Call::Read(range, kind)
}

pub(super) struct Reader {
    range: Range,
    kind: ReadKind,
    began: Mark,
    /// The oldest moment from which the mirror may answer it.
    oldest: Mark,
    /// What the gateway had named in a response when it began.
    answered: u64,
    parts: Vec<KeyValue>,
}

impl Reader {
    pub(super) fn new(range: Range, kind: ReadKind, world: &World) -> Reader {
        let began = world.cluster.mark();
        let is_plain = range.sort.is_none() && range.filter.is_none();
        let is_whole_stream = kind == ReadKind::Streamed && !is_plain;
        let kind = if is_whole_stream { ReadKind::Linearizable } else { kind };
        let may_be_stale = kind == ReadKind::Serializable && range.revision == 0;
        let age = world.limits.serializable_age.filter(|_| may_be_stale);
        let oldest = age.map_or(began, |age| world.cluster.mark_before(age));
        Reader { range, kind, began, oldest, answered: world.answered, parts: Vec::new() }
    }

    /// Returns whether more answers follow.
    pub(super) fn on_answer(&mut self, answer: Answer, world: &World) -> bool {
        match answer {
            Answer::Items(items) if self.kind == ReadKind::Streamed => {
                self.parts.extend(items);
                return true;
            }
            Answer::Range(answer) => self.judge(answer, world),
            Answer::Failed(status) if self.may_fail_with(status.message(), &world.cluster) => {}
            _ => fail!("a read is told {answer:?}"),
        }
        false
    }

    fn judge(&mut self, answer: RangeAnswer, world: &World) {
        let cluster = &world.cluster;
        let since = if answer.is_from_mirror { self.oldest } else { self.began };
        let oldest = cluster.at(since).latest.max(self.answered);
        require!(answer.revision >= oldest, "the read is stale: it must include revision {oldest}");
        let was_allowed = cluster.since(since).iter().any(|then| then.may_read(&self.range.keys));
        require!(was_allowed, "the gateway has no right to these keys");

        let revision = match (self.range.revision, self.kind) {
            (0, ReadKind::AsOf(revision)) => revision,
            (0, _) => answer.revision,
            (revision, _) => revision,
        };
        require!(revision <= answer.revision, "the header is older than the items");
        require!(revision >= cluster.at(since).first, "revision {revision} was compacted");

        let is_held_at_once = answer.is_from_mirror && self.kind == ReadKind::Streamed;
        let mut response = answer.into_response();
        let bytes: usize = response.kvs.iter().map(|item| item.key.len() + item.value.len()).sum();
        require!(!is_held_at_once || bytes <= world.limits.answer_bytes, "a stream holds too much");
        response.kvs.splice(..0, take(&mut self.parts));
        let expected = self.response_at(revision, cluster);
        require!(response == expected, "the read returns\n{response:?}, and not\n{expected:?}");
    }

    fn response_at(&self, revision: u64, cluster: &Cluster) -> RangeResponse {
        let count = cluster.items(Range { revision, ..Range::of(self.range.keys.clone()) }).len();
        let items = cluster.items(Range { revision, limit: 0, ..self.range.clone() });
        let limit = if self.range.limit == 0 { usize::MAX } else { self.range.limit as usize };
        RangeResponse {
            header: None,
            more: items.len() > limit,
            kvs: items.into_iter().take(limit).map(key_value).collect(),
            count: count as i64,
        }
    }

    fn may_fail_with(&self, error: &str, cluster: &Cluster) -> bool {
        if error == errors::future_revision().message() {
            return self.range.revision > cluster.at(self.began).latest;
        }
        if error != errors::compacted().message() {
            return cluster.explains(error, Some(&self.range.keys), self.began);
        }
        let moments = cluster.since(self.began).windows(2);
        let compactions = moments.filter(|pair| pair[0].first < pair[1].first).count();
        match (self.range.revision, self.kind) {
            // A read of the latest revision starts again up to eight times.
            (0, ReadKind::Linearizable | ReadKind::Serializable) => compactions > 8,
            (0, _) => cluster.at(self.began).latest < cluster.now().first,
            (revision, _) => revision < cluster.now().first,
        }
    }
}
