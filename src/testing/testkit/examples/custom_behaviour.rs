//! A byzantine behaviour of your own: a replica that signs commits for batches that nobody
//! proposed.
//!
//! ```sh
//! cargo run --example custom_behaviour
//! ```

use quorate_testkit::{Behaviour, Cluster, Commit, Digest, Outbound, PeerMessage};
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};

static FALSE_COMMITS_SENT: AtomicU64 = AtomicU64::new(0);

struct FalseCommits;

impl Behaviour for FalseCommits {
    /// Gets each message that a correct replica would send, and returns those to send instead.
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        let PeerMessage::Commit(commit) = &message else { return vec![message] };
        FALSE_COMMITS_SENT.fetch_add(1, Ordering::Relaxed);
        let false_commit = Commit { digest: Digest::of(b"another batch"), ..commit.body };
        vec![PeerMessage::Commit(sender.sign(false_commit))]
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Replica 0 is the first primary.
    let cluster = Cluster::builder().behaviour(0, || Box::new(FalseCommits)).start().await?;
    let client = cluster.key_value().await?;
    // The other three replicas are a quorum, so a write may finish before replica 0 commits.
    loop {
        client.put(b"greeting", b"hello").await?;
        if FALSE_COMMITS_SENT.load(Ordering::Relaxed) > 0 {
            break;
        }
    }
    let value = client.get(b"greeting").await?.found.map(|found| found.value);
    assert_eq!(value, Some("hello".into()));
    Ok(cluster.shutdown().await?)
}

#[test]
fn cluster_tolerates_false_commits() -> Result<(), Box<dyn Error>> {
    main()
}
