//! Finds the variants of operations, results and refusals that a run lacks.

use super::step::{Answer, Input, Output, Step, requests_in};
use bincode::error::{AllowedEnumVariants, DecodeError};
use quorate_core::wire::{self, Wire};
use quorate_kv::{ChangeCause, KvOperation, KvOutcome, KvRefusal, KvResult, PolicyError};
use quorate_message::{Change, Command, CommandRefusal, CommandResult, ProposalStatus, Response};
use quorate_state::{ClientRefusal, Policy, PolicyRefusal};
use std::collections::{BTreeMap, BTreeSet};

/// For each enum, the indexes of the variants that were not seen.
///
/// An enum is listed once one of its variants is seen. If none is, the variant that contains it is
/// missing, too.
#[derive(Default)]
struct Unseen(BTreeMap<&'static str, BTreeSet<u32>>);

pub fn missing_in(run: &[Step]) -> Vec<String> {
    let mut unseen = Unseen::default();
    unseen.skip_programs();
    // Only another service than the store causes this.
    unseen.see(&PolicyRefusal::Unsupported);
    // This needs 100,000 clients, with megabytes of keys.
    unseen.see(&ClientRefusal::Full);

    for step in run {
        if let Input::Batch(batch) = &step.input {
            let requests = requests_in(batch.as_ref());
            for operation in requests.flat_map(|request| request.operations.iter()) {
                unseen.see_operation(operation);
            }
        }
        for output in &step.outputs {
            if let Output::Reply(_, _, answer) | Output::Query { answer, .. } = output {
                unseen.see_answer(answer);
            }
        }
    }
    unseen.0.retain(|_, indexes| !indexes.is_empty());
    unseen.0.iter().map(|(name, indexes)| format!("{name} {indexes:?}")).collect()
}

/// The decoder of an enum names the valid indexes when it refuses one. So we keep no list that
/// could miss a new variant.
fn all_indexes<T: Wire>() -> BTreeSet<u32> {
    match bincode::decode_from_slice::<T, _>(&[0xff; 4], bincode::config::legacy()) {
        Err(DecodeError::UnexpectedVariant {
            allowed: AllowedEnumVariants::Range { min, max },
            ..
        }) => (*min..=*max).collect(),
        _ => panic!("{} is no enum with a derived encoding", std::any::type_name::<T>()),
    }
}

impl Unseen {
    fn see<T: Wire>(&mut self, value: &T) {
        let index: u32 = wire::decode_beginning(&wire::encode(value)).expect("an enum");
        self.skip::<T>(&[index]);
    }

    fn skip<T: Wire>(&mut self, indexes: &[u32]) {
        let unseen = self.0.entry(std::any::type_name::<T>()).or_insert_with(all_indexes::<T>);
        unseen.retain(|index| !indexes.contains(index));
    }

    /// Only the WebAssembly programs of release 0.7 have used these variants.
    fn skip_programs(&mut self) {
        self.skip::<ChangeCause>(&[3]);
        self.skip::<KvOperation>(&[11, 12]);
        self.skip::<KvOutcome>(&[13]);
        self.skip::<KvRefusal>(&[20]);
        self.skip::<Policy>(&[3]);
        self.skip::<PolicyError>(&[14]);
        self.skip::<PolicyRefusal>(&[6, 7, 12]);
    }

    fn see_operation(&mut self, bytes: &[u8]) {
        if let Some(Ok(command)) = Command::from_operation(bytes) {
            self.see_command(&command);
        }
        let Ok(operation) = KvOperation::from_bytes(bytes) else { return };
        self.see(&operation);
        match &operation {
            KvOperation::Do(action) => self.see(action),
            KvOperation::Lease(operation) => self.see(operation),
            KvOperation::Consent(operation) => self.see(operation),
            _ => {}
        }
    }

    fn see_command(&mut self, command: &Command) {
        self.see(command);
        let Command::Vote(signed) = command else { return };
        for change in &signed.proposal.changes {
            self.see(change);
            match change {
                Change::Client(change) => self.see(change),
                Change::SetPolicy { to: Some(policy), .. } => self.see(policy),
                _ => {}
            }
        }
    }

    fn see_answer(&mut self, answer: &Answer) {
        match answer {
            Answer::Store(result) => match KvResult::from_bytes(result).expect("a result") {
                KvResult::Done { outcome, .. } => self.see_outcome(&outcome),
                KvResult::Refused(refusal) => self.see_refusal(&refusal),
            },
            Answer::Command(result) => {
                match wire::decode::<CommandResult>(result, wire::MAX_BYTES).expect("a result") {
                    Ok(response) => self.see_response(&response),
                    Err(refusal) => self.see_command_refusal(&refusal),
                }
            }
            Answer::Clients(_) | Answer::NotExecuted(_) => {}
        }
    }

    fn see_outcome(&mut self, outcome: &KvOutcome) {
        self.see(outcome);
        match outcome {
            KvOutcome::Request(request, _) => self.see(&request.status),
            KvOutcome::History(page) => {
                for line in &page.lines {
                    self.see(line);
                }
                for change in page.changes() {
                    self.see(&change.cause);
                }
            }
            KvOutcome::Txn(blocks) => {
                for outcome in blocks.iter().flat_map(|block| &block.outcomes) {
                    self.see(outcome);
                }
            }
            _ => {}
        }
    }

    fn see_refusal(&mut self, refusal: &KvRefusal) {
        self.see(refusal);
        match refusal {
            KvRefusal::Limit(error) => self.see(error),
            KvRefusal::Denied(denial) => self.see(denial),
            KvRefusal::Policy(error) => self.see(error),
            _ => {}
        }
    }

    fn see_response(&mut self, response: &Response) {
        self.see(response);
        let status = match response {
            Response::Voted(standing) => &standing.status,
            Response::Proposal(_, status) => status,
            _ => return,
        };
        self.see(status);
        if let ProposalStatus::Blocked(refusal) | ProposalStatus::Refused(refusal) = status {
            self.see_command_refusal(refusal);
        }
    }

    fn see_command_refusal(&mut self, refusal: &CommandRefusal) {
        self.see(refusal);
        match refusal {
            CommandRefusal::Client(refusal) => self.see(refusal),
            CommandRefusal::Policy(refusal) => self.see(refusal),
            CommandRefusal::Stale(staleness) => self.see(staleness),
            _ => {}
        }
    }
}
