//! A job queue for any number of workers. A job survives the crash of its worker, and its result is
//! recorded exactly once.
//!
//! Start a cluster with `quorate demo`. Then run:
//!
//! ```sh
//! cargo run -p quorate-client --example job_queue -- quorate-demo/config/client-0.toml work
//! cargo run -p quorate-client --example job_queue -- quorate-demo/config/client-0.toml run job-1 hello
//! ```
//!
//! | key | value |
//! | --- | --- |
//! | `jobs/open/ID` | the input |
//! | `jobs/claim/ID` | empty; attached to the worker's lease, so it is deleted if the worker crashes |
//! | `jobs/result/ID` | the output |

use quorate_client::{
    Action, Bytes, ClientBuilder, Compare, Error, Item, KeyRange, KeyValueClient, Lease,
};
use std::process::ExitCode;
use std::time::Duration;

const JOBS: &[u8] = b"jobs/";
const OPEN: &[u8] = b"jobs/open/";
const CLAIM: &[u8] = b"jobs/claim/";
const RESULT: &[u8] = b"jobs/result/";

/// How long the jobs of a crashed worker stay claimed.
const LEASE_TTL: Duration = Duration::from_secs(15);

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match run_command(&arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("job_queue: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the command that the arguments describe.
pub async fn run_command(arguments: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    let (config, job) = match arguments {
        [config, "run", id, input] => (config, Some((id, input))),
        [config, "work"] => (config, None),
        _ => return Err("usage: job_queue CLIENT_CONFIG (run ID INPUT | work)".into()),
    };
    let client = KeyValueClient::new(ClientBuilder::from_file(config)?.connect().await?);
    if let Some((id, input)) = job {
        let output = run_job(&client, id.as_bytes(), input.as_bytes()).await?;
        println!("{}", output.escape_ascii());
        client.close().await;
        return Ok(());
    }
    let lease = client.grant(LEASE_TTL).await?;
    tokio::select! {
        result = work(&client, &lease, async |input| input.to_ascii_uppercase()) => Ok(result?),
        () = lease.lost() => Err("the lease may have expired: restart this worker".into()),
    }
}

/// Submits a job unless its id is known, and waits for its output.
pub async fn run_job(client: &KeyValueClient, id: &[u8], input: &[u8]) -> Result<Bytes, Error> {
    let open = [OPEN, id].concat();
    let result = [RESULT, id].concat();
    // The conditions make the transaction idempotent, so it is safe to retry after an unknown
    // outcome.
    loop {
        let is_new = client.txn().when(Compare::absent(&open)).when(Compare::absent(&result));
        match is_new.then(Action::put(&open, input)).commit().await {
            Err(error) if error.is_outage() => eprintln!("retrying: {error}"),
            submitted => break submitted.map(drop)?,
        }
    }
    let found = client.get_with_revision(&result).await?;
    let mut changes = client.watch_after(KeyRange::single(&result), found.revision);
    let mut output = found.item;
    loop {
        match output {
            Some(output) => return Ok(output.value),
            None => output = changes.next().await?.item,
        }
    }
}

/// Processes jobs until an error occurs. Other workers take over when the lease expires.
pub async fn work(
    client: &KeyValueClient,
    lease: &Lease,
    mut process: impl AsyncFnMut(&[u8]) -> Vec<u8>,
) -> Result<(), Error> {
    loop {
        let mut jobs = client.items(KeyRange::prefix(OPEN)).await?;
        while let Some(job) = jobs.next().await? {
            if claim(client, lease, &job).await? {
                finish(client, lease, &job, &process(&job.value).await).await?;
            }
        }
        // Waits for a new job or an expired claim. No change since the listing is missed.
        client.watch_after(KeyRange::prefix(JOBS), jobs.revision()).next().await?;
    }
}

/// Claims a job if it is still open and no other worker has it.
async fn claim(client: &KeyValueClient, lease: &Lease, job: &Item) -> Result<bool, Error> {
    let claim = key_of(CLAIM, job);
    let is_free = client.txn().when(Compare::exists(&job.key)).when(Compare::absent(&claim));
    Ok(is_free.then(lease.attached(&claim, b"")).commit().await?.has_matched)
}

/// Records the output, unless this worker has lost its claim, for example while it was paused.
async fn finish(
    client: &KeyValueClient,
    lease: &Lease,
    job: &Item,
    output: &[u8],
) -> Result<(), Error> {
    let claim = key_of(CLAIM, job);
    client
        .txn()
        .when(Compare::lease(&claim, lease.id()))
        .then(Action::delete(&job.key))
        .then(Action::delete(&claim))
        .then(Action::put(key_of(RESULT, job), output))
        .commit()
        .await?;
    Ok(())
}

/// The key of an open job under another prefix.
fn key_of(prefix: &[u8], job: &Item) -> Vec<u8> {
    [prefix, &job.key[OPEN.len()..]].concat()
}
