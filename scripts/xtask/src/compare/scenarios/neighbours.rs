//! One party beside another: what a flood costs a single writer, and what fairness costs a heavy
//! client.

use super::testbed::Testbed;
use crate::Result;
use crate::process::CommandExt;
use serde_json::{Value, json};
use std::net::SocketAddrV4;
use std::thread;

/// The most client keys over which a party spreads its flood.
pub const MANY_KEYS: u16 = 8;

/// The loads of one measurement start together, and their warm-up covers the differences.
const TIMES: &str = "-warm-up 2s -duration 5s";

/// A load of `tests/go/load` that keeps the servers busy.
#[derive(Clone, Copy)]
pub struct Flood {
    arguments: &'static str,
    /// Its requests in flight. Each client key has at least one.
    clients: u16,
    reads_keys: bool,
}

pub const LARGE: Flood = Flood {
    arguments: "-operation put -value-bytes 1000000 -keys 16",
    clients: 8,
    reads_keys: false,
};
pub const SMALL: Flood = Flood { arguments: "-operation put", clients: 256, reads_keys: false };
pub const LISTS: Flood = Flood { arguments: "-operation list", clients: 4, reads_keys: true };
pub const SORTS: Flood =
    Flood { arguments: "-operation sort -value-bytes 1024", clients: 4, reads_keys: true };

const FLOODING_PARTY: &str = "acme";
const OTHER_PARTY: &str = "bolt";

/// Its keys lie outside of the lists of the flood.
const WRITER: &str = "-prefix writer/ -operation put -clients 1 -keys 100";

struct Load {
    server: SocketAddrV4,
    arguments: String,
}

impl Flood {
    /// One of this many equal parts of the flood.
    fn part(self, server: SocketAddrV4, parts: u16) -> Load {
        let clients = self.clients.div_ceil(parts);
        Load { server, arguments: format!("{} -clients {clients}", self.arguments) }
    }
}

/// Measures one writer, while another party floods with this many client keys.
pub fn writer_beside(testbed: &mut Testbed, flood: Flood, client_keys: u16) -> Result<Value> {
    let server = testbed.server_for_new_key(OTHER_PARTY)?;
    let mut loads = vec![Load { server, arguments: WRITER.into() }];
    for _ in 0..client_keys {
        loads.push(flood.part(testbed.server_for_new_key(FLOODING_PARTY)?, client_keys));
    }
    if flood.reads_keys {
        let fill = "-operation get -value-bytes 1024 -clients 1 -warm-up 0s -duration 100ms";
        testbed.load_command(loads[1].server).words(fill).read()?;
    }
    let reports = run_together(testbed, &loads)?;
    let (writer, flood) = reports.split_at(1);
    Ok(json!({
        "put_ms": total(writer, "p50_us") / 1e3,
        "flood_per_s": total(flood, "throughput"),
        "errors": total(&reports, "errors"),
    }))
}

/// Measures a heavy client alone, beside a rare writer, and beside its like.
pub fn heavy(testbed: &mut Testbed, flood: Flood) -> Result<Value> {
    let own = testbed.server_for_new_key(FLOODING_PARTY)?;
    let other = testbed.server_for_new_key(OTHER_PARTY)?;
    let rare = Load { server: other, arguments: format!("{WRITER} -pause 1s") };

    let alone = run_together(testbed, &[flood.part(own, 1)])?;
    let beside_rare = run_together(testbed, &[flood.part(own, 1), rare])?;
    let together = run_together(testbed, &[flood.part(own, 1), flood.part(other, 1)])?;
    Ok(json!({
        "alone_per_s": total(&alone, "throughput"),
        "beside_rare_per_s": total(&beside_rare[..1], "throughput"),
        "together_per_s": total(&together, "throughput"),
        "errors": total(&[alone, beside_rare, together].concat(), "errors"),
    }))
}

/// Returns the reports of the loads, in their order.
fn run_together(testbed: &Testbed, loads: &[Load]) -> Result<Vec<Value>> {
    let start = |load: &Load| {
        let mut command = testbed.load_command(load.server);
        command.words(&format!("-fill=false {TIMES} {}", load.arguments));
        thread::spawn(move || command.read().map_err(|error| error.to_string()))
    };
    let running = Vec::from_iter(loads.iter().map(start));
    let mut reports = Vec::new();
    for load in running {
        let report = load.join().map_err(|_| "the thread of a load has panicked")??;
        reports.push(serde_json::from_str(&report)?);
    }
    Ok(reports)
}

fn total(reports: &[Value], field: &str) -> f64 {
    reports.iter().filter_map(|report| report[field].as_f64()).sum()
}
