//! The built-in behaviours, as the command line, the console and the docs list them.

use quorate_byzantine::BehaviourKind;
use serde::Serialize;

/// The description of one built-in byzantine behaviour.
#[derive(Serialize)]
pub struct ListedBehaviour {
    /// The behaviour's name on the command line.
    pub name: &'static str,
    /// What a replica with this behaviour does.
    pub description: &'static str,
    /// The part of the protocol that it attacks.
    pub attacks: &'static str,
    /// What a test must do to make the replica deviate from the protocol.
    pub trigger: &'static str,
}

/// The names of the built-in behaviours that attack an application's very first write or read, so
/// that any test meets them. `docs/reference/behaviours.md` describes them.
pub fn behaviours() -> Vec<&'static str> {
    list_behaviours(BehaviourKind::is_for_applications).iter().map(|listed| listed.name).collect()
}

/// These behaviours, grouped by what they attack.
pub fn list_behaviours(is_wanted: fn(&BehaviourKind) -> bool) -> Vec<ListedBehaviour> {
    let mut kinds = quorate_byzantine::all_behaviours();
    kinds.retain(is_wanted);
    kinds.sort_by_key(|kind| kind.target);
    let listed = kinds.into_iter().map(|kind| ListedBehaviour {
        name: kind.name,
        description: kind.about,
        attacks: kind.target.describe(),
        trigger: kind.trigger.advice(),
    });
    listed.collect()
}
