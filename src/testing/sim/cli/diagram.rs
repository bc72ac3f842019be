//! Draws a recorded run with the console's space-time diagram, in one self-contained HTML file.

use quorate_core::types::{Digest, Seq, View};
use quorate_diagram::{
    Annotation, Arrow, ArrowKind, LaneKind, Lifeline, MarkKind, Trace, Violation,
};
use quorate_message::{Batch, Fetch, PeerMessage, ReplyOutcome, Request};
use quorate_sim::Report;
use quorate_sim::recording::{Content, Entry, Event, Notice, Participant, Recording};
use std::collections::BTreeSet;

pub fn trace(title: String, report: &Report, recording: &Recording) -> Trace {
    let mut trace = Trace { title: Some(title), is_cut: recording.is_cut, ..Trace::default() };
    let first_replicas = (0..report.plan.replicas).map(quorate_core::types::ReplicaId);
    let mut participants: BTreeSet<_> = first_replicas.map(Participant::Replica).collect();
    for (index, entry) in recording.entries.iter().enumerate() {
        trace.now_us = trace.now_us.max(entry.at.0);
        let lane = match &entry.event {
            Event::Message { from, to, received, .. } => {
                participants.extend([*from, *to]);
                trace.now_us = trace.now_us.max(received.map_or(0, |at| at.0));
                trace.arrows.extend(arrow(index, entry));
                continue;
            }
            Event::Notice(id, _) => Some(Participant::Replica(*id)),
            Event::Fault(id, _) | Event::Heal(id, _) => id.map(Participant::Replica),
        };
        participants.extend(lane);
        trace.marks.extend(mark(index, lane, entry));
    }
    trace.lanes =
        participants.into_iter().map(|participant| lane(participant, recording)).collect();
    if let Some(violation) = &report.violation {
        // A run ends with the step in which the checker finds the violation.
        let at_us = report.simulated.0;
        let invariant = format!("{:?}", violation.invariant);
        trace.now_us = at_us;
        trace.marks.push(Annotation {
            id: "violation".into(),
            kind: MarkKind::Violation,
            lane: None,
            at_us,
            epoch: recording.entries.back().map_or(0, |entry| entry.epoch.0),
            view: None,
            seq: None,
            text: violation.to_string(),
        });
        trace.violation = Some(Violation { at_us, invariant, text: violation.description.clone() });
    }
    trace
}

/// The name of a participant in the checker's messages.
fn lane_id(participant: Participant) -> String {
    match participant {
        Participant::Client(id) => format!("c{}", id.0),
        Participant::Replica(id) => format!("r{}", id.0),
    }
}

fn lane(participant: Participant, recording: &Recording) -> Lifeline {
    let (kind, name) = match participant {
        Participant::Client(id) => (LaneKind::Client, format!("client c{}", id.0)),
        Participant::Replica(id) => (LaneKind::Replica, format!("replica r{}", id.0)),
    };
    Lifeline {
        id: lane_id(participant),
        name,
        kind,
        note: recording.notes.get(&participant).cloned(),
    }
}

/// What an arrow says about its message.
struct Label {
    kind: ArrowKind,
    view: Option<View>,
    seq: Option<Seq>,
    digest: Option<Digest>,
    detail: Option<String>,
}

impl Label {
    fn of(kind: ArrowKind) -> Label {
        Label { kind, view: None, seq: None, digest: None, detail: None }
    }

    fn of_vote(kind: ArrowKind, view: View, seq: Seq, digest: Digest) -> Label {
        Label { kind, view: Some(view), seq: Some(seq), digest: Some(digest), detail: None }
    }

    fn of_view(kind: ArrowKind, view: View) -> Label {
        Label { view: Some(view), ..Label::of(kind) }
    }

    fn of_fetch(seq: Option<Seq>, detail: &str) -> Label {
        Label { seq, ..Label::of(ArrowKind::Fetch) }.with(detail)
    }

    fn of_request(request: &Request) -> Label {
        let first = request.first.0;
        let client = request.client.0;
        Label::of(ArrowKind::Request).with(format!("request {first} of c{client}"))
    }

    fn with(self, detail: impl Into<String>) -> Label {
        Label { detail: Some(detail.into()), ..self }
    }
}

fn arrow(index: usize, entry: &Entry) -> Option<Arrow> {
    let Event::Message { from, to, content, received } = &entry.event else { return None };
    let label = match content {
        Content::Request(request) => Label::of_request(request),
        Content::Peer(message) => peer_label(message)?,
        Content::Reply(reply) => {
            let outcome = match &reply.outcome {
                ReplyOutcome::Executed(result) => format!("result {}", Digest::of(result).short()),
                ReplyOutcome::Refused(refusal) => format!("refused: {refusal}"),
            };
            Label { seq: Some(reply.seq), ..Label::of_view(ArrowKind::Reply, reply.view) }
                .with(format!("operation {}, {outcome}", reply.number.0))
        }
    };
    Some(Arrow {
        id: format!("a{index}"),
        kind: label.kind,
        from: lane_id(*from),
        to: lane_id(*to),
        sent_us: Some(entry.at.0),
        received_us: received.map(|at| at.0),
        epoch: entry.epoch.0,
        view: label.view.map(|view| view.0),
        seq: label.seq.map(|seq| seq.0),
        digest: label.digest.map(|digest| digest.short()),
        detail: label.detail,
    })
}

fn peer_label(message: &PeerMessage) -> Option<Label> {
    Some(match message {
        PeerMessage::Relay(request) => Label::of_request(&request.body),
        PeerMessage::Propose(signed, batch) => {
            let vote = &signed.body;
            Label::of_vote(ArrowKind::PrePrepare, vote.view, vote.seq, vote.digest)
                .with(describe_batch(batch.as_ref()))
        }
        PeerMessage::Prepare(vote) => {
            Label::of_vote(ArrowKind::Prepare, vote.body.view, vote.body.seq, vote.body.digest)
        }
        PeerMessage::Commit(vote) => {
            Label::of_vote(ArrowKind::Commit, vote.body.view, vote.body.seq, vote.body.digest)
        }
        PeerMessage::Checkpoint(vote) => Label {
            seq: Some(vote.body.seq),
            digest: Some(vote.body.digest),
            ..Label::of(ArrowKind::Checkpoint)
        },
        PeerMessage::Complaint(view) => Label::of_view(ArrowKind::Complaint, *view),
        PeerMessage::ViewChange(signed) => Label::of_view(ArrowKind::ViewChange, signed.body.view)
            .with(format!("prepared certificates: {}", signed.body.prepared.len())),
        PeerMessage::NewView(signed) => Label::of_view(ArrowKind::NewView, signed.body.view)
            .with(format!("pre-prepares: {}", signed.body.pre_prepares.len())),
        PeerMessage::Fetch(fetch) => match fetch {
            Fetch::Batch(_) => Label::of_fetch(None, "asks for a batch"),
            Fetch::Decided(seq) => Label::of_fetch(Some(*seq), "asks for decided batches"),
            Fetch::NewView(_) => Label::of_fetch(None, "asks for the new-view"),
            Fetch::Part(seq, ..) => Label::of_fetch(Some(*seq), "asks for a part of the state"),
            Fetch::Stable(_) => Label::of_fetch(None, "asks for a checkpoint certificate"),
            Fetch::Proposal(_, seq) => Label::of_fetch(Some(*seq), "asks for a pre-prepare"),
            Fetch::Offered(..) => Label::of_fetch(None, "asks for offered requests"),
        },
        PeerMessage::Batch(_) => Label::of_fetch(None, "sends a batch"),
        PeerMessage::Decided(proof, _) => {
            Label::of_fetch(Some(proof.seq()), "sends a decided batch")
        }
        PeerMessage::Part(seq, ..) => Label::of_fetch(Some(*seq), "sends a part of the state"),
        PeerMessage::NoState(seq) => Label::of_fetch(Some(*seq), "does not have this state"),
        PeerMessage::Stable(proof) => {
            Label::of_fetch(Some(proof.seq()), "sends a checkpoint certificate")
        }
        _ => return None,
    })
}

fn describe_batch(batch: Option<&Batch>) -> String {
    match batch.map_or(0, |batch| batch.items().len()) {
        1 => "1 request".into(),
        count => format!("{count} requests"),
    }
}

fn mark(index: usize, lane: Option<Participant>, entry: &Entry) -> Option<Annotation> {
    let (kind, view, seq, text) = match &entry.event {
        Event::Message { .. } => return None,
        Event::Fault(_, text) => (MarkKind::Fault, None, None, text.clone()),
        Event::Heal(_, text) => (MarkKind::Heal, None, None, text.clone()),
        Event::Notice(_, notice) => describe_notice(notice)?,
    };
    Some(Annotation {
        id: format!("m{index}"),
        kind,
        lane: lane.map(lane_id),
        at_us: entry.at.0,
        epoch: entry.epoch.0,
        view: view.map(|view| view.0),
        seq: seq.map(|seq| seq.0),
        text,
    })
}

fn describe_notice(notice: &Notice) -> Option<(MarkKind, Option<View>, Option<Seq>, String)> {
    let at = |kind, seq, text| Some((kind, None, Some(seq), text));
    match *notice {
        Notice::Decided(seq, digest, view) => {
            let text = format!("decided batch {}", digest.short());
            Some((MarkKind::Decided, Some(view), Some(seq), text))
        }
        Notice::Executed(seq, digest) => {
            at(MarkKind::Executed, seq, format!("executed batch {}", digest.short()))
        }
        Notice::Stable(seq, _) => at(MarkKind::Stable, seq, format!("checkpoint {seq} is stable")),
        Notice::Complains { wanted, why, .. } => {
            Some((MarkKind::Complains, Some(wanted), None, format!("wants view {wanted}: {why:?}")))
        }
        Notice::Entered(view) => {
            Some((MarkKind::EnteredView, Some(view), None, format!("entered view {view}")))
        }
        Notice::Evidence(ref evidence) => {
            let text = format!("holds evidence against r{}", evidence.accused().0);
            Some((MarkKind::Evidence, None, None, text))
        }
        Notice::BeganEpoch(epoch, seq) => at(MarkKind::Epoch, seq, format!("began epoch {epoch}")),
        Notice::TransferBegan(seq) => at(MarkKind::Transfer, seq, "state transfer began".into()),
        Notice::TransferDone(seq) => at(MarkKind::Transfer, seq, "state transfer is done".into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_sim::recording::Keep;
    use quorate_sim::{Control, Options};

    #[test]
    fn diagram_of_too_many_equivocators_ends_with_the_violation() {
        let run = |seed| {
            let control = Some(Control::Equivocators);
            let record = Some(Keep::End);
            quorate_sim::run(&Options { seed, control, record, ..Options::default() })
        };
        let report = (0..20).map(run).find(|report| report.violation.is_some()).expect("a seed");
        let trace = trace(String::new(), &report, report.recording.as_ref().expect("a recording"));
        let violation = trace.violation.as_ref().expect("a violation");
        assert_eq!(trace.marks.last().map(|mark| mark.kind), Some(MarkKind::Violation));
        let notes = trace.lanes.iter().filter_map(|lane| lane.note.as_deref());
        assert!(notes.filter(|note| note.starts_with("byzantine")).count() >= 2);
        for kind in [ArrowKind::Request, ArrowKind::PrePrepare, ArrowKind::Prepare] {
            assert!(
                trace.arrows.iter().any(|arrow| arrow.kind == kind && arrow.received_us.is_some())
            );
        }
        for arrow in &trace.arrows {
            assert!(arrow.received_us.is_none_or(|at| arrow.sent_us < Some(at)), "{arrow:?}");
            assert!(arrow.sent_us.max(arrow.received_us) <= Some(violation.at_us), "{arrow:?}");
            assert!(trace.lanes.iter().any(|lane| lane.id == arrow.to), "{arrow:?}");
        }
    }
}
