//! Runs the bank example, and so `quorate::run`, as real processes.
//!
//! `cargo test` builds the example only as a test harness. So this test contains the example, and
//! becomes it when started under the name `bank`. It has no harness, which would reject the
//! example's arguments.

#[allow(unused, reason = "the example's own tests are not built here")]
#[path = "../../src/protocol/service/examples/bank.rs"]
mod bank;

use quorate_client::ClientBuilder;
use quorate_testkit::internal::{Processes, existing_layout};
use serde_json::Value;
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
    let bank = directory.path().join("bank");
    let ledger = directory.path().join("ledger");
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
    let mut nodes = Processes::new(bank.clone(), layout)?;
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
    audits_a_deposit(&bank, &nodes.layout().clients[0], &directory.path().join("audit"))?;
    assert!(nodes.terminate(0).is_some_and(|exit| exit.success()));
    Ok(())
}

fn audits_a_deposit(bank: &Path, teller: &Path, audit: &Path) -> Result<(), Box<dyn Error>> {
    // The example's types are private: an operation, its first variant, the account and the amount.
    let deposit = quorate_core::wire::encode(&(0_u8, 0_u32, 7_u32, 255_u64));
    let builder = ClientBuilder::from_file(teller)?.timeout(TIMEOUT);
    tokio::runtime::Runtime::new()?.block_on(async {
        builder.connect().await?.submit_one(deposit.into()).await?;
        Ok::<(), Box<dyn Error>>(())
    })?;
    let first_entry = |arguments: &[&str]| -> Result<Value, Box<dyn Error>> {
        let mut command = Command::new(bank);
        command.arg("ledger").args(arguments).arg(audit).args(["-o", "json", "--config"]);
        let output = command.arg(teller).output()?;
        assert!(output.status.success(), "{output:?}");
        let mut entries = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        Ok(entries.next().ok_or("no output")??)
    };
    first_entry(&["follow", "--once"])?;
    assert_ne!(first_entry(&["verify"])?["proven"]["executed_operations"].as_u64(), Some(0));
    let write = &first_entry(&["show", "--key-hex", "00000007"])?["changed_keys"][0];
    assert_eq!(write["value_hex"], "ff00000000000000");
    assert_eq!([&write["is_created"], &write["is_deleted"]], [true, false]);
    Ok(())
}
