//! Faults that the simulator can inject, and their ends.

use crate::release::{Disputed, Release};
use quorate_core::types::{ClientId, ReplicaId, Span};

/// A fault, or the end of one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    Crash(ReplicaId),
    /// Shuts a replica down in good order.
    Stop(ReplicaId),
    /// Crashes a replica when it next reaches a crash point, and restarts it after a time.
    CrashAt(ReplicaId, CrashPoint, Span),
    /// Crashes the primary, and restarts it after a time.
    CrashPrimary(Span),
    /// Restarts a stopped replica from its disk.
    Restart(ReplicaId),
    /// Crashes and restarts all replicas at once.
    CrashAll,
    /// Shuts down and restarts all replicas, one after another.
    RestartAll,
    /// Shuts a replica down if it runs, and starts it with this release.
    Install(ReplicaId, Release),
    /// Pauses a replica for a time.
    Pause(ReplicaId, Span),
    /// Pauses the primary for a time.
    PausePrimary(Span),
    /// Injects these faults, each after its delay, when a replica next reaches a stage of a
    /// recovery.
    When(ReplicaId, Stage, Vec<(Span, Fault)>),

    /// Makes a replica wait as if its timeout had grown, and its peers had responded this slowly.
    AssumeSlowLinks {
        id: ReplicaId,
        timeout: Span,
        response_time: Span,
    },

    /// Makes a replica byzantine, with these behaviours.
    TurnByzantine(ReplicaId, Vec<&'static str>),
    /// Replaces a byzantine replica by a correct one with an empty disk and a new voting key.
    Repair(ReplicaId),
    /// Repairs another faulty replica. Makes this one byzantine as soon as the other counts as
    /// correct.
    MoveTo(ReplicaId, Vec<&'static str>),
    /// Sets the data of a correct replica aside, and restarts it with a new voting key.
    Recover(ReplicaId),
    /// Delivers all earlier announcements of a replica's voting keys again.
    ReplayKeys(ReplicaId),

    /// Replaces a disk by an empty one, and restarts the replica with a new voting key.
    LoseDisk(ReplicaId),
    /// Replaces a disk by an empty one, and restarts the replica with its first voting key.
    LoseDiskUnnoticed(ReplicaId),
    CopyDisk(ReplicaId),
    /// Replaces a disk by its earlier copy.
    RestoreBackup(ReplicaId),
    /// Damages any files of these replicas while they run.
    Damage(Vec<ReplicaId>),
    /// Crashes these replicas, damages any of their files, and starts them again.
    DamageAndRestart(Vec<ReplicaId>),
    /// Makes a disk ignore syncs and report success, until the next crash.
    IgnoreSyncs(ReplicaId),
    /// Makes one of the next disk operations fail.
    FailSync(ReplicaId),
    /// Fills a disk for a time.
    FillDisk(ReplicaId, Span),
    /// Makes a disk full during single writes, above all the rare kinds.
    NearlyFillDisk(ReplicaId),
    SlowDisk(ReplicaId),

    /// Disconnects these replicas from the others.
    Partition(Vec<ReplicaId>),
    /// Disconnects these replicas from the others. One replica still reaches both sides.
    Bridge(ReplicaId, Vec<ReplicaId>),
    /// Isolates one replica after another, each for this time.
    IsolateInTurn(Span),
    /// Drops all messages from the first replica to the second.
    CutOneWay(ReplicaId, ReplicaId),
    /// Disconnects a client from these replicas.
    CutClient(ClientId, Vec<ReplicaId>),
    /// Holds all messages for a time, then delivers them at once.
    HoldMessages(Span),
    /// Delivers this many earlier messages again.
    Replay(u64),
    /// Resets most connections of a replica.
    ResetConnections(ReplicaId),
    /// Restores all connections.
    HealNetwork,

    /// Moves a wall clock by this many microseconds.
    ClockJump(ReplicaId, i64),
    /// Sets the rate of a wall clock, in thousandths; 0 stops it.
    WallRate(ReplicaId, u64),
    /// Sets the rate of both clocks of a replica, in thousandths.
    ClockRate(ReplicaId, u64),
    /// Lets this many days pass at once, on all wall clocks. Healing does not undo that.
    SkipDays(u64),

    /// A correct client process is killed, and another one starts with the same keys.
    ClientRestarts(ClientId),
    /// Makes a client give up its open requests.
    ClientGivesUp(ClientId),
    /// A correct client writes a value of this many bytes.
    LargePut(usize),
    /// A correct client submits an operation about which the releases disagree.
    Submit(Disputed),
}

impl Fault {
    /// Names the fault without its target.
    pub fn name(&self) -> String {
        let text = format!("{self:?}");
        match self {
            Fault::CrashAt(_, point, _) => format!("CrashAt {point:?}"),
            _ => text.split(['(', ' ']).next().unwrap_or("").to_string(),
        }
    }

    /// Whether the fault makes a replica faulty: byzantine, or with possible data loss.
    pub fn makes_faulty(&self) -> bool {
        matches!(
            self,
            Fault::TurnByzantine(..)
                | Fault::Recover(_)
                | Fault::LoseDisk(_)
                | Fault::LoseDiskUnnoticed(_)
                | Fault::RestoreBackup(_)
                | Fault::IgnoreSyncs(_)
        )
    }

    /// Returns the replicas that a fault names.
    pub fn replicas(&self) -> Vec<ReplicaId> {
        match self {
            Fault::Crash(id)
            | Fault::Stop(id)
            | Fault::CrashAt(id, ..)
            | Fault::Restart(id)
            | Fault::Install(id, _)
            | Fault::Pause(id, _)
            | Fault::When(id, ..)
            | Fault::AssumeSlowLinks { id, .. }
            | Fault::TurnByzantine(id, _)
            | Fault::Repair(id)
            | Fault::MoveTo(id, _)
            | Fault::Recover(id)
            | Fault::ReplayKeys(id)
            | Fault::LoseDisk(id)
            | Fault::LoseDiskUnnoticed(id)
            | Fault::CopyDisk(id)
            | Fault::RestoreBackup(id)
            | Fault::IgnoreSyncs(id)
            | Fault::FailSync(id)
            | Fault::FillDisk(id, _)
            | Fault::SlowDisk(id)
            | Fault::NearlyFillDisk(id)
            | Fault::ResetConnections(id)
            | Fault::ClockJump(id, _)
            | Fault::WallRate(id, _)
            | Fault::ClockRate(id, _) => vec![*id],
            Fault::CutOneWay(from, to) => vec![*from, *to],
            Fault::Partition(island) | Fault::CutClient(_, island) => island.clone(),
            Fault::Damage(replicas) | Fault::DamageAndRestart(replicas) => replicas.clone(),
            Fault::Bridge(bridge, island) => {
                island.iter().copied().chain(std::iter::once(*bridge)).collect()
            }
            Fault::CrashPrimary(_)
            | Fault::CrashAll
            | Fault::RestartAll
            | Fault::PausePrimary(_)
            | Fault::IsolateInTurn(_)
            | Fault::HoldMessages(_)
            | Fault::Replay(_)
            | Fault::HealNetwork
            | Fault::LargePut(_)
            | Fault::Submit(_)
            | Fault::SkipDays(_)
            | Fault::ClientRestarts(_)
            | Fault::ClientGivesUp(_) => vec![],
        }
    }
}

/// A stage of a replica's recovery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    /// It has just started.
    Started,
    /// It has begun to fetch a state.
    Fetching,
    /// It has begun to vote, after a start or in a new epoch.
    Voting,
}

/// A point in a replica's work at which it can crash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CrashPoint {
    /// Before anything of a step is written.
    BeforeAppend,
    /// After the log records are written, before any message is sent.
    Appended,
    /// After the messages that need no sync are sent, before the sync.
    FreeSent,
    /// After the sync, before the messages that waited for it are sent.
    Synced,
    /// After half of the messages that waited for the sync are sent.
    HalfSent,
    /// After the log is compacted, before the sync.
    Compacted,
    /// While a state is written.
    WritingState,
    /// After a state is written, before the replica knows of it.
    StateWritten,
    /// Within one of the next file operations, of any thread.
    FileOperation,
}

pub const CRASH_POINTS: [CrashPoint; 9] = [
    CrashPoint::FileOperation,
    CrashPoint::BeforeAppend,
    CrashPoint::Appended,
    CrashPoint::FreeSent,
    CrashPoint::Synced,
    CrashPoint::HalfSent,
    CrashPoint::Compacted,
    CrashPoint::WritingState,
    CrashPoint::StateWritten,
];
