//! The transitions of the machines, apart from those that every call takes.
//!
//! Random tests say nothing about what they never reach. So they count these, and fail if one is
//! missing.

macro_rules! transitions {
    ($($group:ident: [$($name:ident,)*])*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(super) enum Transition {
            $($($name,)*)*
        }

        $(#[cfg(test)]
        pub(super) const $group: &[Transition] = &[$(Transition::$name),*];)*
    };
}

transitions! {
    MACHINE: [
        // context
        LateReplyIsDropped,
        // lists
        ListWaitsForRoom,
        // subscriptions
        WatchOutlastsAFailure,
        PreviousValueIsReadAgain,
        PreviousValueIsGone,
        // checks
        RecentCheckIsRenewed,
        ChecksOverlap,
        CheckWaitsForRoom,
        CheckTimesOut,
        OrderedCheckWaitsForAnother,
        OrderedCheckForbidsTheMirror,
        // feeds
        FeedEvictsARevision,
        FeedLacksPreviousValues,
        FeedSkipsCompactedChanges,
        FeedIsInterrupted,
        UnusedFeedEnds,
        FeedResubscribes,
        FeedIsWidened,
        WideningWaitsForAReply,
        FeedIsNarrowed,
        FeedIsForbidden,
        FeedHasNoPrefix,
        // mirror
        MirrorLosesItsRight,
        IdleMirrorStops,
        MirrorStopsUnderWrites,
        MirrorIsEmptied,
        PageIsOlderThanTheFeed,
        PageCatchesUp,
        MirrorReadsAhead,
        MirrorFailsToStart,
        WritesEvictSegments,
        // reads
        ReadIsOfAFutureRevision,
        ReadGivesUpOnTheMirror,
        ReadIsSentInParts,
        ReadUsesARecentCheck,
        ReadAwaitsChanges,
        ReadHitsItsFirstKeys,
        ReadHits,
        ReadIsOvertakenTooOften,
        OvertakenReadFillsTheMirror,
        // watches
        HistoryWaitsForRoom,
        WatchBeginsBeforeACompaction,
        WatchIsCompacted,
        WatchCatchesUp,
        HistoryContinues,
        HistoryIsOpenedAgain,
        StreamFails,
        StreamYields,
        WatchLosesItsRight,
        WatchGetsAPartOfTheFeed,
        WatchMovesToAnotherFeed,
        ProgressReportWaits,
        ProgressReportIsLeftOut,
        IdleWatchReportsProgress,
        WatchIsRefused,
        WatchGetsFragments,
        // locks
        ReleaseStartsAgain,
        ProclaimerHasNotLed,
        ObserverOutlastsAFailure,
        WaiterFollowsOneWithItsLease,
        WaiterEntersAfterItsCallerHasGone,
        UntakenLockIsGivenBack,
        WaiterAwaitsAnotherReader,
        WaiterHasLostItsKey,
        WaiterLooksAgain,
        WaiterLeavesAnEarlierKeyAlone,
        WaiterTriesAgainToLeave,
        // health
        QuorumIsInDoubt,
        HealthChecksShareAProbe,
        PageGetsAnOldSize,
        QuorumIsLost,
        WatchStalls,
        WatchStallsAlthoughFramesArrive,
    ]
    TOKENS: [
        TokenIsKnown,
        TokenHasExpired,
        LoginOutlivesItsPassword,
    ]
    LOGINS: [
        WaitingLoginIsDropped,
        LoginHasWaitedTooLong,
        LoginNeedsNoHash,
        LoginRepeatsAWrongPassword,
    ]
    RELOADS: [
        ReloadWaitsForAWrite,
    ]
}

impl Transition {
    pub(super) fn note(self) {
        #[cfg(test)]
        super::tests::note_reached(self);
    }
}
