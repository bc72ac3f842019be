//! Tells the operator what a restore contains, and what it rests on.

use super::terms::RestoredTerms;
use super::{Restore, SetupError};
use crate::governance::Powers;
use crate::governance::clients::ListedClient;
use crate::governance::policies::ListedPolicy;
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, Seq, Timestamp};
use quorate_ledger::format::Condition;
use quorate_ledger::restore::{LaterChange, LeftOut, Restored, Until};
use quorate_message::describe;
use quorate_state::{Base, ClientKeys, ClientRecord, RawService};
use serde::Serialize;

#[derive(Serialize)]
pub struct RestoreReport {
    /// The same report as text for people.
    #[serde(skip)]
    pub text: String,
    from_cluster: Digest,
    base: Digest,
    seq: Seq,
    time: Timestamp,
    last_decided_seq: Seq,
    last_seq: Seq,
    left_out: Option<LeftOutJson>,
    revision: Option<u64>,
    clients: Vec<RestoredClient>,
    policies: Vec<ListedPolicy>,
    assumptions: Vec<String>,
}

#[derive(Serialize)]
struct LeftOutJson {
    first_seq: Seq,
    last_seq: Seq,
    decided: usize,
    prepared: usize,
}

#[derive(Serialize)]
struct RestoredClient {
    #[serde(flatten)]
    client: ListedClient,
    notes: Vec<&'static str>,
}

impl Restore {
    /// Fails if the restored clients do not fit the new cluster file.
    pub(super) fn report(&self, file: &ClusterFile) -> Result<RestoreReport, SetupError> {
        let restored = &self.restored;
        let base = &self.restored.base;
        let clients = clients_at_start(file, base)?;
        let client = |(id, record)| RestoredClient {
            client: ListedClient::new(id, record),
            notes: notes(id, file, base, record, &restored.later_changes),
        };
        let left_out = |LeftOut { first, last, decided, prepared }| LeftOutJson {
            first_seq: first,
            last_seq: last,
            decided,
            prepared,
        };
        Ok(RestoreReport {
            text: self.describe(file, &clients),
            from_cluster: self.old.0,
            base: base.digest(),
            seq: restored.seq,
            time: restored.time,
            last_decided_seq: restored.decided,
            last_seq: restored.end,
            left_out: restored.left_out.map(left_out),
            revision: restored.revisions.map(|(_, raised)| raised),
            clients: (0..).map(ClientId).zip(&clients).map(client).collect(),
            policies: base.policies().iter().map(ListedPolicy::new).collect(),
            assumptions: self.assumptions(),
        })
    }

    fn describe(&self, file: &ClusterFile, clients: &[ClientRecord]) -> String {
        let Restored { base, seq, time, end, revisions, later_changes, .. } = &self.restored;
        let mut text =
            format!("Restored cluster {} up to sequence number {seq}", self.old.0.short());
        text += &if time.0 > 0 { format!(", at {time}.\n") } else { ".\n".into() };
        if seq < end {
            text += &format!("The later batches, up to number {end}, are left out.\n");
        }
        if let Some((highest, raised)) = revisions {
            text += &format!(
                "The revision rises from {highest} to {raised}, and is compacted there: watchers must list again.\n"
            );
        }
        text += "Leases start their time again. Sessions, open proposals and change requests are dropped.\n\n";
        text += &list_clients(file, base, clients, later_changes);
        text += &list_policies(file, base);
        let assumptions = self.assumptions();
        text += "\nThe signatures in all inputs are valid, but nothing can prove that the inputs are complete:\n";
        text.extend(assumptions.iter().map(|line| format!("  - {line}\n")));
        text
    }

    fn assumptions(&self) -> Vec<String> {
        let Restored { seq, end, revisions, .. } = &self.restored;
        let mut lines =
            vec![format!("Writes, revocations and key rotations after number {end} are lost.")];
        if let Some((highest, raised)) = revisions {
            lines.push(format!(
                "Fencing tokens go back if revision {raised} was reached already: by an earlier restore of\n    \
                 these inputs, or by a later import. After one restore with this margin, repeat the command with\n    \
                 --revision-margin {}; in general, the new revision must exceed every one that was used.",
                (raised - highest).saturating_mul(2)
            ));
        }
        if matches!(self.until, Until::Time(_)) && seq == end && self.restored.left_out.is_none() {
            lines.push(
                "WARNING: no input has a batch after --until-time, so nothing is left out.".into(),
            );
        }
        if self.restored.has_later_policies {
            lines.push(format!(
                "WARNING: policies were changed after number {seq}. These changes are lost."
            ));
        }
        lines.extend(self.describe_batches());
        lines.extend(self.describe_disks());
        lines
    }

    fn describe_batches(&self) -> Vec<String> {
        let Restored { seq, decided, end, view_change_after, left_out, .. } = self.restored;
        let mut lines = Vec::new();
        if seq > decided {
            lines.push(format!(
                "Batches {} to {seq} rest on prepared certificates: no input proves that all were decided.\n    \
                 They may have acknowledged writes, but also writes that the old cluster never executed there.\n    \
                 --until-seq {decided} restores the last state that provably existed.",
                decided.next()
            ));
        }
        if self.restored.has_epoch_ended {
            lines.push(format!(
                "The epoch of number {seq} has ENDED. If a quorum of its replicas kept their voting keys, they\n    \
                 could have made inputs later. A ledger that reaches into the last epoch without a gap rules that out."
            ));
        } else if seq <= decided {
            lines.push("All restored batches were decided.".into());
        }
        lines.extend(view_change_after.map(|after| {
            format!(
                "WARNING: a view change may have replaced a batch up to number {after}. If so, the later\n    \
                 requests have other results than in the old cluster."
            )
        }));
        lines.extend(self.restored.unreached_epoch.iter().map(|epoch| {
            format!("WARNING: decided batches after number {end} are left out.\n    {epoch}.")
        }));
        if let Some(LeftOut { first, last, decided, prepared }) = left_out {
            let cause = if first > end.next() {
                format!("no input has batch {}", end.next())
            } else {
                format!("batch {first} may not continue the prepared ones before it")
            };
            lines.push(format!(
                "WARNING: {cause}, so batches {first} to {last} are left out\n    \
                 ({decided} decided, {prepared} prepared). They may have acknowledged writes: add another disk\n    \
                 or a ledger, and keep the old data."
            ));
        }
        lines
    }

    /// Anyone can write a label, so the disks are not counted: only the operator knows who supplied
    /// them.
    fn describe_disks(&self) -> Vec<String> {
        // Any set of `needed` disks shares at least one replica with every quorum.
        let size = self.restored.committee.size();
        let needed = size - self.restored.committee.quorum() + 1;
        let warning = format!(
            "WARNING: acknowledged writes may be missing, unless {needed} of the {size} replicas are correct and\n    \
             gave you an intact, current disk, saved after the old cluster stopped. Check who supplied each file."
        );
        let labels = self.disks.iter().map(|disk| {
            let path = disk.path.to_string_lossy().replace('\n', "\\n");
            let replica = disk.label.replica;
            let verdict = match disk.label.condition {
                Condition::NoVotingKey => ", and does not count: the replica had no voting key",
                Condition::DamagedLog => ", and does not count: its log is damaged",
                Condition::RolledBack => ", and does not count: it is an old copy",
                Condition::Voting if !self.restored.committee.has(replica) => {
                    ", and does not count: the replica is not a member"
                }
                Condition::Voting => "",
            };
            format!("{path} claims to be the disk of replica {replica}{verdict}.")
        });
        (!self.disks.is_empty()).then_some(warning).into_iter().chain(labels).collect()
    }
}

/// Says in plain words with which state a party agrees to start.
pub(super) fn describe_base(
    file: &ClusterFile,
    base: &Base,
    service: &dyn RawService,
) -> Result<RestoredTerms, SetupError> {
    let clients = clients_at_start(file, base)?;
    let mut text = list_clients(file, base, &clients, &[]) + &list_policies(file, base);
    if let Some(revision) = service.revision(&base.data()) {
        text += &format!("The restored data starts at revision {revision}.\n");
    }
    Ok(RestoredTerms { text, powers: Powers::at_start(file, &clients, base.policies()) })
}

pub(super) fn clients_at_start(
    file: &ClusterFile,
    base: &Base,
) -> Result<Vec<ClientRecord>, SetupError> {
    Ok(file.genesis().clients_at_start(base.clients(), !base.policies().is_empty())?)
}

fn list_policies(file: &ClusterFile, base: &Base) -> String {
    let lines = base
        .policies()
        .into_iter()
        .map(|protection| format!("  {}\n", ListedPolicy::new(&protection).text.join(": ")));
    let lines = String::from_iter(lines);
    if lines.is_empty() {
        return lines;
    }
    let returning = file.admins.names.iter().filter(|name| may_have_been_removed(name, base));
    let warnings = String::from_iter(returning.map(|name| {
        format!(
            "  WARNING: {name} had no valid client, so it may have been removed. The party with this name gets \
             its owned keys, and its say in these policies.\n"
        )
    }));
    format!("Policies, which keep the owners of all clients:\n{lines}{warnings}")
}

/// A base does not list the parties. It knows them only as owners, and from policies.
fn may_have_been_removed(party: &Name, base: &Base) -> bool {
    let clients = || base.clients().iter().filter(|client| client.owner.party() == Some(party));
    let is_named =
        base.policies().iter().any(|protection| protection.policy.parties().contains(party));
    clients().all(|client| client.is_revoked) && (is_named || clients().next().is_some())
}

fn list_clients(
    file: &ClusterFile,
    base: &Base,
    clients: &[ClientRecord],
    later: &[(ClientId, LaterChange)],
) -> String {
    let mut text = "Clients:\n".to_owned();
    for (id, record) in (0..).map(ClientId).zip(clients) {
        let name = record.name.escape_ascii();
        let owner = &record.owner;
        let rights = describe::rights(&record.rights);
        let rights = if record.is_revoked { "is revoked" } else { &rights };
        text += &format!("  {name} (id {id}, owner {owner}) {rights}\n");
        for ClientKeys { signing, tls, until } in &record.keys {
            let end = until.map(|until| format!(" (not valid after {})", until.rounded()));
            let end = end.unwrap_or_default();
            text += &format!("    key     {signing}{end}\n    tls_key {tls}{end}\n");
        }
        text.extend(
            notes(id, file, base, record, later).iter().map(|note| format!("    {note}\n")),
        );
    }
    text
}

/// How a client differs from its record at the restored sequence number.
fn notes(
    id: ClientId,
    file: &ClusterFile,
    base: &Base,
    record: &ClientRecord,
    later: &[(ClientId, LaterChange)],
) -> Vec<&'static str> {
    let later = later.iter().filter(|(client, _)| *client == id).map(|(_, change)| match change {
        LaterChange::Revoked => "it was revoked later, and that is applied again",
        LaterChange::KeysReplaced => "its keys were replaced later: only the later ones are valid",
        LaterChange::RightsLowered => "it lost rights later, and does not get them back",
    });
    let is_first = file.origin.as_ref().is_some_and(|origin| origin.client_ids.contains(&id));
    let own = match base.clients().get(id.0 as usize) {
        None => Some("it is new"),
        Some(old) if is_first && old.is_revoked => {
            Some("the new cluster file reuses this revoked name: only the new keys are valid")
        }
        Some(_) if is_first => {
            Some("it gets new keys; those that it had last stay valid until it is rotated")
        }
        Some(old) if record.is_revoked && !old.is_revoked => {
            Some("its owner is not in the new cluster")
        }
        Some(_) => None,
    };
    later.chain(own).collect()
}
