//! The rules of change requests. Nothing is written until the whole operation has succeeded.

use super::entries::{self, Header};
use super::permanent::NewEntries;
use super::{
    ChangeRequest, Consent, ConsentOperation, Edit, MAX_KEPT_REQUESTS, MAX_LISTED_REQUESTS,
    MAX_REQUESTS, RequestStatus,
};
use crate::evaluate::{Changes, Evaluation};
use crate::policy::{Authority, Clients};
use crate::{Action, KvOutcome, KvRefusal, PolicyError, StoreSummary, history};
use quorate_core::name::Name;
use quorate_core::types::ClientId;
use quorate_core::wire::List;
use quorate_state::work::ITEM;
use quorate_state::{Denial, Policy, Protection, RawContext, RawData, RawSnapshot, Touched};

/// The requests as one client finds them.
struct Requests<'a> {
    snapshot: &'a RawSnapshot<'a>,
    clients: Clients<'a>,
    client: ClientId,
}

/// What an operation writes.
struct Effects {
    header: Header,
    edits: List<Edit>,
    /// A closed request that makes room for a new one.
    dropped: Option<u64>,
    executed: Option<Executed>,
}

/// What the execution of a request writes.
struct Executed {
    changes: Changes,
    permanent: Option<NewEntries>,
    /// The other requests for the same keys.
    stale: Vec<Header>,
}

/// Answers an operation that only reads.
pub(crate) fn query(
    operation: &ConsentOperation,
    client: ClientId,
    snapshot: &RawSnapshot<'_>,
) -> Result<KvOutcome, KvRefusal> {
    let mut requests = Requests::new(snapshot, client);
    match operation {
        ConsentOperation::Show(number) => {
            let (header, edits) = requests.find(*number)?;
            Ok(KvOutcome::Request(Box::new(header.request), edits))
        }
        ConsentOperation::List(after) => Ok(KvOutcome::Requests(requests.list(*after))),
        _ => Err(KvRefusal::WriteAsQuery),
    }
}

pub(crate) fn execute(
    operation: &ConsentOperation,
    summary: &mut StoreSummary,
    context: &RawContext,
    data: &mut RawData<'_>,
) -> Result<KvOutcome, KvRefusal> {
    let snapshot = data.snapshot();
    let mut requests = Requests::new(&snapshot, context.client);
    let Effects { header, edits, dropped, executed } = match operation {
        ConsentOperation::Propose(edits) => requests.propose(edits, summary, context)?,
        ConsentOperation::Approve(number) => requests.approve(*number, summary, context)?,
        ConsentOperation::Withdraw(number) => requests.withdraw(*number, context)?,
        ConsentOperation::Show(_) | ConsentOperation::List(_) => {
            return query(operation, context.client, &snapshot);
        }
    };
    if let ConsentOperation::Propose(_) = operation {
        entries::open(data, header.request.number, &edits);
    }
    if let Some(Executed { changes, permanent, stale }) = executed {
        history::write(data, summary, &changes, context);
        if let Some(permanent) = permanent {
            permanent.store(data, summary);
        }
        for header in &stale {
            header.store(data);
        }
    }
    header.store(data);
    if let Some(number) = dropped {
        entries::remove(data, number);
    }
    Ok(KvOutcome::Request(Box::new(header.request), edits))
}

impl<'a> Requests<'a> {
    fn new(snapshot: &'a RawSnapshot<'a>, client: ClientId) -> Requests<'a> {
        Requests { snapshot, clients: Clients::new(snapshot), client }
    }

    fn require_right(&mut self, protection: &Protection, is_write: bool) -> Result<(), KvRefusal> {
        let touched = Touched { keys: protection.keys(), is_written: is_write };
        let rights = self.clients.get(self.client).map(|(record, _)| &record.rights);
        self.snapshot.count(ITEM.times(rights.map_or(0, |rights| rights.keys.len() as u64)));
        if rights.is_some_and(|rights| rights.allow(&touched)) {
            return Ok(());
        }
        Err(KvRefusal::Denied(Denial::Forbidden { keys: touched.keys, is_write }))
    }

    /// The party for which the client may consent under this policy.
    fn party(&mut self, protection: &Protection, context: &RawContext) -> Result<Name, KvRefusal> {
        self.require_right(protection, true)?;
        let named =
            context.owner.party().filter(|party| protection.policy.parties().contains(party));
        Ok(named.ok_or(PolicyError::NotNamed)?.clone())
    }

    /// Drops the lapsed consents of a stored request, and closes it if it is superseded (PO-4).
    ///
    /// The result need not be stored. We compare the batch that last changed a client, and the
    /// number of the change that set the policy. Both only grow, so a lapse is never undone.
    fn refresh(&mut self, mut header: Header) -> Header {
        let request = &mut header.request;
        if let RequestStatus::Executed(_) = request.status {
            return header;
        }
        request.consents.0.retain(|consent| {
            self.clients.get(consent.client).is_some_and(|(_, changed)| *changed < consent.seq)
        });
        if matches!(request.status, RequestStatus::Open | RequestStatus::Stale) {
            let current = self.snapshot.policy_from(&request.protection.prefix);
            let has_proposer =
                request.consents.iter().any(|consent| consent.party == request.proposer);
            if !has_proposer || current.as_ref() != Some(&request.protection) {
                request.status = RequestStatus::Superseded;
            }
        }
        header
    }

    fn find(&mut self, number: u64) -> Result<(Header, List<Edit>), KvRefusal> {
        let missing = || PolicyError::NoRequest { number };
        let header = entries::header(self.snapshot, number).ok_or_else(missing)?;
        self.require_right(&header.request.protection, false)?;
        Ok((self.refresh(header), entries::edits(self.snapshot, number).ok_or_else(missing)?))
    }

    fn list(&mut self, after: u64) -> List<ChangeRequest> {
        let visible = entries::headers_after(self.snapshot, after).filter_map(|header| {
            self.require_right(&header.request.protection, false).ok()?;
            Some(self.refresh(header).request)
        });
        visible.take(MAX_LISTED_REQUESTS).collect()
    }

    fn propose(
        &mut self,
        edits: &[Edit],
        summary: &StoreSummary,
        context: &RawContext,
    ) -> Result<Effects, KvRefusal> {
        let protection = self.consent_policy(edits)?;
        self.require_right(&protection, false)?;
        let proposer = self.party(&protection, context)?;
        let edits: List<Edit> =
            edits.iter().map(|edit| self.pin(edit)).collect::<Result<_, _>>()?;
        let dropped = self.make_room(&proposer)?;
        let request = ChangeRequest {
            number: entries::last_number(self.snapshot).saturating_add(1),
            protection,
            proposer: proposer.clone(),
            time: context.time,
            first_key: edits[0].key.clone(),
            key_count: u32::try_from(edits.len()).expect("few edits"),
            status: RequestStatus::Open,
            consents: List::default(),
            withdrawn: List::default(),
        };
        let header = Header::new(request, &edits);
        let effects = Effects { header, edits, dropped, executed: None };
        self.consent(effects, proposer, summary, context)
    }

    /// The consent policy that covers all keys.
    fn consent_policy(&self, edits: &[Edit]) -> Result<Protection, PolicyError> {
        let uncovered = |edit: &Edit| PolicyError::NoConsentPolicy { key: edit.key.clone() };
        let first = edits.first().ok_or(PolicyError::RequestSize)?;
        let found = self.snapshot.policy_from(&first.key);
        let found = found
            .filter(|found| matches!(found.policy, Policy::Consent { .. }))
            .ok_or_else(|| uncovered(first))?;
        let outside = edits.iter().find(|edit| !edit.key.starts_with(&found.prefix));
        outside.map_or(Ok(found), |edit| Err(uncovered(edit)))
    }

    /// Ties an edit to the current state of its key.
    fn pin(&self, edit: &Edit) -> Result<Edit, KvRefusal> {
        let key = edit.key.clone();
        let current = history::latest(self.snapshot, &edit.key);
        let modified = current.map_or(0, |record| record.modified);
        if edit.replaces.is_some_and(|expected| expected != modified) {
            return Err(PolicyError::Modified { key, modified }.into());
        }
        if current.is_none() && edit.value.is_none() {
            return Err(KvRefusal::Missing { key });
        }
        Ok(Edit { replaces: Some(modified), ..edit.clone() })
    }

    /// Chooses a closed request to drop, if a new one needs the room (PO-5). A party displaces only
    /// its own requests, unless those of removed parties have filled the store.
    fn make_room(&mut self, party: &Name) -> Result<Option<u64>, PolicyError> {
        let mut kept = Vec::from_iter(entries::headers_after(self.snapshot, 0));
        let is_own = |header: &Header| header.request.proposer == *party;
        if kept.iter().filter(|header| is_own(header)).count() >= MAX_REQUESTS {
            kept.retain(is_own);
        } else if kept.len() < MAX_KEPT_REQUESTS {
            return Ok(None);
        }
        let mut requests = kept.into_iter().map(|header| self.refresh(header).request);
        let closed = requests.find(|request| request.status != RequestStatus::Open);
        closed.map(|request| Some(request.number)).ok_or(PolicyError::TooManyRequests)
    }

    fn approve(
        &mut self,
        number: u64,
        summary: &StoreSummary,
        context: &RawContext,
    ) -> Result<Effects, KvRefusal> {
        let (header, edits) = self.find(number)?;
        let party = self.party(&header.request.protection, context)?;
        let effects = Effects { header, edits, dropped: None, executed: None };
        let request = &effects.header.request;
        match request.status {
            RequestStatus::Executed(_) => Ok(effects),
            RequestStatus::Open if request.withdrawn.contains(&party) => {
                Err(PolicyError::Withdrawn { number }.into())
            }
            RequestStatus::Open if request.approvers().contains(&party) => Ok(effects),
            RequestStatus::Open => self.consent(effects, party, summary, context),
            status => Err(PolicyError::Closed { number, status }.into()),
        }
    }

    /// Adds the consent of another party to an open request, and executes it if that is enough.
    fn consent(
        &self,
        mut effects: Effects,
        party: Name,
        summary: &StoreSummary,
        context: &RawContext,
    ) -> Result<Effects, KvRefusal> {
        let request = &mut effects.header.request;
        let revision = summary.revision + 1;
        request.consents.0.push(Consent { party, client: context.client, seq: context.seq });
        if !request.protection.policy.is_met_by(&request.approvers()) {
            return Ok(effects);
        }
        request.status = RequestStatus::Executed(revision);
        let mut evaluation = Evaluation::new(self.snapshot, Some(context), revision)
            .with_authority(Authority::Consent);
        for Edit { key, value, .. } in &effects.edits {
            let put = |value: &[u8]| Action::put(key, value);
            evaluation.act(&value.as_deref().map_or_else(|| Action::delete(key), put))?;
        }
        let changes = evaluation.finish(summary, context)?;
        let permanent = NewEntries::of(self.snapshot, request, &effects.edits, revision, context);
        if let Some(permanent) = &permanent {
            permanent.require_room(self.snapshot, &changes, summary, context)?;
        }
        let stale = self.made_stale_by(&effects.header);
        effects.executed = Some(Executed { changes, permanent, stale });
        Ok(effects)
    }

    /// Closes the other requests for the keys of an executed one. Comparing revisions later would
    /// miss a key that was created and deleted meanwhile.
    fn made_stale_by(&self, executed: &Header) -> Vec<Header> {
        let others = entries::headers_after(self.snapshot, 0).filter(|other| {
            other.request.status == RequestStatus::Open
                && other.request.number != executed.request.number
                && other.shares_key_with(executed)
        });
        let close = |mut other: Header| {
            other.request.status = RequestStatus::Stale;
            other
        };
        others.map(close).collect()
    }

    fn withdraw(&mut self, number: u64, context: &RawContext) -> Result<Effects, KvRefusal> {
        let (mut header, edits) = self.find(number)?;
        let request = &mut header.request;
        let party = self.party(&request.protection, context)?;
        if let status @ RequestStatus::Executed(_) = request.status {
            return Err(PolicyError::Closed { number, status }.into());
        }
        if request.status == RequestStatus::Open && !request.withdrawn.contains(&party) {
            request.consents.0.retain(|consent| consent.party != party);
            request.withdrawn.0.push(party.clone());
            let willing = [request.approvers(), request.awaited()].concat();
            if party == request.proposer {
                request.status = RequestStatus::Withdrawn;
            } else if !request.protection.policy.is_met_by(&willing) {
                request.status = RequestStatus::Rejected;
            }
        }
        Ok(Effects { header, edits, dropped: None, executed: None })
    }
}
