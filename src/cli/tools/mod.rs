//! Commands that migrate data, try a cluster, or help with the command line.

pub mod completions;
#[cfg(feature = "gateway")]
pub mod import;
pub mod manual;
#[cfg(feature = "testing")]
pub mod testing;
