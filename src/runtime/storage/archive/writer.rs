//! The thread that writes the archive, and deletes its oldest segments.

use super::{Shared, segment};
use crate::file_system::Handle;
use quorate_core::types::Seq;
use quorate_message::LedgerRecord;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::sync::Arc;

/// Bytes after which the next segment begins. A read may skim a whole segment.
const SEGMENT_BYTES: u64 = 4 << 20;

/// Free bytes that the archive leaves for the log and the states. Below that, it shrinks.
const MIN_FREE_BYTES: u64 = 256 << 20;

const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct Writer {
    shared: Arc<Shared>,
    max_bytes: u64,
    open: Option<OpenSegment>,
    /// Whether a failure was logged, and no write has succeeded since.
    is_failing: bool,
}

struct OpenSegment {
    file: BufWriter<Appender>,
    first: Seq,
    last: Seq,
    bytes: u64,
}

struct Appender {
    file: Box<dyn Handle>,
    length: u64,
}

impl Write for Appender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(self.length, bytes)?;
        self.length += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Writer {
    /// Lists the segments, and deletes those above the limit. They are never continued: their end
    /// may be torn.
    pub(super) fn open(shared: Arc<Shared>, max_bytes: u64) -> Writer {
        let mut state = shared.state.lock();
        state.segments = segment::list(&*shared.files, &shared.directory);
        if let Some(first) = state.segments.keys().next_back().copied() {
            state.written = segment::last_batch(&*shared.files, &shared.directory, first);
            state.queued = state.written;
        }
        drop(state);
        let writer = Writer { shared, max_bytes, open: None, is_failing: false };
        while writer.bytes() > max_bytes && writer.delete_oldest().is_ok() {}
        writer
    }

    pub(super) fn run(mut self) {
        while self.shared.wait_until_due() {
            self.write_queue();
        }
    }

    pub(super) fn write_queue(&mut self) {
        let records = self.shared.take_queue();
        let result = self.write(&records);
        if result.is_err() {
            self.open = None;
        }
        let last = records.iter().rev().find_map(|record| match record {
            LedgerRecord::Decided(certificate, _) => Some(certificate.seq()),
            _ => None,
        });
        let mut state = self.shared.state.lock();
        state.written = last.unwrap_or(state.written);
        let dropped = std::mem::take(&mut state.dropped);
        drop(state);
        let slow = || io::Error::other("the disk is too slow");
        self.report(result.and_then(|()| if dropped == 0 { Ok(()) } else { Err(slow()) }));
    }

    fn report(&mut self, result: io::Result<()>) {
        match &result {
            Err(error) if !self.is_failing => tracing::warn!(
                %error,
                "cannot keep executed batches, so followers of the ledger need other replicas: \
                 check the disk and its free space"
            ),
            // Nothing was written.
            Ok(()) if self.open.is_none() => return,
            Ok(()) if self.is_failing => tracing::info!("keeping executed batches again"),
            _ => {}
        }
        self.is_failing = result.is_err();
    }

    fn write(&mut self, records: &[LedgerRecord]) -> io::Result<()> {
        let mut frame = Vec::new();
        for record in records {
            match record {
                LedgerRecord::Decided(certificate, _) => {
                    self.make_room_for(certificate.seq())?;
                    segment::encode(record, true, certificate.seq(), &mut frame);
                }
                LedgerRecord::Checkpoint(certificate) => {
                    segment::encode(record, false, certificate.seq(), &mut frame);
                }
                _ => continue,
            }
            if let Some(open) = &mut self.open {
                open.bytes += frame.len() as u64;
                open.file.write_all(&frame)?;
            }
        }
        self.sync()
    }

    fn sync(&mut self) -> io::Result<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        self.shared.state.lock().segments.insert(open.first, open.bytes);
        open.file.flush()?;
        let file = &open.file.get_ref().file;
        file.sync()?;
        // The archive is rarely read, and would displace other cached files.
        file.uncache();
        Ok(())
    }

    /// Begins a segment with this batch, unless it continues the open one.
    fn make_room_for(&mut self, seq: Seq) -> io::Result<()> {
        let segment_bytes = SEGMENT_BYTES.min(self.max_bytes / 4);
        if let Some(open) = &mut self.open
            && open.last.next() == seq
            && open.bytes < segment_bytes
        {
            open.last = seq;
            return Ok(());
        }
        self.sync()?;
        self.open = None;
        let Shared { files, directory, .. } = &*self.shared;
        if !files.exists(directory)? {
            crate::ensure_directory(&**files, directory).map_err(io::Error::other)?;
        }
        while self.bytes() + segment_bytes > self.max_bytes
            || files.free_bytes(directory)? < MIN_FREE_BYTES
        {
            self.delete_oldest()?;
        }
        let file = Appender { file: files.create(&segment::path(directory, seq))?, length: 0 };
        self.shared.state.lock().segments.insert(seq, 0);
        files.sync_directory(directory)?;
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        self.open = Some(OpenSegment { file, first: seq, last: seq, bytes: 0 });
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.shared.state.lock().segments.values().sum()
    }

    fn delete_oldest(&self) -> io::Result<()> {
        let (first, _) = self
            .shared
            .state
            .lock()
            .segments
            .pop_first()
            .ok_or_else(|| io::Error::other("less than 256 MiB are free"))?;
        match self.shared.files.remove(&segment::path(&self.shared.directory, first)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}
