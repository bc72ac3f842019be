//! Finds the proposals that wait for approvals, because nothing else tells a party about them.

use crate::report::owner_of;
use quorate_core::types::{Instant, Span};
use quorate_execution::open_proposals;
use quorate_message::{AdminVerdict, SignedProposal};
use quorate_net::node_status::OpenProposal;
use quorate_replica::{Now, Replica};
use quorate_state::Owner;

/// A search decodes all proposals that the state keeps, so it is not repeated for each status.
const SEARCH_INTERVAL: Span = Span::seconds(1);

#[derive(Default)]
pub(super) struct Proposals {
    open: Vec<OpenProposal>,
    next_search: Instant,
}

impl Proposals {
    pub(super) fn sample(&mut self, now: Now, replica: &Replica) -> Vec<OpenProposal> {
        if now.instant >= self.next_search {
            self.next_search = now.instant.plus(SEARCH_INTERVAL);
            let owner = owner_of(replica);
            let open = open_proposals(replica.state(), now.wall);
            self.open = open.iter().map(|signed| describe(signed, &owner)).collect();
        }
        self.open.clone()
    }
}

fn describe(signed: &SignedProposal, owner: &Owner) -> OpenProposal {
    let approved = signed.voters(AdminVerdict::Approve);
    let declined = signed.voters(AdminVerdict::Withdraw);
    let mut awaited = signed.proposal.admins.names.to_vec();
    awaited.retain(|party| !approved.contains(party) && !declined.contains(party));
    OpenProposal {
        id: signed.proposal.id.to_string(),
        waits_for: awaited.iter().map(ToString::to_string).collect(),
        waits_for_owner: owner.party().is_some_and(|party| awaited.contains(party)),
    }
}
