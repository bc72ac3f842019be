//! Shows a proposal. The text about its content depends only on the bytes that votes sign;
//! its consequences are those for the cluster as it is now.

use super::checks::admins_after;
use super::rights::{self, RightsChange};
use super::{Consequences, Powers, RefusedError, warnings};
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::quote::CUT;
use quorate_core::types::Timestamp;
use quorate_message::describe::{self, Clause, ClauseKind, names};
use quorate_message::parameters::for_key_renewal;
use quorate_message::{
    AdminVerdict, Applied, Change, ChangeProposal, ProposalStanding, ProposalStatus, SignedProposal,
};
use quorate_state::Policy;
use serde::{Serialize, Serializer};

/// A longer text may scroll the changes out of sight, so they are repeated in short at its end.
const SCREEN_ROWS: usize = 20;

const SCREEN_COLUMNS: usize = 80;

/// Maximum length of a line in that repetition, and in a list.
const SHORT_LINE_BYTES: usize = 160;

/// A proposal, with what is known about it.
#[derive(Debug)]
pub struct ProposalReport {
    pub proposal: ChangeProposal,
    pub approvers: Vec<Name>,
    /// None for a file.
    pub status: Option<ProposalStatus>,
    pub warnings: Vec<String>,
    /// None for a closed proposal, and without a connection.
    pub consequences: Option<Consequences>,
    changes_powers: bool,
}

impl ProposalReport {
    pub fn new(signed: &SignedProposal, status: Option<ProposalStatus>) -> ProposalReport {
        let proposal = signed.proposal.clone();
        let approvers = signed.voters(AdminVerdict::Approve).0;
        let warnings = warnings::of(&proposal, |_| None);
        ProposalReport {
            proposal,
            approvers,
            status,
            warnings,
            consequences: None,
            changes_powers: false,
        }
    }

    pub(super) fn after_vote(
        proposal: ChangeProposal,
        ProposalStanding { status, approvers }: ProposalStanding,
    ) -> ProposalReport {
        let report = ProposalReport::new(&SignedProposal::new(proposal), Some(status));
        ProposalReport { approvers: approvers.0, ..report }
    }

    /// Adds what executing the proposal would change about these powers, if it can still be
    /// executed.
    pub fn with_consequences(self, powers: Option<&Powers>) -> ProposalReport {
        let Some(powers) = powers.filter(|_| self.status.is_none() || self.is_open()) else {
            return self;
        };
        let after = powers.after(&self.proposal);
        let consequences = after.consequences();
        let current = powers.consequences();
        let changes_powers = consequences != current;
        let mut known = current.warnings;
        let mut warnings = warnings::of(&self.proposal, |client| after.owner_of(client).cloned());
        warnings.extend(powers.describe_displaced_replicas(&self.proposal));
        for warning in &consequences.warnings {
            // Long prefixes are shortened, so one known warning must not stand for a second prefix.
            if let Some(index) = known.iter().position(|old| old == warning) {
                known.swap_remove(index);
            } else if !warnings.contains(warning) {
                warnings.push(warning.clone());
            }
        }
        ProposalReport { warnings, consequences: Some(consequences), changes_powers, ..self }
    }

    /// The parties' powers after the proposal, unless they would stay as they are.
    pub fn changed_powers(&self) -> Option<&Consequences> {
        self.consequences.as_ref().filter(|_| self.changes_powers)
    }

    pub fn status_word(&self) -> &'static str {
        match self.status {
            None => "file",
            Some(ProposalStatus::Open) => "open",
            Some(ProposalStatus::Blocked(_)) => "blocked",
            Some(ProposalStatus::Executed(_)) => "executed",
            Some(ProposalStatus::Refused(_)) => "refused",
            Some(ProposalStatus::Withdrawn) => "withdrawn",
            Some(ProposalStatus::Expired) => "expired",
            Some(ProposalStatus::Stale(_)) => "stale",
        }
    }

    /// As in `acme, bolt: 2 of 3 needed`.
    pub fn approvals(&self) -> String {
        format!(
            "{}: {} of {} needed",
            names(&self.approvers),
            self.approvers.len(),
            self.proposal.needed()
        )
    }

    /// One short line for each change. A list shows these, so that no proposal can hide the others.
    pub fn titles(&self) -> Vec<String> {
        let title = |change: &Change| truncated(short_text(&change.clauses()[0]));
        self.proposal.changes.iter().map(title).collect()
    }

    /// The proposal, and who has approved it.
    pub fn text(&self, file: &ClusterFile) -> String {
        let ChangeProposal { id, expires, admins, basis: _, changes } = &self.proposal;
        let mut text = format!("Proposal {id}, expires {}\n", expires.rounded());
        text += &format!("cluster {} ({})\n", file.name.escape_debug(), file.id().0);
        text += &format!("parties: {}\n\n", names(&admins.names));
        let header_bytes = text.len();
        // All changes take effect together, so their order does not matter to the reader.
        let of_rights = Vec::from_iter(changes.iter().filter_map(RightsChange::of));
        let others = || changes.iter().filter(|change| RightsChange::of(change).is_none());
        for change in others() {
            text += &format!("  {}\n", in_full(change));
            if let Change::SetPolicy { from: Some(policy @ Policy::Consent { .. }), .. } = change {
                text +=
                    &format!("    the approvals must include the {}\n", describe::policy(policy));
            }
            for party in change.new_holders() {
                text += &format!("    the approvals must include that of {party}\n");
            }
            if let Change::SetAdmin(request) = change
                && admins.names.contains(&request.name)
            {
                text += "    replaces its current key\n";
            }
        }
        if !of_rights.is_empty() {
            text += "  change these rights of clients, and keep their others:\n";
            text.extend(rights::table(&of_rights).iter().map(|row| format!("    {row}\n")));
        }
        let changes_admins = |change: &Change| {
            matches!(
                change,
                Change::AddParty { .. }
                    | Change::SetAdmin(_)
                    | Change::RemoveAdmin(_)
                    | Change::SetNeeded(_)
            )
        };
        if changes.iter().any(changes_admins) {
            text += "  This changes the parties or their admin keys, which closes all other proposals.\n";
            let (count, needed) = admins_after(admins, changes);
            text +=
                &format!("  Afterwards, {needed} of {count} parties must approve each proposal.\n");
        }
        text.extend(
            self.changed_powers()
                .map(|consequences| format!("\nIf it is executed now:\n{consequences}")),
        );
        let warnings = String::from_iter(
            self.warnings.iter().map(|warning| format!("\nWARNING: {warning}\n")),
        );
        let votes =
            format!("\ndigest {}\napproved by {}\n", self.proposal.digest(), self.approvals());

        // The approver is asked below this text, and the proposer decides how long it is. So the
        // last screen has all changes and warnings, or else says that it does not.
        let mut last_screen = warnings + &votes;
        let mut is_cut = false;
        if count_rows(&text[header_bytes..]) + count_rows(&last_screen) > SCREEN_ROWS {
            let mut summary = String::from("\nThe same changes in short:\n");
            summary
                .extend(of_rights.iter().map(|change| format!("  {}\n", rights_in_short(change))));
            summary.extend(others().map(|change| format!("  {}\n", shortened(change))));
            is_cut = summary.contains(CUT);
            last_screen.insert_str(0, &summary);
        }
        text += &last_screen;
        if is_cut || count_rows(&last_screen) > SCREEN_ROWS {
            text += &format!(
                "WARNING: this does not fit on one screen: scroll up, and read all of it (changes: {}, warnings: {})\n",
                changes.len(),
                self.warnings.len()
            );
        }
        text
    }

    /// The command that approves this proposal. It has no `--digest`, because it gets passed on, and
    /// would then sign without showing what it signs.
    pub fn approve_command(&self) -> String {
        let id = &self.proposal.id;
        format!("quorate proposal approve {id} --admin-key keys/admin.key")
    }

    /// What has become of the proposal, and what to do next.
    pub fn outcome(&self) -> String {
        let id = &self.proposal.id;
        match &self.status {
            None => "Next: sign the file with 'quorate proposal approve FILE --admin-key keys/admin.key', \
                     or send its votes with 'quorate proposal submit FILE'."
                .to_owned(),
            Some(ProposalStatus::Open) => {
                format!("Open. To approve it: {}", self.approve_command())
            }
            Some(ProposalStatus::Blocked(refusal)) => format!(
                "Proposal {id} has enough approvals, but was not executed: {refusal}. It stays open: approve \
                 it again with your party's own client to retry, or withdraw it."
            ),
            Some(ProposalStatus::Executed(_)) => format!("Proposal {id} was executed."),
            Some(ProposalStatus::Refused(refusal)) => {
                format!("Proposal {id} was refused: {refusal}")
            }
            Some(ProposalStatus::Withdrawn) => {
                format!("Proposal {id} was withdrawn by its proposer.")
            }
            Some(ProposalStatus::Expired) => {
                format!("Proposal {id} has expired: propose the change again.")
            }
            Some(ProposalStatus::Stale(staleness)) => format!(
                "Proposal {id} is stale, because {staleness}. Its approvals no longer count: propose the \
                 change again."
            ),
        }
    }

    /// What operators do now that the proposal was executed. `binary` runs the cluster's service.
    pub fn next_steps(&self, binary: &str) -> Vec<String> {
        self.proposal
            .changes
            .iter()
            .filter_map(|change| next_step(change, binary).filter(|_| self.applied().is_some()))
            .collect()
    }

    /// Fails if an approval has neither executed the proposal nor left it waiting for others.
    pub(super) fn require_success(self) -> Result<ProposalReport, RefusedError> {
        match self.status {
            None | Some(ProposalStatus::Open | ProposalStatus::Executed(_)) => Ok(self),
            Some(_) => Err(RefusedError::NotExecuted(Box::new(self))),
        }
    }

    pub fn is_open(&self) -> bool {
        self.status.as_ref().is_some_and(ProposalStatus::is_open)
    }

    /// The effect of the proposal, if it was executed.
    pub fn applied(&self) -> Option<&Applied> {
        match &self.status {
            Some(ProposalStatus::Executed(applied)) => Some(applied),
            _ => None,
        }
    }
}

#[derive(Serialize)]
struct ProposalJson<'a> {
    id: String,
    digest: String,
    status: &'static str,
    expires: Timestamp,
    changes: Vec<String>,
    approved_by: &'a [Name],
    approvals: u16,
    change_number: Option<u64>,
    client_ids: Vec<u32>,
    refusal: Option<String>,
    warnings: &'a [String],
    consequences: Option<&'a Consequences>,
}

impl Serialize for ProposalReport {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let proposal = &self.proposal;
        let applied = self.applied();
        let refusal = match &self.status {
            Some(ProposalStatus::Blocked(why) | ProposalStatus::Refused(why)) => {
                Some(why.to_string())
            }
            Some(ProposalStatus::Stale(why)) => Some(why.to_string()),
            _ => None,
        };
        let json = ProposalJson {
            id: proposal.id.to_string(),
            digest: proposal.digest().to_string(),
            status: self.status_word(),
            expires: proposal.expires,
            changes: proposal.changes.iter().map(Change::to_string).collect(),
            approved_by: &self.approvers,
            approvals: proposal.needed(),
            change_number: applied.map(|applied| applied.number),
            client_ids: applied
                .iter()
                .flat_map(|applied| &applied.clients)
                .map(|id| id.0)
                .collect(),
            refusal,
            warnings: &self.warnings,
            consequences: self.consequences.as_ref(),
        };
        json.serialize(serializer)
    }
}

fn count_rows(text: &str) -> usize {
    text.lines().map(|line| line.len().div_ceil(SCREEN_COLUMNS).max(1)).sum()
}

/// A change with each fact on a line of its own, and further rights indented below the first one.
fn in_full(change: &Change) -> String {
    let separator = |kind| match kind {
        ClauseKind::Fact => "\n    ",
        ClauseKind::Right { .. } => ",\n      ",
        ClauseKind::Limit => ", ",
    };
    describe::join(&change.clauses(), |clause| &clause.text, separator)
}

/// A change with all its facts and rights, each on a line of its own. Only quotations are cut.
fn shortened(change: &Change) -> String {
    let separator = |kind| if kind == ClauseKind::Limit { ", " } else { "\n    " };
    describe::join(&change.clauses(), short_text, separator)
}

/// Cuts the quotations in a long clause, so that no text of the proposer's choice can displace what
/// follows it.
fn short_text(clause: &Clause) -> &str {
    if clause.text.len() <= SHORT_LINE_BYTES { &clause.text } else { &clause.brief }
}

/// A change of rights in one line, which begins with what gives the most power.
fn rights_in_short(change: &RightsChange<'_>) -> String {
    let mut added = change.added();
    // An attacker could put harmless rights first, but a right to more keys has a shorter prefix.
    added.sort_by_key(|right| (right.kind != ClauseKind::Right { writes: true }, right.text.len()));
    let removed = change.removed();
    let mut line = format!(
        "change the rights of client {}: remove {}, add {}",
        change.client,
        removed.len(),
        added.len()
    );
    for (words, rights) in [(": ", &added), ("; no longer: ", &removed)] {
        if !rights.is_empty() {
            line += words;
            line += &describe::join(rights, |right| &right.brief, |_| ", ");
        }
    }
    truncated(&line)
}

fn truncated(line: &str) -> String {
    match line.split_at_checked(SHORT_LINE_BYTES) {
        Some((start, rest)) if !rest.is_empty() => format!("{start} {CUT}"),
        _ => line.to_owned(),
    }
}

/// What an operator does after a change was executed.
fn next_step(change: &Change, binary: &str) -> Option<String> {
    Some(match change {
        Change::Admit { replica, .. } => format!("Start {} now.", replica.name.label(replica.id)),
        Change::AddParty { party, replica, .. } => format!(
            "On the host of {}: {binary} party join cluster.toml --replica {replica} --dir /etc/quorate",
            party.name
        ),
        Change::Remove(replica) => format!(
            "If replica {} is a member, keep it running: it stops by itself when the others do not need it.",
            replica.id
        ),
        Change::Move(replica, _) => {
            format!("Move replica {} once the next epoch has started.", replica.id)
        }
        Change::SetParameters { from, to } if *to == for_key_renewal(*from) => {
            "The replicas get their new keys with the next epoch: see 'quorate member list'.".into()
        }
        Change::SetParameters { .. } => "The parameters apply from the next epoch on.".into(),
        Change::SetAdmin(_)
        | Change::RemoveAdmin(_)
        | Change::SetNeeded(_)
        | Change::Client(_)
        | Change::AmendKeys(_)
        | Change::SetPolicy { .. } => {
            return None;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::AccessGrant;
    use quorate_core::crypto::{PublicKey, SecretKey};
    use quorate_core::types::{Digest, ReplicaId, Span};
    use quorate_core::wire::Blob;
    use quorate_message::ClientChange;
    use quorate_message::{Admins, Basis, ClientRequest, Parameters, ProposalId, ReplicaRef};
    use quorate_state::{Amendment, Owner, Reassignment, Rights};

    #[test]
    fn many_changes_do_not_scroll_a_warning_away_unnoticed() {
        let grant = |(number, right): (u16, &str)| {
            let to = AccessGrant::rights(&[right.parse().expect("a right")]);
            let name = Name::numbered("client", number);
            Change::Client(ClientChange::SetRights { name, from: Rights::default(), to })
        };
        let rights = ["rw:"].into_iter().chain(["r:harmless/"; 15]);
        let proposal = ChangeProposal {
            id: ProposalId { proposer: Name::numbered("admin", 0_u16), serial: 1 },
            expires: Timestamp(0),
            admins: Admins::default(),
            basis: Basis { position: 0, chain: Digest::default() },
            changes: (0..).zip(rights).map(grant).collect(),
        };
        let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../config/examples/cluster.toml");
        let file = ClusterFile::load(example.as_ref()).expect("a valid example");
        let text = ProposalReport::new(&SignedProposal::new(proposal), None).text(&file);
        let end = Vec::from_iter(text.lines().rev().take(6)).join("\n");
        assert!(end.contains("WARNING: client-0 gets all rights"), "{text}");
        assert!(end.contains("(changes: 16, warnings: 1)"), "{text}");
    }

    /// The proposer chooses the order of rights, and can put any number of harmless ones around another.
    #[test]
    fn last_screen_has_each_right_or_says_that_it_does_not() {
        let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../config/examples/cluster.toml");
        let file = ClusterFile::load(example.as_ref()).expect("a valid example");
        let name = || Name::numbered("client", 1_u16);
        let keys = [1, 2].map(|seed| SecretKey::from_seed(&[seed; 32]));
        let request = ClientRequest::new(name(), Owner::Nobody, &file.id(), [&keys[0], &keys[1]]);
        for padding in 0..30 {
            let harmless =
                |letter| (0..padding).map(move |number| format!("r:{letter}/report-{number}"));
            let grants = harmless('a').chain(["r:secret/".to_owned()]).chain(harmless('z'));
            let rights = AccessGrant::rights(&Vec::from_iter(
                grants.map(|grant| grant.parse().expect("a right")),
            ));
            let none = Rights { keys: Default::default(), ..Rights::default() };
            for change in [
                ClientChange::Add { request: Box::new(request.clone()), rights: rights.clone() },
                ClientChange::SetRights { name: name(), from: none.clone(), to: rights.clone() },
                ClientChange::SetRights { name: name(), from: rights, to: none },
            ] {
                let proposal = ChangeProposal {
                    id: ProposalId { proposer: Name::numbered("admin", 0_u16), serial: 1 },
                    expires: Timestamp(0),
                    admins: Admins::default(),
                    basis: Basis { position: 0, chain: Digest::default() },
                    changes: vec![Change::Client(change)].into(),
                };
                let text = ProposalReport::new(&SignedProposal::new(proposal), None).text(&file);
                let screen = String::from_iter(text.lines().rev().take(SCREEN_ROWS));
                assert!(screen.contains("secret/") || screen.contains("scroll up"), "{text}");
            }
        }
    }

    /// Each description consists of our own words, and of quotations that the proposer chooses.
    #[test]
    fn no_quotation_displaces_a_word_from_the_short_form() {
        let longest = |letter: &str| -> Name { letter.repeat(32).parse().expect("a name") };
        let replica =
            |id| ReplicaRef { id: ReplicaId(id), name: longest("r"), identity: PublicKey([7; 32]) };
        let text = || Blob::from("; \"x\" ".repeat(60).as_str());
        let reassignment = Some(Reassignment { party: longest("b"), value: text() });
        let amendment = Amendment { key: text(), holder: Owner::Party(longest("a")), reassignment };
        for change in [
            Change::Admit { replica: replica(4), address: text(), replaces: Some(replica(0)) },
            Change::Move(replica(0), text()),
            Change::SetPolicy { prefix: text(), from: Some(Policy::WriteOnce), to: None },
            Change::AmendKeys(vec![amendment].into()),
        ] {
            let words = |text: String| {
                let own = text.split_whitespace().filter(|word| !word.starts_with('"'));
                Vec::from_iter(own.map(|word| word.trim_end_matches(';').to_owned()))
            };
            assert_eq!(words(shortened(&change)), words(change.to_string()));
        }
    }

    /// Otherwise, a proposer could pass off any change of the parameters as routine.
    #[test]
    fn only_the_exact_renewal_of_voting_keys_is_called_so() {
        let from = Parameters::default();
        let renewed = for_key_renewal(from);
        let describe = |to| Change::SetParameters { from, to }.to_string();
        assert_eq!(
            describe(renewed),
            "renew all voting keys, by setting recovery_spacing: 10m -> 600.001s"
        );
        assert_eq!(for_key_renewal(renewed), from);

        let larger_step = Parameters { recovery_spacing: Span::seconds(601), ..from };
        let with_another_change = Parameters { data_bytes: 1 << 20, ..renewed };
        for to in [larger_step, with_another_change] {
            assert!(describe(to).starts_with("set "), "{}", describe(to));
        }
    }

    /// A list pads each row to its widest one.
    #[test]
    fn title_of_a_change_with_a_huge_prefix_is_short() {
        let change = Change::SetPolicy { prefix: vec![0; 40_000].into(), from: None, to: None };
        let proposal = ChangeProposal {
            id: ProposalId { proposer: "cora".parse().expect("a name"), serial: 1 },
            expires: Timestamp(0),
            admins: Admins::default(),
            basis: Basis { position: 0, chain: Digest::default() },
            changes: vec![change].into(),
        };
        let titles = ProposalReport::new(&SignedProposal::new(proposal), None).titles();
        assert!(titles[0].starts_with("lift the policy") && titles[0].len() < 200);
    }
}
