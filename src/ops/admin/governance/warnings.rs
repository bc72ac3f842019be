//! Points out what an approver could easily overlook. The warnings depend only on the bytes that
//! votes sign, so an administrator without a connection gets them, too.

use super::consequences::writes_outside;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::wire::Blob;
use quorate_message::describe;
use quorate_message::parameters::Parameter;
use quorate_message::{Change, ChangeProposal, ClientChange, Parameters};
use quorate_state::versions::KEY_HISTORY;
use quorate_state::{KeyRange, Owner, Policy, Right, Rights};

/// `owner_of` names the owner of an existing client, if that is known.
pub(super) fn of(
    proposal: &ChangeProposal,
    owner_of: impl Fn(&Name) -> Option<Owner>,
) -> Vec<String> {
    let of_change = |change: &Change| match change {
        Change::AddParty { party, .. } => {
            rights_warnings(&party.name, Some(&Owner::Party(party.name.clone())), &party.rights)
        }
        Change::Client(ClientChange::Add { request, rights }) => {
            rights_warnings(&request.name, Some(&request.owner), rights)
        }
        Change::Client(ClientChange::SetRights { name, from, to }) => {
            rights_warnings(name, owner_of(name).as_ref(), &new_power(name, from, to, proposal))
        }
        Change::SetPolicy { prefix, from, to } => {
            let mut warnings = Vec::new();
            if let Some(from) = from {
                warnings.extend(of_policy(prefix, from, to.as_ref()));
            }
            if let Some(to) = to {
                warnings.extend(of_single_party(prefix, to, &proposal.admins.names));
            }
            warnings
        }
        Change::SetParameters { from, to } => of_parameters(from, to),
        Change::AmendKeys(amendments) => vec![format!(
            "this OVERRIDES the policy of protected keys (keys: {}): their holders lose them, and \
             readers may rely on a write-once key never changing",
            amendments.len()
        )],
        _ => Vec::new(),
    };
    proposal.changes.iter().flat_map(of_change).collect()
}

/// Points out each value that the cluster would refuse to set back, and what a switch entails.
fn of_parameters(from: &Parameters, to: &Parameters) -> Vec<String> {
    let is_final = |parameter: &Parameter| {
        let mut undone = *to;
        let before = parameter.get(*from).to_string();
        parameter.set(&mut undone, &before).is_ok() && !undone.may_follow(to)
    };
    let warn = |parameter: Parameter| {
        format!(
            "{} can NEVER be lowered again: check that every replica can run with {}",
            parameter.name,
            parameter.get(*to)
        )
    };
    let mut warnings = Vec::from_iter(Parameter::all().filter(is_final).map(warn));
    if to.protocol_version != from.protocol_version {
        warnings.push(format!(
            "ledger followers and snapshots execute batches, so they STOP at the switch unless their \
             release supports protocol version {}: upgrade them first",
            to.protocol_version
        ));
    }
    if from.protocol_version < KEY_HISTORY && to.protocol_version >= KEY_HISTORY {
        warnings.push(format!(
            "protocol version {KEY_HISTORY} adds 'quorate history': each change that several parties \
             consent to then stays on record FOR EVER, and counts against its proposer's party quota"
        ));
    }
    warnings
}

/// The part of new rights that gives a client power. A warning with every ordinary change would
/// teach approvers to ignore warnings. So this leaves out the rights that it had before, and those
/// that a party's own client gets together with a consent policy that names it, because the client
/// cannot write those keys as it likes.
fn new_power(client: &Name, from: &Rights, to: &Rights, proposal: &ChangeProposal) -> Rights {
    // Whether such a client can fill the store also depends on its quota, which may be all that
    // changes.
    if to.are_unlimited() {
        return to.clone();
    }
    let is_restrained = |right: &Right| {
        proposal.changes.iter().any(|change| {
            matches!(change, Change::SetPolicy { prefix, to: Some(policy), .. }
                if right.keys == KeyRange::prefix(prefix) && policy.parties().contains(client))
        })
    };
    let mut gained = to.clone();
    gained.keys.0.retain(|right| !from.keys.contains(right) && !is_restrained(right));
    gained
}

/// Points out dangerous rights of a client.
pub(crate) fn rights_warnings(name: &Name, owner: Option<&Owner>, rights: &Rights) -> Vec<String> {
    let mut warnings = Vec::new();
    if rights.keys.iter().any(|right| right.keys != KeyRange::prefix(&right.keys.from)) {
        warnings
            .push(format!("{name} gets a range of keys that is not a prefix: check where it ends"));
    }
    if !rights.use_party_quota() {
        warnings.push(format!("{name} gets all rights and no quota: it can change every key without a policy, and fill the store"));
    } else if rights.are_unlimited() {
        warnings.push(format!("{name} gets all rights: it can change every key without a policy"));
    } else if writes_outside(owner.unwrap_or(&Owner::Nobody), rights) {
        warnings.push(match owner.and_then(Owner::party) {
            Some(party) => {
                format!("{name} may write outside \"{party}/\": check its rights to write")
            }
            None => format!("{name} may write keys: check that they are its party's"),
        });
    }
    warnings
}

/// Points out what a single party can do under a consent policy: block every change, or make any.
/// `current` are the parties of the cluster. A removed party cannot consent, so the others become
/// indispensable.
pub(super) fn of_single_party(prefix: &Blob, policy: &Policy, current: &[Name]) -> Vec<String> {
    let Policy::Consent { needed, parties } = policy else { return Vec::new() };
    let able = Vec::from_iter(parties.iter().filter(|party| current.contains(party)).cloned());
    let prefix = quote::brief_word(prefix);
    let subject = match &able[..] {
        [] => return Vec::new(),
        [only] => only.to_string(),
        several => format!("each of {}", describe::names(several)),
    };
    let mut warnings = Vec::new();
    if able.len() == usize::from(*needed) {
        warnings.push(format!(
            "{subject} has a VETO over the keys under {prefix}: if it refuses, loses its admin key or is \
             removed, this policy can never be lifted or changed, and the keys may be frozen for ever. To \
             avoid that, a policy names more parties than it needs"
        ));
    }
    if *needed == 1 {
        warnings.push(format!("{subject} can change the keys under {prefix} ALONE"));
    }
    warnings
}

fn of_policy(prefix: &Blob, from: &Policy, to: Option<&Policy>) -> Option<String> {
    let prefix = quote::brief_word(prefix);
    let before = describe::policy(from);
    let Some(to) = to else {
        return Some(format!(
            "this LIFTS the policy of {prefix} ({before}): any client with write access can then change or \
             delete these keys alone, and the prefix cannot get a policy again while it has keys"
        ));
    };
    is_weaker(to, from).then(|| {
        format!(
            "this WEAKENS the policy of {prefix}: changes become possible without the {before}",
            before = requirement(from)
        )
    })
}

#[deny(clippy::wildcard_enum_match_arm)]
fn requirement(policy: &Policy) -> String {
    match policy {
        Policy::WriteOnce => "rule that keys are write-once".into(),
        Policy::Owned => "owner of a key".into(),
        Policy::Consent { .. } | Policy::Program { .. } => describe::policy(policy),
        _ => quorate_core::unknown_variant(),
    }
}

/// Whether some parties can make a change under the new policy that they cannot make under the old
/// one.
fn is_weaker(new: &Policy, old: &Policy) -> bool {
    let (
        Policy::Consent { needed, parties },
        Policy::Consent { needed: before, parties: old_parties },
    ) = (new, old)
    else {
        return new != old;
    };
    let newcomers = parties.iter().filter(|party| !old_parties.contains(party)).count();
    usize::from(*needed).saturating_sub(newcomers) < usize::from(*before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Digest, Timestamp};
    use quorate_message::{Admins, Basis, ProposalId};

    fn consent(needed: u16, parties: &str) -> Policy {
        let parties = parties.split(' ').map(|party| party.parse().expect("a name"));
        Policy::Consent { needed, parties: parties.collect() }
    }

    #[test]
    fn only_parameters_that_cannot_be_set_back_have_a_warning() {
        let from = Parameters::default();
        let to =
            Parameters { client_kept_bytes: 50 << 30, data_bytes: 2 * from.data_bytes, ..from };
        let proposal = ChangeProposal {
            id: ProposalId { proposer: "cora".parse().expect("a name"), serial: 1 },
            expires: Timestamp(0),
            admins: Admins::default(),
            basis: Basis { position: 0, chain: Digest::default() },
            changes: vec![Change::SetParameters { from, to }].into(),
        };
        let expected = "client_kept_bytes can NEVER be lowered again: check that every replica can \
                        run with 50GiB";
        assert_eq!(of(&proposal, |_| None), [expected]);
    }

    #[test]
    fn party_has_a_veto_if_the_other_current_parties_are_too_few() {
        let current = consent(1, "a b c").parties().to_vec();
        let warnings = |needed, parties| {
            of_single_party(&"p/".into(), &consent(needed, parties), &current).join("\n")
        };
        assert_eq!(warnings(2, "a b c"), "");
        assert!(warnings(3, "a b c").starts_with("each of a, b, c has a VETO"));
        assert!(warnings(2, "a b removed").starts_with("each of a, b has a VETO"));
        assert!(warnings(1, "c").starts_with("c has a VETO"));
        assert!(warnings(1, "c").ends_with("c can change the keys under \"p/\" ALONE"));
        assert_eq!(warnings(1, "a b"), "each of a, b can change the keys under \"p/\" ALONE");
    }

    #[test]
    fn another_party_weakens_a_policy_unless_another_consent_is_needed() {
        let old = consent(2, "a b c");
        let new =
            [(1, "a b c"), (2, "a b c d"), (2, "a b d"), (3, "a b c d"), (2, "a b"), (3, "a b c")];
        let verdicts = new.map(|(needed, parties)| is_weaker(&consent(needed, parties), &old));
        assert_eq!(verdicts, [true, true, true, false, false, false]);
    }
}
