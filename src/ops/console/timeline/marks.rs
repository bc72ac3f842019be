//! The marks on a replica's lane, and their texts.

use super::lane_id;
use quorate_core::types::{Epoch, ReplicaId};
use quorate_diagram::{Annotation, MarkKind};
use quorate_net::trace::{Counterpart, TraceEvent, TraceStep};

/// A mark that has no id yet.
pub(super) fn on_lane(
    replica: ReplicaId,
    kind: MarkKind,
    epoch: Epoch,
    text: String,
    at_us: u64,
) -> Annotation {
    let lane = Some(lane_id(Counterpart::Replica(replica)));
    Annotation { id: String::new(), kind, lane, at_us, epoch: epoch.0, view: None, seq: None, text }
}

/// The mark for an event; none for a message. A replica's own words are quoted.
pub(super) fn from_event(author: ReplicaId, event: &TraceEvent, at_us: u64) -> Option<Annotation> {
    let (kind, view, seq, text) = match &event.step {
        TraceStep::Prepared(view, seq) => {
            (MarkKind::Prepared, Some(view), Some(seq), format!("prepared batch {seq}"))
        }
        TraceStep::Decided(view, seq) => {
            (MarkKind::Decided, Some(view), Some(seq), format!("decided batch {seq}"))
        }
        TraceStep::Executed(seq) => {
            (MarkKind::Executed, None, Some(seq), format!("executed batch {seq}"))
        }
        TraceStep::Stable(seq) => {
            (MarkKind::Stable, None, Some(seq), format!("checkpoint {seq} is stable"))
        }
        TraceStep::Complains(view, reason) => {
            let text = format!("wants view {view}: {:?}", reason.to_text());
            (MarkKind::Complains, Some(view), None, text)
        }
        TraceStep::EnteredView(view) => {
            (MarkKind::EnteredView, Some(view), None, format!("entered view {view}"))
        }
        TraceStep::BeganEpoch(seq) => {
            (MarkKind::Epoch, None, Some(seq), format!("began epoch {}", event.epoch.0))
        }
        // A trace proves nothing. The Cluster view names the accused, from verified evidence.
        TraceStep::Evidence(_) => {
            (MarkKind::Evidence, None, None, "reports evidence against a replica".to_owned())
        }
        TraceStep::TransferBegan(seq) => {
            (MarkKind::Transfer, None, Some(seq), format!("fetches the state of checkpoint {seq}"))
        }
        TraceStep::TransferDone(seq) => {
            (MarkKind::Transfer, None, Some(seq), format!("has the state of checkpoint {seq}"))
        }
        TraceStep::Sent(..)
        | TraceStep::Broadcast(_)
        | TraceStep::Received(..)
        | TraceStep::Batched(..) => {
            return None;
        }
    };
    let view = view.map(|view| view.0);
    let seq = seq.map(|seq| seq.0);
    Some(Annotation { view, seq, ..on_lane(author, kind, event.epoch, text, at_us) })
}
