//! Filters, sorts and limits the keys of a range, wherever they come from.

use crate::api::mvccpb::KeyValue;
use quorate_kv::{Content, Field, Filter, Range, Sort};
use std::borrow::Borrow;
use std::cmp::Ordering;

/// The items that a range returns, and whether its limit leaves out others. `items` are in the
/// order of their keys.
pub(crate) fn select<T: Borrow<KeyValue>>(
    items: impl Iterator<Item = T>,
    range: &Range,
    into_owned: impl Fn(T) -> KeyValue,
) -> (Vec<KeyValue>, bool) {
    if range.content == Content::Count {
        return (Vec::new(), false);
    }
    let limit = if range.limit == 0 { usize::MAX } else { range.limit as usize };
    let needed = if range.sort.is_some() { usize::MAX } else { limit.saturating_add(1) };
    let is_wanted = |item: &T| range.filter.is_none_or(|filter| accepts(&filter, item.borrow()));
    let mut items: Vec<T> = items.filter(is_wanted).take(needed).collect();
    if let Some(sort) = range.sort {
        items.sort_by(|one, other| order(sort, one.borrow(), other.borrow()));
    }
    let has_more = items.len() > limit;
    let returned = |item: KeyValue| match range.content {
        Content::Items => item,
        Content::Keys | Content::Count => KeyValue { value: Default::default(), ..item },
    };
    (items.into_iter().take(limit).map(into_owned).map(returned).collect(), has_more)
}

fn accepts(Filter { modified, created }: &Filter, item: &KeyValue) -> bool {
    (modified.0..=modified.1).contains(&item.mod_revision.cast_unsigned())
        && (created.0..=created.1).contains(&item.create_revision.cast_unsigned())
}

fn order(Sort { by, is_descending }: Sort, one: &KeyValue, other: &KeyValue) -> Ordering {
    let order = match by {
        Field::Key => one.key.cmp(&other.key),
        Field::Value => one.value.cmp(&other.value),
        Field::Version => one.version.cmp(&other.version),
        Field::Created => one.create_revision.cmp(&other.create_revision),
        Field::Modified => one.mod_revision.cmp(&other.mod_revision),
    };
    if is_descending { order.reverse() } else { order }
}
