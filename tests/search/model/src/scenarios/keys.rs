//! Scenarios for the announcement of voting keys.

use super::Scenario;
use crate::announcements::{Announcements, Faults, NO_REPLAYED_KEY, describe};
use crate::check::Expected::{self, Holds, Violates};
use crate::voting_keys::Conditions;

/// Four members announce their keys in three epochs.
const KEYS: Announcements = Announcements {
    members: 4,
    epochs: 3,
    faults: Faults { byzantine: 0, lost_disks: 2 },
    conditions: Conditions::All,
};

pub fn all() -> Vec<Scenario> {
    let faults = Faults { byzantine: 1, lost_disks: 1 };
    let byzantine = Announcements { faults, ..KEYS };
    let only_replaces = Announcements { conditions: Conditions::OnlyReplaces, ..byzantine };
    let without_replaces = Announcements { conditions: Conditions::WithoutReplaces, ..KEYS };
    let seven = Announcements { members: 7, epochs: 2, ..byzantine };
    let three_faults = Announcements { faults: Faults { lost_disks: 2, ..faults }, ..KEYS };
    vec![
        scenario("keys-lost-disks", KEYS, Holds),
        scenario("keys-byzantine", byzantine, Holds),
        scenario("keys-only-replaces", only_replaces, Holds),
        scenario("without-replaces", without_replaces, Violates(NO_REPLAYED_KEY)),
        scenario("keys-seven", seven, Holds),
        scenario("long-keys", three_faults, Holds),
    ]
}

fn scenario(name: &'static str, model: Announcements, expected: Expected) -> Scenario {
    Scenario::new(name, model, expected, describe)
}
