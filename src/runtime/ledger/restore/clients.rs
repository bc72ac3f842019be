//! A restore of an earlier state must not bring back keys or rights that were taken away later
//! (RS-4).

use quorate_core::types::ClientId;
use quorate_core::wire::List;
use quorate_state::{ClientRecord, KeyRange, Right, Rights, Touched};

/// A later change of a client that the restore keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LaterChange {
    Revoked,
    KeysReplaced,
    RightsLowered,
}

/// Applies the revocations, keys and lower rights of the later records to the clients with the same
/// numbers.
pub(super) fn reapply(
    clients: &mut [ClientRecord],
    later: &[ClientRecord],
) -> Vec<(ClientId, LaterChange)> {
    let mut changes = Vec::new();
    for ((id, client), later) in (0..).map(ClientId).zip(clients).zip(later) {
        if later.is_revoked && !client.is_revoked {
            *client = later.clone();
            changes.push((id, LaterChange::Revoked));
        }
        if client.keys != later.keys {
            client.keys = later.keys.clone();
            changes.push((id, LaterChange::KeysReplaced));
        }
        let common = common_rights(&client.rights, &later.rights);
        if common != client.rights {
            client.rights = common;
            changes.push((id, LaterChange::RightsLowered));
        }
    }
    changes
}

/// The rights that both `earlier` and `later` allow. If these take too many ranges, the result
/// allows no keys at all.
fn common_rights(earlier: &Rights, later: &Rights) -> Rights {
    let keys = if keeps_all_keys(earlier, later) {
        earlier.keys.clone()
    } else {
        let pairs =
            earlier.keys.iter().flat_map(|one| later.keys.iter().map(move |other| (one, other)));
        pairs.filter_map(|(one, other)| common_right(one, other)).collect()
    };
    let common = Rights {
        keys,
        max_rate: lower_limit(earlier.max_rate, later.max_rate),
        max_bytes: lower_limit(earlier.max_bytes, later.max_bytes),
    };
    if common.are_valid() { common } else { Rights { keys: List::default(), ..common } }
}

fn keeps_all_keys(earlier: &Rights, later: &Rights) -> bool {
    let is_kept = |right: &Right| {
        (!right.read || later.allow(&Touched::read(right.keys.clone())))
            && (!right.write || later.allow(&Touched::written(right.keys.clone())))
    };
    // Unlimited rights also show the leases of others (CM-4).
    later.are_unlimited() || (!earlier.are_unlimited() && earlier.keys.iter().all(is_kept))
}

fn common_right(one: &Right, other: &Right) -> Option<Right> {
    let from = one.keys.from.clone().max(other.keys.from.clone());
    let keys =
        KeyRange { from, until: lower_limit(one.keys.until.clone(), other.keys.until.clone()) };
    let read = one.read && other.read;
    let write = one.write && other.write;
    ((read || write) && !keys.is_empty()).then_some(Right { keys, read, write })
}

/// None is no limit.
fn lower_limit<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::PublicKey;
    use quorate_state::ClientKeys;

    fn client(key: u8, prefix: &str, write: bool) -> ClientRecord {
        let right = Right { keys: KeyRange::prefix(prefix.as_bytes()), read: true, write };
        let key = PublicKey([key; 32]);
        ClientRecord {
            keys: vec![ClientKeys { signing: key, tls: key, until: None }].into(),
            rights: Rights { keys: vec![right].into(), ..Rights::default() },
            ..ClientRecord::default()
        }
    }

    /// CM-4: separate rights to read and to write all keys do not show the leases of others.
    #[test]
    fn unlimited_rights_do_not_come_back() {
        let one_way = |read| Right { keys: KeyRange::all(), read, write: !read };
        let split =
            Rights { keys: vec![one_way(true), one_way(false)].into(), ..Rights::default() };
        assert_eq!(common_rights(&Rights::default(), &split), split);
    }

    /// RS-4
    #[test]
    fn later_losses_are_kept_and_later_gains_are_not() {
        let earlier = client(1, "a/", true);
        let mut clients = vec![earlier.clone(); 4];
        let later = [
            earlier.clone().revoked(),
            client(2, "a/", true),
            client(1, "", false),
            client(1, "", true),
            client(3, "", true),
        ];
        let changes = reapply(&mut clients, &later);
        assert_eq!(clients, [later[0].clone(), later[1].clone(), client(1, "a/", false), earlier]);
        let expected =
            [LaterChange::Revoked, LaterChange::KeysReplaced, LaterChange::RightsLowered];
        assert_eq!(changes, (0..).map(ClientId).zip(expected).collect::<Vec<_>>());
    }
}
