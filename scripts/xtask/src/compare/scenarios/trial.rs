//! The steps of each scenario. They run in a process of their own, in new namespaces.

use super::hosts::{APPLICATION, Host, SERVERS};
use super::neighbours::{self, LARGE, LISTS, MANY_KEYS, SMALL, SORTS};
use super::testbed::Testbed;
use super::{Product, Scenario, Table};
use crate::Result;
use crate::process::{CommandExt, Server};
use clap::Args;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

pub const OREGON: Host = SERVERS[1];

/// Neither the primary, nor its successor, nor the server of etcd's application.
const SLOW_BACKUP: Host = SERVERS[2];

/// Over three times as long as etcd needs.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(150);

/// A replica has caught up when it is at most one second of puts behind.
const CAUGHT_UP_PUTS: u64 = 10;

/// Run one scenario for `compare`, and print its figures as JSON
#[derive(Args)]
pub struct Trial {
    pub scenario: Scenario,
    pub product: Product,
    /// The host of the primary or leader
    pub primary: u16,
    /// Quorate or etcd
    pub binary: PathBuf,
    /// The binary of tests/go/scenario
    pub applications: PathBuf,
    /// The binary of tests/go/load
    pub load: PathBuf,
    /// The binary of tests/go/delay
    pub delay: PathBuf,
    /// For data and logs
    pub directory: PathBuf,
}

impl Trial {
    pub fn run(&self) -> Result {
        let testbed = &mut Testbed::start(self)?;
        let figures = match self.scenario {
            Scenario::BigPut => big_put(testbed),
            Scenario::CatchUp => self.catch_up(testbed),
            Scenario::SlowBackup => slow_backup(testbed),
            Scenario::BigPuts => big_puts(testbed),
            Scenario::SlowList => slow_read(testbed, "list"),
            Scenario::SlowWatch => slow_read(testbed, "watch"),
            Scenario::Dark => dark(testbed),
            Scenario::Busy => busy(testbed),
            Scenario::Down => {
                testbed.kill(OREGON);
                busy(testbed)
            }
            Scenario::Idle => load(testbed, "-operation idle"),
            Scenario::BesideLarge => neighbours::writer_beside(testbed, LARGE, 1),
            Scenario::BesideSmall => neighbours::writer_beside(testbed, SMALL, 1),
            Scenario::BesideLists => neighbours::writer_beside(testbed, LISTS, 1),
            Scenario::BesideSorts => neighbours::writer_beside(testbed, SORTS, 1),
            Scenario::KeysLarge => neighbours::writer_beside(testbed, LARGE, MANY_KEYS),
            Scenario::KeysSmall => neighbours::writer_beside(testbed, SMALL, MANY_KEYS),
            Scenario::KeysLists => neighbours::writer_beside(testbed, LISTS, MANY_KEYS),
            Scenario::KeysSorts => neighbours::writer_beside(testbed, SORTS, MANY_KEYS),
            Scenario::HeavyLarge => neighbours::heavy(testbed, LARGE),
            Scenario::HeavySmall => neighbours::heavy(testbed, SMALL),
        }?;
        testbed.require_running()?;
        if self.scenario.table() == Table::Primaries && !testbed.has_kept_primary() {
            return Err("the primary has changed, so the figures belong to no region; \
                        repeat the case on an idle machine"
                .into());
        }
        if self.scenario.table() == Table::Neighbours && !testbed.has_kept_primary() {
            return Err("an honest load has caused a change of the primary".into());
        }
        println!("{figures}");
        Ok(())
    }

    fn catch_up(&self, testbed: &mut Testbed) -> Result<Value> {
        testbed.kill(SLOW_BACKUP);
        load(testbed, "-operation fill -keys 480 -value-bytes 62500")?;
        SLOW_BACKUP.limit(10)?;
        let mut puts = testbed.applications_command();
        puts.words("-operation write -rate 10 -duration 1h");
        let mut puts = Server::start(&mut puts, &self.directory.join("puts.log"))?;
        let start = Instant::now();
        let before = SLOW_BACKUP.received_megabytes()?;
        testbed.start_node(SLOW_BACKUP)?;
        let mut is_behind = true;
        while is_behind && start.elapsed() < CATCH_UP_LIMIT {
            sleep(Duration::from_millis(250));
            testbed.require_running()?;
            is_behind = testbed.lag(SLOW_BACKUP).is_none_or(|lag| lag > CAUGHT_UP_PUTS);
        }
        if let Some(status) = puts.exit_status()? {
            return Err(format!("the puts beside the catch-up have stopped ({status})").into());
        }
        Ok(json!({
            "catch_up_s": start.elapsed().as_secs_f64(),
            "catch_up_s_cut_off": u8::from(is_behind),
            "traffic_mb": SLOW_BACKUP.received_megabytes()? - before,
            "traffic_mb_cut_off": u8::from(is_behind),
        }))
    }
}

fn big_put(testbed: &Testbed) -> Result<Value> {
    SERVERS.iter().try_for_each(|host| host.limit(10))?;
    load_with_traffic(testbed, "-operation big-put -rate 4 -duration 60s", &SERVERS)
}

/// Lag can start late: the link may keep up for tens of seconds before repeated messages fill it.
fn slow_backup(testbed: &Testbed) -> Result<Value> {
    SLOW_BACKUP.limit(10)?;
    let puts = "-operation write -rate 10 -in-flight 8 -value-bytes 65536 -duration 62s";
    let lag_after = |seconds| {
        sleep(Duration::from_secs(seconds));
        testbed.lag(SLOW_BACKUP).ok_or("a node does not report its revision")
    };
    let (mut figures, lags) = load_during(testbed, puts, || Ok([lag_after(30)?, lag_after(30)?]))?;
    [figures["early_lag"], figures["late_lag"]] = lags.map(Value::from);
    Ok(figures)
}

fn big_puts(testbed: &Testbed) -> Result<Value> {
    SERVERS.iter().try_for_each(|host| host.limit(100))?;
    load(testbed, "-operation write -rate 10 -in-flight 8 -value-bytes 1000000 -duration 20s")
}

fn slow_read(testbed: &mut Testbed, operation: &str) -> Result<Value> {
    load(testbed, "-operation fill -keys 80 -value-bytes 62500")?;
    APPLICATION.limit(10)?;
    testbed.restart_gateways()?;
    let arguments = format!("-operation {operation} -keys 80 -rate 2 -duration 40s");
    load_with_traffic(testbed, &arguments, &[APPLICATION])
}

/// New puts keep starting, so the pause does not include the timeout of a put that was lost.
fn dark(testbed: &Testbed) -> Result<Value> {
    let puts = "-operation write -rate 20 -in-flight 200 -duration 10s";
    let cut = || {
        sleep(Duration::from_secs(4));
        testbed.primary().go_dark()
    };
    Ok(load_during(testbed, puts, cut)?.0)
}

fn busy(testbed: &Testbed) -> Result<Value> {
    load(testbed, "-operation busy -rate 50 -duration 3s")
}

fn load(testbed: &Testbed, arguments: &str) -> Result<Value> {
    Ok(load_during(testbed, arguments, || Ok(()))?.0)
}

fn load_during<T>(
    testbed: &Testbed,
    arguments: &str,
    action: impl FnOnce() -> Result<T>,
) -> Result<(Value, T)> {
    let mut command = testbed.applications_command();
    let load = thread::spawn({
        let arguments = arguments.to_owned();
        move || command.words(&arguments).read().map_err(|error| error.to_string())
    });
    let outcome = action()?;
    let report = load.join().map_err(|_| "the thread of the load has panicked")??;
    Ok((serde_json::from_str(&report)?, outcome))
}

/// Adds what these hosts receive during the load.
fn load_with_traffic(testbed: &Testbed, arguments: &str, hosts: &[Host]) -> Result<Value> {
    let received = || hosts.iter().map(|host| host.received_megabytes()).sum::<Result<f64>>();
    let before = received()?;
    let mut figures = load(testbed, arguments)?;
    figures["traffic_mb"] = (received()? - before).into();
    let is_cut_off = figures["request_s_cut_off"] == 1 || figures["pause_s_cut_off"] == 1;
    figures["traffic_mb_cut_off"] = u8::from(is_cut_off).into();
    Ok(figures)
}
