//! Random histories, in random ledgers, under random questions of an auditor.
//!
//! An oracle knows the true history, and what the ledgers contain of it. It requires that each
//! verdict is true, and that each refusal was necessary. All signatures and files are real.
//! `QUORATE_SEEDS=0..2000` runs more histories.

mod copies;
mod follower;
mod history;

use copies::{Extent, Ledger};
use history::{History, PARTIES, TrueChange, party};
use quorate_admin::audit::{
    AuditError, CertifiedState, ListQuestion, Requirements, Verdict, Verification,
};
use quorate_core::crypto::{ClusterId, Ed25519};
use quorate_core::name::Name;
use quorate_core::random::Random;
use quorate_core::types::{Digest, Seq, Span, Timestamp};
use quorate_kv::KeyValue;
use quorate_ledger::format::{Header, LedgerFileKind, Writer};
use quorate_ledger::{LedgerAudit, LedgerRecord, Replay, ReplayError};
use quorate_receipt::RequiredConsent;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The audits of one history. Each may begin at the snapshot that the previous one has saved.
const ROUNDS: usize = 3;

/// They share one pass over the ledgers.
const QUESTIONS: usize = 24;

#[derive(Debug)]
struct Question {
    prefix: Option<&'static str>,
    parties: Vec<Name>,
    needed: Option<usize>,
    since: Option<Timestamp>,
    from: Option<usize>,
    max_age: Option<Span>,
    /// When the command begins and ends.
    run: [Timestamp; 2],
    kept_by_restore: Option<usize>,
    allow_empty: bool,
}

/// What must become of a question.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Finding {
    Proven,
    ProvenSinceLater,
    ProvenSinceRestore,
    /// The claim is true, but a compaction or a restore may have erased the proof.
    MayBeForgotten,
    Empty,
    Incomplete,
    Doubtful,
    Outdated,
    Undone,
    NoSuchList,
    KeyWithoutConsent,
    ChangeWithoutConsent,
}

impl Question {
    fn draw(
        history: &History,
        extent: &Extent,
        snapshot: Option<usize>,
        random: &mut Random,
    ) -> Question {
        let prefixes = [
            Some("p/"),
            Some("p/"),
            Some("p/"),
            Some("p/a"),
            Some("p/ab"),
            Some("p"),
            Some("r"),
            None,
        ];
        let prefix = *random.pick(&prefixes).expect("a choice");
        let share = if prefix.is_none() {
            0
        } else {
            *random.pick(&[0, 600, 900, 1_000, 1_000]).expect("a choice")
        };
        let parties = Vec::from_iter((0..PARTIES).filter(|_| random.in_thousand(share)).map(party));
        let needed = (!parties.is_empty() && random.in_thousand(850))
            .then(|| random.between(1, 2.min(parties.len() as u64)) as usize);

        // Times fall on a batch, or just beside it.
        let near = |seq: usize, random: &mut Random| {
            Timestamp(history.steps[seq].time.0 + random.below(3) - 1)
        };
        let point = random.below(history.steps.len() as u64) as usize;
        let (since, from) = match (snapshot, random.below(3)) {
            (Some(start), _) => (None, Some(start + 1)),
            (None, 0) if !parties.is_empty() => (Some(near(point, random)), None),
            (None, 1) => (None, Some(point + random.below(2) as usize)),
            (None, _) => (None, None),
        };
        let max_age = Span::seconds(60);
        let age = *random.pick(&[0, 0, 0, 0, 0, 1, -1, -2]).expect("a choice");
        let began =
            Timestamp(near(extent.end, random).0.saturating_add_signed(age * max_age.0 as i64));
        let ended = Timestamp(began.0 + random.below(2) * 10 * max_age.0);
        Question {
            prefix,
            parties,
            needed,
            since,
            from,
            max_age: random.in_thousand(500).then_some(max_age),
            run: [began, ended],
            kept_by_restore: random
                .in_thousand(60)
                .then(|| (extent.end + random.below(3) as usize).saturating_sub(1)),
            allow_empty: random.in_thousand(200),
        }
    }

    fn begin(&self) -> Verification {
        let seq = |seq: usize| Seq(seq as u64);
        let requirements = Requirements {
            from: self.from.map(seq),
            through: None,
            max_age: self.max_age,
            kept_by_restore: self.kept_by_restore.map(seq),
            allow_empty: self.allow_empty,
        };
        let consent = RequiredConsent::of(self.parties.clone(), self.needed);
        let list = self.prefix.map(|prefix| ListQuestion {
            prefix: prefix.into(),
            consent,
            since: self.since,
        });
        Verification::new(requirements, list)
    }

    fn is_about(&self, change: &TrueChange) -> bool {
        self.prefix.is_some_and(|prefix| change.key.starts_with(prefix.as_bytes()))
    }

    fn lacks_consent(&self, change: &TrueChange) -> bool {
        let given = change.consent.iter().filter(|party| self.parties.contains(party)).count();
        self.is_about(change) && given < self.needed.unwrap_or(self.parties.len())
    }
}

struct Oracle<'a> {
    history: &'a History,
    extent: Extent,
    /// The epochs whose end the auditor's cluster file proves.
    known_epochs: usize,
}

impl Oracle<'_> {
    /// The first batch about which the question asks. It may lie beyond the history.
    fn first_batch(&self, question: &Question) -> usize {
        let steps = &self.history.steps;
        let Some(since) = question.since else { return question.from.unwrap_or(1).max(1) };
        let is_due = |seq: &usize| self.history.has_time(*seq) && steps[*seq].time >= since;
        (1..steps.len()).find(is_due).unwrap_or(steps.len())
    }

    fn is_complete(&self, question: &Question) -> bool {
        let first = self.first_batch(question);
        // A restored cluster cannot speak for the time before its first request.
        let has_past =
            self.history.base.is_none() || self.history.has_time((first - 1).min(self.extent.end));
        let needs_batches = !question.parties.is_empty() || question.from.is_some();
        !needs_batches
            || (self.extent.is_unbroken_from(first) && (has_past || question.since.is_none()))
    }

    /// Whether a state that only old keys have signed leads to a batch in question.
    fn is_doubtful(&self, question: &Question) -> bool {
        let needs_batches = !question.parties.is_empty() || question.from.is_some();
        let ends_epoch = |seq: &usize| self.history.steps[*seq].end_of_epoch.is_some();
        let end_after = |state: &usize| (*state..self.history.steps.len()).find(ends_epoch);
        let within_epochs = self.extent.states_after_gaps.iter().filter(|state| !ends_epoch(state));
        let end = within_epochs.filter_map(end_after).max();
        needs_batches
            && self.known_epochs > 0
            && end.is_some_and(|end| self.first_batch(question) <= end)
    }

    fn is_outdated(&self, question: &Question) -> bool {
        let Some(max_age) = question.max_age else { return false };
        let time = self.history.steps[self.extent.end].time.0;
        let [began, ended] = question.run;
        let has_time = self.history.has_time(self.extent.end);
        let is_recent = has_time && (began.0 - max_age.0..=ended.0 + max_age.0).contains(&time);
        !is_recent || self.extent.epochs < self.known_epochs || question.kept_by_restore.is_some()
    }

    fn changes_since(&self, first: usize) -> impl Iterator<Item = &TrueChange> {
        self.history.steps[first..=self.extent.end].iter().flat_map(|step| &step.changes)
    }

    fn judge(&self, question: &Question) -> Finding {
        let Oracle { history, extent, .. } = self;
        if extent.end == 0 && !question.allow_empty {
            return Finding::Empty;
        }
        if !self.is_complete(question) {
            return Finding::Incomplete;
        }
        if self.is_doubtful(question) {
            return Finding::Doubtful;
        }
        if self.is_outdated(question) {
            return Finding::Outdated;
        }
        if question.kept_by_restore.is_some_and(|kept| kept < extent.end) {
            return Finding::Undone;
        }
        let shown = extent.batches.iter().flat_map(|seq| &history.steps[*seq].changes);
        let mut shown = shown.chain(history.steps[extent.end].keys.values());
        if question.prefix.is_some() && !shown.any(|change| question.is_about(change)) {
            return Finding::NoSuchList;
        }
        if question.parties.is_empty() {
            return Finding::Proven;
        }
        let first = self.first_batch(question);
        let mut keys = history.steps[first - 1].keys.values().filter(|key| question.is_about(key));
        if self.changes_since(first).any(|change| question.lacks_consent(change)) {
            Finding::ChangeWithoutConsent
        } else if keys.clone().any(|key| question.lacks_consent(key)) {
            Finding::KeyWithoutConsent
        } else if keys.any(|key| !key.is_permanent) {
            Finding::MayBeForgotten
        } else if first > 1 {
            Finding::ProvenSinceLater
        } else if history.base.is_some() {
            Finding::ProvenSinceRestore
        } else {
            Finding::Proven
        }
    }

    fn check(&self, question: &Question, outcome: Result<Verdict, AuditError>) -> Finding {
        use Finding::*;
        let finding = self.judge(question);
        let context = format!("{finding:?}: {question:?} in {:?}", self.extent);
        match (finding, outcome) {
            (Proven | ProvenSinceLater | ProvenSinceRestore | MayBeForgotten, Ok(verdict)) => {
                self.check_verdict(question, &verdict, &context);
            }
            (
                MayBeForgotten | KeyWithoutConsent | ChangeWithoutConsent,
                Err(AuditError::WithoutConsent { table, .. }),
            ) => {
                let first = self.first_batch(question);
                let keys = self.history.steps[first - 1].keys.values();
                let all = keys.clone().chain(self.changes_since(first));
                let certain = all.filter(|change| question.lacks_consent(change)).count();
                let is_doubtful = |key: &&TrueChange| {
                    question.is_about(key) && !key.is_permanent && !question.lacks_consent(key)
                };
                let named = certain..=certain + keys.filter(is_doubtful).count();
                assert!(named.contains(&(table.lines().count() - 1)), "{table}\n{context}");
            }
            (Empty, Err(AuditError::Empty { .. } | AuditError::NotCovered(_)))
            | (
                Incomplete,
                Err(
                    AuditError::Gap { .. }
                    | AuditError::EndsEarly { .. }
                    | AuditError::NotCovered(_),
                ),
            )
            | (Doubtful | Incomplete, Err(AuditError::DoubtfulStart { .. }))
            | (Outdated, Err(AuditError::Outdated(_)))
            | (Undone, Err(AuditError::Undone { .. }))
            | (NoSuchList, Err(AuditError::UnknownPrefix(_))) => {}
            (_, Ok(verdict)) => panic!("{}\n{context}", verdict.report),
            (_, Err(error)) => panic!("{error}\n{context}"),
        }
        finding
    }

    /// A verdict must have the true list, and must not pass for more than it is.
    fn check_verdict(
        &self,
        question: &Question,
        Verdict { report, keys }: &Verdict,
        context: &str,
    ) {
        let Oracle { history, extent, .. } = self;
        let context = format!("{report}\n{context}");
        let require = |is_true: bool| assert!(is_true, "{context}");
        let says = |words: &str| report.verdict().contains(words);
        let facts = serde_json::to_value(report).expect("JSON");
        let warns_of = |name: &str| !facts["not_proven"][name].is_null();
        let is_restored = history.base.is_some();
        require(facts["proven"]["seq"] == extent.end);
        require(says("restored cluster") == is_restored && warns_of("restore") == is_restored);
        require(warns_of("successor") == question.kept_by_restore.is_some());
        require(
            warns_of("time_of_signing")
                == (extent.epochs < self.known_epochs || question.kept_by_restore.is_some()),
        );
        let Some(prefix) = question.prefix else {
            return require(says("LACKS") == (extent.batches.len() < extent.end));
        };

        let end = &history.steps[extent.end];
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let list = end.keys.values().filter(|key| question.is_about(key));
        let list = Vec::from_iter(
            list.map(|key| (text(&key.key), text(key.value.as_ref().expect("it exists")))),
        );
        require(
            *keys == Vec::from_iter(list.iter().map(|(key, value)| format!("{key:?}  {value:?}"))),
        );
        let listed = facts["proven"]["list"].as_array().expect("a list");
        require(
            json!(Vec::from_iter(listed.iter().map(|item| [&item["key"], &item["value"]])))
                == json!(list),
        );
        let count = if list.is_empty() { "no".to_owned() } else { list.len().to_string() };
        require(says(&format!("list {prefix:?} had {count} key")));
        require(extent.end == 0 || says(&format!(" at {}", end.time.rounded())));

        let has_consent = !question.parties.is_empty();
        require(says("consent") == has_consent && warns_of("consent") != has_consent);
        if has_consent {
            let first = self.first_batch(question);
            let changes = self.changes_since(first).filter(|change| question.is_about(change));
            require(facts["proven"]["changes_of_the_list"] == changes.count());
            require(says("SINCE") == (first > 1 || is_restored));
            require(warns_of("earlier_changes") == (first > 1 || is_restored));
            require(first == 1 || facts["proven"]["since_batch"] == first);
            let point = question.since.map_or(format!("batch {first},"), |since| since.to_string());
            require(first == 1 || says(&format!("SINCE {point}")));
            require(question.parties.iter().all(|party| says(party.as_str())));
        }
    }
}

fn write_file(path: &Path, kind: LedgerFileKind, cluster: ClusterId, records: &[LedgerRecord]) {
    let mut writer = Writer::new(Vec::new(), Header { kind, cluster }).expect("memory");
    records.iter().try_for_each(|record| writer.write(record)).expect("memory");
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("a writable disk");
    std::fs::write(path, writer.finish().expect("memory")).expect("a writable disk");
}

/// The snapshot that an audit has saved.
struct Saved {
    seq: usize,
    path: PathBuf,
    contents: Ledger,
}

fn audit_once(
    history: &History,
    directory: &Path,
    snapshot: Option<Saved>,
    random: &mut Random,
    findings: &mut BTreeSet<Finding>,
) -> Saved {
    let cluster = history.cluster.genesis.cluster();
    let mut ledgers =
        Vec::from_iter((0..random.between(1, 3)).map(|_| Ledger::draw(history, random)));
    // The ledgers come in a directory each, or all in the same one.
    let is_collected = random.in_thousand(300);
    let mut directories = Vec::new();
    for (index, ledger) in ledgers.iter().enumerate() {
        let own = directory.join(format!("begun-{index}"));
        write_file(&own.join("00000000.ledger"), LedgerFileKind::Ledger, cluster, &ledger.records);
        directories.push(if is_collected { directory.to_owned() } else { own });
    }
    directories.dedup();
    let start = snapshot.as_ref().map(|saved| saved.seq);
    let path = snapshot.as_ref().map(|saved| saved.path.clone());
    ledgers.extend(snapshot.map(|saved| saved.contents));
    let extent = Extent::of(&ledgers, start.unwrap_or(0), history);

    let mut proofs =
        Vec::from_iter(history.steps.iter().filter_map(|step| step.end_of_epoch.clone()));
    proofs.truncate(if random.in_thousand(700) { usize::MAX } else { 0 });
    let oracle = Oracle { history, extent, known_epochs: proofs.len() };
    let genesis = history.cluster.genesis.with_epoch_proofs(proofs, Ed25519).expect("valid proofs");
    let opened = LedgerAudit::history(&directories, path.as_deref(), genesis, Arc::new(KeyValue));
    let (mut audit, claimed_start) = opened.expect("valid files");
    assert_eq!(claimed_start.map(|seq| seq.0 as usize), start);

    let questions = (0..QUESTIONS).map(|_| Question::draw(history, &oracle.extent, start, random));
    let mut asked = Vec::from_iter(questions.map(|question| (question.begin(), question)));
    let mut state = CertifiedState::default();
    while let Some(event) = audit.next_event().expect("valid records") {
        state.add(&event, &audit).expect("a state");
        for (verification, _) in &mut asked {
            verification.add(&event, &audit).expect("a state");
        }
    }
    for (verification, question) in asked {
        let outcome = verification.finish(&audit, &KeyValue, question.run[0]..=question.run[1]);
        if oracle.extent.has_state {
            findings.insert(oracle.check(&question, outcome));
        } else {
            assert!(outcome.is_err());
        }
    }

    let (seq, records) = state.to_snapshot(&audit).expect("a certified state");
    let records = Vec::from_iter(records);
    let seq = seq.0 as usize;
    assert_eq!(seq, oracle.extent.certified);
    let forms = [true, false].map(|has_proof| Ledger::of_snapshot(history, seq, has_proof));
    let contents = forms.into_iter().find(|form| form.records == records).expect("the true state");
    let path = directory.join("saved.snapshot");
    write_file(&path, LedgerFileKind::Snapshot, cluster, &records);
    Saved { seq, path, contents }
}

fn seeds(usual: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(seeds) = std::env::var("QUORATE_SEEDS") else { return usual };
    let (first, end) = seeds.split_once("..").expect("QUORATE_SEEDS is a range");
    first.parse().expect("a number")..end.parse().expect("a number")
}

#[test]
fn audit_proves_exactly_the_true_claims_that_its_ledgers_show() {
    use Finding::*;

    let mut findings = BTreeSet::new();
    let mut causes = BTreeSet::new();
    for seed in seeds(0..50) {
        println!("seed {seed}");
        let random = &mut Random::new(seed);
        let history = History::draw(random);
        let directory = tempfile::tempdir().expect("a directory");
        let mut saved = None;
        for round in 0..ROUNDS {
            // A snapshot of the history's very end would leave nothing to audit.
            let snapshot = saved.filter(|saved: &Saved| {
                saved.seq + 2 < history.steps.len() && random.in_thousand(600)
            });
            let directory = directory.path().join(round.to_string());
            saved = Some(audit_once(&history, &directory, snapshot, random, &mut findings));
        }
        causes.extend(history.causes);
    }

    let all = [
        Proven,
        ProvenSinceLater,
        ProvenSinceRestore,
        MayBeForgotten,
        Empty,
        Incomplete,
        Doubtful,
        Outdated,
        Undone,
        NoSuchList,
        KeyWithoutConsent,
        ChangeWithoutConsent,
    ];
    assert_eq!(findings, BTreeSet::from(all), "a finding was never reached");
    assert_eq!(causes.len(), 6, "only these have changed a key: {causes:?}");
}

/// An audit trusts the first state of an epoch, so that epoch's own keys must have no say about it.
#[test]
fn only_its_proof_determines_the_first_state_of_an_epoch() {
    let first = world::Cluster::of(4);
    let (second, proof) = first.next_epoch(8);
    let mut replay = Replay::new(first.genesis, Arc::new(KeyValue), Ed25519);
    replay.apply(LedgerRecord::Epoch(proof)).expect("a valid proof");
    let forged = second.any_stable(8, Digest::of(b"a later state"));
    let refusal = replay.apply(LedgerRecord::State(Some(forged))).err();
    assert_eq!(refusal, Some(ReplayError::Diverged(Seq(8))));
}
