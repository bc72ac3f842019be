//! Opens the inputs of a restore, with one progress bar for all of them.

use crate::cli::Failure;
use crate::cli::ledger::offline::progress_bar;
use quorate_core::crypto::ClusterId;
use quorate_ledger::format::Kind;
use quorate_ledger::restore::{Input, InputFile};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Returns the inputs, and how many different files among them are disks.
pub(super) fn open(
    paths: &[PathBuf],
    cluster: ClusterId,
) -> Result<(Vec<Input<'static, Failure>>, usize), Failure> {
    let (bar, mut inputs, mut disks) = (progress_bar(0), Vec::new(), BTreeSet::new());
    for path in paths {
        let (mut file, bar) = (InputFile::open(path, cluster)?, bar.clone());
        bar.inc_length(file.total_bytes);
        if file.kind == Kind::Disk {
            disks.insert(path.canonicalize().unwrap_or_else(|_| path.clone()));
        }
        let records = std::iter::from_fn(move || {
            let before = file.bytes_read();
            let record = file.read();
            bar.inc(file.bytes_read().saturating_sub(before));
            record.map_err(Failure::from).transpose()
        });
        inputs.push(Input { name: path.display().to_string(), records: Box::new(records) });
    }
    Ok((inputs, disks.len()))
}
