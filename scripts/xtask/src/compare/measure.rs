//! Runs the measurements. Each case gets new clusters of all its systems. They take turns under the
//! load, round after round, so that other load on the machine affects all of them alike.

use super::Options;
use super::attacks::Attack;
use super::deployment::Deployment;
use super::network::{Links, Network, Ports, Service};
use super::peers::{self, Tuning};
use super::quorate;
use super::results::Results;
use super::rows::{Case, Row, Selection, System};
use super::slow_links::{Product, Scenario};
use super::tools::{Tools, describe_machine};
use crate::Result;
use crate::cluster::REPLICAS;
use crate::process::{CommandExt, scratch_directory, supervised, target_directory};
use serde_json::{Value, json};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How long a peer runs with each tuning, before the best one is measured.
const TUNING_DURATION: Duration = Duration::from_secs(3);

/// A measurement in which a node fails lasts at least this long. The failure comes in the middle.
const FAILURE_DURATION: Duration = Duration::from_secs(6);

/// A system that takes part in a case.
struct Contender {
    system: System,
    /// `None` between the rounds of a system that [is new in each](System::is_new_in_each_round).
    deployment: Option<Deployment>,
    tuning: Option<Tuning>,
}

pub struct Comparison {
    tools: Tools,
    directory: PathBuf,
    ports: Ports,
    rounds: NonZeroU32,
    skips_etcd: bool,
    duration: Duration,
    /// None if writes are measured like reads.
    write_duration: Option<Duration>,
    warm_up: Duration,
    extra_delay_us: u32,
    results: Results,
    results_file: PathBuf,
    failures: Vec<String>,
}

impl Comparison {
    pub fn prepare(options: &Options, selection: &Selection) -> Result<Self> {
        let seconds = Duration::try_from_secs_f64;
        let rounds = options.rounds;
        let duration = seconds(options.seconds)?;
        let warm_up = seconds(options.warm_up)?;
        let extra_delay = seconds(options.delay)? / 1000;
        let write_duration =
            Some(seconds(options.write_seconds)?).filter(|duration| !duration.is_zero());
        let directory = scratch_directory("compare")?;
        let machine = describe_machine(&directory)?;
        let tools = Tools::prepare(options, selection, &directory)?;
        let mut setup = format!(
            "{}. All servers and clients share {machine}.\n\
             Each figure is the median of {rounds} × {duration:?}. \
             A simulated round trip of 20 ms takes {:.2} ms.",
            tools.versions.join(", "),
            tools.probe_proxy()?,
        );
        if let Some(duration) = write_duration {
            setup += &format!("\nLoads that write run for {rounds} × {duration:?}.");
        }
        if !extra_delay.is_zero() {
            setup += &format!("\nEvery link has a further {extra_delay:?} in each direction.");
        }
        let extra_delay_us = extra_delay.as_micros().try_into()?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        Ok(Self {
            results: Results::new(setup, extra_delay_us),
            results_file: target_directory()?.join(format!("xtask/compare-{now}.json")),
            ports: Ports::new(),
            failures: Vec::new(),
            tools,
            directory,
            rounds,
            skips_etcd: options.no_etcd,
            duration,
            write_duration,
            warm_up,
            extra_delay_us,
        })
    }

    /// Also returns the measurements that failed. They do not stop the others.
    pub fn measure(mut self, selection: &Selection) -> Result<(Results, Vec<String>)> {
        eprintln!("Writing the results to {}", self.results_file.display());
        let skips_etcd = self.skips_etcd;
        let mut plan = plan(&selection.rows);
        for (_, systems) in &mut plan {
            systems.retain(|&system| !(skips_etcd && system == System::Etcd));
        }
        for (done, (case, systems)) in plan.iter().enumerate() {
            eprintln!("[{}/{}] {}", done + 1, plan.len(), case.name());
            self.measure_case(*case, systems)?;
        }
        for experiment in &selection.experiments {
            let mut turns = (0..self.rounds.get())
                .flat_map(|_| experiment.scenarios())
                .filter(|&scenario| !(skips_etcd && scenario.product() == Product::Etcd));
            turns.try_for_each(|scenario| self.measure_scenario(scenario))?;
        }
        Ok((self.results, self.failures))
    }

    fn measure_scenario(&mut self, scenario: Scenario) -> Result {
        let key = scenario.key();
        eprintln!("{key}");
        // A failed trial leaves its directory behind, so the next trial needs another one.
        let directory = self.directory.join(format!("trial-{}", self.failures.len()));
        match scenario.measure(&self.tools, &directory) {
            Ok(figures) => {
                eprintln!("  {figures}");
                self.results.push(key, figures);
            }
            Err(error) => {
                let logs = directory.display();
                self.failures.push(format!("{key}: {error}; see the logs in {logs}"));
            }
        }
        self.results.save(&self.results_file)
    }

    fn measure_case(&mut self, case: Case, systems: &[System]) -> Result {
        let contender = |&system| Contender { system, deployment: None, tuning: None };
        let mut contenders: Vec<_> = systems.iter().map(contender).collect();
        self.for_each(case, &mut contenders, |this, contender| this.tune(case, contender));
        self.for_each(case, &mut contenders, |this, contender| {
            if !contender.system.is_new_in_each_round() {
                contender.deployment = Some(this.start(case, contender.system, None)?);
            }
            Ok(())
        });
        // No system is measured while another one starts.
        self.for_each(case, &mut contenders, |_, contender| {
            contender.deployment.iter_mut().try_for_each(|running| running.await_ready().map(drop))
        });
        for round in 0..self.rounds.get() {
            self.for_each(case, &mut contenders, |this, contender| {
                this.measure_round(case, contender, round)
            });
        }
        let mut deployments = contenders.into_iter().filter_map(|contender| contender.deployment);
        deployments.try_for_each(Deployment::remove)
    }

    /// Stops each system for which the step fails, and keeps its logs.
    fn for_each(
        &mut self,
        case: Case,
        contenders: &mut Vec<Contender>,
        step: impl Fn(&mut Self, &mut Contender) -> Result,
    ) {
        contenders.retain_mut(|contender| {
            let Err(error) = step(self, contender) else { return true };
            let system = contender.system.name();
            let logs = self.directory_of(case, contender.system);
            let logs = logs.display();
            let failure = format!("{}, {system}: {error}; see the logs in {logs}", case.name());
            eprintln!("  {failure}");
            self.failures.push(failure);
            false
        });
    }

    fn directory_of(&self, case: Case, system: System) -> PathBuf {
        self.directory.join(case.name()).join(system.name())
    }

    fn start(&mut self, case: Case, system: System, tuning: Option<&Tuning>) -> Result<Deployment> {
        let links = Links {
            network: case.network,
            extra_delay_us: self.extra_delay_us,
            first_port: self.ports.next_block()?,
            first_region: system.first_region(),
        };
        Deployment::start(&self.tools, system, tuning, case, links, self.directory_of(case, system))
    }

    /// Finds a peer's best tuning for this case.
    fn tune(&mut self, case: Case, contender: &mut Contender) -> Result {
        let Some(peer) = contender.system.peer() else { return Ok(()) };
        let case = if case.attack == Some(Attack::Holding) { case.control() } else { case };
        let mut best_score = f64::NEG_INFINITY;
        for tuning in peer.tunings(case) {
            let mut deployment = self.start(case, contender.system, Some(&tuning))?;
            let report = self.run(case, &mut deployment, TUNING_DURATION, true);
            deployment.remove()?;
            // A timeout that is too short for this machine can stop the peer.
            let score = report.ok().and_then(|report| Tuning::score(case, &report));
            let score = score.unwrap_or(f64::NEG_INFINITY);
            eprintln!("  trying {}: {:.0}", tuning.describe(), score.abs());
            if score > best_score {
                best_score = score;
                contender.tuning = Some(tuning);
            }
        }
        contender.tuning.as_ref().map(drop).ok_or("no tuning has worked".into())
    }

    fn measure_round(&mut self, case: Case, contender: &mut Contender, round: u32) -> Result {
        let system = contender.system;
        let control = case.attack.map(|_| self.measure_control(case, contender)).transpose()?;
        let mut deployment = match contender.deployment.take() {
            Some(running) => running,
            None => self.start(case, system, contender.tuning.as_ref())?,
        };
        let mut sample =
            self.run(case, &mut deployment, self.duration_of(case, system), round == 0)?;
        if let Some(control) = control {
            sample["honest_throughput"] = control["throughput"].clone();
            sample["honest_max_us"] = control["max_us"].clone();
        }
        if case.network == Network::Regions {
            quorate::require_first_primary(&deployment)?;
        }
        sample["tuning"] = contender.tuning.as_ref().map(Tuning::describe).into();
        sample["busiest_cpu_us_per_operation"] = busiest_node(&sample, system).into();
        if system.is_new_in_each_round() {
            deployment.remove()?;
        } else {
            contender.deployment = Some(deployment);
        }

        let throughput = sample["throughput"].as_f64().ok_or("the report has no throughput")?;
        eprintln!("  {:<13}{throughput:>9.1}/s, {} errors", system.name(), sample["errors"]);
        self.results.add(case, system, sample);
        self.results.save(&self.results_file)
    }

    fn measure_control(&mut self, case: Case, contender: &Contender) -> Result<Value> {
        let control = case.control();
        let duration = self.duration_of(control, contender.system);
        let mut deployment = self.start(control, contender.system, contender.tuning.as_ref())?;
        let report = self.run(control, &mut deployment, duration, true)?;
        if report["errors"] != 0 {
            return Err("requests have failed without the attack".into());
        }
        deployment.remove()?;
        Ok(report)
    }

    /// Runs the load with the failure or the flood of the case, and returns its report.
    fn run(
        &self,
        case: Case,
        deployment: &mut Deployment,
        duration: Duration,
        is_first: bool,
    ) -> Result<Value> {
        let port = deployment.await_ready()?;
        let duration =
            if case.failure.is_some() { duration.max(FAILURE_DURATION) } else { duration };
        let mut load = match deployment.system {
            System::Native => self.bench(case, deployment, duration),
            _ => self.load(case, deployment, port, duration, is_first),
        };
        let output = match case.failure {
            Some(failure) => run_with_failure(load, deployment, failure.signal(), duration)?,
            None if case.active_attack() == Some(Attack::Flood) => {
                deployment.servers.push(quorate::start_flood(deployment, case)?);
                load.read()?
            }
            None => load.read()?,
        };
        deployment.require_running()?;

        let report = serde_json::from_str(&output)?;
        if deployment.system == System::Native { like_load_report(&report) } else { Ok(report) }
    }

    fn load(
        &self,
        case: Case,
        deployment: &Deployment,
        port: u16,
        duration: Duration,
        is_first: bool,
    ) -> Command {
        let protocol = if deployment.system.peer().is_some() { "peer" } else { "etcd" };
        let warm_up = self.warm_up;
        let server = match deployment.system {
            System::Peer(_) => peers::addresses(deployment.links, Service::Clients),
            _ => format!("127.0.0.1:{port}"),
        };
        let mut load = supervised(&self.tools.load);
        load.words(&format!("-system {protocol} -server {server}"))
            .words(&format!("-operation {} -clients {}", case.operation.kind, case.clients))
            .words(&format!("-value-bytes {} -keys {}", case.operation.value_bytes, case.keys()))
            .words(&format!("-fill={is_first} -warm-up {warm_up:?} -duration {duration:?}"))
            .words(&format!("-history-bytes {}", self.history_bytes(case)));
        // A process that has died has no CPU time to read.
        if case.failure.is_none() {
            let pids: Vec<_> = deployment.pids().iter().map(u32::to_string).collect();
            load.args(["-pids", &pids.join(",")]);
        }
        load
    }

    fn duration_of(&self, case: Case, system: System) -> Duration {
        if let Some(attack) = case.attack {
            return attack.duration(system, case.is_control);
        }
        self.write_duration.filter(|_| case.is_writing()).unwrap_or(self.duration)
    }

    /// The history to write before the first round.
    fn history_bytes(&self, case: Case) -> u64 {
        if self.write_duration.is_some() && case.is_writing() { case.bytes_to_fill() } else { 0 }
    }

    fn bench(&self, case: Case, deployment: &Deployment, duration: Duration) -> Command {
        let mut bench = supervised(&self.tools.quorate);
        bench
            .words(&format!("bench -o json --clients {} --keys {}", case.clients, case.keys()))
            .words(&format!(
                "--workload {} --value-bytes {}",
                case.operation.kind, case.operation.value_bytes
            ))
            .words(&format!("--warm-up {}ms", self.warm_up.as_millis()))
            .words(&format!("--duration {}ms", duration.as_millis()))
            .env("TMPDIR", &deployment.directory);
        if let Some(cluster) = &deployment.cluster {
            bench.arg("--dir").arg(&cluster.directory);
        }
        bench
    }
}

/// Runs a load that measures for `duration`, and sends node 0 a signal in the middle of that.
fn run_with_failure(
    mut load: Command,
    deployment: &mut Deployment,
    signal: &str,
    duration: Duration,
) -> Result<String> {
    let running = std::thread::spawn(move || load.read().map_err(|error| error.to_string()));
    std::thread::sleep(duration / 2);
    let victim = deployment.servers.remove(0);
    victim.signal(signal)?;
    let failed_at = Instant::now();
    // At its end, `quorate bench` asks all replicas for their metrics, and would wait for a frozen
    // one.
    std::thread::sleep(duration / 2);
    drop(victim);
    let output = running.join().map_err(|_| "the load has panicked")??;

    // The measurement has just ended. If the load was slow to start, it may have begun only after
    // the failure, and would report no pause.
    if failed_at.elapsed() >= duration {
        return Err("the node failed before the measurement began; raise --write-seconds".into());
    }
    Ok(output)
}

/// Gives the report of `quorate bench` the fields of `tests/go/load`.
fn like_load_report(report: &Value) -> Result<Value> {
    let run = &report["runs"][0];
    let in_us = |ms: &Value| ms.as_f64().map(|ms| 1e3 * ms);
    let errors = run["errors"].as_object().ok_or("the report has no count of errors")?;
    let replicas = run["replicas"].as_array().ok_or("the report has no replicas")?;
    let replica_cpu: Vec<_> =
        replicas.iter().map(|replica| &replica["cpu_us_per_operation"]).collect();
    Ok(json!({
        "throughput": run["throughput"],
        "p50_us": in_us(&run["latency_ms"]["p50"]),
        "p99_us": in_us(&run["latency_ms"]["p99"]),
        "max_us": in_us(&run["latency_ms"]["max"]),
        "view_changes": run["view_changes"],
        "longest_pause_us": in_us(&run["longest_pause_ms"]),
        "errors": errors.values().filter_map(Value::as_u64).sum::<u64>(),
        "cpu_us_per_operation": run["cpu_us_per_operation"],
        "server_cpu_us_per_operation": replica_cpu,
    }))
}

/// The highest CPU time per operation among the nodes. On hosts of their own, that node limits the
/// throughput. The gateway, which follows the nodes in the report, belongs to the application.
fn busiest_node(report: &Value, system: System) -> Option<f64> {
    let servers = report["server_cpu_us_per_operation"].as_array()?;
    servers.iter().take(system.nodes().into()).filter_map(Value::as_f64).reduce(f64::max)
}

/// The systems that run together, for each case. A large cluster runs alone, because even its idle
/// replicas would take noticeable CPU time from the others.
fn plan(rows: &[Row]) -> Vec<(Case, Vec<System>)> {
    let mut plan: Vec<(Case, Vec<System>)> = Vec::new();
    let is_small = |system: System| system.nodes() <= REPLICAS;
    for (case, system) in
        rows.iter().flat_map(|row| row.systems().into_iter().map(|system| (row.case, system)))
    {
        let shared = plan
            .iter_mut()
            .find(|(other, systems)| *other == case && is_small(system) && is_small(systems[0]));
        match shared {
            Some((_, systems)) if systems.contains(&system) => {}
            Some((_, systems)) => systems.push(system),
            None => plan.push((case, vec![system])),
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::rows::select;

    #[test]
    fn peers_are_measured_without_idle_clusters_running() {
        let sections = ["hostile", "smartbft", "cometbft", "loopback", "native"].map(String::from);
        let plan = plan(&select(&sections).unwrap().rows);

        let has_peer = |systems: &[System]| systems.iter().any(|system| system.peer().is_some());
        let with_peer = plan.iter().filter(|(_, systems)| has_peer(systems));
        let company: Vec<_> = with_peer.flat_map(|(_, systems)| systems).collect();
        assert!(!company.is_empty());
        assert!(company.iter().all(|system| system.is_new_in_each_round()));
    }
}
