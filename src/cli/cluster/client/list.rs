//! `quorate client list`. Rights and limits are printed as the options accept them.

use crate::Failure;
use crate::globals::Globals;
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::governance::clients::{ListedClient, ListedKeys};
use quorate_config::Grant;
use serde::Serialize;

#[derive(Serialize)]
struct ClientList {
    clients: Vec<ListedClient>,
}

pub fn run(globals: &Globals) -> Result<(), Failure> {
    let records = globals.with_client(async |client| Ok(client.clients().await?))?;
    let clients = Vec::from_iter(records.iter().map(|(id, record)| ListedClient::new(*id, record)));
    globals.output().print(&format!("{}\n", table(&clients)), &ClientList { clients })
}

fn table(clients: &[ListedClient]) -> Table {
    let mut table = Table::new();
    let header = ["CLIENT", "NAME", "OWNER", "RIGHTS", "MAX RATE", "MAX BYTES", "KEYS"];
    table.load_style(NOTHING).set_header(header);
    for client in clients {
        let rights = match &client.rights[..] {
            _ if client.is_revoked => "revoked".into(),
            [] => Grant::NONE.to_string(),
            rights => rights.join(" "),
        };
        table.add_row([
            client.id.to_string(),
            client.name.clone(),
            client.owner.clone(),
            rights,
            client.max_rate.map_or("-".into(), |rate| rate.to_string()),
            client.max_bytes.map_or("-".into(), |size| size.to_string()),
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
        // A restore has kept it (RS-5).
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
        let shown = table(&[ListedClient::new(ClientId(0), &record)]).to_string();
        for (seed, end) in [(0, ""), (1, " until 2100-01-01"), (2, " until the next rotation")] {
            assert!(shown.contains(&format!("{}{end}", key(seed))), "{shown}");
        }
    }
}
