//! The promises about a call, whatever fails while it runs.
//!
//! 1. It takes effect at most once.
//! 2. If it fails, it has no effect, unless the error [promises nothing](promises_nothing).
//! 3. If it succeeds, then its answer and its effect are those of the same call without faults, at
//!    some moment between its beginning and its end.
//! 4. Its error is that of such a call, too, or names something that has really gone wrong.
//! 5. It ends in time.

use super::faults::{NO_LEADER, TIMED_OUT, TOO_LARGE, Told};
use super::requests::Call;
use super::run::{End, Run, content_after, run};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_client::scripted::{Content, HELD_SINCE, Plan, TIMEOUT};
use quorate_kv::{KvOperation, LeaseId, LeaseOperation};
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::Duration;
use tonic::{Code, Status};

/// Stands for a lease whose ID the gateway has chosen at random. The requests name lower ones.
const NEW_LEASE: LeaseId = LeaseId(100);

type Verdict = Result<(), String>;

fn require(condition: bool, problem: &str) -> Verdict {
    if condition { Ok(()) } else { Err(problem.to_owned()) }
}

/// Whether a call that ends with this error may have taken effect. `docs/reference/etcd.md` has the
/// same list.
fn promises_nothing(error: &Status) -> bool {
    is(error, TIMED_OUT) || error.code() == Code::Internal
}

fn is(error: &Status, (code, message): Told) -> bool {
    error.code() == code && error.message().starts_with(message)
}

pub(super) struct Judge<'a> {
    call: &'a Call,
    /// Runs without faults, by the other client's writes and how many of them came before the call.
    controls: Vec<(Vec<KvOperation>, usize, Rc<Run>)>,
}

impl Judge<'_> {
    pub(super) fn new(call: &Call) -> Judge<'_> {
        Judge { call, controls: Vec::new() }
    }

    pub(super) fn check(&mut self, plan: &Plan) -> Run {
        let run = run(self.call, plan);
        if let Err(problem) = self.verdict(&run) {
            let control = self.control(&run.record.writes, 0);
            panic!(
                "{problem}\n\n{:?}\n\n{plan:?}\n\n{}\n\n{:?} after {}\n\n\
                 Without faults: {:?} after {}",
                self.call,
                run.record.story.join("\n"),
                run.end,
                json!(run.answers),
                control.end,
                json!(control.answers),
            );
        }
        run
    }

    /// Runs the call without faults, after some of these writes and before the others.
    fn control(&mut self, writes: &[KvOperation], earlier: usize) -> Rc<Run> {
        let known = self.controls.iter().find(|known| known.0 == writes && known.1 == earlier);
        if let Some((.., control)) = known {
            return Rc::clone(control);
        }
        let position = |index| if index < earlier { 0 } else { usize::MAX };
        let planned =
            writes.iter().enumerate().map(|(index, write)| (position(index), write.clone()));
        let plan = Plan { writes: planned.collect(), ..Plan::default() };
        let control = Rc::new(run(&Call { has_large_results: false, ..self.call.clone() }, &plan));
        self.controls.push((writes.to_vec(), earlier, Rc::clone(&control)));
        control
    }

    /// Whether the call without faults does this, if it comes after at most so many of the writes.
    fn has_control(&mut self, run: &Run, writes: usize, does: impl Fn(&Run) -> bool) -> bool {
        (0..=writes).any(|earlier| does(&self.control(&run.record.writes, earlier)))
    }

    fn verdict(&mut self, run: &Run) -> Verdict {
        self.check_time(run)?;
        if let End::Failed(error) = &run.end {
            require(self.is_justified(error, run), "nothing justifies this error")?;
        }
        match self.call.method() {
            "Lock" | "Campaign" => self.check_lock(run),
            _ => self.check_effect(run).and_then(|()| self.check_answers(run)),
        }
    }

    fn is_queue(&self) -> bool {
        matches!(self.call.method(), "Lock" | "Campaign")
    }

    fn check_time(&mut self, run: &Run) -> Verdict {
        let may_wait = self.is_queue() || matches!(self.call.method(), "Watch" | "Observe");
        require(may_wait || !matches!(run.end, End::Open), "the call never ends")?;

        for &(began, end) in &run.record.outages {
            let waited = run.ended.min(end).saturating_duration_since(began);
            if self.call.requires_leader {
                require(waited < Duration::from_secs(1), "the call waits without a leader")?;
            } else if !may_wait && !self.call.path.starts_with("/quorate/") {
                require(waited < TIMEOUT + Duration::from_secs(1), "the call misses its timeout")?;
            }
        }
        Ok(())
    }

    fn is_justified(&mut self, error: &Status, run: &Run) -> bool {
        let mut justified = run.justified();
        if !run.record.outages.is_empty() {
            justified.push(TIMED_OUT);
            justified.extend(self.call.requires_leader.then_some(NO_LEADER));
        }
        if self.call.has_large_results && self.call.path.starts_with("/quorate/") {
            justified.push(TOO_LARGE);
        }
        // Once a transaction is executed, any failure to read its results is a timeout.
        if self.call.has_large_results && !justified.is_empty() {
            justified.push(TIMED_OUT);
        }
        // The size comes from each replica's own answer, and a refusal among those is no answer.
        if matches!(self.call.method(), "Status" | "Alarm") && !justified.is_empty() {
            justified.push(TIMED_OUT);
        }
        // etcd's locks and elections lose the codes of some errors.
        let has_lost_code = self.call.path.starts_with("/v3") && error.code() == Code::Unknown;
        let is_told = |&(code, message): &Told| {
            is(error, (code, message))
                || (has_lost_code
                    && code == Code::InvalidArgument
                    && error.message().starts_with(message))
        };
        let is_same = |control: &Run| match &control.end {
            End::Failed(other) => {
                (other.code(), other.message()) == (error.code(), error.message())
            }
            _ => false,
        };
        let has_lost_key = error.message() == "mutex: session is expired"
            && run.record.writes.iter().any(|write| {
                matches!(write, KvOperation::Lease(_)) || *write == KvOperation::delete(b"held/2")
            });
        justified.iter().any(is_told)
            || has_lost_key
            || self.has_control(run, run.writes_before_end, is_same)
    }

    fn check_effect(&mut self, run: &Run) -> Verdict {
        require(run.record.effects.len() <= 1, "the call took effect twice")?;
        let is_without_effect = run.record.effects.is_empty();
        match &run.end {
            // A renewal may be executed after its stream has ended, which only prolongs the lease.
            End::Failed(error)
                if self.call.method() == "LeaseKeepAlive" && is(error, NO_LEADER) =>
            {
                Ok(())
            }
            End::Failed(error) if !promises_nothing(error) => {
                require(is_without_effect, "the error promises that the call had no effect")
            }
            _ => {
                let is_same = |control: &Run| content_of(control) == content_of(run);
                let is_right =
                    is_without_effect || self.has_control(run, run.record.writes.len(), is_same);
                require(is_right, "the call had another effect than it asked for")
            }
        }
    }

    fn check_answers(&mut self, run: &Run) -> Verdict {
        if self.call.path.starts_with("/grpc.health") {
            return check_health(run);
        }
        if self.call.method() == "Observe" {
            return self.check_leaders(run);
        }
        // A wait for change requests outlasts an outage, and responds without any when its time is up.
        let has_waited_in_vain =
            self.call.method() == "wait" && run.answers == [json!({ "requests": [] })];
        if has_waited_in_vain && !run.record.outages.is_empty() {
            return Ok(());
        }
        let is_complete = matches!(run.end, End::Answered | End::Open) && !is_cancelled(run);
        if !is_complete && run.answers.is_empty() {
            return Ok(());
        }
        let call = self.call;
        let said = statements(call, run);
        let is_same = |control: &Run| {
            let true_ones = statements(call, control);
            if is_complete {
                said == true_ones && content_of(control) == content_of(run)
            } else {
                true_ones.starts_with(&said)
            }
        };
        require(self.has_control(run, run.writes_before_end, is_same), "the answer is not true")?;

        let is_explained = !run.justified().is_empty();
        let is_right = !is_cancelled(run)
            || is_explained
            || self.has_control(run, run.writes_before_end, is_cancelled);
        require(is_right, "the watch is cancelled without a cause")
    }

    /// An observer may skip leaders, but not the last one.
    fn check_leaders(&mut self, run: &Run) -> Verdict {
        let name = bytes_of(&self.call.request["name"]);
        let leader_at =
            |revision| run.store.queue_at(&name, revision).first().map(|item| item.modified);
        for answer in &run.answers {
            let told = number(&answer["kv"]["mod_revision"]);
            let is_true = leader_at(number(&answer["header"]["revision"])) == Some(told);
            require(is_true, "that key did not lead at that revision")?;
        }
        let last = run.answers.last().map(|answer| number(&answer["kv"]["mod_revision"]));
        let is_current = leader_at(run.content.revision).is_none_or(|leader| last == Some(leader));
        require(is_current || !matches!(run.end, End::Open), "the observer misses the leader")?;
        require(!matches!(run.end, End::Answered), "the stream ends without an error")
    }

    /// A request for a lock has several steps: it may grant a lease, it writes its key, and it
    /// deletes the key again if it gives up.
    fn check_lock(&mut self, run: &Run) -> Verdict {
        let name = bytes_of(&self.call.request["name"]);
        let is_grant =
            |effect: &&KvOperation| matches!(effect, KvOperation::Lease(LeaseOperation::Grant(..)));
        let grants = run.record.effects.iter().filter(is_grant).count();
        let is_entry = |effect: &&KvOperation| format!("{effect:?}").contains("Put(");
        let entries = run.record.effects.iter().filter(is_entry).count();
        require(grants <= 1 && entries <= 1, "the call took effect twice")?;

        let without_call = content_after(&run.record.writes);
        let is_foreign = |key| without_call.items.iter().any(|item| item.key == key);
        let queue = run.store.queue_at(&name, run.content.revision);
        let is_queued = queue.iter().any(|item| !is_foreign(item.key.clone()));
        let held_before = without_call.items.iter().find(|item| item.created == HELD_SINCE);
        let is_kept = held_before
            .is_none_or(|held| run.content.items.iter().any(|item| item.key == held.key));
        require(is_kept, "the call has released a lock that was taken before")?;

        match &run.end {
            End::Answered => {
                let answer = &run.answers[0];
                let key = bytes_of(answer.get("key").unwrap_or(&answer["leader"]["key"]));
                let queue = run.store.queue_at(&name, number(&answer["header"]["revision"]));
                let holder = queue.first().filter(|item| *item.key == *key);
                let holder = holder.ok_or("the key did not lead at that revision")?;
                let is_created = answer
                    .get("leader")
                    .is_none_or(|leader| number(&leader["rev"]) == holder.created);
                require(is_created, "the key was created at another revision")?;
                require(run.record.effects.len() == grants + 1, "the lock was given back")
            }
            End::Failed(error) if promises_nothing(error) => Ok(()),
            // The gateway cannot remove a key of which it has never heard.
            End::HungUp if run.record.has_unreported_write => Ok(()),
            _ => require(!is_queued, "the key stays in the queue"),
        }?;
        if let End::Open = run.end {
            let is_behind = self.has_control(run, run.writes_before_end, |control| {
                matches!(control.end, End::Open)
            });
            require(is_behind, "the call waits although the lock is free")?;
        }
        Ok(())
    }
}

/// A health check reports a failure as its answer.
fn check_health(run: &Run) -> Verdict {
    let has_failed = !run.justified().is_empty() || !run.record.outages.is_empty();
    for answer in &run.answers {
        let is_true =
            if answer["status"] == "SERVING" { run.record.has_ordered } else { has_failed };
        require(is_true, "the health is not true")?;
    }
    Ok(())
}

fn is_cancelled(run: &Run) -> bool {
    run.answers.iter().any(|answer| answer["canceled"] == true)
}

/// What the answers say, without what faults may change: how a stream is cut into messages.
fn statements(call: &Call, run: &Run) -> Vec<Value> {
    let mut all = Vec::new();
    for answer in &run.answers {
        let mut answer = answer.clone();
        match call.method() {
            "Watch" => all.extend(answer["events"].as_array().into_iter().flatten().cloned()),
            "RangeStream" => {
                let mut part = answer["range_response"].take();
                let items = part.as_object_mut().and_then(|fields| fields.remove("kvs"));
                all.extend(items.iter().filter_map(Value::as_array).flatten().cloned());
                all.extend(part.get("header").is_some().then_some(part));
            }
            "LeaseGrant" if number(&answer["ID"]) >= NEW_LEASE.0 => {
                let id = LeaseId(number(&answer["ID"]));
                answer["ID"] = json!(run.content.leases.iter().any(|(lease, _)| *lease == id));
                all.push(answer);
            }
            _ => all.push(answer),
        }
    }
    all
}

fn content_of(run: &Run) -> Content {
    let mut content = run.content.clone();
    for (id, _) in &mut content.leases {
        *id = NEW_LEASE.min(*id);
    }
    content
}

fn number(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().expect("JSON has numbers of 64 bits as strings"))
}

fn bytes_of(value: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(value.as_str().unwrap_or_default()).expect("JSON has bytes in base64")
}
