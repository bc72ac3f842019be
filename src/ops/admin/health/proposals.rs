//! The proposals that wait for approvals, as the replicas report them.

use quorate_client::internal::Responses;
use quorate_core::types::Committee;
use quorate_net::node_status::{NodeStatus, OpenProposal};
use std::collections::{BTreeMap, BTreeSet};

/// The open proposals that so many replicas report alike that a correct one is among them.
pub(super) fn confirm(answers: &Responses<NodeStatus>, committee: Committee) -> Vec<OpenProposal> {
    let mut reporters: BTreeMap<&OpenProposal, usize> = BTreeMap::new();
    for status in answers.values().flatten() {
        // A faulty replica must not confirm its own report by repeating it.
        for proposal in BTreeSet::from_iter(&status.open_proposals) {
            *reporters.entry(proposal).or_default() += 1;
        }
    }
    reporters.retain(|_, count| *count >= committee.weak_quorum());
    let mut confirmed = Vec::from_iter(reporters.into_keys().cloned());
    // Just after a vote, some replicas still report the proposal as it was before.
    confirmed.sort_by(|a, b| a.id.cmp(&b.id).then(a.waits_for.len().cmp(&b.waits_for.len())));
    confirmed.dedup_by(|later, first| later.id == first.id);
    confirmed
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::ReplicaId;
    use quorate_net::node_status::status_with;
    use serde_json::json;

    #[test]
    fn one_replica_cannot_invent_a_proposal() {
        let real = json!({ "id": "acme/1", "waits_for": ["bolt"] });
        let invented = json!({ "id": "run 'rm -r /'", "waits_for": [] });
        let reports = [json!([real]), json!([real]), json!([invented, invented]), json!([])];
        let answers = (0..).zip(reports).map(|(id, report)| {
            (ReplicaId(id), Ok(status_with(id, &json!({ "open_proposals": report }))))
        });
        let confirmed = confirm(&answers.collect(), Committee::new(4).expect("a valid size"));
        assert_eq!(json!(confirmed), json!([real]));
    }
}
