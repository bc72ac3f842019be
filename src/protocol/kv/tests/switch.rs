//! Random runs across the switch to version 4. Each result must match the model, and each history
//! must keep its promise, whatever the model says (HI-1 to HI-4).

use super::policies::name;
use super::*;
use crate::model::Caller;
use quorate_core::name::Name;
use quorate_state::{ClientRecord, Owner, Policy, Protection, Rights};
use std::collections::BTreeMap;

const PARTIES: [&str; 3] = ["acme", "bolt", "cora"];
const STEPS: u64 = 150;

struct Run {
    state: State,
    model: Model,
    limits: RequestLimits,
    clients: Vec<ClientRecord>,
    at: Moment,
    /// The revisions since the switch that several parties have consented to.
    consented: BTreeMap<u64, Vec<Name>>,
}

impl Run {
    fn new(random: &mut Random) -> Run {
        let mut pick = |choices: &[u64]| *random.pick(choices).expect("a choice");
        let limits = RequestLimits {
            protocol_version: 3,
            history_bytes: pick(&[1_000, 4_000, 1 << 20]),
            party_percent: pick(&[10, 25, 100]),
            data_bytes: pick(&[1_500, 4_000, 1 << 20, 1 << 20]) + random.below(1_000),
            ..RequestLimits::default()
        };
        let mut state = State::genesis(Arc::new(KeyValue), limits, []);
        let clients = Vec::from(PARTIES.map(|party| ClientRecord {
            name: party.into(),
            owner: Owner::Party(name(party)),
            // With a quota of its own, a client's keys count for its party, too.
            rights: Rights {
                max_bytes: random.in_thousand(500).then_some(1 << 20),
                ..Rights::default()
            },
            ..ClientRecord::default()
        }));
        for (id, client) in (0..).map(ClientId).zip(&clients) {
            state.set_client(id, client.clone(), Seq(0));
        }
        let at = Moment { seq: Seq(1), time: Timestamp(0) };
        state.with_registry(at, |registry| {
            registry.set_parties(&List::from_iter(PARTIES.map(name)))
        });

        let mut model = Model::new(limits.history_bytes);
        model.protocol_version = limits.protocol_version;
        model.parties = PARTIES.map(str::to_owned).into();
        model.room = room_within(&limits);
        model.follow(&[], &clients, 0);
        Run { state, model, limits, clients, at, consented: BTreeMap::new() }
    }

    fn switch(&mut self) {
        self.limits.protocol_version = 4;
        self.state.set_limits(self.limits, self.at.seq);
        self.model.protocol_version = 4;
    }

    /// Lets the keys below `b` need so many consents. 0 lifts their policy.
    fn require_consents(&mut self, needed: u16) {
        if self.state.policies().is_empty() {
            let delete = Delete { keys: KeyRange::prefix("b"), returns_previous: false };
            self.execute(&KvOperation::Do(Action::Delete(delete)).to_bytes());
        }
        let policy = Policy::Consent { needed, parties: List::from_iter(PARTIES.map(name)) };
        let protection = Protection { prefix: "b".into(), policy, since: self.at.time.0 };
        self.state.with_registry(self.at, |registry| match needed {
            0 => _ = registry.lift_policy(b"b"),
            _ => registry.set_policy(&protection).expect("a valid policy"),
        });
        self.model.follow(&self.state.policies(), &self.clients, self.at.seq.0);
    }

    fn latest(&self) -> u64 {
        self.model.revision_at(self.at.seq.0)
    }

    fn execute(&mut self, operation: &[u8]) -> Option<KvOutcome> {
        // The model has no debts, and an hour repays them.
        self.at.time.0 += Span::seconds(3_600).0;
        let next = self.latest() + 1;
        let (result, _) =
            self.state.apply_without_session(&self.at, self.model.caller.id, operation);
        let result = KvResult::from_bytes(&result).expect("a valid result");
        let expected = self.model.execute(operation, self.at.time.0, self.at.seq.0);
        assert_eq!(result, expected, "{:?}", KvOperation::from_bytes(operation));

        let KvResult::Done { outcome, .. } = result else { return None };
        if let KvOutcome::Request(request, _) = &outcome
            && request.status == RequestStatus::Executed(next)
            && request.consents.len() >= 2
            && self.limits.protocol_version == 4
        {
            self.consented.insert(next, request.approvers());
        }
        Some(outcome)
    }

    fn all_pages(&mut self, key: &Blob, limit: u32) -> Vec<HistoryLine> {
        let mut lines = Vec::new();
        let mut next = Some(0);
        while let Some(until) = next {
            let read = KvOperation::History(HistoryQuery { key: key.clone(), until, limit });
            let Some(KvOutcome::History(page)) = self.execute(&read.to_bytes()) else {
                panic!("{read:?} is refused");
            };
            lines.extend(page.lines);
            next = page.next;
        }
        lines
    }

    fn check_promise(&mut self, key: &Blob) {
        // Each operation compacts a history that is too large, and so would a page.
        let retained = self.model.retained_at(self.at.seq.0);
        let lines = self.all_pages(key, 0);
        let one_by_one = self.all_pages(key, 1);
        if retained == self.model.retained_at(self.at.seq.0) {
            assert_eq!(lines, one_by_one);
        }

        let truth = self.model.events(&KeyRange::single(key), 0, self.latest());
        for change in lines.iter().filter_map(HistoryLine::change) {
            assert!(truth.iter().any(|made| made.revision == change.revision), "{change:?}");
        }
        for Event { revision, .. } in &truth {
            let covering = Vec::from_iter(lines.iter().filter(|line| match line {
                HistoryLine::Change(change) => change.revision == *revision,
                HistoryLine::Gap { first, last } => (first..=last).contains(&revision),
            }));
            assert_eq!(covering.len(), 1, "revision {revision} in {lines:?}");
            if let Some(parties) = self.consented.get(revision) {
                let shown = covering[0].change().map(|change| change.cause.parties());
                assert_eq!(shown, Some(&parties[..]), "revision {revision} in {lines:?}");
            }
        }
    }
}

fn run_across_the_switch(random: &mut Random) {
    let mut run = Run::new(random);
    let switch = random.below(STEPS / 2);
    for step in 0..STEPS {
        run.at.seq.0 += random.below(2);
        let id = ClientId(random.below(3) as u32);
        let quota = run.clients[id.0 as usize].rights.max_bytes;
        run.model.caller = Caller { id, has_all_rights: true, may_write: true, quota };
        if step == switch {
            run.switch();
        }
        if step == 0 || random.in_thousand(40) {
            run.require_consents(*random.pick(&[0, 1, 2, 2, 2, 3]).expect("a choice"));
        }

        let latest = run.latest();
        let key = operations::draw_key(random, "");
        let operation = match random.below(16) {
            0 => KvOperation::Size,
            1 | 2 => KvOperation::put(&key, &vec![0; random.between(255, 257) as usize]),
            _ => operations::draw_shared(random, "", latest, run.model.last_request()),
        };
        run.execute(&operation.to_bytes());
        if random.in_thousand(300) {
            run.execute(&operations::draw_history(random, "", latest));
        }
        if step >= switch && random.in_thousand(100) {
            run.check_promise(&key);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn histories_match_the_model_and_hide_no_change(seed: u64) {
        run_across_the_switch(&mut Random::new(seed));
    }
}
