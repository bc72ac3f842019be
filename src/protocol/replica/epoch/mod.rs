//! Restarts and epochs: how a replica keeps its word through crashes, lost disks and changes of the
//! members. **A mistake here can fork the cluster.**
//!
//! [Agreement](crate::agreement) assumes that a correct replica never contradicts itself, and that
//! the members are fixed. This module makes both true in a cluster that runs for years.
//!
//! # A restart
//!
//! A replica logs each vote before the vote leaves ([`crate::effects`]). At a start, it reads the
//! log into its vote guard, so it is in the same view and refuses the same votes as before
//! ([`replay_log`]). Pre-prepares and prepares may leave earlier, under a logged
//! [reservation](crate::agreement::vote_reservation). After a crash, the replica casts neither of
//! them anew in the reserved range.
//!
//! That is enough as long as the disk keeps what it has synced. But an operator may put back an old
//! copy. So before it votes, the replica sends a **start query**, and its peers show it its own
//! latest signatures. If the log lacks one of them, the replica halts ([`on_start_answer`]). This
//! is only a second line of defence: the replica waits for a quorum of answers, its own included,
//! and these peers may not have seen the lost vote. A replica whose disk has silently lost data
//! counts as one of the `f` faulty ones.
//!
//! # A lost disk
//!
//! A replica with an empty disk cannot know what it has signed. So the secret of its **voting key**
//! is bound to the log: whoever loses the votes also loses the key, and cannot contradict them.
//! Only a founder's first key comes from a file, which the first start deletes. Operators must not
//! bring that file back from a backup. A replica without its key makes a new one, and announces it
//! with its permanent key ([`tick_announcement`]). The announcement is ordered like a request, and
//! ends the epoch.
//!
//! # Epochs
//!
//! An **epoch** is one run of PBFT with fixed members and voting keys. Its votes are signed for
//! that epoch, and count in no other. The state and the sequence numbers continue from one epoch to
//! the next, while views begin at 0 again.
//!
//! 1. An executed batch asks for a change: a new key after a lost disk, other members, or other
//!    parameters. All members announce their keys for the next epoch.
//! 2. Once all have done so, or a quorum after a wait, execution fixes the last number of the
//!    epoch: the first checkpoint that is at least a whole window ahead. With a window of 512 and a
//!    checkpoint every 128 batches, if that happens at number 300, the epoch ends at 896. To vote
//!    above 812, a replica needs a stable checkpoint above 300, so by then it knows the end, and
//!    stops there ([`epoch_end`]). Therefore nothing is decided beyond the end, and no open batch
//!    has to be carried over.
//! 3. The last checkpoint becomes stable. Its state names the next members and their keys, so its
//!    certificate is an **epoch proof**, which convinces anybody who knows the old members
//!    ([`begin_due_epoch`]).
//! 4. Each replica begins the new epoch without any votes, and erases its old voting key
//!    ([`begin_epoch`]). So a replica that is broken into later cannot help to forge the past. Only
//!    one that announced no key, e.g. because it was down, keeps its old one for another epoch.
//!
//! # Invariants
//!
//! | invariant | enforced by |
//! | --- | --- |
//! | After a restart with a sound disk, a replica contradicts no vote that it may have sent (ST-3). | [`replay_log`] |
//! | If a start answer shows it a vote that its log must have and lacks, it halts (ST-5). | [`on_start_answer`] |
//! | A replica that has lost its disk does not vote again in the same epoch (EP-5). | [`voting_keys`] |
//! | A vote counts only in the epoch for which it was signed (MS-1). | [`quorate_message::Verifier`] |
//! | All correct replicas begin an epoch with the same state and members (EP-7). | [`begin_epoch`] |
//!
//! | file | contents |
//! | --- | --- |
//! | `start` | restoring a replica from its log (ST-3) |
//! | `start_query` | asking the peers for this replica's latest signatures (ST-4, ST-5) |
//! | `compaction` | what a compacted log must repeat |
//! | `voting_keys` | the keys of this epoch and the next one (EP-2) |
//! | `epochs` | announcing keys, epoch proofs, and the beginning of the next epoch (EP) |
//! | `disk_snapshot` | what a restore takes from a replica's disk (RS-1) |
//!
//! [`replay_log`]: crate::Replica::replay_log
//! [`on_start_answer`]: crate::Replica::on_start_answer
//! [`tick_announcement`]: crate::Replica::tick_announcement
//! [`epoch_end`]: crate::Replica::epoch_end
//! [`begin_due_epoch`]: crate::Replica::begin_due_epoch
//! [`begin_epoch`]: crate::Replica::begin_epoch

mod compaction;
pub(crate) mod disk_snapshot;
pub(crate) mod epochs;
pub(crate) mod start;

mod start_query;
pub(crate) mod voting_keys;
