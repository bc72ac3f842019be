//! `quorate snapshot schedule`: saves snapshots at an interval, and deletes old ones.

use crate::Failure;
use crate::audit::download::{self, Bandwidth};
use crate::globals::Globals;
use crate::output::{Output, now};
use crate::serve::directories::Directories;
use crate::serve::metrics::{MetricsAddress, seconds};
use clap::Args;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_client::Client;
use quorate_client::internal::{Pace, ReplicaMetrics, SavedSnapshot, save_snapshot};
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Span, Timestamp};
use quorate_os::durable::{Access, PartialFile};
use quorate_state::RawService;
use serde::Serialize;
use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Snapshots are named after their time in whole seconds, so a shorter interval would repeat a
/// name.
const MIN_INTERVAL: Span = Span::seconds(1);

/// Pause after a failure. It doubles up to the interval, because each attempt may download the
/// whole state.
const FIRST_RETRY: Span = Span::seconds(10);

/// Save a verified snapshot at an interval, until interrupted
///
/// Each file is named after its time and its cluster. The oldest snapshot is deleted only after a
/// new one has been saved, so the directory needs room for one more snapshot than --keep. Other
/// files in the directory are left alone. If saving a snapshot fails, the command tries again.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate snapshot schedule backups
  quorate snapshot schedule backups --every 1h --keep 48 --metrics 127.0.0.1:7401")]
pub struct Schedule {
    /// The directory of the snapshots
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Time between two snapshots
    #[arg(long, value_name = "DURATION", default_value = "6h", value_parser = parse_interval)]
    every: Span,
    /// Number of snapshots to keep
    #[arg(long, value_name = "N", default_value = "8")]
    keep: NonZeroUsize,
    #[command(flatten)]
    bandwidth: Bandwidth,
    #[command(flatten)]
    metrics: MetricsAddress,
    #[command(flatten)]
    directories: Directories,
}

fn parse_interval(text: &str) -> Result<Span, String> {
    let span = text.parse::<Span>().map_err(|error| error.to_string())?;
    if span < MIN_INTERVAL { Err(format!("expected at least {MIN_INTERVAL}")) } else { Ok(span) }
}

#[derive(Serialize)]
struct Saved {
    file: String,
    #[serde(flatten)]
    snapshot: SavedSnapshot,
}

#[derive(Default)]
struct Metrics {
    time: Gauge,
    failures: Counter,
}

impl Schedule {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let config = globals.service_config(&self.directories)?;
        let snapshots = Snapshots::open(&self.directory, config.cluster.id())
            .map_err(|error| self.unusable(&error))?;
        download::run(globals, config, service, async |client, bar, stops| {
            let metrics = self.serve_metrics(client);
            let pace = self.bandwidth.pace(bar);
            let repeat = self.repeat(client, &pace, &snapshots, &metrics, globals.output());
            tokio::select! {
                Err(failure) = repeat => Err(failure),
                () = stops.next() => Ok(()),
            }
        })
    }

    fn serve_metrics(&self, client: &Client) -> Metrics {
        let metrics = Metrics::default();
        let interval = Gauge::<i64>::default();
        interval.set(seconds(Timestamp(self.every.0)));
        let mut registry = Registry::with_prefix("quorate_snapshot");
        registry.register("time_seconds", "Time of the latest snapshot", metrics.time.clone());
        registry.register("interval_seconds", "Time between two snapshots", interval);
        registry.register("failures", "Failed attempts", metrics.failures.clone());
        registry.register_collector(ReplicaMetrics::of(client));
        self.metrics.serve(registry);
        metrics
    }

    async fn repeat(
        &self,
        client: &Client,
        pace: &Pace,
        snapshots: &Snapshots<'_>,
        metrics: &Metrics,
        output: Output,
    ) -> Result<Infallible, Failure> {
        let mut retry = FIRST_RETRY;
        loop {
            if let Some(&latest) = snapshots.list().map_err(|error| self.unusable(&error))?.last() {
                metrics.time.set(seconds(latest));
                let age = now().0.saturating_sub(latest.0);
                tokio::time::sleep(Span(self.every.0.saturating_sub(age)).into()).await;
            }
            let path = snapshots.path(now());
            match save_snapshot(client, &path, pace).await {
                Ok(snapshot) => {
                    let file = path.display().to_string();
                    let seq = snapshot.seq;
                    let line = format!("Saved and verified {file}: all writes up to batch {seq}.");
                    snapshots.keep(self.keep).map_err(|error| self.unusable(&error))?;
                    output.announce(&line, &Saved { file, snapshot });
                    retry = FIRST_RETRY;
                }
                Err(error) => {
                    metrics.failures.inc();
                    let pause = retry.min(self.every);
                    note!("quorate: warning: no snapshot was saved: {error}; retrying in {pause}");
                    tokio::time::sleep(pause.into()).await;
                    retry = Span(pause.0.saturating_mul(2));
                }
            }
        }
    }

    fn unusable(&self, error: &io::Error) -> Failure {
        let directory = self.directory.display();
        Failure::local(format!(
            "cannot use {directory} ({error}): choose a writable directory that no other schedule uses"
        ))
    }
}

/// The directory of a schedule, which it has locked.
struct Snapshots<'a> {
    directory: &'a Path,
    /// After a restore, the snapshots of the old cluster neither count nor are deleted.
    cluster: ClusterId,
    _lock: File,
}

impl Snapshots<'_> {
    /// Deletes the incomplete snapshots that a killed process has left.
    fn open(directory: &Path, cluster: ClusterId) -> io::Result<Snapshots<'_>> {
        quorate_os::durable::create_dir_all(directory, Access::Private)?;
        let lock = File::open(directory)?;
        lock.try_lock().map_err(io::Error::other)?;
        let snapshots = Snapshots { directory, cluster, _lock: lock };
        for name in snapshots.names()? {
            if snapshots.parse_name(&name).is_some_and(|(_, rest)| PartialFile::is_suffix(rest)) {
                fs::remove_file(directory.join(name))?;
            }
        }
        Ok(snapshots)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        fs::read_dir(self.directory)?.map(|entry| entry.map(name)).collect()
    }

    fn path(&self, time: Timestamp) -> PathBuf {
        self.directory.join(self.name_of(time))
    }

    /// The times of the snapshots, in order. Those that a wrong clock has dated in the future do
    /// not count: they would postpone new snapshots, and displace them.
    fn list(&self) -> io::Result<Vec<Timestamp>> {
        let names = self.names()?;
        let now = now();
        let parsed = names.iter().filter_map(|name| self.parse_name(name));
        let past = parsed.filter(|(time, rest)| rest.is_empty() && *time <= now);
        let mut times = Vec::from_iter(past.map(|(time, _)| time));
        times.sort_unstable();
        Ok(times)
    }

    /// Deletes all but the latest snapshots.
    fn keep(&self, count: NonZeroUsize) -> io::Result<()> {
        let mut old = self.list()?.into_iter().rev().skip(count.get());
        old.try_for_each(|time| quorate_os::durable::remove(&self.path(time)))
    }

    /// Has no colons, which `scp` and `tar` would misread.
    fn name_of(&self, time: Timestamp) -> String {
        let time = Timestamp(time.0 - time.0 % MIN_INTERVAL.0).to_string().replace(':', "-");
        format!("{time}.{}.snapshot", self.cluster.0.short())
    }

    /// The time in a name that begins as [`Snapshots::name_of`] writes it, and the rest of the
    /// name.
    fn parse_name<'n>(&self, name: &'n str) -> Option<(Timestamp, &'n str)> {
        let (date, time) = name.split_once('.')?.0.split_once('T')?;
        let time = format!("{date}T{}", time.replace('-', ":")).parse().ok()?;
        Some((time, name.strip_prefix(&self.name_of(time))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Digest;

    #[test]
    fn only_own_old_snapshots_are_deleted() {
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = ClusterId(Digest([1; 32]));
        let with_id = |name: &str| name.replace("ID", &cluster.0.short());
        let kept = [
            "2019-01-01T00-00-00Z.other.snapshot",
            "2020-01-01T00-00-00Z.ID.snapshot.gz",
            "2020-01-01T00-00-00Z.ID.snapshot.gz.partial",
            "2020-01-01T00:00:00Z.ID.snapshot",
            "2020-01-02T00-00-00Z.ID.snapshot",
            "2020-01-03T00-00-00Z.ID.snapshot",
            "9000-01-01T00-00-00Z.ID.snapshot",
            "monday.snapshot",
            "monday.snapshot.aBc123.partial",
        ];
        let deleted =
            ["2020-01-01T23-59-59Z.ID.snapshot", "2020-01-04T00-00-00Z.ID.snapshot.aBc123.partial"];
        for name in kept.iter().chain(&deleted) {
            fs::write(directory.path().join(with_id(name)), "").expect("a writable disk");
        }
        let snapshots = Snapshots::open(directory.path(), cluster).expect("a directory");
        assert!(Snapshots::open(directory.path(), cluster).is_err());
        snapshots.keep(NonZeroUsize::new(2).expect("not 0")).expect("a writable disk");
        let mut names = snapshots.names().expect("a directory");
        names.sort();
        assert_eq!(names, kept.map(with_id));
    }
}
