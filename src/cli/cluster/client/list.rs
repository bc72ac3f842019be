//! `quorate client list`. Rights and limits are printed as the options accept them.

use crate::Failure;
use crate::globals::Globals;
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::governance::clients::{ListedClient, ListedKeys, PartyUsage, usage};
use quorate_client::KeyValueClient;
use quorate_config::AccessGrant;
use quorate_core::size::Size;
use quorate_receipt::Encoding;
use serde::Serialize;

#[derive(Serialize)]
struct ClientList {
    clients: Vec<Row>,
    parties: Vec<PartyUsage>,
}

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    client: ListedClient,
    uses_party_quota: bool,
    used_bytes: Option<u64>,
}

pub fn run(globals: &Globals, encoding: Encoding) -> Result<(), Failure> {
    let (records, usage) = globals.with_client(async |client| {
        let store = KeyValueClient::new(client.clone());
        let usage = if encoding == Encoding::Store { usage(&store).await? } else { None };
        Ok((client.clients().await?, usage))
    })?;
    let clients = Vec::from_iter(records.iter().map(|(id, record)| Row {
        client: ListedClient::new(*id, record),
        uses_party_quota: record.rights.use_party_quota() && !record.is_revoked,
        used_bytes: usage.as_ref().map(|usage| usage.clients.get(id).copied().unwrap_or(0)),
    }));
    let parties = usage.map(|usage| usage.parties).unwrap_or_default();
    let mut text = format!("{}\n", table(&clients));
    for PartyUsage { owner, used_bytes, max_bytes } in &parties {
        let used = rounded(*used_bytes);
        let max = Size(*max_bytes);
        text += &format!("{owner} uses {used} of its quota of {max}.\n");
    }
    if !parties.is_empty() {
        text += "That counts the keys of the clients that share the quota, and the permanent \
                 history of the changes that the party has proposed.\n";
    }
    globals.output().print(&text, &ClientList { clients, parties })
}

fn rounded(bytes: u64) -> String {
    indicatif::HumanBytes(bytes).to_string()
}

fn table(clients: &[Row]) -> Table {
    let mut table = Table::new();
    let header = ["CLIENT", "NAME", "OWNER", "RIGHTS", "MAX RATE", "MAX BYTES", "USED", "KEYS"];
    table.load_style(NOTHING).set_header(header);
    for Row { client, uses_party_quota, used_bytes } in clients {
        let rights = match &client.rights[..] {
            _ if client.is_revoked => "revoked".into(),
            [] => AccessGrant::NONE.to_string(),
            rights => rights.join(" "),
        };
        table.add_row([
            client.id.to_string(),
            client.name.clone(),
            client.owner.clone(),
            rights,
            client.max_rate.map_or("-".into(), |rate| rate.to_string()),
            client
                .max_bytes
                .map_or(if *uses_party_quota { "party's" } else { "-" }.into(), |size| {
                    size.to_string()
                }),
            used_bytes.map_or("?".into(), rounded),
            describe_keys(&client.keys),
        ]);
    }
    table
}

/// One line for each key that may sign for a client.
fn describe_keys(keys: &[ListedKeys]) -> String {
    let lines = keys.iter().enumerate().map(|(index, keys)| match keys.valid_until {
        Some(end) => format!("{} until {}", keys.key, end.rounded()),
        None if index == 0 => keys.key.to_string(),
        // A further key without an end comes from a restore, which adds a founder's keys to those
        // of the restored client (RS-5).
        None => format!("{} until the next rotation", keys.key),
    });
    if keys.is_empty() { "-".into() } else { Vec::from_iter(lines).join("\n") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{ClientId, Timestamp};
    use quorate_state::ClientRecord;

    #[test]
    fn table_shows_every_key_with_its_end() {
        let key = |seed| quorate_core::crypto::SecretKey::from_seed(&[seed; 32]).public();
        let keys = [(0, None), (1, Some(Timestamp(4_102_444_800_000_000))), (2, None)].map(
            |(seed, until)| quorate_state::ClientKeys { signing: key(seed), tls: key(9), until },
        );
        let record = ClientRecord { keys: keys.to_vec().into(), ..ClientRecord::default() };
        let client = ListedClient::new(ClientId(0), &record);
        let shown = table(&[Row { client, uses_party_quota: false, used_bytes: None }]).to_string();
        for (seed, end) in [(0, ""), (1, " until 2100-01-01"), (2, " until the next rotation")] {
            assert!(shown.contains(&format!("{}{end}", key(seed))), "{shown}");
        }
    }
}
