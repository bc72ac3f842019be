//! `quorate history`: its pages, and what it says that it leaves out.

use crate::support::{assert_has, cluster_of_processes, frequent_checkpoints};
use quorate_message::Parameters;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_spans_pages_and_never_passes_a_part_as_the_whole() {
    // A page then has six changes.
    let parameters = Parameters { result_bytes: 8 << 10, ..frequent_checkpoints() };
    let (cluster, processes) = cluster_of_processes(parameters);
    let client = cluster.client(0).await;
    for _ in 0..7 {
        client.put("k", "v").await.expect("a quorum");
    }
    client.delete("k").await.expect("a quorum");
    let require = |options: &str, revisions: Value, is_complete: bool| {
        let shown = processes.expect(0, &format!("history k {options} -o json"));
        let parse = |line| serde_json::from_str::<Value>(line).ok();
        let mut lines = Vec::from_iter(shown.lines().filter_map(parse));
        let summary = lines.pop().expect("a summary");
        assert_eq!(Value::from_iter(lines.iter().map(|line| line["revision"].clone())), revisions);
        assert_eq!(summary["is_complete"], is_complete, "{shown}");
        shown
    };
    require("--revision 0", json!([9, 8, 7, 6, 5, 4, 3, 2]), true);
    require("--limit 6", json!([9, 8, 7, 6, 5, 4]), false);
    require("--limit 7", json!([9, 8, 7, 6, 5, 4, 3]), false);
    require("--revision 3", json!([3, 2]), false);
    let page = processes.expect(0, "history k --receipt k.receipt");
    assert_has(&page, &["(deleted)", "The key is absent", "continue with --revision 3"]);

    client.compact(8).await.expect("a quorum");
    assert!(require("--limit 9", json!([9, 8, 7, null]), false).contains("\"gap\""));
}
