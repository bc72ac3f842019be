//! False view-changes and new-views.

use super::forgery;
use super::numbers::false_number;
use super::{Behaviour, ByzantineReplica, Outbound};
use quorate_core::types::{Digest, Epoch, Seq, View};
use quorate_core::wire::List;
use quorate_message::batch::NULL;
use quorate_message::{
    NewView, PeerMessage, PrePrepare, PreparedCertificate, Signed, ViewChange, new_view,
};
use std::collections::BTreeMap;

pub(super) fn spam(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let PeerMessage::Status(status) = &message else { return vec![message] };
    let view = match sender.random.below(4) {
        0 => View(false_number(&mut sender.random, status.view.0)),
        1 => View(status.view.0.saturating_add(sender.random.between(1, 1_000_000))),
        _ => status.view.next(),
    };
    let mut messages = vec![PeerMessage::Complaint(view)];
    for by in sender.colluders() {
        let view_change = ViewChange { view, by, stable: None, prepared: List::default() };
        messages.extend(sender.sign_as(by, view_change).map(PeerMessage::ViewChange));
    }
    messages.push(message);
    messages
}

/// The body of a view-change of its own.
fn own_view_change(sender: &ByzantineReplica, message: &PeerMessage) -> Option<ViewChange> {
    match message {
        PeerMessage::ViewChange(view_change) if sender.is_me(view_change.body.by) => {
            Some(view_change.body.clone())
        }
        _ => None,
    }
}

/// The body of a new-view of its own.
fn own_new_view(sender: &ByzantineReplica, message: &PeerMessage) -> Option<NewView> {
    match message {
        PeerMessage::NewView(new_view) if sender.is_me(new_view.body.by) => {
            Some(new_view.body.clone())
        }
        _ => None,
    }
}

pub(super) fn hide(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match own_view_change(sender, &message) {
        Some(view_change) => {
            let body = ViewChange { prepared: List::default(), ..view_change };
            vec![PeerMessage::ViewChange(sender.sign(body))]
        }
        None => vec![message],
    }
}

pub(super) fn invent(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match own_view_change(sender, &message) {
        Some(mut body) => {
            let moved = body.prepared.last().map(|last| forgery::moved(sender, last));
            body.prepared.0.extend(moved);
            vec![PeerMessage::ViewChange(sender.sign(body))]
        }
        None => vec![message],
    }
}

/// Makes the new-views of correct primaries large, with certificates that nobody else reports.
#[derive(Default)]
pub(super) struct Hoarder {
    epoch: Epoch,
    /// The hoarder's latest view-change, which keeps the checkpoint of the first one.
    latest: Option<ViewChange>,
    /// The certificates of all its true view-changes, within the window of that checkpoint.
    hoard: BTreeMap<Seq, PreparedCertificate>,
}

impl Hoarder {
    fn collect(&mut self, sender: &ByzantineReplica, truth: ViewChange) {
        let latest = self.latest.get_or_insert_with(|| truth.clone());
        let stable = latest.stable_seq(sender.epoch.start());
        let window = stable.next()..=stable.plus(sender.epoch.parameters.window);
        for certificate in truth.prepared {
            if window.contains(&certificate.seq()) {
                self.hoard.entry(certificate.seq()).or_insert(certificate);
            }
        }
    }

    /// Returns the same message each time for one view, so that there is no evidence.
    fn view_change(&mut self, sender: &ByzantineReplica, view: View) -> Option<PeerMessage> {
        let latest = self.latest.as_mut()?;
        if latest.view < view {
            latest.view = view;
            latest.prepared = self.hoard.values().cloned().collect();
        }
        Some(PeerMessage::ViewChange(sender.sign(latest.clone())))
    }
}

impl Behaviour for Hoarder {
    fn on_send(&mut self, Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
        if self.epoch != sender.epoch.number() {
            *self = Hoarder { epoch: sender.epoch.number(), ..Hoarder::default() };
        }
        let leads = |view| sender.committee().primary(view) == to;
        if let Some(truth) = own_view_change(sender, &message) {
            let view = truth.view;
            self.collect(sender, truth);
            return Vec::from_iter(leads(view).then(|| self.view_change(sender, view)).flatten());
        }

        // On a slow link, such a large message would otherwise be the last to arrive.
        if let PeerMessage::Status(status) = &message
            && let next = status.view.next()
            && status.active
            && leads(next)
            && self.latest.as_ref().is_some_and(|latest| latest.view < next)
        {
            return self.view_change(sender, next).into_iter().chain([message]).collect();
        }
        vec![message]
    }
}

pub(super) fn bogus_new_view(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let Some(mut body) = own_new_view(sender, &message) else { return vec![message] };
    let choice = sender.random.below(6);
    match body.pre_prepares.0.last_mut() {
        Some(last) if choice == 0 => {
            let digest = if last.body.digest == NULL { Digest::of(b"other") } else { NULL };
            *last = sender.sign(PrePrepare { digest, ..last.body });
        }
        Some(_) if choice == 1 => drop(body.pre_prepares.0.pop()),
        _ if choice == 2 => {
            let view_changes = body.view_changes.iter().map(|signed| &signed.body);
            let stable = new_view::choose(sender.epoch.start(), view_changes).stable;
            let (seq, digest) = body
                .pre_prepares
                .0
                .last()
                .map(|last| (last.body.seq, last.body.digest))
                .unwrap_or((stable, NULL));
            let next = PrePrepare { view: body.view, seq: seq.next(), digest, by: body.by };
            body.pre_prepares.0.push(sender.sign(next));
        }
        _ if choice == 3 => drop(body.view_changes.0.pop()),
        // Too few view-changes, or one without certificates, and proposals that follow from them.
        _ if choice == 4 => {
            body.view_changes.0.pop();
            recompute_proposals(sender, &mut body);
        }
        _ => {
            for view_change in &mut body.view_changes.0 {
                if sender.is_me(view_change.body.by) {
                    let bare = ViewChange {
                        stable: None,
                        prepared: List::default(),
                        ..view_change.body.clone()
                    };
                    *view_change = sender.sign(bare);
                }
            }
            recompute_proposals(sender, &mut body);
        }
    }
    vec![PeerMessage::NewView(sender.sign(body))]
}

/// Computes the proposals that follow from the view-changes of a new-view.
fn recompute_proposals(sender: &ByzantineReplica, body: &mut NewView) {
    let view_changes = body.view_changes.iter().map(|view_change| &view_change.body);
    let decided = new_view::choose(sender.epoch.start(), view_changes);
    let view = body.view;
    let by = body.by;
    let chosen = decided.chosen.into_iter();
    body.pre_prepares = chosen
        .map(|(seq, digest)| -> Signed<PrePrepare> {
            sender.sign(PrePrepare { view, seq, digest, by })
        })
        .collect();
}

/// Includes a view-change for another view or a duplicate one, or repeats an earlier new-view.
pub(super) fn stale_new_view(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let Some(mut body) = own_new_view(sender, &message) else { return vec![message] };
    let earlier = sender.sent.iter().find_map(|message| match message {
        PeerMessage::NewView(new_view) if new_view.body.view < body.view => Some(message.clone()),
        _ => None,
    });
    match (sender.random.below(3), earlier) {
        (0, Some(earlier)) => return vec![earlier],
        (1, _) => {
            if let Some(first) = body.view_changes.0.first().cloned() {
                body.view_changes.0.pop();
                body.view_changes.0.insert(0, first);
            }
        }
        _ => {
            for view_change in &mut body.view_changes.0 {
                if sender.is_me(view_change.body.by) {
                    let View(truth) = view_change.body.view;
                    let view = if sender.random.in_thousand(500) {
                        View(truth.saturating_sub(1).max(1))
                    } else {
                        View(false_number(&mut sender.random, truth))
                    };
                    *view_change = sender.sign(ViewChange { view, ..view_change.body.clone() });
                }
            }
        }
    }
    vec![PeerMessage::NewView(sender.sign(body))]
}

pub(super) fn partial_new_view(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::NewView(_) if to != sender.only_recipient() => vec![],
        other => vec![other],
    }
}

/// Sends one half a new-view in which no byzantine replica prepared anything. Both new-views are
/// valid.
pub(super) fn two_new_views(Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
    if sender.is_in_first_half(to) {
        return vec![message];
    }
    let Some(mut body) = own_new_view(sender, &message) else { return vec![message] };
    for view_change in &mut body.view_changes.0 {
        let bare = ViewChange { prepared: List::default(), ..view_change.body.clone() };
        if let Some(resigned) = sender.sign_as(view_change.body.by, bare) {
            *view_change = resigned;
        }
    }
    recompute_proposals(sender, &mut body);
    vec![PeerMessage::NewView(sender.sign(body))]
}
