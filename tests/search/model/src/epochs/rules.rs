//! The options of a scenario: rules, fault bound, and the end of each epoch.

use super::state::EPOCHS;

/// Rules that a scenario can leave out. The README lists them.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// EP-2: a replica that begins an epoch erases the earlier keys.
    pub erase_keys: bool,
    /// EP-5: a replica that lost its disk does not vote with its old key.
    pub new_key_after_loss: bool,
    /// EP-8: a quorum of the ending epoch signs its last checkpoint, not a quorum of the next one.
    pub close_by_old_quorum: bool,
    /// EP-13: a removed replica serves its state until the next epoch is open.
    pub serve_until_open: bool,
    /// EP-14: a client counts only answers of an epoch that a quorum confirmed.
    pub confirm_epoch: bool,
    /// EP-14: a replica that signed the last checkpoint answers no reads until the next epoch.
    pub no_reads_while_closing: bool,
    /// EP-14: nor does it confirm its epoch.
    pub no_confirmation_while_closing: bool,
}

impl Rules {
    /// The rules of the service.
    pub const SERVICE: Rules = Rules {
        confirm_epoch: false,
        no_reads_while_closing: false,
        no_confirmation_while_closing: false,
        ..Rules::LATER
    };

    /// The rules for epochs with other members.
    pub const LATER: Rules = Rules {
        erase_keys: true,
        new_key_after_loss: true,
        close_by_old_quorum: true,
        serve_until_open: true,
        confirm_epoch: true,
        no_reads_while_closing: true,
        no_confirmation_while_closing: true,
    };
}

/// The faults that a scenario may combine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultBound {
    /// At most `f` members of each epoch become faulty before they have left it (M-3).
    ///
    /// A member that leaves during a read counts until the read ends.
    Service,
    /// M-3 alone.
    WithoutReads,
    /// At most `f` members of each epoch become faulty before they begin a later one.
    UntilNextEpoch,
}

/// A change of members at the end of an epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// No change of members. Replicas that lost their disks may return.
    None,
    /// The second replica takes the place of the first.
    Replace(usize, usize),
    Add(usize),
}

#[derive(Clone, Debug)]
pub struct Epochs {
    /// Replicas `0..members` are the members of epoch 0.
    pub members: usize,
    /// The end of each epoch but the last.
    pub changes: &'static [Change],
    /// Epochs that may decide the write.
    pub write_in: &'static [u8],
    /// One member may announce its key too late.
    pub late_keys: bool,
    /// For each epoch, the number of conflicting batches that may be proposed.
    pub batches: [usize; EPOCHS],
    pub bound: FaultBound,
    pub faults: u8,
    pub may_lose_disk: bool,
    /// A byzantine replica may become correct again.
    pub may_repair: bool,
    /// A client reads.
    pub reader: bool,
    /// Check in each state that the next epoch can open.
    pub progress: bool,
    /// For progress, a member that has left counts until this many correct members have the link.
    pub min_links: usize,
    pub rules: Rules,
}
