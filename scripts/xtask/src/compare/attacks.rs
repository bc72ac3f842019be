//! The bad day: one of the four servers is hostile. Each round first measures a control, which has
//! the same settings and only honest servers.

use super::peers::{Peer, Tuning};
use super::results::{Results, median};
use super::rows::{Case, Row, System};
use super::tables::{self, number, or_dash};
use crate::markdown;
use std::time::Duration;

/// It doesn't lead first, so the clients can connect before the first hold.
pub const HOSTILE_NODE: u16 = 1;

/// Quorate's default deadline, which is four times its `view_change_timeout`.
const COMMON_DEADLINE_MS: u32 = 4_000;

#[derive(Clone, Copy, PartialEq)]
pub enum Attack {
    /// Whenever the hostile server leads, it holds its proposals back until just before the others
    /// would replace it. All systems have [`COMMON_DEADLINE_MS`] for that.
    Holding,
    /// The same, but each system has the shortest deadline that suits it.
    HoldingWhenTuned,
    /// The hostile replica floods the others with queries, and a client with writes.
    Flood,
}

impl Attack {
    pub const ALL: [Self; 3] = [Self::Holding, Self::HoldingWhenTuned, Self::Flood];

    pub fn name(self) -> &'static str {
        match self {
            Self::Holding => "holding",
            Self::HoldingWhenTuned => "holding-tuned",
            Self::Flood => "flood",
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Holding => "holding leader, deadline of 4 s",
            Self::HoldingWhenTuned => "holding leader, tuned",
            Self::Flood => "flooding party",
        }
    }

    /// That of Quorate's hostile replica.
    pub fn behaviour(self) -> &'static str {
        if self == Self::Flood { "flooder" } else { "holding-primary" }
    }

    /// We don't flood the peers, because sharing a server among its clients is the job of our store.
    pub fn peers(self) -> &'static [Peer] {
        if self == Self::Flood { &[] } else { &[Peer::SmartBft, Peer::CometBft] }
    }

    /// An attacked run covers whole rotations of the leader.
    pub fn duration(self, system: System, is_control: bool) -> Duration {
        Duration::from_secs(match (self, system) {
            (Self::Holding, _) if is_control => 30,
            // Four terms of a minute.
            (Self::Holding, System::Native) => 240,
            // Twelve holds, which are four rotations of SmartBFT.
            (Self::Holding, _) => 44,
            // Four terms of Quorate's tuned length.
            (Self::HoldingWhenTuned | Self::Flood, _) => 16,
        })
    }

    /// The tunings that are worth a trial. With the common deadline, the holds would hide all their
    /// differences, so these are tried on the control.
    pub fn tunings(self, peer: Peer, clients: u32) -> Vec<Tuning> {
        let deadlines: &[u32] =
            if self == Self::Holding { &[COMMON_DEADLINE_MS] } else { &[25, 50, 100] };
        let of_deadline = |&deadline: &u32| {
            // The margin lets the proposal arrive, and be decided, in time.
            let hold = deadline - (deadline / 10).max(15);
            let tunings = match peer {
                Peer::SmartBft => smartbft_tunings(deadline, clients),
                Peer::CometBft => cometbft_tunings(deadline),
            };
            tunings.into_iter().map(move |tuning| tuning.with_hold(hold))
        };
        deadlines.iter().flat_map(of_deadline).collect()
    }
}

/// A follower may not be lazy here, because it will soon lead.
fn smartbft_tunings(deadline: u32, clients: u32) -> Vec<Tuning> {
    let fitted = format!("-deadline {deadline}ms -batch-size {clients} -batch-wait 5ms");
    vec![
        Tuning::one_thread(&fitted),
        Tuning::threads(&fitted),
        Tuning::one_thread(&format!("{fitted} -gather 1ms")),
        Tuning::one_thread(&format!("-deadline {deadline}ms -batch-wait 1ms")),
    ]
}

fn cometbft_tunings(deadline: u32) -> Vec<Tuning> {
    let timeout = format!("-timeout-propose {deadline}ms");
    vec![
        Tuning::threads(&timeout),
        Tuning::threads(&format!("{timeout} -gossip-sleep 100us")),
        Tuning::one_thread(&format!("{timeout} -gossip-sleep 100us")),
        Tuning::one_thread(&format!("{timeout} -flush-throttle 100us")),
    ]
}

/// Each system gets a line of its own, because it is compared with itself.
pub fn render(results: &Results, rows: &[Row]) -> String {
    let header =
        ["attack", "clients", "system", "honest, puts/s", "attacked, puts/s", "share"].into_iter();
    let header = header.chain(["longest wait, ms", "errors"]).map(String::from).collect();
    let lines = rows
        .iter()
        .flat_map(|row| row.systems().into_iter().map(|system| cells(results, row.case, system)));
    let mut paragraphs = vec![markdown::table(header, 3, lines)];
    for peer in [Peer::SmartBft, Peer::CometBft] {
        let has_peer = |row: &Row| row.systems().contains(&System::Peer(peer));
        let rows = Vec::from_iter(rows.iter().copied().filter(has_peer));
        paragraphs.extend((!rows.is_empty()).then(|| tables::tunings(results, peer, &rows)));
    }
    paragraphs.join("\n\n")
}

fn cells(results: &Results, case: Case, system: System) -> Vec<String> {
    let honest = results.values(case, system, "honest_throughput");
    let attacked = results.values(case, system, "throughput");
    let shares = attacked.iter().zip(&honest).map(|(attacked, honest)| 100.0 * attacked / honest);
    let longest = results.values(case, system, "max_us").into_iter().reduce(f64::max);
    vec![
        case.attack.map_or("", Attack::label).into(),
        case.clients.to_string(),
        system.product().into(),
        or_dash(median(honest.clone()), number),
        or_dash(median(attacked.clone()), number),
        describe_shares(shares.collect()),
        or_dash(longest, |longest| number(longest / 1e3)),
        tables::error_count(results.errors(case, system)),
    ]
}

/// The median of the rounds, and their range.
fn describe_shares(mut shares: Vec<f64>) -> String {
    let percent = |share: f64| format!("{share:.*}", usize::from(share < 9.95));
    let middle = or_dash(median(shares.clone()), |share| format!("**{} %**", percent(share)));
    shares.sort_by(f64::total_cmp);
    match shares[..] {
        [lowest, .., highest] => format!("{middle} ({}–{})", percent(lowest), percent(highest)),
        _ => middle,
    }
}
