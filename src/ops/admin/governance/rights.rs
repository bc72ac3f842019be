//! Changes of a client's rights: what an approver needs to see of one, and how to add or remove a
//! single right.
//!
//! A proposal names all rights from before and after the change (GV-2). People think of the
//! difference.

use quorate_core::name::Name;
use quorate_message::describe::{self, Clause};
use quorate_message::{Change, ClientChange};
use quorate_state::{Right, Rights, Touched};

/// The rights with one more. They stay the same if they allow all of it already.
pub fn with_right(rights: &Rights, right: Right) -> Rights {
    let mut rights = rights.clone();
    let allows = |is_written| rights.allow(&Touched { keys: right.keys.clone(), is_written });
    let is_new = (right.read && !allows(false)) || (right.write && !allows(true));
    if is_new {
        rights.keys.0.push(right);
    }
    rights
}

/// The rights without one of their entries. None if they do not list exactly this one.
pub fn without_right(rights: &Rights, right: &Right) -> Option<Rights> {
    let mut rest = rights.clone();
    rest.keys.0.retain(|listed| listed != right);
    (rest != *rights).then_some(rest)
}

/// The change of one client's rights.
pub struct RightsChange<'a> {
    pub client: &'a Name,
    pub from: &'a Rights,
    pub to: &'a Rights,
}

impl<'a> RightsChange<'a> {
    /// None for any other kind of change.
    pub fn of(change: &'a Change) -> Option<RightsChange<'a>> {
        let Change::Client(ClientChange::SetRights { name, from, to }) = change else {
            return None;
        };
        Some(RightsChange { client: name, from, to })
    }

    /// The rights and limits that end.
    pub fn removed(&self) -> Vec<Clause> {
        only_in(self.from, self.to)
    }

    /// The rights and limits that begin.
    pub fn added(&self) -> Vec<Clause> {
        only_in(self.to, self.from)
    }
}

fn only_in(rights: &Rights, other: &Rights) -> Vec<Clause> {
    let others = describe::each_right(other);
    let mut all = describe::each_right(rights);
    all.retain(|right| !others.contains(right));
    all
}

/// One row for each right or limit that ends or begins. What a client gets comes after what it
/// loses, so that a long list cannot push it out of sight.
///
/// The last column is not padded, because a proposer can make one of its cells very long.
pub(super) fn table(changes: &[RightsChange<'_>]) -> Vec<String> {
    let names = changes.iter().map(|change| change.client.as_str());
    let width = names.chain(["CLIENT"]).map(str::len).max().unwrap_or(0);
    let row = |client: &str, verb: &str, right: &str| format!("{client:width$}  {verb:6}  {right}");
    let mut rows = vec![row("CLIENT", "CHANGE", "RIGHT OR LIMIT")];
    for change in changes {
        let client = change.client.as_str();
        let removed = change.removed();
        let added = change.added();
        rows.extend(removed.iter().map(|right| row(client, "remove", &right.text)));
        rows.extend(added.iter().map(|right| row(client, "add", &right.text)));
        if removed.is_empty() && added.is_empty() {
            rows.push(row(client, "add", "nothing"));
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::AccessGrant;

    fn rights(grants: &str) -> Rights {
        AccessGrant::rights(&Vec::from_iter(
            grants.split(' ').map(|text| text.parse().expect("a right")),
        ))
    }

    fn right(grant: &str) -> Right {
        rights(grant).keys[0].clone()
    }

    #[test]
    fn right_is_added_unless_the_others_cover_it() {
        let held = Rights { max_rate: Some(5), ..rights("r: w:a/") };
        assert_eq!(with_right(&held, right("rw:a/b/")), held);
        let expected = Rights { max_rate: Some(5), ..rights("r: w:a/ rw:b/") };
        assert_eq!(with_right(&held, right("rw:b/")), expected);
    }

    #[test]
    fn difference_includes_the_quota_that_all_rights_lift() {
        let client = "acme".parse().expect("a name");
        let change = RightsChange { client: &client, from: &rights("r:"), to: &rights("r: rw:") };
        let texts = |all: Vec<Clause>| Vec::from_iter(all.into_iter().map(|clause| clause.text));
        assert_eq!(texts(change.removed()), ["shares its party's quota"]);
        assert_eq!(texts(change.added()), ["may read and write all keys", "no quota"]);
    }
}
