//! Measures the throughput and latency of a cluster, for `quorate bench`.
//!
//! | module | task |
//! | --- | --- |
//! | `target` | the cluster under test: started here, or an existing one |
//! | `work` | the requests: keys, values, reads and writes |
//! | `fill` | writes all keys before the measurement |
//! | `load` | the clients: in a closed loop or at a fixed rate |
//! | `tally` | latencies, pauses and errors |
//! | `usage` | CPU time, memory and disk writes of processes |
//! | `traffic` | what the replicas' metrics say |
//! | `report` | the results as table and JSON |

mod error;
mod fill;
mod load;
mod report;
mod tally;
mod target;
mod traffic;
mod usage;
mod work;

pub use error::BenchError;
pub use load::Pace;
pub use report::Report;
pub use target::{Cluster, TemporaryCluster};
pub use work::{Requests, Workload};

use load::Load;
use quorate_core::types::Span;
use report::Run;
use std::pin::Pin;
use std::time::Duration;
use target::Target;
use tokio::runtime::Runtime;
use tokio::task::block_in_place;

/// What to measure.
pub struct Benchmark {
    pub cluster: Cluster,
    /// The number of clients in each run.
    pub clients: Vec<u32>,
    pub requests: Requests,
    pub pace: Pace,
    pub warm_up: Span,
    pub duration: Span,
    /// Writes all keys first, even if the workload reads none.
    pub fill: bool,
    /// Replaces the timeout of all clients.
    pub timeout: Option<Duration>,
}

impl Benchmark {
    /// Measures all runs on a multi-threaded runtime, unless `stop` completes first.
    ///
    /// This must not be async, generic or inlined: the load would be compiled in the caller's
    /// crate, which may be unoptimized.
    #[inline(never)]
    pub fn run(
        &self,
        runtime: Runtime,
        stop: Pin<&mut dyn Future<Output = ()>>,
        progress: &dyn Fn(String),
    ) -> Result<Report, BenchError> {
        let clients = self.clients.iter().copied().max().unwrap_or(1);
        let mut target = match &self.cluster {
            Cluster::Running(directory) => Target::find(directory, clients)?,
            Cluster::Temporary(cluster) => Target::start(clients, cluster)?,
        };
        target.timeout = self.timeout;
        let runs = runtime.block_on(async {
            tokio::select! {
                biased;
                () = stop => Err(BenchError::Interrupted),
                runs = self.measure(&mut target, progress) => runs,
            }
        });
        runtime.shutdown_background();
        Ok(Report::new(self, target.replicas(), runs?))
    }

    fn fills(&self) -> bool {
        self.fill || matches!(self.requests.workload, Workload::Get | Workload::Mixed)
    }

    async fn measure(
        &self,
        target: &mut Target,
        progress: &dyn Fn(String),
    ) -> Result<Vec<Run>, BenchError> {
        let mut load = Load::new(self.requests.clone());
        let mut runs = Vec::new();
        for count in &self.clients {
            progress(format!("connecting {count} clients"));
            load.connect(target, *count).await?;
            if self.fills() {
                progress("writing all keys".to_owned());
                load.fill().await?;
            }
            runs.push(self.measure_run(target, &load, *count, progress).await?);
            target.require_alive()?;
        }
        Ok(runs)
    }

    async fn measure_run(
        &self,
        target: &Target,
        load: &Load,
        clients: u32,
        progress: &dyn Fn(String),
    ) -> Result<Run, BenchError> {
        let running = load.start(clients, self.pace);
        let wait = async |name: &str, total: Span| {
            let show_progress = async {
                for second in 0..u32::MAX {
                    let done = running.done();
                    progress(format!("{clients} clients, {name} {second}s/{total}, {done} done"));
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            };
            let _ = tokio::time::timeout(total.into(), show_progress).await;
        };
        wait("warm-up", self.warm_up).await;
        let before = block_in_place(|| target.usage());
        let start = running.measure();
        wait("measuring", self.duration).await;
        running.stop();
        let seconds = start.elapsed().as_secs_f64();
        let usage = block_in_place(|| target.usage()).since(&before);
        progress(format!("{clients} clients, waiting for the last answers"));
        let tally = running.end().await;
        if tally.is_empty() {
            let duration = self.duration;
            let errors = tally.main_error();
            return Err(BenchError::NoResponse { clients, duration, errors });
        }
        Ok(Run::new(clients, tally, seconds, usage))
    }
}
