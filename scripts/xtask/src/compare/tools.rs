//! The binaries that a comparison needs, and a description of them and of the machine.

use super::Options;
use super::peers::{self, Peer};
use super::results::median;
use super::rows::{Selection, System};
use super::slow_links::{self, Experiment};
use crate::Result;
use crate::process::{CommandExt, is_installed};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

const GO_MODULE: &str = "tests/go";

/// A tool dependency of [`GO_MODULE`], whose `go.mod` has the version.
const ETCD_PACKAGE: &str = "go.etcd.io/etcd/server/v3";

const HOW_TO_GET_ETCD: &str = "leave out --etcd to build etcd from source";

pub struct Tools {
    pub quorate: PathBuf,
    /// Has the programs of the peers.
    directory: PathBuf,
    pub etcd: PathBuf,
    pub load: PathBuf,
    pub delay: PathBuf,
    /// Of the systems that are measured, e.g. `etcd 3.7.4`.
    pub versions: Vec<String>,
}

impl Tools {
    /// Checks for everything that the selection needs, and builds into `directory`.
    pub fn prepare(options: &Options, selection: &Selection, directory: &Path) -> Result<Self> {
        let needs = |system| selection.rows.iter().any(|row| row.systems().contains(&system));
        let has_catch_up = selection.experiments.contains(&Experiment::CatchUp);
        if !selection.experiments.is_empty() {
            slow_links::check_support()?;
        }
        if !is_installed("go") {
            return Err("Go is missing; install Go 1.26 or later".into());
        }
        let etcd = options.etcd.clone().unwrap_or(directory.join("etcd"));
        let mut versions = Vec::new();
        for peer in Peer::ALL.into_iter().filter(|&peer| needs(System::Peer(peer))) {
            build_go(peers::MODULE, &format!("./{}", peer.name()), &directory.join(peer.name()))?;
            versions.push(format!("{} {}", peer.product(), library_version(peer)?));
        }
        if !options.no_etcd && (needs(System::Etcd) || has_catch_up) {
            if options.etcd.is_none() {
                build_go(GO_MODULE, ETCD_PACKAGE, &etcd)?;
            }
            versions.push(format!("etcd {}", etcd_version(&etcd, &options.min_etcd)?));
        }
        let quorate = options.binary.or_build("quorate", "dist")?;
        let version = Command::new(&quorate).arg("--version").read()?;
        versions.insert(0, format!("Quorate {}", version.split_whitespace().nth(1).unwrap_or("?")));
        build_go(GO_MODULE, "./load ./delay", directory)?;
        let [load, delay] = ["load", "delay"].map(|tool| directory.join(tool));
        Ok(Self { quorate, directory: directory.to_owned(), etcd, load, delay, versions })
    }

    pub fn peer(&self, peer: Peer) -> PathBuf {
        self.directory.join(peer.name())
    }

    /// The real round trip through the delay proxy when 20 ms are configured, in milliseconds.
    pub fn probe_proxy(&self) -> Result<f64> {
        Ok(Command::new(&self.delay).words("-probe 10ms").read()?.trim().parse()?)
    }
}

fn library_version(peer: Peer) -> Result<String> {
    let mut list = Command::new("go");
    list.words("list -m -f {{.Version}}").arg(peer.go_module());
    Ok(list.current_dir(peers::MODULE).read()?.trim().trim_start_matches('v').to_owned())
}

fn etcd_version(etcd: &Path, minimum: &str) -> Result<String> {
    let output = Command::new(etcd)
        .arg("--version")
        .read()
        .map_err(|error| format!("{error}; {HOW_TO_GET_ETCD}"))?;
    let version = output
        .lines()
        .find_map(|line| line.strip_prefix("etcd Version: "))
        .ok_or(format!("{} is not etcd; {HOW_TO_GET_ETCD}", etcd.display()))?;
    let numbers =
        |text: &str| text.split('.').map_while(|number| number.parse().ok()).collect::<Vec<u32>>();
    if numbers(version) < numbers(minimum) {
        return Err(format!(
            "etcd {version} is older than {minimum}; {HOW_TO_GET_ETCD}, or lower --min-etcd"
        )
        .into());
    }
    Ok(version.to_owned())
}

/// `output` is a directory if there are several packages.
fn build_go(module: &str, packages: &str, output: &Path) -> Result {
    Command::new("go").words("build -o").arg(output).words(packages).current_dir(module).run()
}

/// Fails if `directory` is in memory.
pub fn describe_machine(directory: &Path) -> Result<String> {
    let listing = Command::new("df").arg("--output=fstype").arg(directory).read()?;
    let file_system = listing.lines().last().unwrap_or("?");
    if file_system == "tmpfs" {
        let directory = directory.display();
        return Err(format!(
            "{directory} is in memory, where syncs cost nothing; set CARGO_TARGET_DIR to a disk"
        )
        .into());
    }
    let cpus = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    let cores = std::thread::available_parallelism()?;
    // Quorate hashes every value, and checks signatures with AVX-512. So these instructions matter
    // more to it than to the others.
    let with = |names: &[&str]| {
        if cpus.split_whitespace().any(|flag| names.contains(&flag)) { "with" } else { "without" }
    };
    let sha = with(&["sha_ni", "sha2"]);
    let avx = with(&["avx512ifma"]);
    let model = model.replace("(R)", "");
    let sync = sync_milliseconds(directory)?;
    Ok(format!(
        "{cores} cores ({model}, {sha} SHA instructions, {avx} AVX-512 IFMA) \
         and one disk ({file_system}, {sync:.2} ms for a sync)"
    ))
}

/// The median time to overwrite one page of a file and sync it, as a write-ahead log does.
fn sync_milliseconds(directory: &Path) -> Result<f64> {
    let path = directory.join("sync-probe");
    let file = fs::File::create(&path)?;
    let mut times = Vec::new();
    for byte in 0..=u8::MAX {
        let began = Instant::now();
        file.write_all_at(&[byte; 4096], 0)?;
        file.sync_data()?;
        times.push(1e3 * began.elapsed().as_secs_f64());
    }
    fs::remove_file(path)?;
    Ok(median(times).expect("there are samples"))
}
