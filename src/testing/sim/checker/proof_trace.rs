//! Exports a run as JSON lines, on which `tests/search/proof` evaluates the guards of the proof.
//!
//! This file only reports, and judges nothing. What it says about a log comes from the disk, never
//! from a message.

use super::ledger::{self, Vote, VoteKind};
use super::{Checker, OnDisk};
use quorate_core::types::{Digest, Epoch, ReplicaId};
use quorate_message::{CheckpointCertificate, NewView, PreparedCertificate, ViewChange};
use quorate_replica::{Notice, Record};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The lines so far, and what they have already reported.
#[derive(Default)]
pub(super) struct ProofTrace {
    lines: Vec<String>,
    faulty: BTreeMap<Epoch, Vec<u16>>,
    logs: BTreeMap<ReplicaId, Vec<Record>>,
    /// The votes that each replica has sent since its latest start.
    sent: BTreeSet<Vote>,
}

impl Checker {
    /// Makes the checker record a trace for the proof.
    pub fn with_proof_trace(self, is_enabled: bool) -> Checker {
        Checker { proof_trace: is_enabled.then(ProofTrace::default), ..self }
    }

    pub fn take_proof_trace(&mut self) -> Vec<String> {
        self.proof_trace.take().map(|trace| trace.lines).unwrap_or_default()
    }

    /// Exports a vote that leaves its replica, after the log of that moment.
    pub(super) fn export_vote(&mut self, vote: &Vote, on_disk: &OnDisk<'_>) {
        if !self.proof_trace.as_mut().is_some_and(|trace| trace.sent.insert(*vote)) {
            return;
        }
        self.export_log(vote.by, &on_disk.records);
        let kind = match vote.kind {
            VoteKind::Propose | VoteKind::Prepare => "vote",
            VoteKind::Commit => "commit",
            VoteKind::Checkpoint => "checkpoint",
            VoteKind::ViewChange => "view_change",
            // The pre-prepares of a new-view are votes of their own.
            VoteKind::NewView => return,
        };
        let message = describe_vote(kind, vote.view, vote.seq, vote.digest);
        self.export(vote.by, vote.epoch, json!({"event": "send", "message": message}));
    }

    /// Exports the order of records, which a compaction hides. This does not say that the record is
    /// on disk.
    pub(super) fn export_append(&mut self, id: ReplicaId, record: &Record) {
        if self.proof_trace.is_some() {
            let event = json!({"event": "append", "message": describe_record(record)});
            self.export(id, self.epoch_of(id), event);
        }
    }

    pub(super) fn export_sync<'a>(&mut self, id: ReplicaId, on_disk: impl FnOnce() -> OnDisk<'a>) {
        if self.proof_trace.is_some() {
            self.export_log(id, &on_disk().records);
        }
    }

    pub(super) fn export_restart(&mut self, id: ReplicaId, restored: &[Record]) {
        let Some(trace) = &mut self.proof_trace else { return };
        trace.sent.retain(|vote| vote.by != id);
        let votes = restored.iter().filter(|record| !matches!(record, Record::Decided(..)));
        self.export_log(id, &Vec::from_iter(votes));
        self.export(id, Record::epoch_of(restored), json!({"event": "restart"}));
    }

    /// Exports how the state of a replica came about.
    pub(super) fn export_notice(&mut self, id: ReplicaId, notice: &Notice) {
        if self.proof_trace.is_none() {
            return;
        }
        let event = match notice {
            Notice::Decided(seq, _, view) => {
                json!({"event": "decide", "seq": seq.0, "view": view.0})
            }
            Notice::Executed(seq, digest) => {
                json!({"event": "execute", "seq": seq.0, "digest": abbreviate(*digest)})
            }
            Notice::TransferDone(seq) => json!({"event": "transfer", "seq": seq.0}),
            _ => return,
        };
        self.export(id, self.epoch_of(id), event);
    }

    /// Exports a log as an edit of the previous one: the positions of deleted records, and the
    /// appended ones.
    fn export_log(&mut self, id: ReplicaId, records: &[&Record]) {
        let Some(trace) = &mut self.proof_trace else { return };
        let log = trace.logs.entry(id).or_default();
        let mut kept = 0;
        let mut deleted = Vec::new();
        log.retain(|record| {
            let is_kept = records.get(kept) == Some(&record);
            if is_kept {
                kept += 1;
            } else {
                deleted.push(kept + deleted.len());
            }
            is_kept
        });
        log.extend(records[kept..].iter().copied().cloned());
        let appended: Vec<Value> = log[kept..].iter().map(describe_record).collect();
        if !deleted.is_empty() || !appended.is_empty() {
            let event = json!({"event": "disk", "deleted": deleted, "appended": appended});
            let epoch = Record::epoch_of(log);
            self.export(id, epoch, event);
        }
    }

    /// Adds an event, after the members of its epoch if the faulty ones among them have changed.
    fn export(&mut self, id: ReplicaId, epoch: Epoch, mut event: Value) {
        let Some(mut trace) = self.proof_trace.take() else { return };
        if self.epochs.known.contains_key(&epoch) {
            let members = self.configuration(epoch).members.iter().map(|member| member.id.0);
            let is_faulty = |id| {
                !self.roster.is_accountable(id, epoch) || self.roster.may_sign_anything(id, epoch)
            };
            let faulty: Vec<u16> = members.clone().filter(|id| is_faulty(ReplicaId(*id))).collect();
            if trace.faulty.get(&epoch) != Some(&faulty) {
                let line = json!({
                    "event": "members", "epoch": epoch.0, "start": self.start_of(epoch),
                    "members": Vec::from_iter(members), "faulty": faulty,
                });
                trace.lines.push(line.to_string());
                trace.faulty.insert(epoch, faulty);
            }
        }
        event["replica"] = id.0.into();
        event["epoch"] = epoch.0.into();
        trace.lines.push(event.to_string());
        self.proof_trace = Some(trace);
    }
}

/// Returns null for a record that the proof does not model.
fn describe_record(record: &Record) -> Value {
    match record {
        Record::PrePrepare(signed, _) => {
            describe_vote("vote", signed.body.view.0, signed.body.seq.0, signed.body.digest)
        }
        Record::Prepare(signed) => {
            describe_vote("vote", signed.body.view.0, signed.body.seq.0, signed.body.digest)
        }
        Record::Checkpoint(signed) => {
            describe_vote("checkpoint", 0, signed.body.seq.0, signed.body.digest)
        }
        Record::Prepared(certificate, _) => describe_prepared(certificate),
        Record::Stable(certificate) => describe_stable(certificate),
        Record::ViewChange(signed) => describe_view_change(&signed.body),
        Record::NewView(signed) => describe_new_view(&signed.body),
        Record::Reserved(view, up_to) => {
            json!({"kind": "reservation", "view": view.0, "seq": up_to.0})
        }
        Record::Evidence(_) | Record::Epoch(..) | Record::Decided(..) | Record::Complaint(_) => {
            Value::Null
        }
    }
}

fn describe_vote(kind: &str, view: u64, seq: u64, digest: Digest) -> Value {
    json!({"kind": kind, "view": view, "seq": seq, "digest": abbreviate(digest)})
}

fn describe_prepared(certificate: &PreparedCertificate) -> Value {
    let view = certificate.view().0;
    let seq = certificate.seq().0;
    let mut value = describe_vote("prepared", view, seq, certificate.digest());
    value["signers"] = certificate.voters().map(|id| id.0).collect();
    value
}

fn describe_stable(certificate: &CheckpointCertificate) -> Value {
    let mut value = describe_vote("stable", 0, certificate.seq().0, certificate.digest());
    value["signers"] = certificate.endorsements().iter().map(|vote| vote.by.0).collect();
    value
}

fn describe_view_change(body: &ViewChange) -> Value {
    json!({
        "kind": "view_change", "view": body.view.0, "by": body.by.0,
        "digest": abbreviate(ledger::digest_of(body)),
        "stable": body.stable.as_ref().map(describe_stable),
        "prepared": Value::from_iter(body.prepared.iter().map(describe_prepared)),
    })
}

fn describe_new_view(body: &NewView) -> Value {
    let view_changes = body.view_changes.iter().map(|signed| describe_view_change(&signed.body));
    let chosen = body
        .pre_prepares
        .iter()
        .map(|signed| &signed.body)
        .map(|body| describe_vote("vote", body.view.0, body.seq.0, body.digest));
    json!({
        "kind": "new_view", "view": body.view.0, "by": body.by.0,
        "view_changes": Value::from_iter(view_changes), "chosen": Value::from_iter(chosen),
    })
}

/// Folds all bytes of a digest into 64 bits: a byzantine replica may change just one of them.
fn abbreviate(digest: Digest) -> String {
    let words = digest.0.as_chunks().0.iter().map(|word| u64::from_be_bytes(*word));
    format!("{:016x}", words.fold(0u64, |sum, word| sum.wrapping_mul(31).wrapping_add(word)))
}
