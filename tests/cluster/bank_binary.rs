//! Runs the bank example, and so `quorate::run`, as real processes.
//!
//! `cargo test` builds the example only as a test harness. So this test contains the example, and becomes
//! it when started under the name `bank`. It has no harness, which would reject the example's arguments.

#[allow(unused, reason = "the example's own tests are not built here")]
#[path = "../../src/service/examples/bank.rs"]
mod bank;

use quorate_testkit::internal::{Processes, existing_layout};
use std::error::Error;
use std::panic::catch_unwind;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use std::{env, fs};

const TIMEOUT: Duration = Duration::from_secs(120);

fn main() -> ExitCode {
    if env::args_os().next().is_some_and(|path| Path::new(&path).ends_with("bank")) {
        return bank::main();
    }
    if env::args().any(|argument| argument == "--list" || argument == "--ignored") {
        return ExitCode::SUCCESS;
    }
    // Tools that read the output of `cargo test` expect the harness's line.
    let has_passed = catch_unwind(|| creates_and_serves_a_cluster().expect("no error")).is_ok();
    println!("test creates_and_serves_a_cluster ... {}", if has_passed { "ok" } else { "FAILED" });
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn creates_and_serves_a_cluster() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let (bank, ledger) = (directory.path().join("bank"), directory.path().join("ledger"));
    std::os::unix::fs::symlink(env::current_exe()?, &bank)?;

    let init = Command::new(&bank).args(["init", "--dir"]).arg(&ledger).output()?;
    assert!(init.status.success(), "{init:?}");
    assert!(String::from_utf8(init.stdout)?.contains("\n  bank status --config "));
    let layout = existing_layout(&ledger)?.ok_or("init created no cluster")?;

    let mut party = Command::new(&bank);
    party.args(["party", "new", "acme", "--address", "127.0.0.1:1", "--dir", "acme"]);
    let party = party.current_dir(directory.path()).output()?;
    assert!(String::from_utf8(party.stdout)?.contains(" bank party join "));

    // The default ports may be in use.
    for (id, (port, admin_port)) in quorate_config::ports::free(4).into_iter().enumerate() {
        for path in [&layout.cluster, &layout.replicas[id]] {
            let text = fs::read_to_string(path)?
                .replace(&format!(":710{id}\""), &format!(":{port}\""))
                .replace(&format!(":720{id}\""), &format!(":{admin_port}\""));
            fs::write(path, text)?;
        }
    }

    let mut status = Command::new(&bank);
    status.args(["status", "--config"]).arg(&layout.clients[0]);
    let mut nodes = Processes::new(bank, layout)?;
    nodes.ids().try_for_each(|id| nodes.start(id))?;
    nodes.ids().try_for_each(|id| nodes.wait_ready(id, TIMEOUT))?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let output = status.output()?;
        if output.status.success() {
            break;
        }
        assert!(Instant::now() < deadline, "{output:?}");
    }
    assert!(nodes.terminate(0).is_some_and(|exit| exit.success()));
    Ok(())
}
