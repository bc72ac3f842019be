//! The connections to the replicas, and what their states say about why a request failed.

use crate::error::{DisconnectedReplicas, Error};
use bytes::Bytes;
use quorate_core::types::Committee;
use quorate_core::wire;
use quorate_message::ClientMessage;
use quorate_message::{ActiveEpoch, Member};
use quorate_net::{ConnectionState, DisconnectCause, Disconnection, Endpoint, PeerConnections};
use quorate_session::outcome::Recipient;
use std::sync::Arc;

/// The connections of a client to the replicas.
pub(crate) struct Connections {
    pub(crate) peers: Arc<PeerConnections>,
    pub(crate) endpoint: Endpoint,
    /// Receives the frames of all replicas.
    pub(crate) recipient: quorate_net::FrameSink,
}

impl Connections {
    /// Connects to the members of an epoch, and disconnects from all others.
    pub(super) fn follow(&self, epoch: &ActiveEpoch) {
        self.endpoint.directory().set_replicas(epoch.members.iter().map(Member::contact), epoch);
        self.peers.update_from_directory(&self.endpoint, Some(&self.recipient));
    }

    pub(super) fn send(&self, to: Recipient, message: &ClientMessage) {
        let frame = Bytes::from(wire::encode(message));
        let priority = message.priority(frame.len());
        match to {
            Recipient::All => {
                self.peers.for_each(|peer| peer.outbox().push(frame.clone(), priority))
            }
            Recipient::One(id) => {
                if let Some(peer) = self.peers.to(id) {
                    peer.outbox().push(frame, priority);
                }
            }
        }
    }

    /// Whether there ever was a connection to any replica.
    pub(super) fn was_connected(&self) -> bool {
        self.peers.were_connected()
    }

    /// The reasons of the replicas that refuse this client.
    pub(super) fn refusals(&self) -> Vec<Disconnection> {
        let peers = self.peers.all();
        peers
            .iter()
            .filter_map(|peer| match peer.state() {
                ConnectionState::Refused(why) | ConnectionState::KeyRefused(why) => Some(why),
                ConnectionState::Dialing
                | ConnectionState::Connected
                | ConnectionState::Unreachable(_) => None,
            })
            .collect()
    }

    /// Returns an error if a quorum of members refuses this client's key. Other refusals don't
    /// count, because they may be temporary or come from replicas that are not members.
    pub(super) fn revocation(&self, committee: Committee) -> Option<Error> {
        // Until we have connected once, our list of members might be out of date, and the refusals
        // might come from former members. So we ignore the refusals as long as the replicas that
        // have not refused could still form a quorum.
        if !self.was_connected() && self.is_quorum_left(committee) {
            return None;
        }
        let peers = committee.replicas().filter_map(|member| self.peers.to(member));
        let mut reasons = peers.filter_map(|peer| {
            let ConnectionState::KeyRefused(why) = peer.state() else { return None };
            Some(why)
        });
        let why = reasons.nth(committee.quorum() - 1)?;
        Some(Error::NotAuthorised(why.to_string()))
    }

    /// Whether the replicas that have not refused this client could form a quorum.
    pub(super) fn is_quorum_left(&self, committee: Committee) -> bool {
        let left = self.peers.all().len().saturating_sub(self.refusals().len());
        left >= committee.quorum()
    }

    /// Returns the disconnected replicas if too few members are connected to form a quorum.
    pub(super) fn missing_quorum(&self, committee: Committee) -> Option<DisconnectedReplicas> {
        let members = committee.replicas().filter_map(|member| self.peers.to(member));
        let connected = members.filter(|peer| peer.state() == ConnectionState::Connected).count();
        (connected < committee.quorum()).then(|| self.missing())
    }

    pub(super) fn missing(&self) -> DisconnectedReplicas {
        let peers = self.peers.all();
        let missing = peers.iter().filter_map(|peer| {
            let why = match peer.state() {
                ConnectionState::Connected => return None,
                ConnectionState::Dialing => {
                    Disconnection::new(DisconnectCause::Dialing, "no answer yet")
                }
                ConnectionState::Unreachable(why)
                | ConnectionState::Refused(why)
                | ConnectionState::KeyRefused(why) => why,
            };
            Some((peer.to(), self.endpoint.label(peer.to()), why))
        });
        DisconnectedReplicas(missing.collect())
    }
}
