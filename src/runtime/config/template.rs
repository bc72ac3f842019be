//! The text of new configuration files, with comments. Replicas and clients get copies of the
//! examples in `config/examples`, with their own numbers. A test compares `cluster.toml` with its
//! example.
//!
//! `cluster.toml` contains every parameter, so that another release with other defaults does not
//! change the cluster. The other files show each setting in a comment, so that the defaults of the
//! installed release apply.

use super::parameter_table::ParameterTable;
use super::{AccessGrant, ClusterFile};
use quorate_core::crypto::ClusterId;
use quorate_core::hex::hex;
use quorate_core::types::ClientId;
use quorate_core::wire;
use quorate_message::{Admins, EpochProof, Member, Origin};

/// Quotes a text for TOML.
pub(super) fn quoted(text: &str) -> String {
    toml::Value::String(text.to_string()).to_string()
}

/// Writes rights as a list in TOML.
pub(super) fn quoted_list(grants: &[AccessGrant]) -> String {
    let grants: Vec<String> = grants.iter().map(|grant| quoted(&grant.to_string())).collect();
    format!("[{}]", grants.join(", "))
}

/// Writes administrators as a list in TOML.
fn list(admins: &Admins) -> String {
    let line = |(name, key)| format!("    {{ name = \"{name}\", key = \"{key}\" }},\n");
    let lines: String = admins.iter().map(line).collect();
    if lines.is_empty() { "[]".to_string() } else { format!("[\n{lines}]") }
}

/// Writes `cluster.toml`.
pub fn cluster(file: &ClusterFile) -> String {
    let parameters = ParameterTable(file.parameters);
    let mut text = format!(
        "# The replicas, clients and parameters of a cluster. Every replica and client needs the
# same copy of this file; it contains no secrets. Its digest, without the addresses, is the id of
# the cluster, which 'quorate config check' shows. So only change addresses in this file. The
# commands 'quorate member' change the replicas and parameters of a running cluster; replicas and
# clients then append the proofs of these changes to this file.

# Name of the cluster, for people.
name = {name}

# The administrators, who change members and parameters while the cluster runs, and
# how many of them must sign a change. This is the list of the first day.
admins = {admins}
approvals = {approvals}

[parameters]
{parameters}",
        name = quoted(&file.name),
        admins = list(&file.admins),
        approvals = file.admins.needed,
    );
    if let Some(Origin { cluster, seq, base, .. }) = &file.origin {
        text += &format!(
            "
# This cluster started with the data and clients of another one, as of that sequence number.
# `base` is the digest of that state, which the first start reads from base.state.
[restored]
from_cluster = \"{}\"
seq = {seq}
base = \"{base}\"
",
            cluster.0
        );
    }
    text += "
# The replicas, with their addresses and public keys: `tls_key` is permanent, `key`
# verifies the votes of the first epoch. Later voting keys are in the replicated state.
# A cluster of n replicas tolerates (n-1)/3 faulty ones, rounded down.
";
    for (id, replica) in file.replicas.iter().enumerate() {
        text += &format!(
            "\n[[replica]]\nid = {id}\nname = \"{}\"\naddress = {}\nkey = \"{}\"\ntls_key = \"{}\"\n",
            replica.name,
            quoted(&replica.address),
            replica.key,
            replica.tls_key,
        );
    }
    text += "\n# The first clients, with their rights and public keys. The commands 'quorate client' change the\n# clients.\n";
    for (id, client) in file.genesis().client_ids().iter().zip(&file.clients) {
        text += &format!("\n[[client]]\nid = {id}\nname = \"{}\"\n", client.name);
        text.extend(client.owner.as_ref().map(|owner| format!("owner = \"{owner}\"\n")));
        text += &format!("allow = {}\n", quoted_list(&client.allow));
        text.extend(client.limits().map(|(field, value)| format!("{field} = {value}\n")));
        text += &format!("key = \"{}\"\ntls_key = \"{}\"\n", client.key, client.tls_key);
    }
    text + &epochs(&file.epoch_proofs)
}

/// Writes the epoch proofs, after a comment that shows the latest members.
fn epochs(epoch_proofs: &[EpochProof]) -> String {
    let mut text = String::new();
    if let Some(latest) = epoch_proofs.last().and_then(EpochProof::proved_configuration) {
        text += "\n# The proofs of the later epochs. Never remove one: processes would trust replicas that have left.\n";
        text += &format!("# The members of epoch {}:\n", latest.epoch);
        for Member { id, name, address, .. } in &*latest.members {
            let address: &[u8] = if address.is_empty() { b"its address above" } else { address };
            text += &format!("#   {} at {}\n", name.label(*id), address.escape_ascii());
        }
    }
    for proof in epoch_proofs {
        text += &format!("\n[[epoch]]\nproof = \"{}\"\n", hex(&wire::encode(proof)));
    }
    text
}

/// Writes `replica-N.toml` of a replica that joins a running cluster.
fn joining_replica(cluster: ClusterId, id: u16, admin: u16, address: &str) -> String {
    let address = format!(
        "id = {id}\n# The address for which administrators admit this replica.\naddress = {}\n",
        quoted(address)
    );
    replica(cluster, id, admin).replacen(&format!("id = {id}\n"), &address, 1)
}

/// Writes `replica.toml` of a party. One that joins a running cluster states its address.
pub(super) fn party_replica(
    cluster: ClusterId,
    id: u16,
    admin: u16,
    data: Option<&str>,
    address: Option<&str>,
) -> String {
    let text = address
        .map_or_else(
            || replica(cluster, id, admin),
            |address| joining_replica(cluster, id, admin, address),
        )
        .replace(&format!("/replica-{id}"), "/replica");
    match data {
        Some(data) => text.replace("\"../data/replica\"", &quoted(data)),
        None => text,
    }
}

/// Writes `replica-N.toml`.
pub(super) fn replica(cluster: ClusterId, id: u16, admin: u16) -> String {
    pin(include_str!("templates/replica-0.toml"), cluster)
        .replace("127.0.0.1:7200", &format!("127.0.0.1:{admin}"))
        .replace("id = 0", &format!("id = {id}"))
        .replace("replica 0", &format!("replica {id}"))
        .replace("replica-0", &format!("replica-{id}"))
}

/// Writes `client-N.toml`. Without an ID, the client asks the replicas for it.
pub(super) fn client(cluster: ClusterId, id: Option<ClientId>, stem: &str) -> String {
    pin(include_str!("templates/client-0.toml"), cluster)
        .replace("id = 0\n", &id.map_or("# id = 0\n".into(), |id| format!("id = {id}\n")))
        .replace("client-0", stem)
}

/// Replaces the cluster id in an example.
fn pin(example: &str, cluster: ClusterId) -> String {
    let line = example.lines().find(|line| line.starts_with("cluster_id = "));
    example.replace(line.expect("each example has one"), &format!("cluster_id = \"{}\"", cluster.0))
}
