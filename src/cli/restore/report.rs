//! Tells the operator what a restore contains, and what it rests on.

use super::{Restore, clients_at_start};
use crate::cli::Failure;
use quorate_config::ClusterFile;
use quorate_core::types::{ClientId, Timestamp};
use quorate_ledger::format::Condition;
use quorate_ledger::restore::{LaterChange, Restored, Until};
use quorate_message::describe;
use quorate_state::{Base, ClientKeys, ClientRecord, RawService};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

/// The last time that has a year of four digits.
const MAX_TIME: Duration = Duration::from_secs(253_402_300_799);

/// The description of a restore, for people and for scripts.
pub(in crate::cli) struct Report {
    pub(in crate::cli) text: String,
    pub(in crate::cli) json: Value,
}

impl Restore {
    /// Fails if the restored clients do not fit the new cluster file.
    pub(in crate::cli) fn report(&self, file: &ClusterFile) -> Result<Report, Failure> {
        let Restored { base, seq, time, decided, end, revisions, later_changes, .. } =
            &self.restored;
        let clients = clients_at_start(file, base)?;
        let mut text =
            format!("Restored cluster {} up to sequence number {seq}", self.old.0.short());
        text += &if time.0 > 0 { format!(", at {}.\n", utc(*time)) } else { ".\n".into() };
        if seq < end {
            text += &format!("The later batches, up to number {end}, are left out.\n");
        }
        if let Some((highest, raised)) = revisions {
            text += &format!(
                "The revision rises from {highest} to {raised}, and is compacted there: watchers must list again.\n"
            );
        }
        text += "Leases start their time again. Sessions and open proposals are dropped.\n\n";
        text += &list_clients(file, base, &clients, later_changes);
        let assumptions = self.assumptions();
        text += "\nAll inputs are authentic, but nothing can prove that they are complete:\n";
        text.extend(assumptions.iter().map(|line| format!("  - {line}\n")));
        let key = |it: &ClientKeys| json!({ "key": it.signing.to_string(), "tls_key": it.tls.to_string() });
        let client = |(id, record): (u32, &ClientRecord)| {
            json!({
                "id": id,
                "name": record.name.escape_ascii().to_string(),
                "owner": record.owner.to_string(),
                "revoked": record.is_revoked,
                "rights": describe::rights(&record.rights),
                "keys": record.keys.iter().map(key).collect::<Vec<_>>(),
                "notes": notes(ClientId(id), file, base, record, later_changes),
            })
        };
        let json = json!({
            "cluster": file.id().0.to_string(),
            "from_cluster": self.old.0.to_string(),
            "base": base.digest().to_string(),
            "seq": seq.0,
            "time_us": time.0,
            "last_decided_seq": decided.0,
            "last_seq": end.0,
            "revision": revisions.map(|(_, raised)| raised),
            "clients": (0..).zip(&clients).map(client).collect::<Vec<_>>(),
            "assumptions": assumptions,
        });
        Ok(Report { text, json })
    }

    fn assumptions(&self) -> Vec<String> {
        let Restored { seq, decided, end, missing, committee, revisions, .. } = &self.restored;
        let mut lines = vec![format!(
            "Writes, revocations and key rotations after number {end} are in no input, and are lost."
        )];
        if let Some((highest, raised)) = revisions {
            lines.push(format!(
                "Fencing tokens go back if revision {raised} was reached already: by an earlier restore of\n    \
                 these inputs, or by a later import. After one restore with this margin, repeat the command with\n    \
                 --revision-margin {}; in general, the new revision must exceed every one that was used.",
                (raised - highest).saturating_mul(2)
            ));
        }
        if matches!(self.until, Until::Time(_)) && seq == end {
            lines.push(
                "WARNING: no input has a batch after --until-time, so nothing is left out.".into(),
            );
        }
        if self.disks.is_empty() {
            return lines;
        }
        // So many disks share one with every quorum.
        let (size, disks) = (committee.size(), self.count_disks(&mut lines));
        let needed = size - committee.quorum() + 1;
        lines.push(if disks < needed {
            format!(
                "WARNING: acknowledged writes may be missing. That is excluded only with the disks of \
                 {needed} of the {size} replicas, but the inputs have {disks}."
            )
        } else {
            format!(
                "The inputs have every acknowledged write if {needed} of the disks are intact and current,\n    \
                 are from different correct members, and were saved after the old cluster stopped."
            )
        });
        if seq > decided {
            lines.push(format!(
                "Batches {} to {seq} were chosen from prepared certificates, as in a view change.\n    \
                 They may contain writes that were never acknowledged.",
                decided.next()
            ));
        }
        if *missing > 0 {
            lines.push(format!(
                "No disk has a batch for {missing} of the numbers up to {end}: they stay empty."
            ));
        }
        lines
    }

    /// Counts the members whose disks may have all their votes. Adds a line for each disk.
    fn count_disks(&self, lines: &mut Vec<String>) -> usize {
        let mut counted = BTreeSet::new();
        for disk in &self.disks {
            let (path, replica) = (disk.path.display(), disk.label.replica);
            let verdict = match disk.label.condition {
                Condition::NoVotingKey => ", and does not count: the replica had no voting key",
                Condition::RolledBack => ", and does not count: it is an old copy",
                Condition::Voting if !self.restored.committee.has(replica) => {
                    ", and does not count: the replica is not a member"
                }
                Condition::Voting if !counted.insert(replica) => ", which counts only once",
                Condition::Voting => "",
            };
            lines.push(format!("{path} is the disk of replica {replica}{verdict}."));
        }
        counted.len()
    }
}

/// Says in plain words with which state a party agrees to start.
pub(in crate::cli) fn describe_base(
    file: &ClusterFile,
    base: &Base,
    service: &dyn RawService,
) -> Result<String, Failure> {
    let mut text = list_clients(file, base, &clients_at_start(file, base)?, &[]);
    if let Some(revision) = service.revision(&base.data()) {
        text += &format!("The restored data starts at revision {revision}.\n");
    }
    Ok(text)
}

fn list_clients(
    file: &ClusterFile,
    base: &Base,
    clients: &[ClientRecord],
    later: &[(ClientId, LaterChange)],
) -> String {
    let mut text = "Clients:\n".to_owned();
    for (id, record) in (0..).map(ClientId).zip(clients) {
        let (name, owner) = (record.name.escape_ascii(), &record.owner);
        let rights = describe::rights(&record.rights);
        let rights = if record.is_revoked { "is revoked" } else { &rights };
        text += &format!("  {name} (id {id}, owner {owner}) {rights}\n");
        for ClientKeys { signing, tls, .. } in &record.keys {
            text += &format!("    key     {signing}\n    tls_key {tls}\n");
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
            Some("it gets new keys; the old ones stay valid until it is rotated")
        }
        Some(old) if record.is_revoked && !old.is_revoked => {
            Some("its owner is not in the new cluster")
        }
        Some(_) => None,
    };
    later.chain(own).collect()
}

fn utc(time: Timestamp) -> String {
    let time = UNIX_EPOCH + Duration::from_micros(time.0).min(MAX_TIME);
    humantime::format_rfc3339_micros(time).to_string()
}
