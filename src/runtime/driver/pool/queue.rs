//! What waits for a signature check, and what a thread takes next.

use crate::MessageSource;
use crate::budget::cost_of_signatures;
use crate::event::Event;
use crate::inbox::InboxSlot;
use crate::turns::Turns;
use quorate_core::types::{Digest, Span};
use quorate_message::BatchPart;
use std::collections::{BTreeMap, VecDeque};

/// What a thread checks at once.
pub(super) enum Job {
    /// The oldest messages of some sources, which [`Queue::finish`] must release.
    Messages(Vec<(MessageSource, Event)>),
    Part(BatchPart),
}

/// The messages of one source.
#[derive(Default)]
struct Line {
    /// The inbox slots of the messages that a thread is checking. Meanwhile the source has no turn.
    in_job: VecDeque<InboxSlot>,
    waiting: VecDeque<(InboxSlot, Event)>,
}

#[derive(Default)]
pub(super) struct Queue {
    /// The line of each source. The lines are bounded, because each message has a slot in the
    /// inbox.
    lines: BTreeMap<MessageSource, Line>,
    turns: Turns,
    /// The parts of batches. Their number is bounded, because the replica waits for at most one
    /// batch for each number in its window.
    parts: VecDeque<BatchPart>,
    /// The estimated work for all that is in no job yet.
    backlog: Span,
    was_last_job_a_part: bool,
}

impl Queue {
    pub(super) fn backlog(&self) -> Span {
        self.backlog
    }

    pub(super) fn has_job(&self) -> bool {
        !self.turns.is_empty() || !self.parts.is_empty()
    }

    /// Whether a message of this source waits, or is being checked.
    pub(super) fn has(&self, source: MessageSource) -> bool {
        self.lines.contains_key(&source)
    }

    pub(super) fn push_message(&mut self, place: InboxSlot, event: Event) {
        if !self.has(place.source) {
            self.turns.push(place.source);
        }
        self.backlog = self.backlog.plus(place.weight.work);
        self.lines.entry(place.source).or_default().waiting.push_back((place, event));
    }

    pub(super) fn push_part(&mut self, part: BatchPart) {
        self.backlog = self.backlog.plus(cost_of_signatures(part.items()));
        self.parts.push_back(part);
    }

    pub(super) fn has_parts(&self) -> bool {
        !self.parts.is_empty()
    }

    pub(super) fn retain_batches(&mut self, is_kept: impl Fn(&Digest) -> bool) {
        self.parts.retain(|part| {
            let is_kept = is_kept(&part.digest());
            if !is_kept {
                self.backlog = self.backlog.minus(cost_of_signatures(part.items()));
            }
            is_kept
        });
    }

    /// Takes the next job, and returns it with its estimated work.
    pub(super) fn take(&mut self, enough: Span) -> Option<(Job, Span)> {
        // Parts and messages alternate. Otherwise a faulty primary could keep a backup from seeing
        // the requests that it censors, or clients could keep a backup from voting.
        let takes_messages =
            !self.turns.is_empty() && (self.was_last_job_a_part || self.parts.is_empty());
        let (job, work) = if takes_messages {
            self.take_messages(enough)
        } else {
            let part = self.parts.pop_front()?;
            let work = cost_of_signatures(part.items());
            (Job::Part(part), work)
        };
        self.was_last_job_a_part = !takes_messages;
        self.backlog = self.backlog.minus(work);
        Some((job, work))
    }

    fn take_messages(&mut self, enough: Span) -> (Job, Span) {
        let mut messages = Vec::new();
        let mut sources = Vec::new();
        let mut work = Span::ZERO;
        while work < enough
            && let Some(source) = self.turns.pop()
        {
            let line = self.lines.get_mut(&source).expect("a source with a turn has a line");
            let (place, event) = line.waiting.pop_front().expect("it also has a message");
            if line.in_job.is_empty() {
                sources.push(source);
            }
            work = work.plus(place.weight.work);
            line.in_job.push_back(place);
            messages.push((source, event));
            if !line.waiting.is_empty() {
                self.turns.push(source);
            }
        }

        // These sources get no turn during the job. If another thread took their next messages,
        // that thread might finish first (TR-2).
        for source in sources {
            if !self.lines[&source].waiting.is_empty() {
                self.turns.remove(source);
            }
        }
        (Job::Messages(messages), work)
    }

    /// Returns the inbox slot of the source's oldest message in a job. After its last such message,
    /// the source gets turns again.
    pub(super) fn finish(&mut self, source: MessageSource) -> InboxSlot {
        let line = self.lines.get_mut(&source).expect("a line stays during its job");
        let place = line.in_job.pop_front().expect("each message of a job has a place");
        if line.in_job.is_empty() {
            if line.waiting.is_empty() {
                self.lines.remove(&source);
            } else {
                self.turns.push(source);
            }
        }
        place
    }

    /// Drops the messages of a source that are in no job, and returns their inbox slots.
    pub(super) fn discard(&mut self, source: MessageSource) -> Vec<InboxSlot> {
        let Some(line) = self.lines.get_mut(&source) else { return Vec::new() };
        let places = Vec::from_iter(line.waiting.drain(..).map(|(place, _)| place));
        if line.in_job.is_empty() {
            self.lines.remove(&source);
            self.turns.remove(source);
        }
        for place in &places {
            self.backlog = self.backlog.minus(place.weight.work);
        }
        places
    }

    /// The size of each message of a source.
    pub(super) fn sizes(&self, source: MessageSource) -> Vec<usize> {
        let Some(Line { in_job, waiting }) = self.lines.get(&source) else { return Vec::new() };
        let places = in_job.iter().chain(waiting.iter().map(|(place, _)| place));
        places.map(|place| place.weight.bytes).collect()
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Queue {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Queue {
                counted: lines, turns, parts;
                fixed: backlog, was_last_job_a_part;
            });
            let of_parts = cost_of_signatures(parts.iter().map(BatchPart::items).sum());
            let waiting = lines.values().flat_map(|line| &line.waiting);
            let work = waiting.fold(of_parts, |sum, (place, _)| sum.plus(place.weight.work));
            inspection.recounted("the backlog of the signature pool", *backlog, work);

            let without_job = lines.values().filter(|line| line.in_job.is_empty()).count();
            inspection.recounted(
                "the turns in the signature pool",
                turns.iter().count(),
                without_job,
            );
        }
    }
}
