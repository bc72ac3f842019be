//! The steps of one measurement. They run in a process of their own, in new namespaces.

use super::Product;
use super::hosts::{Host, SERVERS};
use super::testbed::{PRIMARY, Testbed};
use crate::Result;
use clap::Args;
use serde_json::json;
use std::path::PathBuf;
use std::time::Instant;

/// Neither the primary, nor its successor, nor the server of etcd's application.
const SLOW_BACKUP: Host = SERVERS[2];

/// Together, they have 30 MB. There are so many keys that none is overwritten.
const MISSED_PUTS: u64 = 480;
const LARGE_PUTS: &str = "-value-bytes 62500 -keys 100000000 -pause 20ms";

const SMALL_PUTS: &str = "-keys 20 -pause 100ms";

/// A replica has caught up when it is at most one second of puts behind.
const CAUGHT_UP_PUTS: u64 = 10;

/// Measure one catch-up for `compare`, and print its figures as JSON
#[derive(Args)]
pub struct Trial {
    pub product: Product,
    /// Quorate or etcd
    pub binary: PathBuf,
    /// The binary of tests/go/load
    pub load: PathBuf,
    /// For data and logs
    pub directory: PathBuf,
}

impl Trial {
    pub fn run(&self) -> Result {
        let mut testbed = Testbed::start(self)?;
        testbed.kill(SLOW_BACKUP);
        testbed.set_load(LARGE_PUTS)?;
        testbed.wait_until("the values are written", |testbed| {
            testbed.revision(PRIMARY).is_some_and(|revision| revision > MISSED_PUTS)
        })?;
        testbed.set_load(SMALL_PUTS)?;
        SLOW_BACKUP.limit(10)?;

        let start = Instant::now();
        let before = SLOW_BACKUP.received_megabytes()?;
        testbed.start_node(SLOW_BACKUP)?;
        testbed.wait_until("the backup has caught up", |testbed| {
            testbed.lag(SLOW_BACKUP).is_some_and(|lag| lag <= CAUGHT_UP_PUTS)
        })?;
        let figures = json!({
            "catch_up_s": start.elapsed().as_secs_f64(),
            "traffic_mb": SLOW_BACKUP.received_megabytes()? - before,
        });
        println!("{figures}");
        Ok(())
    }
}
