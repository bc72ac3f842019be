//! Model of the policies and of change requests (PO).
//!
//! The store closes a request when another one changes its keys. The model looks at the history
//! instead.

use super::{Draft, Store};
use crate::{
    Action, ChangeCause, ChangeRequest, Consent, ConsentOperation, Edit, KvOutcome, KvRefusal,
    LeaseId, PolicyError, RequestStatus,
};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{Blob, List};
use quorate_state::{ClientRecord, Denial, Owner, Policy, Protection, Touched};

/// The policies, the clients and the requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Shared {
    policies: Vec<Protection>,
    /// The clients by number, each with the batch that last changed it.
    clients: Vec<(ClientRecord, u64)>,
    requests: Vec<Request>,
    last_number: u64,
}

#[derive(Clone, Debug)]
struct Request {
    /// Its status is open until a party closes it.
    request: ChangeRequest,
    edits: List<Edit>,
    /// The latest revision when it was proposed.
    revision: u64,
}

impl Store {
    /// Learns the policies and the clients, after anything in this batch that may have changed
    /// them.
    pub fn follow(&mut self, policies: &[Protection], clients: &[ClientRecord], seq: u64) {
        let known = std::mem::take(&mut self.shared.clients);
        let stamp = |(index, client): (usize, &ClientRecord)| {
            let same = known.get(index).filter(|(before, _)| before == client);
            (client.clone(), same.map_or(seq, |(_, changed)| *changed))
        };
        self.shared.clients = clients.iter().enumerate().map(stamp).collect();
        self.shared.policies = policies.to_vec();
    }

    /// Whether any current key has this prefix.
    pub fn has_keys_under(&self, prefix: &[u8]) -> bool {
        self.keys_at(self.latest()).keys().any(|key| key.starts_with(prefix))
    }

    /// The number of the latest change request.
    pub fn last_request(&self) -> u64 {
        self.shared.last_number
    }

    pub(super) fn name(&self, client: ClientId) -> &[u8] {
        &self.shared.clients[client.0 as usize].0.name
    }

    pub(super) fn protection(&self, key: &[u8]) -> Option<&Protection> {
        self.shared.policies.iter().find(|protection| key.starts_with(&protection.prefix))
    }

    pub(super) fn owner(&self, client: ClientId) -> &Owner {
        &self.shared.clients[client.0 as usize].0.owner
    }

    /// The party against whose quota a client's keys count, if any.
    pub(super) fn party_with_quota(&self, client: ClientId) -> Option<&Owner> {
        let (ClientRecord { owner, rights, .. }, _) = self.shared.clients.get(client.0 as usize)?;
        (rights.max_bytes.is_some() || !rights.are_unlimited()).then_some(owner)
    }

    /// Checks the changes of an operation other than a request.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn require_allowed(&self, after: &Draft) -> Result<(), PolicyError> {
        let mut changed = after.order.clone();
        changed.sort();
        if changed.iter().any(|key| key.starts_with(b"/quorate/consent/")) {
            return Err(PolicyError::Reserved);
        }
        for key in changed {
            let Some(Protection { policy, .. }) = self.protection(&key) else { continue };
            if after.keys.get(&key).is_some_and(|item| item.lease != LeaseId::NONE) {
                return Err(PolicyError::Lease { key });
            }
            let party = self.owner(self.caller.id);
            match (policy, self.holder_of(&key).map(|holder| self.owner(holder))) {
                (Policy::WriteOnce, Some(_)) => return Err(PolicyError::WriteOnce { key }),
                (Policy::Owned, _) if *party == Owner::Nobody => {
                    return Err(PolicyError::NoParty { key });
                }
                (Policy::Owned, Some(owner)) if owner != party => {
                    return Err(PolicyError::Owned { key, owner: owner.clone() });
                }
                (Policy::Consent { .. }, _) => return Err(PolicyError::NeedsConsent { key }),
                (Policy::Program { .. }, _) => return Err(PolicyError::NeedsCall { key }),
                (Policy::WriteOnce | Policy::Owned, _) => {}
                _ => quorate_core::unknown_variant(),
            }
        }
        Ok(())
    }

    fn require_access(&self, protection: &Protection, is_write: bool) -> Result<(), KvRefusal> {
        let rights = &self.shared.clients[self.caller.id.0 as usize].0.rights;
        let keys = protection.keys();
        let is_allowed = rights.allow(&Touched { keys: keys.clone(), is_written: is_write });
        is_allowed.then_some(()).ok_or(KvRefusal::Denied(Denial::Forbidden { keys, is_write }))
    }

    fn named_party(&self, protection: &Protection) -> Result<Name, KvRefusal> {
        self.require_access(protection, false)?;
        self.require_access(protection, true)?;
        match self.owner(self.caller.id) {
            Owner::Party(party) if protection.policy.parties().contains(party) => Ok(party.clone()),
            _ => Err(PolicyError::NotNamed.into()),
        }
    }

    /// A request as it is now.
    fn current(&self, Request { request, edits, revision }: &Request) -> ChangeRequest {
        let mut request = request.clone();
        if matches!(request.status, RequestStatus::Executed(_)) {
            return request;
        }
        request
            .consents
            .0
            .retain(|consent| self.shared.clients[consent.client.0 as usize].1 < consent.seq.0);
        let mut changed_since =
            self.revisions.range(revision + 1..).flat_map(|(_, made)| &made.order);
        if request.status != RequestStatus::Open {
            return request;
        } else if !self.shared.policies.contains(&request.protection)
            || !request.approvers().contains(&request.proposer)
        {
            request.status = RequestStatus::Superseded;
        } else if changed_since.any(|key| edits.iter().any(|edit| edit.key == *key)) {
            request.status = RequestStatus::Stale;
        }
        request
    }

    fn find(&self, number: u64) -> Result<Request, KvRefusal> {
        let found = self
            .shared
            .requests
            .iter()
            .find(|stored| stored.request.number == number)
            .ok_or(PolicyError::NoRequest { number })?;
        self.require_access(&found.request.protection, false)?;
        Ok(Request { request: self.current(found), ..found.clone() })
    }

    pub(super) fn execute_consent(
        &mut self,
        operation: &ConsentOperation,
        after: &mut Draft,
        (time, seq): (u64, u64),
    ) -> Result<KvOutcome, KvRefusal> {
        let mut found = match operation {
            ConsentOperation::List(start) => {
                let later =
                    self.shared.requests.iter().filter(|stored| stored.request.number > *start);
                let visible = later.filter(|stored| {
                    self.require_access(&stored.request.protection, false).is_ok()
                });
                return Ok(KvOutcome::Requests(
                    visible.map(|stored| self.current(stored)).take(128).collect(),
                ));
            }
            ConsentOperation::Propose(edits) => self.open(edits, time)?,
            ConsentOperation::Show(number)
            | ConsentOperation::Approve(number)
            | ConsentOperation::Withdraw(number) => self.find(*number)?,
        };
        let is_withdrawal = matches!(operation, ConsentOperation::Withdraw(_));
        if !matches!(operation, ConsentOperation::Show(_)) {
            let party = self.named_party(&found.request.protection)?;
            let number = found.request.number;
            let status = found.request.status;
            match status {
                RequestStatus::Open if is_withdrawal => withdraw(&mut found.request, party),
                RequestStatus::Open => self.approve(&mut found, party, after, seq)?,
                _ if is_withdrawal == matches!(status, RequestStatus::Executed(_)) => {
                    return Err(PolicyError::Closed { number, status }.into());
                }
                _ => {}
            }
            let stored =
                self.shared.requests.iter_mut().find(|stored| stored.request.number == number);
            if let Some(stored) = stored.filter(|_| status == RequestStatus::Open) {
                *stored = found.clone();
            }
        }
        if let ConsentOperation::Propose(_) = operation {
            let dropped = self.displaced_by(&found.request.proposer)?;
            self.shared.requests.retain(|stored| Some(stored.request.number) != dropped);
            self.shared.requests.push(found.clone());
            self.shared.last_number += 1;
        }
        Ok(KvOutcome::Request(Box::new(found.request), found.edits))
    }

    /// A new request, without consents.
    fn open(&self, edits: &[Edit], time: u64) -> Result<Request, KvRefusal> {
        let first = self
            .protection(&edits[0].key)
            .filter(|protection| !protection.policy.parties().is_empty());
        if let Some(Edit { key, .. }) =
            edits.iter().find(|edit| first.is_none() || self.protection(&edit.key) != first)
        {
            return Err(PolicyError::NoConsentPolicy { key: key.clone() }.into());
        }
        let protection = first.expect("it covers all keys").clone();
        let proposer = self.named_party(&protection)?;
        let edits: List<Edit> =
            edits.iter().map(|edit| self.pin(edit)).collect::<Result<_, _>>()?;
        self.displaced_by(&proposer)?;
        let request = ChangeRequest {
            number: self.shared.last_number + 1,
            protection,
            proposer,
            time: Timestamp(time),
            first_key: edits[0].key.clone(),
            key_count: edits.len().try_into().expect("few edits"),
            status: RequestStatus::Open,
            consents: List::default(),
            withdrawn: List::default(),
        };
        Ok(Request { request, edits, revision: self.latest() })
    }

    /// The request that must make room for a new one of this party.
    fn displaced_by(&self, proposer: &Name) -> Result<Option<u64>, PolicyError> {
        let own = Vec::from_iter(
            self.shared.requests.iter().filter(|stored| stored.request.proposer == *proposer),
        );
        if own.len() < 64 {
            return Ok(None);
        }
        let closed = own.iter().find(|stored| self.current(stored).status != RequestStatus::Open);
        Ok(Some(closed.ok_or(PolicyError::TooManyRequests)?.request.number))
    }

    fn pin(&self, edit: &Edit) -> Result<Edit, KvRefusal> {
        let key: Blob = edit.key.clone();
        match (self.keys_at(self.latest()).get(&key).map_or(0, |item| item.modified), edit.replaces)
        {
            (modified, Some(expected)) if modified != expected => {
                Err(PolicyError::Modified { key, modified }.into())
            }
            (0, _) if edit.value.is_none() => Err(KvRefusal::Missing { key }),
            (modified, _) => Ok(Edit { replaces: Some(modified), ..edit.clone() }),
        }
    }

    fn approve(
        &mut self,
        found: &mut Request,
        party: Name,
        after: &mut Draft,
        seq: u64,
    ) -> Result<(), KvRefusal> {
        let request = &mut found.request;
        if request.withdrawn.contains(&party) {
            return Err(PolicyError::Withdrawn { number: request.number }.into());
        }
        if !request.approvers().contains(&party) {
            request.consents.0.push(Consent { party, client: self.caller.id, seq: Seq(seq) });
        }
        if request.consents.len() == needed(request) {
            request.status = RequestStatus::Executed(self.latest() + 1);
            for Edit { key, value, .. } in &found.edits {
                self.act(
                    &value.as_ref().map_or(Action::delete(key), |value| Action::put(key, value)),
                    after,
                )?;
            }
            let parties = request.approvers();
            self.require_room(self.keys_at(self.latest()), &after.keys)?;
            if self.protocol_version >= 4 && parties.len() >= 2 {
                self.add_permanent(&request.proposer, &parties, &found.edits, &after.keys)?;
            }
            after.cause = ChangeCause::Consent(parties.into());
        }
        Ok(())
    }
}

fn needed(request: &ChangeRequest) -> usize {
    let Policy::Consent { needed, .. } = request.protection.policy else {
        unreachable!("it has a request")
    };
    needed.into()
}

fn withdraw(request: &mut ChangeRequest, party: Name) {
    if party == request.proposer {
        request.status = RequestStatus::Withdrawn;
    }
    request.consents.0.retain(|consent| consent.party != party);
    if !request.withdrawn.contains(&party) {
        request.withdrawn.0.push(party);
    }
    let left = request.protection.policy.parties().len() - request.withdrawn.len();
    if request.status == RequestStatus::Open && left < needed(request) {
        request.status = RequestStatus::Rejected;
    }
}
