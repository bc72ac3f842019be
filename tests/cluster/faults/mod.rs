//! Crashes, slow networks, damaged disks, and the way back from them.

mod disks;
mod restore;
pub mod stalls;
pub mod torture;
mod view_changes;
