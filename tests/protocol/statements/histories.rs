//! Each page of a random history, under true and false claims (HI-6).
//!
//! The test keeps its own list of the changes that it makes. A page must never prove what that list
//! contradicts, and must prove what is true if it shows the change.

use crate::receipts::Store;
use crate::support::ANY_AGE;
use crate::support::{Cluster, ask, client_key};
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, Seq, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{
    ChangeCause, ConsentOperation, Edit, HistoryPage, HistoryQuery, KeyValue, KvOperation,
    KvOutcome, KvResult, MAX_SHOWN_VALUE_BYTES, StoreSummary,
};
use quorate_receipt::{
    Expected, ExpectedValue, ProvedOperation, Question, RequiredConsent, authenticate,
};
use quorate_state::{
    Base, ClientRecord, Moment, Owner, Policy, Protection, RawSnapshot, RequestLimits, State,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const KEY: &str = "p/a";
const OTHER_KEY: &str = "p/ab";
const PARTIES: u32 = 3;
const VALUES: [Option<&[u8]>; 4] =
    [None, Some(b""), Some(b"paid"), Some(&[b'x'; MAX_SHOWN_VALUE_BYTES + 1])];

fn party(id: u32) -> Name {
    Name::numbered("party", id)
}

/// What a user wants to know about a key: at one revision, or else at present.
#[derive(Debug)]
struct Claim {
    revision: Option<u64>,
    value: Option<Blob>,
    consent: Vec<Name>,
    party: Option<Name>,
}

impl Claim {
    fn expected(&self, key: &str) -> ExpectedValue {
        ExpectedValue {
            key: key.into(),
            value: self.value.clone().map_or(Expected::Absent, Expected::Value),
            consent: RequiredConsent::of(self.consent.clone(), None),
            party: self.party.clone(),
        }
    }

    /// The verdict on this claim; none if the receipt does not prove it.
    fn verdict(&self, key: &str, receipt: &ProvedOperation) -> Option<String> {
        let expected = self.expected(key);
        let question = match self.revision {
            Some(_) => Question::Change { expected, revision: self.revision },
            None => Question::State { expected, max_age: ANY_AGE },
        };
        ask(receipt, &question).ok().map(|verdict| verdict.sentence().to_owned())
    }
}

struct Change {
    /// The writer, or the last approver.
    party: Name,
    value: Option<Blob>,
    consent: Vec<Name>,
}

struct Run {
    state: State,
    at: Moment,
    /// All changes of [`KEY`], by revision.
    changes: BTreeMap<u64, Change>,
    /// How many consents the key needs; 0 without a policy.
    needed: u16,
    restored_at: Option<u64>,
}

impl Run {
    /// Begins in protocol version 3, which records no causes.
    fn new() -> Run {
        let limits = RequestLimits { protocol_version: 3, ..RequestLimits::default() };
        let mut state = State::genesis(Arc::new(KeyValue), limits, []);
        for id in 0..PARTIES {
            let name = Name::numbered("client", id).to_blob();
            let client =
                ClientRecord { name, owner: Owner::Party(party(id)), ..Default::default() };
            state.set_client(ClientId(id), client, Seq(0));
        }
        let at = Moment { seq: Seq(1), time: Timestamp(0) };
        Run { state, at, changes: BTreeMap::new(), needed: 0, restored_at: None }
    }

    fn revision(&self) -> u64 {
        StoreSummary::of(&RawSnapshot::new(self.state.tree())).revision
    }

    /// The revision of the key's present value.
    fn present(&self) -> Option<u64> {
        let (revision, last) = self.changes.last_key_value()?;
        last.value.is_some().then_some(*revision)
    }

    fn execute(&mut self, client: u32, operation: &KvOperation) -> KvResult {
        self.at.seq.0 += 1;
        self.at.time.0 += Span::seconds(10).0;
        let (result, _) =
            self.state.apply_without_session(&self.at, ClientId(client), &operation.to_bytes());
        KvResult::from_bytes(&result).expect("a valid result")
    }

    fn step(&mut self, random: &mut Random) {
        // A prefix can get a policy only while it has no keys.
        if self.present().is_none() || self.needed > 0 {
            self.require_consents(*random.pick(&[0, 1, 2, 2, 3]).expect("a choice"));
        }
        let deletes = self.present().is_some() && random.in_thousand(600);
        let value = if deletes { None } else { *random.pick(&VALUES[1..]).expect("a choice") };
        self.change(random.below(PARTIES.into()) as u32, value);
        if random.in_thousand(400) {
            self.execute(0, &KvOperation::put(b"unrelated", b""));
        }
        if random.in_thousand(300) {
            self.execute(0, &KvOperation::RaiseRevision(self.revision() + 1));
        }
    }

    fn require_consents(&mut self, needed: u16) {
        self.needed = needed;
        let policy = Policy::Consent { needed, parties: (0..PARTIES).map(party).collect() };
        let protection = Protection { prefix: "p/".into(), policy, since: self.at.seq.0 };
        self.state.with_registry(self.at, |registry| match needed {
            0 => _ = registry.lift_policy(b"p/"),
            _ => registry.set_policy(&protection).expect("a valid policy"),
        });
    }

    fn change(&mut self, author: u32, value: Option<&[u8]>) {
        let before = self.revision();
        let value = value.map(Blob::from);
        let operation = match (self.needed, &value) {
            (0, Some(value)) => KvOperation::put(KEY.as_bytes(), value),
            (0, None) => KvOperation::delete(KEY.as_bytes()),
            _ => {
                let edit = Edit { key: KEY.into(), value: value.clone(), replaces: None };
                KvOperation::Consent(ConsentOperation::Propose(vec![edit].into()))
            }
        };
        let approvers = (author..).map(|id| id % PARTIES).take(self.needed.into());
        let result = self.execute(author, &operation);
        if let KvResult::Done { outcome: KvOutcome::Request(request, _), .. } = result {
            for id in approvers.clone().skip(1) {
                self.execute(id, &KvOperation::Consent(ConsentOperation::Approve(request.number)));
            }
        }
        assert_eq!(self.revision(), before + 1, "{operation:?} has no effect");
        let last = party(approvers.clone().last().unwrap_or(author));
        let consent = approvers.map(party).collect();
        self.changes.insert(before + 1, Change { party: last, value, consent });
    }

    fn restore(&mut self) {
        let revision = self.revision() + 10;
        self.restored_at = Some(revision);
        let clients = self.state.clients_since(None).map(|(_, record)| record).collect();
        let base = Base::new(&KeyValue, self.state.tree().clone(), clients, self.restored_at);
        self.state = State::on_base(Arc::new(KeyValue), RequestLimits::default(), base);
        self.state.with_registry(self.at, |registry| registry.note_restore(revision));
    }

    /// Each value with several consents: at present, at each change, and just after the last one.
    fn claims(&self, random: &mut Random) -> Vec<Claim> {
        let revisions = self.changes.keys().copied().chain([self.revision() + 1]);
        let mut claims = Vec::new();
        for revision in revisions.map(Some).chain([None]) {
            for value in VALUES {
                for count in [0, random.between(1, PARTIES.into())] {
                    let first = random.below(PARTIES.into()) as u32;
                    let consent = (first..).map(|id| party(id % PARTIES)).take(count as usize);
                    let value = value.map(Blob::from);
                    let author = random.below(PARTIES.into()) as u32;
                    let party = random.in_thousand(300).then(|| party(author));
                    claims.push(Claim { revision, value, consent: consent.collect(), party });
                }
            }
        }
        claims
    }

    /// The revision of the change that a claim is about.
    fn subject_of(&self, claim: &Claim) -> u64 {
        claim.revision.or(self.changes.keys().next_back().copied()).expect("the key was changed")
    }

    fn judge(&self, claim: &Claim, query: &HistoryQuery, page: &HistoryPage) -> Finding {
        let revision = self.subject_of(claim);
        let Some(change) = self.changes.get(&revision) else { return Finding::NoSuchChange };
        if change.value != claim.value {
            return Finding::OtherValue;
        }
        if !claim.consent.iter().all(|party| change.consent.contains(party)) {
            return Finding::NoConsent;
        }
        if claim.party.as_ref().is_some_and(|party| *party != change.party) {
            return Finding::OtherParty;
        }
        let claims_absence = claim.revision.is_none() && claim.value.is_none();
        if claims_absence && claim.consent.is_empty() && claim.party.is_none() {
            return Finding::Proven;
        }
        let Some(shown) = page.changes().find(|shown| shown.revision == revision) else {
            return Finding::NotOnThisPage;
        };
        if claims_absence && (query.until != 0 || page.lines[0].change().is_none()) {
            return Finding::MayHaveComeBack;
        }
        if shown.cause == ChangeCause::Unknown && !claim.consent.is_empty() {
            return Finding::ConsentForgotten;
        }
        Finding::Proven
    }

    /// A verdict must not let an old or a restored change pass for more than it is.
    fn assert_warnings(&self, claim: &Claim, verdict: &str) {
        if claim.revision.is_some() {
            let fate = match (self.present(), &claim.value) {
                // If this is the last deletion, either sentence is true.
                (None, None) if claim.revision == self.changes.keys().last().copied() => "",
                (None, None) => "deleted AGAIN",
                (None, Some(_)) => "but had been DELETED",
                (Some(_), None) => "but EXISTED again",
                (present, Some(_)) if present == claim.revision => "and still had it",
                (Some(_), Some(_)) => "but had been CHANGED again",
            };
            assert!(verdict.contains(fate), "{verdict}");
        }
        assert_eq!(verdict.contains("restored cluster"), self.restored_at.is_some(), "{verdict}");
    }

    /// Without a revision, a change is proven exactly if it is proven for some revision.
    fn check_change_at_any_revision(&self, claim: &Claim, receipt: &ProvedOperation) {
        let is_proven = |revision| {
            ask(receipt, &Question::Change { expected: claim.expected(KEY), revision }).is_ok()
        };
        let at_some_revision = self.changes.keys().any(|revision| is_proven(Some(*revision)));
        assert_eq!(is_proven(None), at_some_revision, "{claim:?}");
    }

    /// The question for the history passes only for a page that leaves nothing out.
    fn check_whole_history(&self, receipt: &ProvedOperation, is_only_page: bool) {
        let ask_about =
            |key: &str| ask(receipt, &Question::History { key: key.into(), max_age: ANY_AGE });
        assert!(ask_about(OTHER_KEY).is_err());
        assert_eq!(ask_about(KEY).is_ok(), is_only_page);
        if ask_about(KEY).is_ok_and(|verdict| verdict.sentence().contains("whole history")) {
            let page = receipt.history().expect("a history").page;
            assert_eq!(page.changes().count(), self.changes.len());
            assert_eq!(self.restored_at, None);
        }
    }

    /// Reads the history from a random revision on, and tries all claims on each page.
    fn check_pages(&mut self, receipt: &mut ProvedOperation, random: &mut Random) -> Vec<Finding> {
        let mut findings = Vec::new();
        let limit = random.below(4) as u32;
        let first = if random.in_thousand(700) { 0 } else { random.between(1, self.revision()) };
        let mut next = Some(first);
        receipt.is_cluster_restored = self.restored_at.is_some();
        while let Some(until) = next {
            let query = HistoryQuery { key: KEY.into(), until, limit };
            let read = KvOperation::History(query.clone());
            receipt.operation = read.to_bytes().into();
            receipt.result = self.execute(0, &read).to_bytes().into();
            let page = receipt.history().expect("the read is allowed").page;
            self.check_whole_history(receipt, until == 0 && page.next.is_none());
            for claim in self.claims(random) {
                let finding = self.judge(&claim, &query, &page);
                let verdict = claim.verdict(KEY, receipt);
                let is_proven = finding == Finding::Proven;
                assert_eq!(verdict.is_some(), is_proven, "{finding:?}: {claim:?} in {page:?}");
                if let Some(verdict) = verdict {
                    self.assert_warnings(&claim, &verdict);
                    assert_eq!(claim.verdict(OTHER_KEY, receipt), None);
                }
                if claim.revision.is_none() {
                    self.check_change_at_any_revision(&claim, receipt);
                }
                findings.push(finding);
            }
            next = page.next;
        }
        findings
    }
}

/// Whether a page proves a claim, or why not.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Finding {
    Proven,
    // These claims are false.
    NoSuchChange,
    OtherValue,
    NoConsent,
    OtherParty,
    // These are true, but the page would look the same if they were false.
    NotOnThisPage,
    MayHaveComeBack,
    ConsentForgotten,
}

#[test]
fn page_proves_exactly_the_true_claims_that_it_shows() {
    use Finding::*;

    // Other tests cover the signatures, so this one puts each page into the same verified receipt.
    let file = Store::new(Cluster::new()).execute(&KvOperation::Revision.to_bytes(), client_key());
    let mut receipt = authenticate(&Cluster::new().verifier, &file).expect("a genuine receipt");
    let mut findings = Vec::new();
    for seed in 0..60 {
        println!("seed {seed}");
        let random = &mut Random::new(seed);
        let mut run = Run::new();
        for _ in 0..random.below(3) {
            run.step(random);
        }
        run.state.set_limits(RequestLimits::default(), run.at.seq);
        for _ in 0..6 {
            run.step(random);
            if random.in_thousand(80) {
                run.restore();
            }
            findings.extend(run.check_pages(&mut receipt, random));
        }
    }
    for finding in [
        Proven,
        NoSuchChange,
        OtherValue,
        NoConsent,
        OtherParty,
        NotOnThisPage,
        MayHaveComeBack,
        ConsentForgotten,
    ] {
        assert!(findings.contains(&finding), "{finding:?} was never reached");
    }
}
