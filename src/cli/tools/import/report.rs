//! The plan and the result of an import, as text and as JSON.

use quorate_admin::store_output::KeyJson;
use quorate_core::wire::Blob;
use quorate_gateway::import::{
    ImportProblem, ImportSummary, KeyDifference, Plan, StoreComparison, counted,
};
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct Report {
    before: ComparisonJson,
    bytes: u64,
    leases: u64,
    different_leases: usize,
    problems: Vec<ProblemJson>,
    unlisted_problems: u64,
    written: u64,
    deleted: u64,
    after: Option<ComparisonJson>,
    revision: Option<u64>,
    latest_etcd_revision: Option<u64>,
}

#[derive(Serialize)]
struct ComparisonJson {
    etcd_revision: u64,
    keys: u64,
    missing: u64,
    different: u64,
    extra: u64,
    is_equal: bool,
}

#[derive(Serialize)]
struct ProblemJson {
    message: String,
    #[serde(flatten)]
    key: KeyJson,
}

impl Report {
    /// There is no result after a dry run or a refused plan.
    pub(super) fn new(plan: &Plan, result: Option<(&StoreComparison, &ImportSummary)>) -> Report {
        let (after, summary) = result.unzip();
        let problem = |problem: &ImportProblem| ProblemJson {
            message: problem.to_string(),
            key: problem.key().map(KeyJson::new).unwrap_or_default(),
        };
        Report {
            before: ComparisonJson::new(&plan.comparison),
            bytes: plan.bytes,
            leases: summary.map_or(plan.leases.len() as u64, |summary| summary.leases),
            different_leases: plan.changed_leases.len(),
            problems: plan.problems.iter().map(problem).collect(),
            unlisted_problems: plan.unlisted_problems,
            written: summary.map_or(0, |summary| summary.written),
            deleted: summary.map_or(0, |summary| summary.deleted),
            after: after.map(ComparisonJson::new),
            revision: summary.map(|summary| summary.revision),
            latest_etcd_revision: summary.map(|summary| summary.etcd_revision),
        }
    }
}

impl ComparisonJson {
    fn new(comparison: &StoreComparison) -> ComparisonJson {
        let StoreComparison { revision, keys, missing, changed, extra, .. } = *comparison;
        let is_equal = comparison.is_equal();
        ComparisonJson {
            etcd_revision: revision,
            keys,
            missing,
            different: changed,
            extra,
            is_equal,
        }
    }
}

pub(super) fn describe_plan(plan: &Plan) -> String {
    let StoreComparison { revision, keys, missing, changed, extra, .. } = plan.comparison;
    let mut text = format!(
        "etcd has {} and {} at revision {revision}, which take {} bytes of data_bytes.\n\
         Keys to add: {missing}, to replace: {changed}, to delete: {extra}.\n",
        counted(keys, "key"),
        counted(plan.leases.len() as u64, "lease"),
        plan.bytes,
    );
    text += &describe_examples(&plan.comparison, &[KeyDifference::Changed, KeyDifference::Extra]);
    text.extend(plan.changed_leases.iter().map(|id| format!("  different TTL: lease {id}\n")));
    text.extend(plan.problems.iter().map(|problem| format!("Problem: {problem}\n")));
    if plan.unlisted_problems > 0 {
        text += &format!("Not listed: {}.\n", counted(plan.unlisted_problems, "more problem"));
    }
    text
}

pub(super) fn describe_result(comparison: &StoreComparison, summary: &ImportSummary) -> String {
    let StoreComparison { revision, keys, missing, changed, extra, .. } = *comparison;
    let done = format!(
        "Wrote {} and deleted {}, with {}. The store is at revision {}.\n",
        counted(summary.written, "key"),
        summary.deleted,
        counted(summary.leases, "lease"),
        summary.revision
    );
    let compared =
        format!("{done}Compared {} with etcd at revision {revision}", counted(keys, "key"));
    if comparison.is_equal() {
        return format!("{compared}: the stores are equal.\n");
    }
    let all = [KeyDifference::Missing, KeyDifference::Changed, KeyDifference::Extra];
    let examples = describe_examples(comparison, &all);
    format!("{compared}: {missing} missing, {changed} different, {extra} extra.\n{examples}")
}

fn describe_examples(comparison: &StoreComparison, shown: &[KeyDifference]) -> String {
    let examples = comparison.examples.iter().filter(|(difference, _)| shown.contains(difference));
    let line = |(difference, key): &(KeyDifference, Blob)| {
        let difference = match difference {
            KeyDifference::Missing => "only in etcd",
            KeyDifference::Changed => "different",
            KeyDifference::Extra => "not in etcd",
        };
        format!("  {difference}: \"{}\"\n", key.escape_ascii())
    };
    examples.map(line).collect()
}
