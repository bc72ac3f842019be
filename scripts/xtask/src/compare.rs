//! Compares four replicas of Quorate with three nodes of etcd and of ZooKeeper: on loopback, with
//! syncs, under the same closed-loop load. The systems take turns, so that other load on the machine
//! affects all of them alike. `tests/compare/load` generates the load and prints the table.

use crate::cluster::Cluster;
use crate::options::{Flag, Options};
use crate::process::{
    BINARY, CommandExt, Server, quorate_binary, scratch_directory, supervised, wait_until,
};
use crate::{Result, Task};
use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub const TASK: Task = Task {
    name: "compare",
    about: "Compare throughput and latency with etcd and ZooKeeper",
    flags: &[
        Flag(
            "systems",
            "quorate,quorate-one,etcd,zookeeper",
            "also gateway; quorate-one sends all requests from one client",
        ),
        Flag(
            "operation",
            "put",
            "for etcd and gateway also get, update, txn, list, renew, watch or fan-out",
        ),
        Flag("clients", "1,16,64,256", "numbers of concurrent requests"),
        Flag("value-bytes", "100,1024", "sizes of a value"),
        Flag("rounds", "3", "repetitions of each measurement"),
        Flag("seconds", "10", "duration of a measurement"),
        Flag("warm-up", "3", "seconds of load before a measurement"),
        Flag("base-port", "23790", "first port of the servers"),
        BINARY,
    ],
    run,
};

const NODES: [u16; 3] = [0, 1, 2];

/// How often the load is started: a leader may be elected some time after the ports open.
const LOAD_ATTEMPTS: u32 = 20;

struct Comparison {
    quorate: PathBuf,
    load: PathBuf,
    operation: String,
    seconds: u64,
    warm_up: u64,
    base_port: u16,
}

fn run(options: &Options) -> Result {
    let systems: Vec<String> = options.list("systems")?;
    let (counts, sizes) = (options.list::<u32>("clients")?, options.list::<u32>("value-bytes")?);
    let rounds: u32 = options.get("rounds")?;
    require_packages(&systems)?;
    let directory = scratch_directory("compare")?;
    let comparison = Comparison {
        operation: options.get("operation")?,
        seconds: options.get("seconds")?,
        warm_up: options.get("warm-up")?,
        base_port: options.get("base-port")?,
        quorate: quorate_binary(options, "dist")?,
        load: build_load(&directory)?,
    };

    let results_file = directory.join("results.tsv");
    let mut results = File::create(&results_file)?;
    for round in 1..=rounds {
        for (&bytes, &clients) in sizes.iter().flat_map(|b| counts.iter().map(move |c| (b, c))) {
            for system in systems.iter().filter(|system| *system != "quorate-one" || clients > 1) {
                eprintln!("round {round} of {rounds}: {clients} clients, {bytes} bytes, {system}");
                let report = comparison.measure(system, clients, bytes)?;
                writeln!(results, "{clients} clients, {bytes} B\t{system}\t{}", report.trim())?;
            }
        }
    }
    Command::new(&comparison.load).arg("-summary").arg(results_file).run()
}

fn require_packages(systems: &[String]) -> Result {
    let mut packages = vec!["golang-go", "golang-etcd-server-dev"];
    for system in systems {
        match system.as_str() {
            "quorate" | "quorate-one" | "gateway" => {}
            "etcd" => packages.push("etcd-server"),
            "zookeeper" => packages.extend(["zookeeper", "default-jre-headless"]),
            _ => return Err(format!("unknown system {system}; --help lists the systems").into()),
        }
    }
    packages.retain(|package| {
        let status = Command::new("dpkg").args(["-s", package]).stderr(Stdio::null()).output();
        !status.is_ok_and(|output| output.status.success())
    });
    if packages.is_empty() {
        return Ok(());
    }
    let packages = packages.join(" ");
    Err(format!("Debian packages are missing; run `apt-get install {packages}`").into())
}

fn build_load(directory: &Path) -> Result<PathBuf> {
    let load = directory.join("load");
    Command::new("go")
        .words("build -o")
        .arg(&load)
        .current_dir("tests/compare/load")
        .envs([("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode")])
        .run()?;
    Ok(load)
}

impl Comparison {
    /// Measures a new cluster, and returns the report as JSON.
    fn measure(&self, system: &str, clients: u32, bytes: u32) -> Result<String> {
        let data = scratch_directory("compare/data")?;
        let load = |protocol, servers: Vec<Server>, nodes: &[u16]| {
            self.run_load(protocol, &servers, nodes, clients, bytes)
        };
        let report = match system {
            "quorate" => self.bench(&data, clients, 1, bytes),
            "quorate-one" => self.bench(&data, 1, clients, bytes),
            "gateway" => load("etcd", self.start_gateway(&data)?, &[0]),
            "etcd" => load("etcd", self.start_etcd(&data)?, &NODES),
            "zookeeper" => load("zookeeper", self.start_zookeeper(&data)?, &NODES),
            _ => unreachable!("require_packages has checked the name"),
        }?;
        fs::remove_dir_all(data)?;
        Ok(report)
    }

    fn bench(&self, data: &Path, clients: u32, in_flight: u32, bytes: u32) -> Result<String> {
        supervised(&self.quorate)
            .words(&format!("bench --clients {clients} --in-flight {in_flight} -o json"))
            .words(&format!("--value-bytes {bytes} --warm-up {}", self.warm_up))
            .words(&format!("--seconds {}", self.seconds))
            .env("TMPDIR", data)
            .read()
    }

    fn run_load(
        &self,
        protocol: &str,
        servers: &[Server],
        nodes: &[u16],
        clients: u32,
        bytes: u32,
    ) -> Result<String> {
        let addresses: Vec<_> = nodes.iter().map(|&node| self.address(node, 0)).collect();
        wait_until("the servers listen", || {
            addresses.iter().all(|address| TcpStream::connect(address).is_ok())
        })?;
        let pids: Vec<_> = servers.iter().map(|server| server.pid().to_string()).collect();
        let Self { operation, seconds, warm_up, .. } = self;
        let mut load = Command::new("timeout");
        load.words(&format!("--foreground {}", seconds + warm_up + 90))
            .arg(&self.load)
            .words(&format!("-system {protocol} -operation {operation} -clients {clients}"))
            .words(&format!("-value-bytes {bytes} -warm-up {warm_up}s -seconds {seconds}s"))
            .words(&format!("-servers {} -pids {}", addresses.join(","), pids.join(",")));
        for _ in 1..LOAD_ATTEMPTS {
            if let Ok(report) = load.read() {
                return Ok(report);
            }
            std::thread::sleep(Duration::from_secs(1));
        }
        load.read()
    }

    /// Offset 0 is for clients, the others are for peers.
    fn port(&self, node: u16, offset: u16) -> u16 {
        self.base_port + 10 * node + offset
    }

    fn address(&self, node: u16, offset: u16) -> String {
        format!("127.0.0.1:{}", self.port(node, offset))
    }

    fn start_gateway(&self, data: &Path) -> Result<Vec<Server>> {
        let cluster = Cluster::init(&self.quorate, data.join("cluster"), self.base_port + 100)?;
        let mut servers = cluster.start_all()?;
        let mut gateway = cluster.quorate(&format!("gateway --listen {}", self.address(0, 0)));
        gateway.arg("--config").arg(cluster.config_file("client-0"));
        servers.push(Server::start(&mut gateway, &data.join("gateway.log"))?);
        Ok(servers)
    }

    fn start_etcd(&self, data: &Path) -> Result<Vec<Server>> {
        let url = |node, offset| format!("http://{}", self.address(node, offset));
        let members = NODES.map(|node| format!("node{node}={}", url(node, 1))).join(",");
        let start = |node| {
            let (client, peer) = (url(node, 0), url(node, 1));
            let mut etcd = supervised("etcd");
            etcd.words(&format!("--name node{node} --initial-cluster {members}"))
                .words(&format!("--listen-client-urls {client} --advertise-client-urls {client}"))
                .words(&format!("--listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"))
                .words("--logger zap --log-level error --data-dir")
                .arg(data.join(format!("node{node}")));
            Server::start(&mut etcd, &data.join(format!("node{node}.log")))
        };
        NODES.into_iter().map(start).collect()
    }

    fn start_zookeeper(&self, data: &Path) -> Result<Vec<Server>> {
        let member = |n| format!("server.{n}={}:{}\n", self.address(n, 1), self.port(n, 2));
        let members = NODES.map(member).concat();
        let start = |node: u16| {
            let home = data.join(format!("node{node}"));
            fs::create_dir(&home)?;
            fs::write(home.join("myid"), node.to_string())?;
            let config = format!(
                "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\n\
                 admin.enableServer=false\nclientPortAddress=127.0.0.1\n\
                 clientPort={}\ndataDir={}\n{members}",
                self.port(node, 0),
                home.display(),
            );
            fs::write(home.with_extension("cfg"), config)?;
            let mut java = supervised("java");
            java.words("-Xmx512m -cp")
                .arg("/etc/zookeeper/conf_example:/usr/share/java/zookeeper.jar:/usr/share/java/*")
                .words("-Dzookeeper.log.threshold=ERROR -Dzookeeper.root.logger=ERROR,CONSOLE")
                .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
                .arg(home.with_extension("cfg"));
            Server::start(&mut java, &home.with_extension("log"))
        };
        NODES.into_iter().map(start).collect()
    }
}
