//! Says in plain words what the parties of a new cluster agree to.

use crate::governance::{Consequences, Powers, rights_warnings};
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::types::{Committee, Digest};
use quorate_message::command::MAX_COMMAND_BYTES;
use quorate_message::parameters::ParameterChange;
use quorate_message::{Parameters, describe};
use serde::{Serialize, Serializer};
use std::fmt;

pub struct Terms {
    pub file: ClusterFile,
    /// The party that reads them.
    pub(super) own: Option<Name>,
    pub(super) restored: Option<RestoredTerms>,
    /// Whether the party has accepted a base that somebody else has built.
    pub(super) is_base_copied: bool,
}

/// What the base of a restored cluster adds.
pub(super) struct RestoredTerms {
    /// Describes the base and all clients.
    pub(super) text: String,
    pub(super) powers: Powers,
}

impl Terms {
    pub fn new(file: ClusterFile) -> Terms {
        Terms { file, own: None, restored: None, is_base_copied: false }
    }

    fn committee(&self) -> Committee {
        u16::try_from(self.file.replicas.len())
            .ok()
            .and_then(Committee::new)
            .expect("a loaded cluster file is valid")
    }

    /// Without the base of a restored cluster, only its first clients are known.
    fn consequences(&self) -> Consequences {
        if let Some(restored) = &self.restored {
            return restored.powers.consequences();
        }
        let clients = Vec::from_iter(self.file.genesis().first_clients().map(|(_, record)| record));
        Powers::at_start(&self.file, &clients, Vec::new()).consequences()
    }

    fn warnings(&self) -> Vec<String> {
        let ClusterFile { admins, replicas, clients, parameters, .. } = &self.file;
        let needed = usize::from(admins.needed);
        let quorum = self.committee().quorum();
        let mut warnings = self.consequences().warnings;
        if self.is_base_copied {
            let author = "you have not rebuilt the restored state, so you rely on its author";
            warnings.push(format!("{author} for every value, consent and client key in it"));
        }
        if needed < quorum {
            warnings.push(format!(
                "any {needed} of the parties can take over the cluster; the default is {quorum}"
            ));
        } else if needed > replicas.len() - self.committee().faults() {
            warnings.push("faulty parties can block every change, even their own removal".into());
        }
        for client in clients {
            let owner = self.file.owner_of(client);
            warnings.extend(rights_warnings(&client.name, Some(&owner), &client.rights()));
        }
        if parameters.bundle_bytes.min(parameters.result_bytes) < 2 * MAX_COMMAND_BYTES as u64 {
            warnings
                .push("bundle_bytes or result_bytes is so low that proposals may not fit".into());
        }
        warnings
    }

    fn write_parties(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClusterFile { name, replicas, admins, .. } = &self.file;
        let name = name.escape_debug();
        let count = replicas.len();
        let faults = self.committee().faults();
        writeln!(out, "Cluster {name}: {count} parties, tolerates {faults} faulty.")?;
        writeln!(out, "\nEach party has one replica and one admin key:")?;
        for (id, replica) in replicas.iter().enumerate() {
            let name = &replica.name;
            let address = replica.address.escape_debug();
            let you = if Some(name) == self.own.as_ref() { " (you)" } else { "" };
            writeln!(out, "  {name}{you}: replica {id} at {address}")?;
        }
        writeln!(out, "\nChanges need the approval of {} of the {count} parties.", admins.needed)
    }

    fn write_clients(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(origin) = &self.file.origin {
            let unknown = "Without base.state, only 'quorate client list' can show the clients.\n";
            return write!(
                out,
                "\nThe cluster continues cluster {}\nafter its sequence number {}. To make sure of that, \
                 each party runs the same 'snapshot restore'.\n\n{}",
                origin.cluster.0,
                origin.seq,
                self.restored.as_ref().map_or(unknown, |restored| &restored.text)
            );
        }
        writeln!(out, "\nClients:")?;
        for client in &self.file.clients {
            let owner = client.owner.as_ref().map(|owner| format!(", which belongs to {owner},"));
            let rights = describe::rights(&client.rights());
            writeln!(out, "  {}{} {rights}", client.name, owner.unwrap_or_default())?;
        }
        Ok(())
    }

    fn write_parameters(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let changed = Vec::from_iter(Parameters::recommended().diff(self.file.parameters));
        if changed.is_empty() {
            return writeln!(out, "\nAll parameters have their defaults.");
        }
        writeln!(out, "\nParameters that differ from the defaults:")?;
        for ParameterChange { name, from: default, to: value } in changed {
            writeln!(out, "  {name} = {value} (default: {default})")?;
        }
        Ok(())
    }
}

impl fmt::Display for Terms {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_parties(out)?;
        self.write_clients(out)?;
        write!(out, "\nAt the start:\n{}", self.consequences())?;
        self.write_parameters(out)?;
        for warning in self.warnings() {
            writeln!(out, "\nWARNING: {warning}.")?;
        }
        writeln!(
            out,
            "\nCluster id: {}\nThe id covers all keys and everything above except the addresses. Whoever \
             controls an\naddress can cut that replica off, but cannot impersonate it.",
            self.file.id().0
        )
    }
}

#[derive(Serialize)]
struct TermsJson<'a> {
    cluster: Digest,
    parties: Vec<PartyJson<'a>>,
    approvals: u16,
    consequences: Consequences,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct PartyJson<'a> {
    name: &'a Name,
    address: &'a str,
}

impl Serialize for Terms {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let replicas = self.file.replicas.iter();
        let json = TermsJson {
            cluster: self.file.id().0,
            parties: replicas
                .map(|replica| PartyJson { name: &replica.name, address: &replica.address })
                .collect(),
            approvals: self.file.admins.needed,
            consequences: self.consequences(),
            warnings: self.warnings(),
        };
        json.serialize(serializer)
    }
}
