//! `quorate demo`, and the faults that its console injects.

use crate::client::recipes::job_queue;
use crate::support::{Background, quorate, run_in, send_http, until_found, within};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

struct Demo {
    process: Background,
    /// Its output, up to the last command to try.
    lines: Vec<String>,
}

impl Demo {
    fn start(directory: &Path) -> Demo {
        let (process, mut output) =
            Background::with_lines(quorate().arg("demo").current_dir(directory));
        let mut demo = Demo { process, lines: Vec::new() };
        while demo.commands().count() < 3 {
            let line = output.next().unwrap_or_else(|| panic!("it ended: {:#?}", demo.lines));
            demo.lines.push(line);
        }
        demo
    }

    fn commands(&self) -> impl Iterator<Item = &String> {
        self.lines.iter().filter(|line| line.contains(" --config "))
    }

    /// Returns the status code and the JSON of the console's response.
    fn request(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let url = self.lines.iter().find_map(|line| line.strip_prefix("Console: http://"));
        let (address, token) = url.and_then(|url| url.split_once("/#token=")).expect("a URL");
        let line = format!("{method} {path}");
        let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}");
        let response =
            send_http(address.parse().expect("an address"), &line, &headers, body.as_bytes());
        (response.code, response.json())
    }

    fn act(&self, replica: u16, action: &str) -> Value {
        let body = json!({ "replica": replica, "action": action, "behaviour": "client-liar" });
        let (status, state) = self.request("POST", "/api/faults", &body.to_string());
        assert_eq!(status, 200, "{state}");
        state
    }

    fn until(&self, what: &str, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until_found(what, || Some(self.request("GET", path, "").1).filter(&holds))
    }
}

fn guarantees(state: &Value) -> (bool, bool) {
    (state["guarantees"]["has_safety"] == true, state["guarantees"]["has_liveness"] == true)
}

/// Runs a command that the demo has printed, as in another terminal.
fn run_in_shell(command: &str) -> Output {
    let output =
        Command::new("/bin/sh").args(["-c", command]).current_dir("/").env_clear().output();
    output.expect("the shell starts")
}

/// The number of processes whose command line names the directory.
pub fn processes_in(directory: &Path) -> usize {
    let lines: Vec<String> = match std::fs::read_dir("/proc") {
        Ok(all) => all
            .flatten()
            .filter_map(|process| std::fs::read_to_string(process.path().join("cmdline")).ok())
            .collect(),
        Err(_) => {
            let listed =
                std::process::Command::new("ps").args(["-A", "-ww", "-o", "args="]).output();
            String::from_utf8_lossy(&listed.expect("ps runs").stdout)
                .lines()
                .map(str::to_owned)
                .collect()
        }
    };
    lines.iter().filter(|line| line.contains(&*directory.to_string_lossy())).count()
}

#[test]
fn demo_ends_by_itself_although_its_port_and_directory_are_taken() {
    // If this fails, another process has taken the port.
    let _etcd = TcpListener::bind("127.0.0.1:2379");
    let directory = tempfile::tempdir().expect("a directory");
    let other = directory.path().join("quorate-demo/data");
    std::fs::create_dir_all(&other).expect("a writable disk");
    let run = |line: &str| run_in(directory.path(), line);
    let output = run("demo --once");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    for expected in [
        "is outvoted",
        "names the liar",
        "takes over in view",
        "nothing was lost",
        "the replicas refuse",
    ] {
        assert!(text.contains(expected), "{text}");
    }

    // The replicas have stopped, so the printed check can only work offline.
    let check = text.split("\n\n").find(|paragraph| paragraph.contains(" receipt verify "));
    let check = check.expect("the command that checks the receipt");
    let verified = run_in_shell(check);
    assert!(verified.status.success(), "{check}: {verified:?}");
    assert_eq!(run_in_shell(&check.replace("acme,bolt", "acme,cora")).status.code(), Some(4));

    assert_eq!(run("demo --once --dir quorate-demo").status.code(), Some(7));
    assert_eq!(run("demo --byzantine 4=silent").status.code(), Some(2));
    assert!(other.exists());
    assert_eq!(processes_in(directory.path()), 0);
}

mod greeting {
    include!("../../../src/runtime/client/examples/greeting.rs");

    pub fn run() {
        main().expect("the example succeeds");
    }
}

/// The examples name files relative to the directory in which the demo runs. A test cannot change
/// its working directory while other tests run, so this one starts itself again in that directory.
#[test]
fn examples_of_the_rust_client_run_against_the_demo() {
    const BESIDE_DEMO: &str = "QUORATE_TEST_BESIDE_DEMO";
    if std::env::var_os(BESIDE_DEMO).is_some() {
        greeting::run();
        return run_job_queue_as_documented();
    }
    let directory = tempfile::tempdir().expect("a directory");
    let _demo = Demo::start(directory.path());
    let mut again = Command::new(std::env::current_exe().expect("the test's binary"));
    again.arg("examples_of_the_rust_client_run_against_the_demo");
    let output = again.env(BESIDE_DEMO, "yes").current_dir(&directory).output();
    let output = output.expect("the test's binary starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed;"), "{output:?}");
}

/// Runs the two commands that the example's first comment gives.
#[tokio::main]
async fn run_job_queue_as_documented() {
    let source = include_str!("../../../src/runtime/client/examples/job_queue.rs");
    let commands: Vec<Vec<&str>> = source
        .lines()
        .filter_map(|line| line.split_once("--example job_queue -- "))
        .map(|(_, arguments)| arguments.split(' ').collect())
        .collect();
    let [worker, job] = &commands[..] else { panic!("two commands, not {commands:?}") };
    tokio::select! {
        ended = job_queue::run_command(worker) => panic!("the worker has ended: {ended:?}"),
        done = within("the job", job_queue::run_command(job)) => done.expect("the job is done"),
    }
}

#[test]
#[ignore = "slow: CI runs it in a release build"]
fn demo_injects_and_heals_every_fault_and_loses_no_write() {
    let directory = tempfile::Builder::new().prefix("it's a demo").tempdir().expect("a directory");
    let mut demo = Demo::start(directory.path());
    for line in demo.commands() {
        let output = run_in_shell(line);
        assert!(output.status.success(), "{line}: {output:?}");
    }
    assert_eq!(demo.request("GET", "/api/proposals", "").1["proposals"][0]["status"], "open");
    for bad in [
        r#"{"replica": 4, "action": "kill"}"#,
        r#"{"replica": 0, "action": "corrupt", "behaviour": "nobody"}"#,
        r#"{"replica": 0, "action": "corrupt"}"#,
        "kill",
    ] {
        assert_eq!(demo.request("POST", "/api/faults", bad).0, 400, "{bad}");
    }

    assert_eq!(guarantees(&demo.act(3, "cut-off")), (true, true));
    demo.until("a running replica without peers", "/api/cluster", |cluster| {
        cluster["replicas"][3]["reported"]["connected_to"] == json!([])
    });
    assert_eq!(guarantees(&demo.act(2, "kill")), (true, false));
    assert_eq!(guarantees(&demo.act(2, "corrupt")), (true, false));
    assert_eq!(guarantees(&demo.act(3, "corrupt")), (false, false));
    demo.act(3, "heal");
    demo.until("the liar is named", "/api/cluster", |cluster| {
        cluster["replicas"][2]["verified"]["wrong_answers"].as_u64() > Some(0)
    });
    assert_eq!(demo.act(2, "wipe")["replicas"][2]["fault"], "wiped");
    let healed =
        demo.until("the recovery", "/api/faults", |faults| faults["guarantees"]["faulty"] == 0);
    let written = healed["load"]["acknowledged"].as_u64();
    let state = demo.until("a later write is read back", "/api/faults", |state| {
        state["load"]["checked"].as_u64() > written
    });
    assert_eq!(state["load"]["lost"], 0);
    let (_, state) = demo.request("POST", "/api/load", r#"{"is_running": false}"#);
    assert_eq!(state["load"]["is_running"], false);

    demo.act(1, "pause");
    assert_eq!(processes_in(directory.path()), 4);
    kill_process(Pid::from_child(&demo.process.0), Signal::TERM).expect("the demo runs");
    assert!(demo.process.0.wait().expect("the demo ends").success());
    assert_eq!(processes_in(directory.path()), 0);
}
