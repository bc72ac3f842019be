//! All byzantine behaviours, grouped by the part of the protocol that they attack.

mod alternating;
mod checkpoints;
mod clients;
mod excess;
mod false_claims;
mod forgery;
mod front_runner;
mod mutation;
mod network;
mod numbers;
mod primary;
mod signature_forger;
mod slow_source;
mod views;
mod votes;

pub use alternating::AlternatingBehaviour;

use super::{Behaviour, BehaviourKind, ByzantineReplica, Outbound, OutboundReply, Target, Trigger};
use quorate_core::types::{Instant, ReplicaId, Span};
use quorate_message::PeerMessage;
use std::collections::VecDeque;

/// All built-in behaviours. The simulator draws only from [`behaviours()`], because it has no
/// application whose result could depend on the order of its requests.
pub fn all_behaviours() -> Vec<BehaviourKind> {
    let front_runner = BehaviourKind {
        name: "front-runner",
        about: "as primary, holds other parties' requests for a second, so that its own party's come first",
        target: Target::Clients,
        trigger: Trigger::Race,
        create: || Box::new(front_runner::FrontRunner::default()),
    };
    behaviours().into_iter().chain([front_runner]).collect()
}

/// The attacks on the protocol. The simulator's seeds depend on their order, so new ones come last.
pub fn behaviours() -> Vec<BehaviourKind> {
    macro_rules! role {
        ($name:literal, $target:ident, $trigger:ident, $about:literal, $make:expr) => {
            BehaviourKind {
                name: $name,
                about: $about,
                target: Target::$target,
                trigger: Trigger::$trigger,
                create: || Box::new($make),
            }
        };
    }
    vec![
        role!("silent", Network, Write, "sends nothing", Stateless(network::silent)),
        role!(
            "selective",
            Network,
            Write,
            "sends to half of the replicas only",
            Stateless(network::selective)
        ),
        role!(
            "repeater",
            Network,
            Write,
            "sends every message three times, and old ones again",
            Stateless(network::repeat)
        ),
        role!(
            "flooder",
            Network,
            Chance,
            "sends many fetches and start queries with every status",
            Stateless(network::flood)
        ),
        role!(
            "garbler",
            Network,
            Chance,
            "sends random messages, and its own with changed bytes",
            Stateless(network::garble)
        ),
        role!(
            "swapper",
            Network,
            Chance,
            "sends an earlier message in place of every tenth",
            Stateless(network::swap)
        ),
        role!(
            "laggard",
            Network,
            Write,
            "sends everything late",
            Delays::all(Span::milliseconds(400))
        ),
        role!(
            "equivocating",
            Proposals,
            Proposal,
            "as primary, proposes different batches to the two halves of the replicas",
            Stateless(primary::equivocate)
        ),
        role!(
            "alternating-proposer",
            Proposals,
            SeveralProposals,
            "as primary, proposes one of two batches, at random in each message",
            Stateless(primary::alternate)
        ),
        role!(
            "two-faced",
            Proposals,
            Proposal,
            "as primary, equivocates, and all byzantine replicas vote for both batches",
            Stateless(primary::equivocate_together)
        ),
        role!(
            "wrong-digest",
            Proposals,
            Proposal,
            "as primary, proposes a digest that does not match the batch",
            Stateless(primary::wrong_digest)
        ),
        role!(
            "forged-request",
            Proposals,
            Proposal,
            "as primary, proposes a request that its client never signed",
            Stateless(primary::forged_request)
        ),
        role!(
            "usurper",
            Proposals,
            Proposal,
            "as primary, proposes a request that it signed in the name of a client",
            Stateless(primary::usurped_request)
        ),
        role!(
            "forging-together",
            Proposals,
            Proposal,
            "as primary, forges a request, and all byzantine replicas vote for the batch",
            Stateless(primary::forge_together)
        ),
        role!(
            "doubler",
            Proposals,
            SeveralProposals,
            "as primary, proposes each request twice, in one batch or in two",
            primary::Doubler::default()
        ),
        role!(
            "sequence-jumper",
            Proposals,
            Proposal,
            "as primary, skips numbers and proposes beyond the window",
            Stateless(primary::jump)
        ),
        role!(
            "reserver",
            Proposals,
            Proposal,
            "as primary, also proposes empty batches far ahead",
            Stateless(primary::reserve_the_end)
        ),
        role!(
            "withholder",
            Proposals,
            Proposal,
            "as primary, sends batches to one replica only",
            Stateless(primary::withhold)
        ),
        role!(
            "censor",
            Proposals,
            Proposal,
            "as primary, never proposes the requests of the first client that it hears from",
            primary::Censor::default()
        ),
        role!(
            "stale-proposer",
            Proposals,
            ProposalAfterRefusal,
            "as primary, proposes requests as they were first signed, although they were refused",
            primary::StaleProposer::default()
        ),
        role!(
            "request-replayer",
            Proposals,
            Chance,
            "forwards old requests again, and as primary adds them to its batches",
            primary::RequestReplayer::default()
        ),
        role!(
            "slow-primary",
            Proposals,
            Proposal,
            "as primary, delays proposals for almost as long as the others tolerate",
            primary::Slow::default()
        ),
        role!(
            "holding-primary",
            Proposals,
            Proposal,
            "as primary, holds proposals back until just before the deadline, by default of 4 s",
            primary::Holding::default()
        ),
        role!(
            "staller",
            Proposals,
            Proposal,
            "as primary, proposes nothing, but keeps sending its status",
            Stateless(primary::stall)
        ),
        role!(
            "time-liar",
            Proposals,
            Proposal,
            "as primary, proposes wrong times",
            Stateless(primary::lie_about_time)
        ),
        role!(
            "wrong-primary",
            Proposals,
            Prepare,
            "sends proposals in views of other primaries",
            Stateless(primary::propose_as_wrong_primary)
        ),
        role!(
            "self-supporter",
            Proposals,
            Proposal,
            "as primary, also sends prepares and commits for its own proposals",
            Stateless(primary::support_itself)
        ),
        role!(
            "hasty",
            Votes,
            Prepare,
            "sends a commit with each prepare",
            Stateless(votes::commit_early)
        ),
        role!(
            "mute-after-prepare",
            Votes,
            Write,
            "never sends commits",
            Stateless(votes::mute_after_prepare)
        ),
        role!(
            "double-voter",
            Votes,
            Write,
            "votes for two digests of each number",
            Stateless(votes::double_vote)
        ),
        role!(
            "vote-shifter",
            Votes,
            Chance,
            "votes for the right digest with a wrong number or view",
            Stateless(votes::shift_vote)
        ),
        role!(
            "vote-replayer",
            Votes,
            Write,
            "reuses its signatures for other views, epochs and kinds of message",
            Stateless(votes::replay)
        ),
        role!(
            "forger",
            Votes,
            Write,
            "sends votes in the names of other replicas",
            Stateless(votes::forge)
        ),
        role!(
            "supporter",
            Votes,
            Chance,
            "votes for proposals of any view, and forwards the votes of others",
            Stateless(votes::support_everything)
        ),
        role!(
            "epoch-ender",
            Claims,
            Chance,
            "claims all the time that it lost its disk, also in the names of others",
            Stateless(false_claims::end_epochs)
        ),
        role!(
            "lease-ender",
            Claims,
            Lease,
            "reports the end of each lease right after its renewal",
            Stateless(false_claims::end_leases)
        ),
        role!(
            "request-forger",
            Claims,
            ForwardedRequest,
            "forwards requests that their clients never signed",
            Stateless(false_claims::forge_relayed_request)
        ),
        role!(
            "evidence-forger",
            Claims,
            Chance,
            "sends invalid evidence against other replicas",
            Stateless(false_claims::forge_evidence)
        ),
        role!(
            "view-spammer",
            ViewChanges,
            Chance,
            "asks for the next view and distant ones all the time",
            Stateless(views::spam)
        ),
        role!(
            "hider",
            ViewChanges,
            ViewChange,
            "omits prepared certificates from its view-changes",
            Stateless(views::hide)
        ),
        role!(
            "inventor",
            ViewChanges,
            ViewChange,
            "moves certificates to other numbers in its view-changes",
            Stateless(views::invent)
        ),
        role!(
            "certificate-forger",
            ViewChanges,
            ViewChange,
            "sends certificates with missing, duplicate or wrong members",
            Stateless(forgery::forge_certificates)
        ),
        role!(
            "bogus-new-view",
            ViewChanges,
            NewView,
            "as new primary, sends a new-view with wrong proposals",
            Stateless(views::bogus_new_view)
        ),
        role!(
            "stale-new-view",
            ViewChanges,
            NewView,
            "as new primary, sends a new-view with view-changes for another view",
            Stateless(views::stale_new_view)
        ),
        role!(
            "partial-new-view",
            ViewChanges,
            NewView,
            "as new primary, sends the new-view to one replica only",
            Stateless(views::partial_new_view)
        ),
        role!(
            "two-new-views",
            ViewChanges,
            NewView,
            "as new primary, sends two different valid new-views",
            Stateless(views::two_new_views)
        ),
        role!(
            "checkpoint-liar",
            Checkpoints,
            Checkpoint,
            "signs wrong state digests, a different one for each replica",
            Stateless(checkpoints::send_wrong_digests)
        ),
        role!(
            "checkpoint-withholder",
            Checkpoints,
            Checkpoint,
            "sends no checkpoints and no checkpoint certificates",
            Stateless(checkpoints::withhold)
        ),
        role!(
            "checkpoint-conspirator",
            Checkpoints,
            Checkpoint,
            "signs the same wrong state digest as the other byzantine replicas",
            Stateless(checkpoints::send_common_wrong_digest)
        ),
        role!(
            "state-poisoner",
            Checkpoints,
            StateTransfer,
            "answers state fetches with wrong parts",
            Stateless(checkpoints::poison)
        ),
        role!(
            "state-ager",
            Checkpoints,
            StateTransfer,
            "answers state fetches with parts of an older state",
            checkpoints::Ager::default()
        ),
        role!(
            "state-flooder",
            Checkpoints,
            StateTransfer,
            "answers each state fetch with many parts",
            Stateless(checkpoints::flood)
        ),
        role!(
            "state-trickler",
            Checkpoints,
            StateTransfer,
            "answers each state fetch validly, but with little, and as late as the others tolerate",
            slow_source::Trickler::default()
        ),
        role!(
            "state-denier",
            Checkpoints,
            Chance,
            "claims a false state, often far ahead, and sends none",
            Stateless(checkpoints::deny)
        ),
        role!(
            "client-liar",
            Clients,
            Reply,
            "sends wrong results to clients",
            clients::WrongResults::different()
        ),
        role!(
            "client-deceiver",
            Clients,
            KeyValueReply,
            "changes a part of each result of the key-value store",
            clients::FalseResults
        ),
        role!(
            "client-conspirator",
            Clients,
            Reply,
            "sends clients the same wrong results as the other byzantine replicas",
            clients::WrongResults::common()
        ),
        role!(
            "epoch-forger",
            Clients,
            EpochChange,
            "sends clients damaged proofs of later epochs",
            clients::EpochForger
        ),
        role!("client-denier", Clients, Reply, "never answers clients", clients::Denier),
        role!(
            "client-refuser",
            Clients,
            Write,
            "refuses client requests for false reasons",
            clients::Refuser
        ),
        role!(
            "exaggerator",
            Validation,
            Chance,
            "falsifies one size, count or time in each unsigned message and reply",
            excess::Exaggerator
        ),
        role!(
            "stuffer",
            Validation,
            Chance,
            "floods replicas and clients with valid messages that they might keep",
            excess::Stuffer
        ),
        role!(
            "impostor",
            Claims,
            Chance,
            "ends leases and epochs in the names of others, signed with its own key",
            Stateless(false_claims::speak_for_others)
        ),
        role!(
            "mutator",
            Validation,
            Chance,
            "changes one field of some messages, and signs them again",
            mutation::Mutator::default()
        ),
        role!(
            "signature-forger",
            Validation,
            Chance,
            "sends valid messages in which one signature is wrong, or its signer not entitled",
            signature_forger::SignatureForger
        ),
        role!(
            "transfer-forcer",
            Checkpoints,
            SeveralProposals,
            "as primary, leaves a backup out until it fetches the state, and then only trickles that",
            slow_source::TransferForcer::default()
        ),
        role!(
            "hoarder",
            ViewChanges,
            ViewChange,
            "sends only the next primary a view-change, early and full of old certificates",
            views::Hoarder::default()
        ),
    ]
}

/// A behaviour without state of its own.
struct Stateless(fn(Outbound) -> Vec<PeerMessage>);

impl Behaviour for Stateless {
    fn on_send(&mut self, outbound: Outbound) -> Vec<PeerMessage> {
        (self.0)(outbound)
    }
}

/// Delayed messages, in the order in which they are due.
#[derive(Default)]
struct Delayed(VecDeque<(Instant, ReplicaId, PeerMessage)>);

/// Maximum number of delayed messages. Further ones are sent at once.
const MAX_DELAYED: usize = 4_096;

impl Delayed {
    /// Delays a message. It is never due before an earlier one.
    fn hold(&mut self, due: Instant, to: ReplicaId, message: PeerMessage) -> Vec<PeerMessage> {
        if self.0.len() >= MAX_DELAYED {
            return vec![message];
        }
        let due = self.0.back().map_or(due, |(last, ..)| due.max(*last));
        self.0.push_back((due, to, message));
        vec![]
    }

    fn due(&mut self, now: Instant) -> Vec<(ReplicaId, PeerMessage)> {
        let mut due = Vec::new();
        while self.next().is_some_and(|next| next <= now) {
            due.extend(self.0.pop_front().map(|(_, to, message)| (to, message)));
        }
        due
    }

    fn next(&self) -> Option<Instant> {
        self.0.front().map(|(due, ..)| *due)
    }
}

/// Sends all messages late.
struct Delays {
    delay: Span,
    delayed: Delayed,
}

impl Delays {
    fn all(delay: Span) -> Delays {
        Delays { delay, delayed: Delayed::default() }
    }
}

impl Behaviour for Delays {
    fn on_send(&mut self, Outbound { sender, to, message }: Outbound) -> Vec<PeerMessage> {
        self.delayed.hold(sender.now.plus(self.delay), to, message)
    }

    fn on_time(&mut self, _: &mut ByzantineReplica, now: Instant) -> Vec<(ReplicaId, PeerMessage)> {
        self.delayed.due(now)
    }

    fn next(&self) -> Option<Instant> {
        self.delayed.next()
    }
}
