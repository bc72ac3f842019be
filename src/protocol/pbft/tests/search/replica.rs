//! A correct replica: the real `Agreement`, and a caller that does what `lib.rs` demands.
//!
//! The caller does no more than that. For example, it syncs its log only when an output requires
//! it, and deletes each batch as soon as the agreement allows it.

use super::adversary::Adversary;
use super::cases::{Case, Cases};
use super::fingerprint::{Id, Table};
use super::items::{Item, list, name, unverified};
use super::promises::{Promises, require_same_commitments, require_to_keep_abstaining};
use super::scope::{Disks, Order, Scope};
use crate::tests::{options, reference::Reference, sign};
use crate::{Admission, Agreement, AgreementOptions, EpochContext, Event, Message, MessageError};
use crate::{Evidence, Output, Record, Verified, VerifiedStartAnswer, VoteKind};
use crate::{PrePrepare, Prepare};
use quorate_core::model::Model;
use quorate_core::types::{Digest, Nonce, ReplicaId, Seq, View};
use std::collections::BTreeSet;
use std::ops::Range;

/// Something that happens to a replica. Each `Id` is that of an [`Item`].
#[derive(Clone, Hash)]
pub(super) enum Input {
    Propose(View, Seq, Digest),
    /// A message arrives, or all the prepares of a prepared certificate arrive.
    Receive(Id),
    /// A commit certificate arrives, or the replica finds it on its own disk.
    LearnDecision(Id),
    FetchBatch(Digest),
    AskForView(View),
    /// These view-changes arrive, and the replica tries to build a new-view from them.
    Lead(Vec<Id>),
    SkipVotes,
    HearOfSlowPeer,
    Attest(Seq),
    /// The replica has the state of this checkpoint certificate on disk, executed or fetched.
    Stabilize(Id),
    BeginVoting,
    /// The oldest reservation that the agreement has not heard about is on disk.
    ConfirmReservation,
    Compact,
    StopAndRestart,
    /// Nothing happens, but the replica may crash.
    Wait,
}

/// How a step ends.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Ending {
    Normal,
    /// The replica crashes before it can sync, and restarts with this many records in its log.
    Crash(usize),
}

/// What is the same for all replicas and steps of a search.
pub(super) struct Setting<'a> {
    pub(super) scope: &'a Scope,
    pub(super) epoch: &'a EpochContext,
    pub(super) items: &'a Table<Item>,
    pub(super) cases: &'a mut Cases,
}

impl Setting<'_> {
    pub(super) fn of(adversary: &mut Adversary) -> Setting<'_> {
        let Adversary { scope, epoch, items, cases, .. } = adversary;
        Setting { scope, epoch, items, cases }
    }
}

#[derive(Clone, Hash)]
pub(super) struct Replica {
    pub(super) agreement: Agreement,
    pub(super) is_voting: bool,
    pub(super) batches: BTreeSet<Digest>,
    /// Once the replica has no restart left, nobody will read its log, so we keep it empty.
    pub(super) log: Vec<Record>,
    /// The number of records that are on disk for certain.
    pub(super) synced: usize,
    /// The number of records that the last compaction wrote at once. No copy of the log has fewer.
    compacted: usize,
    unconfirmed: Vec<Reservation>,
    /// The view and end of the latest reservation that the agreement knows to be on disk.
    pub(super) confirmed: Option<(View, Seq)>,
    pub(super) restarts_left: u8,
    pub(super) promises: Promises,
}

#[derive(Clone, Hash)]
struct Reservation {
    view: View,
    up_to: Seq,
    /// The length of the log up to the reservation's record.
    position: usize,
}

/// Calls a method of the agreement, and counts that call.
macro_rules! call {
    ($replica:ident, $setting:ident, $method:ident($($argument:expr),*)) => {{
        $setting.cases.count(Case::Call(stringify!($method)));
        $replica.agreement.$method($($argument),*)
    }};
}

impl Replica {
    pub(super) fn new(id: ReplicaId, scope: &Scope) -> Replica {
        let mut agreement = Agreement::new(&scope.epoch(), options_in(scope, id));
        let is_voting = scope.epoch_length.is_none();
        if is_voting {
            agreement.begin_voting(None);
        }
        Replica {
            agreement,
            is_voting,
            batches: BTreeSet::new(),
            log: Vec::new(),
            synced: 0,
            compacted: 0,
            unconfirmed: Vec::new(),
            confirmed: None,
            restarts_left: scope.restarts,
            promises: Promises::default(),
        }
    }

    /// Returns the replica after an input, and the messages that it has sent. Returns `None` if the
    /// input does not apply to this state.
    pub(super) fn step(
        &self,
        input: &Input,
        ending: Ending,
        setting: &mut Setting,
    ) -> Option<(Replica, Vec<Message>)> {
        if !self.may_take(input, setting) {
            return None;
        }
        let mut next = self.clone();
        next.take(input, setting)?;
        let sent = next.carry_out_outputs(ending, setting);
        if let Ending::Crash(kept) = ending {
            next.log.truncate(kept);
            next.restart(setting)?;
        }

        let has_helped_peer = matches!(input, Input::HearOfSlowPeer) && !sent.is_empty();
        setting.cases.count_if(Case::SkippedVoteCast, has_helped_peer);

        let needed = call!(next, setting, retain_needed_batches());
        next.batches.retain(|batch| needed.contains(batch));
        next.check_state(setting);
        next.forget_the_past(setting.scope);
        Some((next, sent))
    }

    /// Drops what only a restart could need, once none can follow. Far more states are equal then.
    fn forget_the_past(&mut self, scope: &Scope) {
        let is_in_last_view = self.agreement.view() == scope.last_view();
        if is_in_last_view && !scope.restarts_in_last_view {
            self.restarts_left = 0;
        }
        if self.restarts_left == 0 {
            self.log.clear();
            self.synced = 0;
            self.compacted = 0;
            self.unconfirmed.clear();
            self.confirmed = None;
            if scope.merges {
                self.promises.forget_left_views();
            }
        }
    }

    /// The lengths that the log may have if the replica crashes while it takes an input.
    pub(super) fn crash_points(&self, input: &Input, setting: &mut Setting) -> Range<usize> {
        if self.restarts_left == 0 || matches!(input, Input::Compact | Input::StopAndRestart) {
            return 0..0;
        }
        if let Input::Wait = input {
            let shortest =
                if setting.scope.disks == Disks::Sound { self.synced } else { self.compacted };
            return shortest..self.log.len() + 1;
        }

        // A crash in a step that logs nothing is like a crash just before that step.
        let mut next = self.clone();
        next.take(input, setting);
        let outputs = std::iter::from_fn(|| next.agreement.poll());
        match outputs.filter(|output| matches!(output, Output::Persist(_))).count() {
            0 => 0..0,
            records => self.synced..self.log.len() + records + 1,
        }
    }

    /// Whether a correct caller could make this call.
    pub(super) fn may_take(&self, input: &Input, setting: &Setting) -> bool {
        let scope = setting.scope;
        let agreement = &self.agreement;
        let views = agreement.views();
        match input {
            Input::Propose(view, seq, _) => {
                views.current() == *view && agreement.next_seq(seq.previous()) == Some(*seq)
            }
            Input::Receive(id) => match &setting.items[*id] {
                // Prepares without their proposal change nothing until that proposal arrives, and
                // within the order of the phases, it is too late for that.
                Item::Prepared(proof) if scope.order == Order::Phases => views
                    .slot(proof.seq())
                    .is_some_and(|slot| slot.digest() == Some(proof.digest())),
                _ => true,
            },
            Input::FetchBatch(batch) => !self.batches.contains(batch),
            Input::AskForView(view) => self.is_voting && *view > views.current(),
            Input::Lead(_) if scope.arrive_singly(VoteKind::ViewChange) => true,
            Input::Lead(_) => views.is_primary() && !views.is_active(),
            Input::Attest(seq) => self.state_at(*seq).is_some(),
            Input::BeginVoting => !self.is_voting,
            Input::ConfirmReservation => !self.unconfirmed.is_empty(),
            Input::StopAndRestart | Input::Compact | Input::Wait => self.restarts_left > 0,
            _ => true,
        }
    }

    fn take(&mut self, input: &Input, setting: &mut Setting) -> Option<()> {
        let items = setting.items;
        let end = setting.scope.end();
        match *input {
            Input::Propose(_, seq, batch) => {
                self.batches.insert(batch);
                call!(self, setting, propose(seq, batch));
            }
            Input::Receive(id) => self.receive(&items[id], setting),
            Input::LearnDecision(id) => {
                let Item::Committed(certificate) = items[id].clone() else { unreachable!() };
                if self.is_voting {
                    let _ = call!(self, setting, on_commit_certificate(certificate));
                } else {
                    call!(self, setting, restore_decision(certificate));
                }
            }
            Input::FetchBatch(batch) => self.fetch(batch, setting),
            Input::AskForView(view) => call!(self, setting, start_view_change(view)),
            Input::Lead(ref view_changes) => {
                view_changes.iter().for_each(|id| self.receive(&items[*id], setting));
                let authors = Vec::from_iter(view_changes.iter().map(|id| items[*id].label().by));
                call!(self, setting, send_new_view(&authors)).then_some(())?;
            }
            Input::SkipVotes => call!(self, setting, skip_votes_on_decided()),
            Input::HearOfSlowPeer => call!(self, setting, on_peer_progress(setting.epoch.start)),
            Input::Attest(seq) => {
                // A replica whose state has diverged since its vote would ask for another digest.
                let has_voted = self.promises.has_attested(seq);
                let state = if has_voted { Digest::of(b"diverged") } else { self.state_at(seq)? };
                call!(self, setting, vote_for_checkpoint(seq, state));
            }
            Input::Stabilize(id) => {
                let Item::Stable(certificate) = items[id].clone() else { unreachable!() };
                let is_last = Some(certificate.seq()) == end;
                let before = self.agreement.stable();
                let expected = if is_last { before } else { before.max(certificate.seq()) };
                if !call!(self, setting, certify_start(&certificate)) {
                    call!(self, setting, make_stable(certificate, end));
                }
                assert_eq!(self.agreement.stable(), expected, "the stable checkpoint is wrong");
            }
            Input::BeginVoting => {
                self.is_voting = true;
                call!(self, setting, begin_voting(end));
            }
            Input::ConfirmReservation => {
                let Reservation { view, up_to, position } = self.unconfirmed.remove(0);
                self.synced = self.synced.max(position);
                self.confirmed = Some((view, up_to));
                call!(self, setting, on_reserved(view, up_to));
            }
            Input::Compact => self.compact(setting),
            Input::StopAndRestart => {
                self.is_voting = false;
                call!(self, setting, stop());
                self.carry_out_outputs(Ending::Normal, setting);
                self.restart(setting)?;
            }
            Input::Wait => {}
        }
        Some(())
    }

    fn receive(&mut self, item: &Item, setting: &mut Setting) {
        for message in self.messages_in(item, setting) {
            let verdict = match message {
                Message::PrePrepare(proposal) => {
                    // The caller may also pass on a proposal that an earlier check has admitted, so
                    // `accept` must refuse whatever `on_pre_prepare` refuses now.
                    let batch = proposal.body.digest;
                    let admission = call!(self, setting, on_pre_prepare(&proposal));
                    let verdict = call!(self, setting, accept(proposal));
                    assert_eq!(verdict.is_ok(), admission == Ok(Admission::NeedsCheck));
                    self.batches.extend(verdict.is_ok().then_some(batch));
                    verdict
                }
                Message::Prepare(vote) => call!(self, setting, on_prepare(vote)),
                Message::Commit(vote) => call!(self, setting, on_commit(vote)),
                Message::Checkpoint(vote) => call!(self, setting, on_checkpoint(vote)),
                Message::ViewChange(signed) => call!(self, setting, on_view_change(signed)),
                Message::NewView(signed) => {
                    let is_unasked = signed.body.view > self.agreement.views().current();
                    setting.cases.count_if(Case::EntersUnasked, is_unasked);
                    call!(self, setting, on_new_view(signed))
                }
            };
            setting.cases.count_if(Case::OldMessage, verdict == Err(MessageError::OldView));
        }
    }

    /// If we merge, one prepared certificate stands for those of all signers. We then deliver the
    /// one that gets this replica furthest, which consists only of the prepares of others.
    fn messages_in(&self, item: &Item, setting: &Setting) -> Vec<Message> {
        match item {
            Item::Prepared(proof) if setting.scope.merges => {
                let PrePrepare { view, seq, digest, by: primary } = proof.proposal().body;
                let is_other_backup = |id: &ReplicaId| *id != primary && *id != self.agreement.id;
                let backups = setting.epoch.committee.replicas().filter(is_other_backup).take(2);
                backups
                    .map(|by| Message::Prepare(sign(Prepare { view, seq, digest, by })))
                    .collect()
            }
            _ => item.messages(),
        }
    }

    fn fetch(&mut self, batch: Digest, setting: &mut Setting) {
        self.batches.insert(batch);
        call!(self, setting, on_batch(batch));
    }

    /// The digest of the state after a number, if the replica can execute that far. It depends on
    /// all batches up to the number.
    pub(super) fn state_at(&self, seq: Seq) -> Option<Digest> {
        if seq <= self.agreement.stable() {
            let certified = self.agreement.stable_certificate().map(|proof| proof.digest());
            let is_stable = seq == self.agreement.stable();
            return is_stable.then(|| certified.unwrap_or(Digest::of(b"the first state")));
        }
        let batch = self.agreement.certificates().decided(seq)?.digest();
        Some(Digest::of_parts(&[&self.state_at(seq.previous())?.0, &batch.0]))
    }

    /// Returns the messages that leave the replica. Before a crash, those are only the votes that
    /// wait for no sync.
    fn carry_out_outputs(&mut self, ending: Ending, setting: &mut Setting) -> Vec<Message> {
        let mut sent = Vec::new();
        let mut announced_commit = None;
        let mut has_entered = false;
        while let Some(output) = call!(self, setting, poll()) {
            let waits_for_sync = matches!(output, Output::SendAfterSync(_));
            let message = match output {
                Output::Persist(record) => {
                    self.check_record(&record, setting);
                    self.log.extend((self.restarts_left > 0).then_some(record));
                    continue;
                }
                Output::ConfirmAfterSync(view, up_to) => {
                    self.unconfirmed.push(Reservation { view, up_to, position: self.log.len() });
                    continue;
                }
                Output::Event(event) => {
                    match &event {
                        Event::CommitSigned(view, seq) => announced_commit = Some((*view, *seq)),
                        Event::Entered(_) => has_entered = true,
                        Event::Counted(..) => setting.cases.count_if(Case::EarlyVote, has_entered),
                        _ => {}
                    }
                    self.handle(&event, setting);
                    continue;
                }
                Output::SendAfterSync(_) if ending != Ending::Normal => continue,
                Output::SendAfterSync(message) => {
                    self.synced = self.log.len();
                    message
                }
                Output::SendNow(vote) => vote.into(),
            };
            if let Message::Commit(vote) = &message {
                // The caller answers no read between this event and the batch's execution (RD-3).
                let place = (vote.body.view, vote.body.seq);
                assert_eq!(announced_commit, Some(place), "no event announces its commit");
            }
            if setting.scope.disks != Disks::Lying {
                self.check_message(&message, waits_for_sync, setting);
            }
            sent.push(message);
        }
        sent
    }

    fn handle(&mut self, event: &Event, setting: &mut Setting) {
        let epoch = setting.epoch;
        match event {
            Event::Accepted(proposal) if !setting.scope.missing_batches => {
                self.fetch(proposal.body.digest, setting);
            }
            Event::Decided(seq, batch) => {
                let certificate = self.agreement.certificates().decided(*seq);
                let certificate = certificate.expect("it reports a decision without a certificate");
                assert_eq!((certificate.seq(), certificate.digest()), (*seq, *batch));
                assert!(certificate.is_valid(epoch), "it decides without a quorum of commits");
            }
            Event::Entered(new_view) => {
                let window_end = self.agreement.window_end();
                let is_above = new_view.proposals().any(|chosen| chosen.body.seq > window_end);
                setting.cases.count_if(Case::ChosenAboveWindow, is_above);
            }
            Event::Certified(certificate) => {
                assert!(certificate.is_valid(epoch), "it certifies a state without a quorum");
            }
            // No correct replica contradicts itself, so valid evidence cannot accuse one.
            Event::Equivocation(evidence) => {
                assert!(evidence.is_valid(epoch), "its evidence proves nothing");

                // Two merged view-changes or new-views can differ in proofs that we ignore.
                let may_be_merged =
                    matches!(***evidence, Evidence::ViewChange(..) | Evidence::NewView(..));
                setting.cases.count_if(Case::Equivocation, !may_be_merged);
            }
            _ => {}
        }
    }

    /// Replaces the log by its head, and the votes and certificates above the stable checkpoint.
    fn compact(&mut self, setting: &Setting) {
        let stable = self.agreement.stable();
        let is_kept = |record: &Record| match record {
            Record::PrePrepare(proposal) | Record::Chosen(proposal) => proposal.body.seq > stable,
            Record::Prepare(vote) => vote.body.seq > stable,
            Record::Prepared(certificate) => certificate.seq() > stable,
            Record::Checkpoint(vote) => vote.body.seq > stable,
            _ => false,
        };
        let mut log = self.agreement.log_head();
        log.extend(self.log.iter().filter(|record| is_kept(record)).cloned());

        let restart = |log: &[Record]| self.restarted(log, setting);
        require_same_commitments(&restart(&self.log), &restart(&log));
        self.log = log;
        self.compacted = self.log.len();
        self.synced = self.log.len();
        for reservation in &mut self.unconfirmed {
            reservation.position = 0;
        }
    }

    fn restarted(&self, log: &[Record], setting: &Setting) -> Agreement {
        Agreement::restart(
            setting.epoch,
            options_in(setting.scope, self.agreement.id),
            log.to_vec(),
        )
    }

    /// Starts again from the log. Returns `None` if the replica halts, because it is then like one
    /// that gets no further input, and the search has that case already.
    fn restart(&mut self, setting: &mut Setting) -> Option<()> {
        let has_lost_synced_records = self.log.len() < self.synced;
        let restarted = self.restarted(&self.log, setting);
        if !has_lost_synced_records {
            require_to_keep_abstaining(&self.agreement, &restarted);
        }
        self.agreement = restarted;
        self.is_voting = false;
        self.synced = self.log.len();
        self.unconfirmed.clear();
        self.confirmed = self.last_synced_reservation();
        self.restarts_left -= 1;

        self.batches.clear();
        for record in self.log.clone() {
            match record {
                Record::PrePrepare(proposal) => self.fetch(proposal.body.digest, setting),
                Record::Prepared(certificate) => self.fetch(certificate.digest(), setting),
                _ => {}
            }
        }
        if !setting.scope.missing_batches {
            for (_, batch) in Vec::from_iter(self.agreement.views().accepted(Seq::GENESIS)) {
                self.fetch(batch, setting);
            }
        }
        self.carry_out_outputs(Ending::Normal, setting);

        let verify =
            |message: &Message| Verified::check(unverified(message), setting.epoch, &Model);
        let held = self.promises.sent.iter().flat_map(|message| verify(message)).collect();
        let view = View::FIRST;
        let answer =
            VerifiedStartAnswer { nonce: Nonce(0), view, highest: None, stable: None, held };
        call!(self, setting, compare_log_with(&answer));
        if self.agreement.is_halted() {
            assert!(has_lost_synced_records, "it halts although its log is intact");
            setting.cases.count(Case::RollbackNoticed);
            return None;
        }
        setting.cases.count_if(Case::UnloggedVote, self.has_unlogged_vote());
        setting.cases.count_if(Case::RestartDuringViewChange, !self.agreement.views().is_active());
        Some(())
    }
}

fn options_in(scope: &Scope, id: ReplicaId) -> AgreementOptions {
    let reservation = if scope.restarts > 0 { scope.reservation } else { 0 };
    AgreementOptions { reservation, ..options(id) }
}

impl Input {
    /// Says what the replica does.
    pub(super) fn in_words(&self, items: &Table<Item>) -> String {
        match self {
            Input::Propose(_, seq, batch) => format!("proposes {} at number {seq}", name(*batch)),
            Input::Receive(id) => format!("receives {}", items[*id]),
            Input::LearnDecision(id) => format!("gets a certificate of {}", items[*id]),
            Input::FetchBatch(batch) => format!("fetches batch {}", name(*batch)),
            Input::AskForView(view) => format!("asks for view {view}"),
            Input::Lead(view_changes) => {
                format!("leads with {}", list(view_changes.iter().map(|id| items[*id].to_string())))
            }
            Input::SkipVotes => "begins to skip its votes on decided batches".into(),
            Input::HearOfSlowPeer => "hears that a peer has decided nothing".into(),
            Input::Attest(seq) => format!("wants to vote for checkpoint {seq}"),
            Input::Stabilize(id) => format!("has saved the state with {}", items[*id]),
            Input::BeginVoting => "begins to vote".into(),
            Input::ConfirmReservation => "learns that a reservation is on disk".into(),
            Input::Compact => "compacts its log".into(),
            Input::StopAndRestart => "stops and restarts".into(),
            Input::Wait => "waits".into(),
        }
    }
}

impl Ending {
    pub(super) fn in_words(self) -> Option<String> {
        let Ending::Crash(kept) = self else { return None };
        Some(format!("  It crashes, and restarts with {kept} records in its log."))
    }
}
