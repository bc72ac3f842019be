//! Reads several ledgers and snapshots as one history, in which each fills the others' gaps.
//!
//! This only chooses among records. One [`Replay`](crate::Replay) verifies all that are chosen, so
//! a seam is checked like any other place, and a mistake here cannot hide a batch.

use crate::restore::InputFile;
use crate::{FileError, FileProblem, LedgerRecord};
use quorate_core::types::{Digest, Seq};
use std::path::Path;

/// The order of the records that belong to one sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Batch,
    Checkpoint,
    Epoch,
    State,
}

struct Source {
    file: InputFile,
    /// The next record, which has been read but not yet chosen or dropped.
    head: Option<LedgerRecord>,
    epoch_start: Seq,
}

/// How far the chosen records go.
#[derive(Default)]
struct Progress {
    reached: Seq,
    /// Whether a state or a batch was chosen. Until then, `reached` is where we are to begin.
    has_begun: bool,
    certified: Seq,
    epoch_start: Seq,
}

pub(crate) struct Joined {
    sources: Vec<Source>,
    progress: Progress,
    /// The source of the last record.
    current: usize,
    /// Whether that record belongs to a state, so that further parts may follow it.
    is_in_state: bool,
}

impl Joined {
    /// Leaves out all batches up to `start`, and all states before it. There must be a file.
    pub(crate) fn new(files: Vec<InputFile>, start: Seq) -> Joined {
        let source = |file| Source { file, head: None, epoch_start: Seq::GENESIS };
        let progress = Progress { reached: start, certified: start, ..Progress::default() };
        let sources = files.into_iter().map(source).collect();
        Joined { sources, progress, current: 0, is_in_state: false }
    }

    pub(crate) fn read(&mut self) -> Result<Option<LedgerRecord>, FileError> {
        if self.is_in_state {
            let source = &mut self.sources[self.current];
            match source.read()? {
                part @ Some(LedgerRecord::Part(..)) => return Ok(part),
                other => source.head = other,
            }
        }
        let mut heads = Vec::new();
        for (index, source) in self.sources.iter_mut().enumerate() {
            source.drop_known(&self.progress)?;
            heads.extend(source.describe_head().map(|(place, digest)| (place, index, digest)));
        }
        let Some(&(place, index, digest)) = heads.iter().min() else { return Ok(None) };
        let (seq, kind) = place;
        let rival = heads.iter().find(|(other_place, _, other_digest)| {
            *other_place == place
                && digest.zip(*other_digest).is_some_and(|(one, other)| one != other)
        });
        if let Some((_, other, _)) = rival {
            return Err(FileError::new(
                self.sources[*other].file.path(),
                FileProblem::Differs(seq),
            ));
        }
        self.progress.advance(seq, kind);
        self.current = index;
        self.is_in_state = kind == Kind::State;
        let record = self.sources[index].head.take();

        // Another source may have supplied the proof that an epoch has ended with this state. That
        // proof then certifies it, because the new epoch's keys have not signed its certificate.
        let begins_epoch = self.is_in_state && seq == self.progress.epoch_start;
        Ok(if begins_epoch { Some(LedgerRecord::State(None)) } else { record })
    }

    pub(crate) fn path(&self) -> &Path {
        self.sources[self.current].file.path()
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.sources.iter().map(|source| source.file.bytes_read()).sum()
    }
}

impl Progress {
    fn has(&self, seq: Seq, kind: Kind) -> bool {
        match kind {
            Kind::Batch => seq <= self.reached,
            Kind::Checkpoint => seq <= self.certified,
            Kind::Epoch => seq <= self.epoch_start,
            Kind::State => seq < self.reached || (seq == self.reached && self.has_begun),
        }
    }

    fn advance(&mut self, seq: Seq, kind: Kind) {
        if matches!(kind, Kind::Batch | Kind::State) {
            self.reached = seq;
            self.has_begun = true;
        }
        if kind != Kind::Batch {
            self.certified = self.certified.max(seq);
        }
        if kind == Kind::Epoch {
            self.epoch_start = seq;
        }
    }
}

impl Source {
    fn read(&mut self) -> Result<Option<LedgerRecord>, FileError> {
        let record = self.file.read()?;
        if let Some(LedgerRecord::Epoch(proof)) = &record {
            self.epoch_start = proof.certificate.seq();
        }
        Ok(record)
    }

    /// Reads on until the head is a record that the history lacks, or the file ends.
    fn drop_known(&mut self, progress: &Progress) -> Result<(), FileError> {
        while self.describe_head().is_none_or(|((seq, kind), _)| progress.has(seq, kind)) {
            self.head = match self.head.take() {
                // We don't need this state, but the execution so far must have led to it.
                Some(LedgerRecord::State(Some(certificate))) => {
                    Some(LedgerRecord::Checkpoint(certificate))
                }
                _ => self.read()?,
            };
            if self.head.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// The head's place in the history, and the digest that it claims. A part has no place.
    fn describe_head(&self) -> Option<((Seq, Kind), Option<Digest>)> {
        let (seq, kind, digest) = match self.head.as_ref()? {
            LedgerRecord::Decided(certificate, _) => {
                (certificate.seq(), Kind::Batch, certificate.digest())
            }
            LedgerRecord::Prepared(certificate, _) => {
                (certificate.seq(), Kind::Batch, certificate.digest())
            }
            LedgerRecord::Checkpoint(certificate) => {
                (certificate.seq(), Kind::Checkpoint, certificate.digest())
            }
            LedgerRecord::Epoch(proof) => {
                (proof.certificate.seq(), Kind::Epoch, proof.certificate.digest())
            }
            LedgerRecord::State(Some(certificate)) => {
                (certificate.seq(), Kind::State, certificate.digest())
            }
            LedgerRecord::State(None) => return Some(((self.epoch_start, Kind::State), None)),
            LedgerRecord::Part(..) => return None,
        };
        Some(((seq, kind), Some(digest)))
    }
}

/// The number of the state with which a snapshot claims to begin, which is 0 if it has none.
pub(crate) fn start_of(file: InputFile) -> Result<Seq, FileError> {
    let mut source = Source { file, head: None, epoch_start: Seq::GENESIS };
    loop {
        source.head = source.read()?;
        match source.describe_head() {
            Some(((_, Kind::Epoch), _)) => {}
            Some(((seq, Kind::State), _)) => return Ok(seq),
            _ => return Ok(Seq::GENESIS),
        }
    }
}
