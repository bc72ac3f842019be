//! The steps of a run. Recorded runs contain these types, so add variants only at the end.

use bincode::{Decode, Encode};
use quorate_core::types::{ClientId, Digest, RequestNumber, Seq};
use quorate_core::wire::{self, Blob, List};
use quorate_execution::{Executor, ItemOutcome, OperationReply};
use quorate_kv::{Event, KeyValue, KvOperation, KvResult};
use quorate_message::batch::NULL;
use quorate_message::{Batch, BatchItem, Command, CommandResult, Genesis, ReplyOutcome, Request};
use quorate_state::stream::{Position, Topic};
use quorate_state::work::CAP;
use quorate_state::{Base, SessionRefusal, clients};
use std::fmt::{self, Debug, Display, Formatter};
use std::sync::Arc;

#[derive(Encode, Decode)]
pub struct Step {
    /// The part of the script to which it belongs.
    pub title: String,
    pub input: Input,
    pub outputs: List<Output>,
}

#[derive(Encode, Decode)]
pub enum Input {
    /// A new cluster replaces the current one.
    Start(Box<Genesis>),
    /// A new cluster is restored from the current one, and continues at this revision.
    Restore(Box<Genesis>, u64),
    /// The state is loaded from the checkpoint that the last batch has completed.
    Restart,
    /// None is the null batch.
    Batch(Option<Batch>),
    Query(ClientId, Blob),
    Watch(ClientId, Topic, Position),
}

/// Something on which replicas must agree. That excludes the work of a query, and where a page of a
/// watch ends.
#[derive(PartialEq, Debug, Encode, Decode)]
pub enum Output {
    Item { index: usize, is_skipped: bool, work: u64 },
    Reply(ClientId, RequestNumber, Answer),
    Work(u64),
    State(Digest),
    Checkpoint(Digest),
    Base(Digest),
    Query { changed: Seq, answer: Answer },
    Event(Blob),
    WatchRefused,
}

/// The bytes of a result, and how to read them.
#[derive(PartialEq, Encode, Decode)]
pub enum Answer {
    Store(Blob),
    Command(Blob),
    Clients(Blob),
    NotExecuted(SessionRefusal),
}

impl Answer {
    fn to(operation: &[u8], result: Blob) -> Answer {
        if Command::is_one(operation) {
            Answer::Command(result)
        } else if clients::decode_query(operation).is_some() {
            Answer::Clients(result)
        } else {
            Answer::Store(result)
        }
    }
}

/// Executes inputs, as a replica would.
#[derive(Default)]
pub struct Player(Option<Executor>);

impl Player {
    pub fn executor(&self) -> &Executor {
        self.0.as_ref().expect("a run begins with a genesis")
    }

    pub fn base(&self, revision: u64) -> Base {
        let state = self.executor().state();
        let clients = state.clients_since(None).map(|(_, record)| record).collect();
        Base::new(&KeyValue, state.tree().clone(), clients, Some(revision))
    }

    pub fn play(&mut self, input: &Input) -> Vec<Output> {
        let checked = |genesis: &Genesis| genesis.clone().checked().expect("a valid genesis");
        match input {
            Input::Start(genesis) => {
                self.continue_with(Executor::genesis(&checked(genesis), Arc::new(KeyValue)))
            }
            Input::Restore(genesis, revision) => {
                let base = self.base(*revision);
                if genesis.origin.as_ref().is_none_or(|origin| origin.base != base.digest()) {
                    return vec![Output::Base(base.digest())];
                }
                let restored = Executor::on_base(&checked(genesis), Arc::new(KeyValue), base);
                self.continue_with(restored.expect("the clients fit"))
            }
            Input::Restart => {
                let tree = self.executor().state().tree().clone();
                self.continue_with(self.executor().replace(tree).expect("a checkpoint"))
            }
            Input::Batch(batch) => self.execute(batch.as_ref()),
            Input::Query(client, operation) => {
                let output = self.executor().state().query(*client, operation);
                let answer = Answer::to(operation, output.result.into());
                vec![Output::Query { changed: output.changed, answer }]
            }
            Input::Watch(client, topic, from) => self.watch(*client, topic, *from),
        }
    }

    fn continue_with(&mut self, executor: Executor) -> Vec<Output> {
        vec![Output::State(self.0.insert(executor).state().digest())]
    }

    fn execute(&mut self, batch: Option<&Batch>) -> Vec<Output> {
        let executor = self.0.as_mut().expect("a run begins with a genesis");
        let outcome = executor.execute(batch.map_or(NULL, Batch::digest), batch);
        let mut outputs = Vec::new();
        for reply in &outcome.answers {
            let answer = match &reply.outcome {
                ReplyOutcome::Executed(result) => {
                    Answer::to(operation_of(reply, batch), result.clone())
                }
                ReplyOutcome::Refused(refusal) => Answer::NotExecuted(*refusal),
            };
            outputs.push(Output::Reply(reply.to.client, reply.number, answer));
        }
        for (index, item) in outcome.items.iter().enumerate() {
            let is_skipped = item.outcome == ItemOutcome::Skipped;
            outputs.push(Output::Item { index, is_skipped, work: item.work.0 });
        }
        outputs.push(Output::Work(outcome.work.0));
        outputs.push(Output::State(executor.state().digest()));
        outputs.extend(outcome.checkpoint.map(|tree| Output::Checkpoint(tree.digest())));
        outputs
    }

    /// All events after a position.
    fn watch(&self, client: ClientId, topic: &Topic, mut from: Position) -> Vec<Output> {
        let reader = self.executor().state().reader();
        let mut outputs = Vec::new();
        loop {
            let Some((Some(page), _)) = reader.changes(CAP, client, topic, from, u64::MAX) else {
                return vec![Output::WatchRefused];
            };
            from = from.after_page(page.events.iter().map(|(revision, _)| *revision), page.through);
            outputs.extend(page.events.into_iter().map(|(_, event)| Output::Event(event)));
            if page.awaited.is_some() {
                return outputs;
            }
        }
    }
}

pub fn requests_in(batch: Option<&Batch>) -> impl Iterator<Item = &Request> {
    batch.into_iter().flat_map(Batch::items).filter_map(|item| match item {
        BatchItem::Request(request) => Some(&request.body),
        _ => None,
    })
}

fn operation_of<'a>(reply: &OperationReply, batch: Option<&'a Batch>) -> &'a Blob {
    let mut own = requests_in(batch).filter(|request| request.process() == reply.to);
    let found = own.find_map(|request| {
        request.operations.get(reply.number.0.checked_sub(request.first.0)? as usize)
    });
    found.expect("a reply has a request")
}

// The text for people. It is not recorded, so it may change.

fn shorten(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    match text.char_indices().nth(1_500) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn describe<T: Decode<()> + Debug>(bytes: &Blob) -> String {
    let decoded = wire::decode::<T>(bytes, wire::MAX_BYTES);
    decoded.map_or_else(|_| shorten(bytes), |value| shorten(&value))
}

fn describe_operation(operation: &Blob) -> String {
    match Command::from_operation(operation) {
        Some(Ok(command)) => shorten(&command),
        _ => KvOperation::from_bytes(operation)
            .map_or_else(|_| shorten(operation), |decoded| shorten(&decoded)),
    }
}

fn write_item(item: &BatchItem, out: &mut Formatter<'_>) -> fmt::Result {
    let BatchItem::Request(request) = item else { return out.write_str(&shorten(item)) };
    let Request { client, session, operations, .. } = &request.body;
    write!(out, "client {client}, {session:?}")?;
    for (number, operation) in request.body.numbers().zip(operations.iter()) {
        write!(out, "\n    number {number}: {}", describe_operation(operation))?;
    }
    Ok(())
}

impl Display for Input {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Input::Start(genesis) => write!(out, "start with {genesis:?}"),
            Input::Restore(genesis, revision) => write!(out, "restore at {revision}, {genesis:?}"),
            Input::Restart => write!(out, "restart"),
            Input::Batch(None) => write!(out, "null batch"),
            Input::Batch(Some(batch)) => {
                write!(out, "batch at {:?}", batch.time())?;
                for (index, item) in batch.items().iter().enumerate() {
                    write!(out, "\n  item {index}: ")?;
                    write_item(item, out)?;
                }
                Ok(())
            }
            Input::Query(client, operation) => {
                write!(out, "query of client {client}: {}", describe_operation(operation))
            }
            Input::Watch(client, topic, from) => {
                write!(out, "watch of client {client}: {topic:?}, {from:?}")
            }
        }
    }
}

impl Debug for Answer {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(&match self {
            Answer::Store(result) => describe::<KvResult>(result),
            Answer::Command(result) => describe::<CommandResult>(result),
            Answer::Clients(result) => shorten(&clients::decode_answer(result)),
            Answer::NotExecuted(refusal) => shorten(refusal),
        })
    }
}

impl Display for Output {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Output::Reply(client, number, answer) => {
                write!(out, "client {client}, number {}: {answer:?}", number.0)
            }
            Output::Event(event) => out.write_str(&describe::<Event>(event)),
            other => write!(out, "{other:?}"),
        }
    }
}
