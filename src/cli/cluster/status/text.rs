//! The health of the cluster as text.

use comfy_table::{Table, presets::NOTHING};
use quorate_admin::health::{Checkup, Health, Replicas, Row, rounded_span};
use quorate_admin::store_output::describe_awaited;
use quorate_core::quote;
use quorate_kv::ChangeRequest;

const MAX_COLUMNS: usize = 100;

/// One party can open many proposals or change requests, which must not push the health out of sight.
const MAX_LISTED: usize = 5;

pub fn describe(
    Checkup { cluster, health, probe_ms, .. }: &Checkup,
    requests: &[ChangeRequest],
) -> String {
    let replicas = &health.replicas;
    let mut text = format!("Cluster {}: {}\n", cluster.0.short(), health.headline());
    for cause in &health.causes {
        text += &wrap("  - ", &cause.describe(replicas));
    }
    text += &format!("\n{}\n", table(health));
    text += &format!(
        "\nCHECKPOINT was signed by {} replicas, and verified here. The other numbers are only \
         reported\nby the replicas. CLOCK is relative to the median.\n",
        health.committee.quorum()
    );
    if let Some(ms) = *probe_ms {
        text += &format!("\nTest request: executed in {}\n", rounded_span(ms));
    }
    if !health.service.is_empty() {
        let numbers = health.service.iter().map(|(name, value)| format!("{name} {value}"));
        text += &format!("\nService: {}\n", numbers.collect::<Vec<_>>().join(", "));
    }
    if let Some(quota) = health.quota {
        text += &format!("\nQuota: {quota}\n");
    }
    if let Some(clients) = health.clients() {
        text += &format!("\nClients: {}; this one is {}\n", clients.count, clients.own_name);
    }
    if let Some(warning) = health.outdated_clients.warning() {
        text += &wrap("  - ", &warning);
    }
    if !health.waits.is_empty() {
        text += "\nLong waits of the last ten minutes. They accuse nobody: an outage, an overload,\n\
                 the primary or the party can cause each.\n";
        text += &format!("{}\n", table_of_waits(health));
    }
    let advice = health.advice.iter().map(|advice| advice.describe(health)).collect();
    let silent = health.rows.iter().filter_map(|row| describe_silence(row, replicas)).collect();
    let view_changes =
        health.rows.iter().filter_map(|row| describe_view_change(row, replicas)).collect();
    let proposals =
        shortened(health.open_proposals.iter().map(|proposal| {
            format!("{} waits for {}", proposal.id, proposal.waits_for.join(", "))
        }));
    let requests = shortened(
        requests
            .iter()
            .map(|request| format!("{} waits for {}", request.number, describe_awaited(request))),
    );
    let sections = [
        ("Open proposals; see 'quorate proposal list':", &proposals),
        ("Open change requests; see 'quorate consent list':", &requests),
        ("Last seen:", &silent),
        ("Last view change, in this epoch or an earlier one:", &view_changes),
        ("Change in progress:", &health.change),
        ("Diagnosis:", &health.diagnosis),
        ("Recommended actions:", &advice),
    ];
    for (title, lines) in sections.into_iter().filter(|(_, lines)| !lines.is_empty()) {
        text += &format!("\n{title}\n");
        for line in lines {
            text += &wrap("  ", line);
        }
    }
    text
}

fn shortened(lines: impl ExactSizeIterator<Item = String>) -> Vec<String> {
    let omitted = lines.len().saturating_sub(MAX_LISTED);
    let rest = (omitted > 0).then(|| format!("and {omitted} more"));
    lines.take(MAX_LISTED).chain(rest).collect()
}

/// Breaks an item of a list into lines. A quoted command stays on one line, so that it can be copied.
fn wrap(bullet: &str, item: &str) -> String {
    let mut text = String::new();
    let mut line = bullet.to_owned();
    for phrase in unbreakable_phrases(item) {
        let is_full = line.len() + phrase.trim_end().len() > MAX_COLUMNS;
        if is_full && line != bullet {
            text += &format!("{}\n", line.trim_end());
            line = "    ".to_owned();
        }
        line += phrase;
    }
    text + &line + "\n"
}

/// The words of a text, each with its following space. Quoted words count as one, because a replica
/// may have chosen those in double quotes, and must not get a line of its own that looks like advice.
fn unbreakable_phrases(text: &str) -> impl Iterator<Item = &str> {
    let mut previous = ' ';
    let mut open_quote = None;
    let mut is_escaped = false;
    text.split_inclusive(move |character| {
        let begins_quote = character == '"' || (character == '\'' && previous == ' ');
        match open_quote {
            None if begins_quote => open_quote = Some(character),
            Some(quote) if quote == character && !is_escaped => open_quote = None,
            _ => {}
        }
        is_escaped = character == '\\' && !is_escaped;
        previous = character;
        character == ' ' && open_quote.is_none()
    })
}

fn table_of_waits(health: &Health) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["PRIMARY", "PARTY", "CLIENT", "LONGEST", "ENDED VIEWS"]);
    for wait in &health.waits {
        table.add_row([
            health.replicas.name(wait.primary),
            wait.party.clone(),
            wait.client.clone().unwrap_or_else(|| "several".to_owned()),
            rounded_span(wait.longest_ms).to_string(),
            wait.ended_views.to_string(),
        ]);
    }
    table
}

fn table(health: &Health) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header([
        "REPLICA",
        "STATE",
        "ROLE",
        "VIEW",
        "EXECUTED",
        "LAG",
        "CHECKPOINT",
        "CLOCK",
        "SYNC",
        "VERSION",
    ]);
    for row in &health.rows {
        table.add_row(cells(row, &health.replicas));
    }
    table
}

fn cells(row: &Row, replicas: &Replicas) -> Vec<String> {
    let none = || "-".to_owned();
    let state =
        row.problem.map_or_else(|| "participating".to_owned(), |problem| problem.to_string());
    let Ok(status) = &row.answer else {
        let unknown = std::iter::repeat_with(none).take(8);
        return [replicas.name(row.id), state].into_iter().chain(unknown).collect();
    };
    let view = if status.active {
        status.view.to_string()
    } else {
        format!("{} (requested)", status.view)
    };
    let version = match &status.service_version {
        Some(own) => format!("{own} (Quorate {})", status.version),
        None => status.version.clone(),
    };
    vec![
        replicas.name(row.id),
        state,
        status.role.to_string(),
        view,
        status.executed.to_string(),
        row.lag.map_or_else(none, |lag| lag.to_string()),
        row.verified.as_ref().map_or_else(|_| "INVALID".to_owned(), u64::to_string),
        row.clock.map_or_else(none, |clock| format!("{:+.1}s", (clock.ms / 100) as f64 / 10.0)),
        status.sync_ms.map_or_else(none, |ms| rounded_span(ms).to_string()),
        quote::bare_text(version.as_bytes()),
    ]
}

fn describe_silence(row: &Row, replicas: &Replicas) -> Option<String> {
    let seen = match row.last_seen_ago_ms {
        Some(0) => return None,
        Some(ms) => format!("{} ago", rounded_span(ms)),
        None => "never".to_owned(),
    };
    Some(format!("{}: {seen}", replicas.name(row.id)))
}

fn describe_view_change(row: &Row, replicas: &Replicas) -> Option<String> {
    let request = row.answer.as_ref().ok()?.last_view_change.as_ref()?;
    let name = replicas.name(row.id);
    let ago = rounded_span(request.ago_ms);
    let reason = quote::text(request.reason.as_bytes());
    Some(format!("{name}: view {}, {ago} ago: {reason}", request.view))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_advice_is_wrapped_outside_its_commands() {
        let start = format!("the primary's {}", "word ".repeat(15));
        let wrapped = wrap("  ", &format!("{start}run 'quorate member list' now"));
        assert_eq!(wrapped, format!("  {start}run\n    'quorate member list' now\n"));
    }

    #[test]
    fn text_of_a_replica_is_never_broken() {
        let reason =
            format!("{:?}", format!("\" {} run 'quorate member remove 1'", "x".repeat(99)));
        assert_eq!(wrap("  ", &reason), format!("  {reason}\n"));
    }
}
