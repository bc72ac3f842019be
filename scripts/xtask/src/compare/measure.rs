//! Runs the measurements. Each case gets new clusters of all its systems. They take turns under the
//! load, round after round, so that other load on the machine affects all of them alike.

use super::Options;
use super::deployment::Deployment;
use super::network::{Links, Ports};
use super::quorate;
use super::results::Results;
use super::rows::{Case, Row, Selection, System};
use super::scenarios::Run;
use super::tools::{Tools, describe_machine};
use crate::Result;
use crate::cluster::REPLICAS;
use crate::process::{CommandExt, scratch_directory, supervised, target_directory};
use serde_json::{Value, json};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Before its first round, the JVM needs this many warm-ups to compile ZooKeeper.
const JVM_WARM_UPS: u32 = 6;

pub struct Comparison {
    tools: Tools,
    directory: PathBuf,
    ports: Ports,
    rounds: NonZeroU32,
    trials: NonZeroU32,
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
            setup += &format!(
                "\nLoads that write run for {rounds} × {duration:?}. Before that, Quorate's history is filled, and etcd gets the same writes.\n\
                 The history has its default size, but 32 MiB for values of 100 B. Larger values also fill the log, so that it reuses its files."
            );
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
            trials: options.trials,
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
        for scenario in &selection.scenarios {
            let mut runs = (0..self.trials.get())
                .flat_map(|_| scenario.plan())
                .filter(|run| !(skips_etcd && run.is_etcd()));
            runs.try_for_each(|run| self.measure_trial(run))?;
        }
        Ok((self.results, self.failures))
    }

    fn measure_trial(&mut self, run: Run) -> Result {
        let key = run.key();
        eprintln!("{key}");
        // A failed trial leaves its directory behind, so the next trial needs another one.
        let directory = self.directory.join(format!("trial-{}", self.failures.len()));
        match run.measure(&self.tools, &directory) {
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
        let mut deployments =
            systems.iter().map(|&system| self.start(case, system)).collect::<Result<Vec<_>>>()?;
        // No system is measured while another one starts.
        self.for_each(case, &mut deployments, |_, deployment| deployment.await_ready().map(drop));
        for round in 0..self.rounds.get() {
            self.for_each(case, &mut deployments, |this, deployment| {
                this.measure_round(case, deployment, round)
            });
        }
        deployments.into_iter().try_for_each(Deployment::remove)
    }

    /// Stops each system for which the step fails, and keeps its logs.
    fn for_each(
        &mut self,
        case: Case,
        deployments: &mut Vec<Deployment>,
        step: impl Fn(&mut Self, &mut Deployment) -> Result,
    ) {
        deployments.retain_mut(|deployment| {
            let Err(error) = step(self, deployment) else { return true };
            let system = deployment.system.name();
            let logs = deployment.directory.display();
            let failure = format!("{}, {system}: {error}; see the logs in {logs}", case.name());
            eprintln!("  {failure}");
            self.failures.push(failure);
            false
        });
    }

    fn start(&mut self, case: Case, system: System) -> Result<Deployment> {
        let first_port = self.ports.next_block()?;
        let links =
            Links { network: case.network, extra_delay_us: self.extra_delay_us, first_port };
        let directory = self.directory.join(case.name()).join(system.name());
        Deployment::start(&self.tools, system, case, links, directory)
    }

    fn measure_round(&mut self, case: Case, deployment: &mut Deployment, round: u32) -> Result {
        let system = deployment.system;
        let port = deployment.await_ready()?;
        let mut sample = match system {
            System::Native => self.run_bench(case, deployment)?,
            _ => self.run_load(case, deployment, port, round == 0)?,
        };
        deployment.require_running()?;
        sample["primary"] = quorate::primary(deployment).into();
        let throughput = sample["throughput"].as_f64().ok_or("the report has no throughput")?;
        eprintln!("  {:<13}{throughput:>9.1}/s, {} errors", system.name(), sample["errors"]);
        self.results.add(case, system, sample);
        self.results.save(&self.results_file)
    }

    fn run_load(
        &self,
        case: Case,
        deployment: &Deployment,
        port: u16,
        is_first: bool,
    ) -> Result<Value> {
        let (protocol, warm_up) = match deployment.system {
            System::ZooKeeper if is_first => ("zookeeper", self.warm_up * JVM_WARM_UPS),
            System::ZooKeeper => ("zookeeper", self.warm_up),
            _ => ("etcd", self.warm_up),
        };
        let pids: Vec<_> = deployment.pids().iter().map(u32::to_string).collect();
        let report = supervised(&self.tools.load)
            .words(&format!("-system {protocol} -server 127.0.0.1:{port} -pids {}", pids.join(",")))
            .words(&format!("-operation {} -clients {}", case.operation.kind, case.clients))
            .words(&format!("-value-bytes {} -keys {}", case.operation.value_bytes, case.keys()))
            .words(&format!(
                "-fill={is_first} -warm-up {warm_up:?} -duration {:?}",
                self.duration_of(case)
            ))
            .words(&format!("-history-bytes {}", self.history_bytes(case)))
            .read()?;
        Ok(serde_json::from_str(&report)?)
    }

    fn duration_of(&self, case: Case) -> Duration {
        self.write_duration.filter(|_| case.is_writing()).unwrap_or(self.duration)
    }

    /// The history to write before the first round.
    fn history_bytes(&self, case: Case) -> u64 {
        if self.write_duration.is_some() && case.is_writing() { case.bytes_to_fill() } else { 0 }
    }

    /// Returns the same fields as the load.
    fn run_bench(&self, case: Case, deployment: &Deployment) -> Result<Value> {
        let mut bench = supervised(&self.tools.quorate);
        bench
            .words(&format!("bench -o json --clients {} --keys {}", case.clients, case.keys()))
            .words(&format!("--value-bytes {}", case.operation.value_bytes))
            .words(&format!("--warm-up {}ms", self.warm_up.as_millis()))
            .words(&format!("--duration {}ms", self.duration_of(case).as_millis()))
            .env("TMPDIR", &deployment.directory);
        if let Some(cluster) = &deployment.cluster {
            bench.arg("--dir").arg(&cluster.directory);
        }
        let report: Value = serde_json::from_str(&bench.read()?)?;
        let run = &report["runs"][0];
        let latency_us = |name: &str| run["latency_ms"][name].as_f64().map(|ms| 1e3 * ms);
        let errors = run["errors"].as_object().ok_or("the report has no count of errors")?;
        Ok(json!({
            "throughput": run["throughput"],
            "p50_us": latency_us("p50"),
            "p99_us": latency_us("p99"),
            "errors": errors.values().filter_map(Value::as_u64).sum::<u64>(),
            "cpu_us_per_operation": run["cpu_us_per_operation"],
        }))
    }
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
