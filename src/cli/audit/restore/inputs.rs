//! Opens the inputs of a restore, with one progress bar for all of them.

use crate::Failure;
use crate::audit::offline::{empty_input, progress_bar};
use quorate_admin::founding::DiskInput;
use quorate_core::crypto::ClusterId;
use quorate_ledger::restore::{InputFile, RestoreInput};
use std::path::PathBuf;

/// Returns the inputs, and the disks among them.
pub(super) fn open(
    paths: &[PathBuf],
    cluster: ClusterId,
    allow_empty: bool,
) -> Result<(Vec<RestoreInput<'static, Failure>>, Vec<DiskInput>), Failure> {
    let bar = progress_bar(0);
    let mut inputs = Vec::new();
    let mut disks = Vec::new();
    for path in paths {
        let mut file = InputFile::open(path, cluster)?;
        let bar = bar.clone();
        bar.inc_length(file.total_bytes);
        disks.extend(file.label.map(|label| DiskInput { path: path.clone(), label }));
        let subject = format!("{} is", path.display());
        let is_disk = file.label.is_some();
        let records = std::iter::from_fn(move || {
            let before = file.bytes_read();
            let record = file.read();
            bar.inc(file.bytes_read().saturating_sub(before));
            if matches!(record, Ok(None)) && file.is_empty_backup() && !allow_empty {
                return Some(Err(empty_input(&subject)));
            }
            record.map_err(Failure::from).transpose()
        });
        inputs.push(RestoreInput {
            name: path.display().to_string(),
            is_disk,
            records: Box::new(records),
        });
    }
    Ok((inputs, disks))
}
