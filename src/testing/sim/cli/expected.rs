//! Coverage that many random seeds must reach.
//!
//! If an item is missing, the generator no longer produces it, and the runs prove nothing about it.

use quorate_byzantine::behaviours;
use quorate_sim::Coverage;
use quorate_sim::checker::Case;
use quorate_sim::plan::{CLIENT_ATTACKS, CRASH_POINTS};

/// Number of seeds after which all items are expected.
const ENOUGH_SEEDS: u64 = 10_000;

/// Number of seeds after which the frequent cases are expected. CI runs this many.
const SHORT_SWEEP: u64 = 300;

/// At least one in this many runs must have a new-view with rival certificates. Agreement rests on
/// that choice, and a mistake in it may show only for one kind of rivals.
const RIVALS_EVERY: u64 = 10;

/// The cases that a short sweep must reach. CI draws new seeds whenever the code changes, so a case
/// belongs here only if it occurs in at least 12 of 300 runs on average. A sweep then misses it by
/// chance less than once in 100,000 times.
const FREQUENT_CASES: &[Case] = &[
    Case::NullBatchWins,
    Case::NullBatchLoses,
    Case::DecidedBatchWins,
    Case::RivalsWithDifferentCheckpoints,
    Case::DecisionKnownOnlyToClient,
    Case::CheckpointAboveState,
    Case::ChosenAboveWindow,
    Case::ViewNotAskedFor,
    Case::TwoNewViews,
    Case::ChosenAtEndOfEpoch,
    Case::CommitRuledOut,
    Case::TentativeReplyRuledOut,
    Case::RestartInViewChange,
    Case::RestartWithRuledOutCertificate,
    Case::RestartWithLostVote,
    Case::ChosenBatchInReservedRange,
    Case::CommitAfterAbstaining,
    Case::ConflictingProposalAfterRestart,
];

/// The cases that only a long sweep must reach.
const RARE_CASES: &[Case] = &[Case::RivalsAtEndOfEpoch, Case::SingleCertificateOfDecision];

const FAULTS: &[&str] = &[
    "AssumeSlowLinks",
    "CopyDisk",
    "CrashAll",
    "Bridge",
    "ClientGivesUp",
    "ClientRestarts",
    "ClockJump",
    "Crash",
    "CrashPrimary",
    "CutClient",
    "HoldMessages",
    "FillDisk",
    "IgnoreSyncs",
    "HealNetwork",
    "MoveTo",
    "CutOneWay",
    "Partition",
    "Pause",
    "PausePrimary",
    "RestoreBackup",
    "ClockRate",
    "Replay",
    "Restart",
    "Damage",
    "DamageAndRestart",
    "IsolateInTurn",
    "SkipDays",
    "SlowDisk",
    "Stop",
    "WallRate",
    "when Fetching",
    "when Started",
    "when Voting",
    "LoseDisk",
    "LoseDiskUnnoticed",
    "crash within the commit of a state",
    "failed sync",
    "no room on disk",
    "refuses to start",
    "replayed message",
    "replayed request",
    "rollback detected",
    "unsynced records lost",
];

const RUNS: &[&str] = &[
    "a changed client",
    "a checkup",
    "a correct client that was revoked",
    "a correct client with new keys",
    "a fault that moved",
    "a lock that changed its holder",
    "a new epoch",
    "a reported split",
    "a split",
];

const PROPOSALS: &[&str] =
    &["Blocked", "Executed", "Expired", "Open", "Refused", "Stale", "Withdrawn"];

/// Why commands are refused. The rarest reasons are left out.
const REFUSALS: &[&str] = &[
    "Address",
    "Admins",
    "BadKey",
    "ClientKey",
    "ClientNameUsed",
    "ClientRights",
    "ClientUnknown",
    "Expiry",
    "InUse",
    "Misstated",
    "NameInUse",
    "NoProposal",
    "NotAMember",
    "NotOpened",
    "NotOwner",
    "Parameters",
    "PartyClient",
    "PolicyNotEmpty",
    "PolicyOverlap",
    "PolicyParties",
    "PolicyPrefix",
    "PreviousKey",
    "Size",
    "Stale",
    "WrongSerial",
];

const CHANGE_REQUESTS: &[&str] =
    &["executed", "open", "rejected", "stale", "superseded", "withdrawn"];

const HISTORIES: &[&str] = &[
    "line alone",
    "line consent",
    "line expiry",
    "line from before the switch",
    "line gap",
    "line that outlived its compaction",
    "line unknown",
    "refused before the switch",
    "with a further page",
];

const EVENTS: &[&str] = &[
    "Diverged",
    "Entered",
    "Executed",
    "MayVote",
    "AwaitsNextEpoch",
    "BeganEpoch",
    "RolledBack",
    "Stable",
    "TransferBegan",
    "TransferDone",
    "TransferOvertaken",
    "evidence",
    "reliable again",
    "complains CannotPropose",
    "complains EndOfTerm",
    "complains Joined",
    "complains Deadline",
    "complains PrimaryResigned",
    "complains PrimaryUnavailable",
    "complains Silence",
    "complains Stopping",
];

const READS: &[&str] = &[
    "bundle of several operations",
    "command SetAdmins",
    "command SwitchVersion",
    "version switched",
    "refused by a policy",
    "call or upload refused",
    "keys amended",
    "client revoked within its request",
    "run inputs that share a step",
    "run slow disks at all replicas",
    "bytes sent",
    "event Skipped",
    "event connection closed",
    "event long work",
    "fault connection timed out",
    "fault ResetConnections",
    "fault LargePut",
    "fault damage in log",
    "fault damage in log/manifest",
    "fault damage in voting-keys",
    "fault damage in links",
    "fault damage in states.redb",
    "fault start with damage: KeepsKey",
    "fault start with damage: LosesKey",
    "event disk repaired",
    "fault NearlyFillDisk",
    "ledger batch followed",
    "ledger has a gap",
    "shown votes that the party had collected",
    "no receipts",
    "changes watched",
    "part of a revision watched",
    "watch refused",
    "read from the mirror",
    "result accepted tentatively",
    "batch decided by a client first",
    "read by quorum",
    "transaction or read of a range",
    "read ordered",
    "wrong answer noticed",
    "receipts",
    "silent replicas asked",
    "ticket abandoned",
    "ticket timed out",
];

const SESSIONS: &[&str] = &[
    "born below the floor",
    "born in the future",
    "evicted",
    "evicted before its request",
    "expired under a request",
    "not refreshed by a replay",
    "replaced before its request",
];

const SHOWN: &[&str] = &[
    "checkpoint certificate",
    "commit certificate",
    "evidence",
    "links",
    "new view with nulls",
    "part of a state",
    "prepared certificates",
];

const REJECTS: &[&str] = &[
    "AboveWindow",
    "Acknowledged",
    "BadCertificate",
    "BadNewView",
    "BadSignature",
    "BadTime",
    "BadViewChange",
    "BelowWindow",
    "ChangingViews",
    "Conflict",
    "Duplicate",
    "EmptyBatchTooSoon",
    "ForgedRequest",
    "FromSelf",
    "FutureView",
    "NotHere",
    "NotReady",
    "OldCertificate",
    "OldView",
    "OtherEpoch",
    "OutOfRange",
    "RepeatedItem",
    "TooLarge",
    "UnknownAuthor",
    "Unrequested",
    "WrongDigest",
    "WrongNextKey",
    "WrongTimer",
    "WrongNonce",
    "WrongPart",
    "WrongRole",
];

/// The items that a long sweep must reach besides the frequent cases, by their names in the coverage.
fn expected() -> Vec<String> {
    let prefixed = |prefix: &'static str, names: &'static [&'static str]| {
        names.iter().map(move |name| format!("{prefix} {name}"))
    };
    behaviours()
        .into_iter()
        .map(|role| format!("behaviour {}", role.name))
        .chain(["behaviour twins".to_string()])
        .chain(prefixed("fault", FAULTS))
        .chain(CRASH_POINTS.iter().map(|moment| format!("fault crash at {moment:?}")))
        .chain(CLIENT_ATTACKS.iter().map(|hostility| format!("hostile client {hostility:?}")))
        .chain(prefixed("run", RUNS))
        .chain(RARE_CASES.iter().map(|case| case.name()))
        .chain(prefixed("proposal", PROPOSALS))
        .chain(prefixed("refusal", REFUSALS))
        .chain(prefixed("change request", CHANGE_REQUESTS))
        .chain(prefixed("history", HISTORIES))
        .chain(prefixed("event", EVENTS))
        .chain(prefixed("reject", REJECTS))
        .chain(prefixed("session", SESSIONS))
        .chain(prefixed("shown", SHOWN))
        .chain(READS.iter().map(|name| (*name).to_string()))
        .collect()
}

/// Returns what this many runs should have reached, and did not.
pub fn missing(coverage: &Coverage, runs: u64) -> Vec<String> {
    if runs < SHORT_SWEEP {
        return Vec::new();
    }
    let mut missing = Vec::from_iter(FREQUENT_CASES.iter().map(|case| case.name()));
    if runs >= ENOUGH_SEEDS {
        missing.extend(expected());
    }
    missing.retain(|item| !coverage.0.contains_key(item));

    let rivals = Case::RivalCertificates.name();
    let needed = runs.div_ceil(RIVALS_EVERY);
    let reached = coverage.0.get(&rivals).copied().unwrap_or_default();
    if reached < needed {
        missing.push(format!("{rivals} (in {reached} runs, but {needed} are required)"));
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frequent_cases_with_rivals(runs_with_rivals: u64) -> Coverage {
        let mut coverage = Coverage::default();
        for case in FREQUENT_CASES {
            coverage.count(&case.name());
        }
        coverage.add(&Case::RivalCertificates.name(), runs_with_rivals);
        coverage
    }

    #[test]
    fn tenth_of_a_sweep_must_have_rival_certificates() {
        assert!(missing(&frequent_cases_with_rivals(30), 300).is_empty());
        assert_eq!(
            missing(&frequent_cases_with_rivals(29), 300),
            ["case RivalCertificates (in 29 runs, but 30 are required)"]
        );
    }

    #[test]
    fn longer_sweeps_must_reach_more() {
        let mut coverage = frequent_cases_with_rivals(1_000);
        coverage.0.remove(&Case::NullBatchWins.name());

        assert!(missing(&coverage, 299).is_empty());
        assert_eq!(missing(&coverage, 300), [Case::NullBatchWins.name()]);
        assert!(missing(&coverage, 10_000).contains(&Case::RivalsAtEndOfEpoch.name()));
    }
}
