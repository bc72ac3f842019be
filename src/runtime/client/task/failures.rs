//! Why a call has failed.
//!
//! The session only knows that an answer has not come. The connections tell whether the request was
//! ever sent, which replicas are missing, and whether the client was revoked. A caller may retry a
//! request that was not sent, so that error must never be wrong.

use super::ClientTask;
use crate::error::Error;
use quorate_net::ConnectionState;
use quorate_session::outcome::{ReadFailure, TicketOutcome};
use quorate_state::SessionRefusal;

impl ClientTask {
    /// The error for an outcome that is not the result that its caller waits for.
    pub(super) fn error_of(&mut self, outcome: TicketOutcome) -> Error {
        match outcome {
            TicketOutcome::Unknown { declined } => self.error_of_unknown(declined),
            TicketOutcome::NotSent => self.error_of_unsent(),
            TicketOutcome::ReadFailure(ReadFailure::TimedOut) => self.error_of_unanswered_read(),
            TicketOutcome::ReadFailure(ReadFailure::Declined(SessionRefusal::Unlisted)) => {
                Error::NotAuthorised(SessionRefusal::Unlisted.to_string())
            }
            TicketOutcome::ReadFailure(failure) => Error::ReadFailure(failure),
            TicketOutcome::Done(_)
            | TicketOutcome::Receipted { .. }
            | TicketOutcome::Read(_)
            | TicketOutcome::Each(_) => Error::Unreadable,
        }
    }

    /// The error for an unknown outcome. If the client never had a connection, nothing was sent.
    pub(super) fn error_of_unknown(&mut self, declined: Option<SessionRefusal>) -> Error {
        if self.discard_if_never_connected() {
            return self.error_of_unsent();
        }
        let declined = self.revocation().map(|_| SessionRefusal::Unlisted).or(declined);
        Error::Unknown { declined, missing: self.connections.missing() }
    }

    /// Returns whether the client has never had a connection. If so, this discards all queued
    /// messages.
    ///
    /// We discard them because callers are about to be told that nothing was sent, so a connection
    /// that opens later must not deliver their requests. The session will resend the requests of
    /// any callers that are still waiting.
    fn discard_if_never_connected(&mut self) -> bool {
        if !self.connections.was_connected() {
            drop(self.session.take_outgoing());
            self.connections.peers.for_each(|peer| peer.outbox().clear());
        }

        // We check again, because a connection may have opened and taken a message meanwhile.
        !self.connections.was_connected()
    }

    /// Fails all watches if the client was revoked. They would otherwise wait for ever, because a
    /// watch has no deadline, and replicas send nothing to a revoked client.
    pub(super) fn end_watches_if_revoked(&mut self) {
        if !self.subscriptions.is_empty()
            && let Some(error) = self.revocation()
        {
            self.subscriptions.fail(&error);
        }
    }

    pub(super) fn error_of_unanswered_read(&self) -> Error {
        self.revocation().unwrap_or_else(|| Error::NoQuorum { missing: self.connections.missing() })
    }

    pub(super) fn error_of_unsent(&self) -> Error {
        self.revocation().unwrap_or_else(|| Error::NotSent { missing: self.connections.missing() })
    }

    /// Fails all requests at once if a quorum refuses this client, and the remaining replicas could
    /// not form a quorum.
    ///
    /// Fewer refusals prove nothing, because the refusing replicas might be lagging or faulty. We
    /// also wait until every connection has finished its first attempt: the refusals might come
    /// from former members, and a single current member could still tell us the new membership.
    pub(super) fn check_refusals(&mut self) {
        let reasons = self.connections.refusals();
        let quorum = self.session.epoch().committee().quorum();
        let peers = self.connections.peers.all();
        if reasons.len() >= quorum
            && !self.connections.is_quorum_left(self.session.epoch().committee())
            && peers.iter().all(|peer| peer.state() != ConnectionState::Dialing)
            && self.discard_if_never_connected()
            && let Some(why) = reasons.first()
        {
            self.refuse_all(&Error::NotAuthorised(why.to_string()));
        }
    }

    /// Fails all requests.
    fn refuse_all(&mut self, error: &Error) {
        let now = self.clock.now();
        for (ticket, call) in std::mem::take(&mut self.calls.in_progress) {
            self.session.abandon(now, ticket);
            call.fail(error.clone());
        }
        for waiting in self.calls.waiting.drain(..) {
            waiting.call.fail(error.clone());
        }
        self.subscriptions.fail(error);
        drop(self.session.take_outgoing());
    }

    fn revocation(&self) -> Option<Error> {
        self.connections.revocation(self.session.epoch().committee())
    }
}
