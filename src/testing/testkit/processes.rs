//! A cluster of processes on this machine. Each replica runs in its own `quorate` process, which
//! can be paused or killed.
//!
//! Dropping [`Processes`] kills all the replicas. A replica also stops when its standard input
//! closes, so it exits even if the parent process is killed.

use super::admin;
use super::byzantine::{DEVIATION, MET};
use quorate_config::paths::CONFIG;
use quorate_config::{ConfigError, Layout};
use quorate_node::internal::ReplicaConfig;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(15);

/// Maximum log lines in an error.
const TAIL_LINES: usize = 8;

/// Maximum bytes read from the end of a log for an error.
const TAIL_BYTES: u64 = 16 << 10;

/// Why a command to the processes fails.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// A configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A process cannot be started, or a file cannot be written.
    #[error("{what} ({error})")]
    System {
        /// The failed action.
        what: String,
        /// The system's error.
        error: io::Error,
    },
    /// A replica stopped by itself.
    #[error(
        "replica {id} stopped by itself ({status}); the end of its log {}:\n{tail}",
        log.display()
    )]
    Ended {
        /// Number of the replica.
        id: u16,
        /// Exit status of the process.
        status: ExitStatus,
        /// Path of its log.
        log: PathBuf,
        /// Last lines of the log.
        tail: String,
    },
    /// A replica did not become ready.
    #[error(
        "replica {id} was not ready within {waited:?}: {why}; the end of its log {}:\n{tail}",
        log.display()
    )]
    NotReady {
        /// Number of the replica.
        id: u16,
        /// Elapsed time.
        waited: Duration,
        /// The reasons that it reports.
        why: String,
        /// Path of its log.
        log: PathBuf,
        /// Last lines of the log.
        tail: String,
    },
}

/// The processes of a cluster.
pub struct Processes {
    program: PathBuf,
    layout: Layout,
    logs: PathBuf,
    admins: Vec<SocketAddr>,
    behaviours: BTreeMap<u16, String>,
    children: BTreeMap<u16, Child>,
}

impl Processes {
    /// Prepares to run the replicas in `layout` with the binary `program`, but starts none of them.
    pub fn new(program: PathBuf, layout: Layout) -> Result<Processes, ProcessError> {
        let admin = |path: &PathBuf| ReplicaConfig::load(path).map(|config| config.admin);
        let admins = layout.replicas.iter().map(admin).collect::<Result<_, _>>()?;
        let logs = layout.directory.join("logs");
        fs::create_dir_all(&logs).map_err(|error| ProcessError::System {
            what: format!("cannot create {}", logs.display()),
            error,
        })?;
        let behaviours = BTreeMap::new();
        let children = BTreeMap::new();
        Ok(Processes { program, layout, logs, admins, behaviours, children })
    }

    /// Adds a replica that joins the cluster later, given its configuration file. Its ID must be
    /// the next unused one, because replicas are looked up by position.
    pub fn add(&mut self, config: PathBuf) -> Result<(), ProcessError> {
        self.admins.push(ReplicaConfig::load(&config)?.admin);
        self.layout.replicas.push(config);
        Ok(())
    }

    /// Makes a replica byzantine the next time that its process is started.
    pub fn make_byzantine(&mut self, id: u16, behaviour: &str) {
        self.behaviours.insert(id, behaviour.to_owned());
    }

    /// Sets the binary of the replicas that start from now on.
    pub fn set_program(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Makes a replica follow the protocol again the next time that its process is started.
    pub fn make_honest(&mut self, id: u16) {
        self.behaviours.remove(&id);
    }

    /// Paths of the cluster's files.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The numbers of all replicas.
    pub fn ids(&self) -> impl Iterator<Item = u16> + use<> {
        0..u16::try_from(self.layout.replicas.len()).unwrap_or(u16::MAX)
    }

    /// Admin address of a replica.
    pub fn admin(&self, id: u16) -> SocketAddr {
        self.admins[usize::from(id)]
    }

    /// Path of a replica's text log.
    pub fn log(&self, id: u16) -> PathBuf {
        self.logs.join(format!("replica-{id}.log"))
    }

    /// How many deviations from the protocol a replica has logged. The real number may be higher,
    /// because the replica logs only the first deviations of each run of its process.
    pub fn deviations(&self, id: u16) -> usize {
        self.count_in_log(id, DEVIATION)
    }

    /// In how many runs of a replica's process the application has met one of its deviations.
    pub fn attacks_met(&self, id: u16) -> usize {
        self.count_in_log(id, MET)
    }

    fn count_in_log(&self, id: u16, message: &str) -> usize {
        let log = fs::read(self.log(id)).unwrap_or_default();
        String::from_utf8_lossy(&log).matches(message).count()
    }

    /// Process id of a replica, if it runs.
    pub fn process(&self, id: u16) -> Option<u32> {
        self.children.get(&id).map(Child::id)
    }

    /// Starts a replica, unless it runs already.
    pub fn start(&mut self, id: u16) -> Result<(), ProcessError> {
        self.start_with(id, &[])
    }

    /// Starts a replica with more arguments, such as `--recover`, unless it runs already.
    pub fn start_with(&mut self, id: u16, arguments: &[&str]) -> Result<(), ProcessError> {
        if self.children.contains_key(&id) {
            return Ok(());
        }
        let log = self.log(id);
        let mut command = Command::new(&self.program);
        match self.behaviours.get(&id) {
            None => command.arg("node"),
            Some(behaviour) => command.args(["byzantine-node", "--behaviour", behaviour]),
        };
        command.arg("--config").arg(&self.layout.replicas[usize::from(id)]);
        command.arg("--until-stdin-closes").args(arguments);
        command.env_remove("QUORATE_CONFIG").stdin(Stdio::piped()).stdout(Stdio::null());
        // Each replica gets its own process group, so that Ctrl-C reaches only the parent. It also
        // means that a paused replica does not linger if the parent is killed: its group is then
        // orphaned, so the system sends it SIGHUP.
        command.process_group(0);
        let opened = OpenOptions::new().create(true).append(true).open(&log).map_err(|error| {
            ProcessError::System { what: format!("cannot write {}", log.display()), error }
        })?;
        let child = command.stderr(opened).spawn().map_err(|error| ProcessError::System {
            what: format!("cannot start {}", self.program.display()),
            error,
        })?;
        self.children.insert(id, child);
        Ok(())
    }

    /// The behaviour of a replica that [`Processes::make_byzantine`] made byzantine.
    pub fn behaviour(&self, id: u16) -> Option<&str> {
        self.behaviours.get(&id).map(String::as_str)
    }

    /// Waits until a replica serves clients.
    pub fn wait_ready(&mut self, id: u16, timeout: Duration) -> Result<(), ProcessError> {
        self.wait_for(id, "/readyz?verbose", timeout)
    }

    /// Waits until a replica serves its admin address.
    pub fn wait_alive(&mut self, id: u16, timeout: Duration) -> Result<(), ProcessError> {
        self.wait_for(id, "/livez", timeout)
    }

    fn wait_for(&mut self, id: u16, page: &str, timeout: Duration) -> Result<(), ProcessError> {
        let deadline = Instant::now() + timeout;
        loop {
            self.require_alive(id)?;
            let why = match admin::get(self.admin(id), page) {
                Ok((200, _)) => return Ok(()),
                Ok((_, text)) => text.replace('\n', " "),
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline {
                let log = self.log(id);
                let tail = self.tail(id);
                return Err(ProcessError::NotReady { id, waited: timeout, why, log, tail });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// An error if the process of this replica has stopped by itself.
    pub fn require_alive(&mut self, id: u16) -> Result<(), ProcessError> {
        let Some(child) = self.children.get_mut(&id) else { return Ok(()) };
        let Ok(Some(status)) = child.try_wait() else { return Ok(()) };
        self.children.remove(&id);
        let log = self.log(id);
        let tail = self.tail(id);
        Err(ProcessError::Ended { id, status, log, tail })
    }

    /// Kills a replica, and waits until its process has ended.
    pub fn kill(&mut self, id: u16) {
        if let Some(mut child) = self.children.remove(&id) {
            // These calls fail if the process has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Stops a replica gracefully with SIGTERM, and waits until its process has ended.
    pub fn terminate(&mut self, id: u16) -> Option<ExitStatus> {
        self.signal(id, Signal::TERM);
        self.children.remove(&id)?.wait().ok()
    }

    /// Pauses a replica, and waits until its process stands still.
    pub fn pause(&self, id: u16) {
        self.signal(id, Signal::STOP);
        if let Some(pid) = self.pid(id) {
            // We wait because, on a busy machine, a process might keep running for a while after
            // the signal. If the process has exited instead, `NOWAIT` leaves its exit status for a
            // later `wait` to collect.
            let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = waitid(WaitId::Pid(pid), stopped);
        }
    }

    /// Resumes a paused replica.
    pub fn resume(&self, id: u16) {
        self.signal(id, Signal::CONT);
    }

    fn signal(&self, id: u16, signal: Signal) {
        if let Some(pid) = self.pid(id) {
            let _ = kill_process(pid, signal);
        }
    }

    /// The process ID of a replica. The ID is safe to signal even if the process has ended, because
    /// the system cannot reuse it until we have reaped the child.
    fn pid(&self, id: u16) -> Option<Pid> {
        let child = self.children.get(&id)?;
        Pid::from_raw(i32::try_from(child.id()).ok()?)
    }

    /// Stops all replicas gracefully with SIGTERM, and waits until their processes have ended.
    pub fn terminate_all(&mut self) {
        let running: Vec<u16> = self.children.keys().copied().collect();
        for id in &running {
            self.signal(*id, Signal::TERM);
        }
        for id in running {
            self.terminate(id);
        }
    }

    fn tail(&self, id: u16) -> String {
        let text = tail_of(&self.log(id)).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(TAIL_LINES);
        lines[from..].iter().map(|line| format!("  {line}\n")).collect()
    }
}

fn tail_of(path: &Path) -> io::Result<String> {
    use std::io::{Read, Seek, SeekFrom};
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Drop for Processes {
    fn drop(&mut self) {
        let running: Vec<u16> = self.children.keys().copied().collect();
        for id in running {
            self.kill(id);
        }
    }
}

/// Finds the files of an existing cluster in a directory.
pub fn existing_layout(directory: &Path) -> Result<Option<Layout>, ConfigError> {
    let config = directory.join(CONFIG);
    let cluster = config.join("cluster.toml");
    if !cluster.exists() {
        return Ok(None);
    }
    let file = quorate_config::ClusterFile::load(&cluster)?;
    let named = |stem: &str, count: usize| -> Vec<PathBuf> {
        (0..count).map(|id| config.join(format!("{stem}-{id}.toml"))).collect()
    };
    Ok(Some(Layout {
        directory: directory.to_path_buf(),
        id: file.id(),
        replicas: named("replica", file.replicas.len()),
        // We list only the numbered clients. The parties' clients have files named after their
        // party, and lack the right to write every key.
        clients: named("client", file.clients.len())
            .into_iter()
            .take_while(|path| path.exists())
            .collect(),
        admins: Vec::new(),
        cluster,
    }))
}
