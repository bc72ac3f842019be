//! What each built-in behaviour attacks, and what must happen before it can.

use crate::{Behaviour, all_behaviours};

/// A built-in behaviour.
#[derive(Clone, Copy, Debug)]
pub struct BehaviourKind {
    /// Its name on the command line.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    pub target: Target,
    pub trigger: Trigger,
    pub create: fn() -> Box<dyn Behaviour>,
}

impl BehaviourKind {
    /// Whether one write and one read are enough to meet it. The other behaviours need an occasion
    /// inside the protocol, so they serve Quorate's own tests.
    pub fn is_for_applications(&self) -> bool {
        use Trigger::{KeyValueReply, Prepare, Proposal, Reply, Write};
        matches!(self.trigger, Write | Prepare | Proposal | Reply | KeyValueReply)
    }
}

/// The part of the protocol that a behaviour attacks. Lists have this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Target {
    Clients,
    Proposals,
    Votes,
    ViewChanges,
    Checkpoints,
    Claims,
    Network,
    Validation,
}

impl Target {
    /// Completes the phrase "attacks on".
    pub fn describe(self) -> &'static str {
        match self {
            Target::Clients => "clients",
            Target::Proposals => "proposals",
            Target::Votes => "votes",
            Target::ViewChanges => "view changes",
            Target::Checkpoints => "checkpoints and state transfer",
            Target::Claims => "leases, epochs and the reputation of others",
            Target::Network => "the delivery of messages",
            Target::Validation => "the validation of messages",
        }
    }
}

/// The occasion on which a behaviour deviates. Until then, its replica is a correct one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// It picks messages at random, or acts with its periodic status.
    Chance,
    Write,
    Prepare,
    Proposal,
    SeveralProposals,
    ProposalAfterRefusal,
    Race,
    ForwardedRequest,
    Lease,
    ViewChange,
    NewView,
    Checkpoint,
    StateTransfer,
    Reply,
    KeyValueReply,
    EpochChange,
}

impl Trigger {
    /// Whether the replica must become the primary first.
    pub fn needs_primary(self) -> bool {
        self.needs_proposals() || self == Trigger::NewView
    }

    /// Whether the replica must be the primary while requests arrive.
    pub fn needs_proposals(self) -> bool {
        matches!(
            self,
            Trigger::Proposal
                | Trigger::SeveralProposals
                | Trigger::ProposalAfterRefusal
                | Trigger::Race
        )
    }

    /// What a test must do. Completes the phrase "to trigger it,".
    pub fn advice(self) -> &'static str {
        match self {
            Trigger::Chance => "keep writing until it has deviated: it does so only now and then",
            Trigger::Write => "send a write",
            Trigger::Prepare => "send a write while it is a backup",
            Trigger::Proposal => "send a write while it is the primary",
            Trigger::SeveralProposals => "keep writing while it is the primary",
            Trigger::ProposalAfterRefusal => {
                "make it the primary, and let a client send 512 ordered reads of a large value at once, \
                 so that the cluster has no room for the results of its second request"
            }
            Trigger::Race => {
                "make it the primary of a cluster with parties, let another party write, and then, \
                 without waiting for that result, let its own party write within a second"
            }
            Trigger::ForwardedRequest => {
                "make it a backup, cut the link between a client and the primary, and send a few \
                 writes, which the backups then forward"
            }
            Trigger::Lease => "grant a lease, and keep writing until it has deviated",
            Trigger::ViewChange => {
                "cause a view change while it is a backup: write, stop the primary, and write again"
            }
            Trigger::NewView => {
                "let a view change make it the primary: give the behaviour to replica 1, write, \
                 stop replica 0, and write again"
            }
            Trigger::Checkpoint => {
                "pass a checkpoint: send more writes, one after the other, than the parameter \
                 checkpoint_interval says, and keep writing until it has deviated"
            }
            Trigger::StateTransfer => {
                "let another replica fetch the state: stop that one, send more writes than the \
                 parameter window says, with a megabyte under several keys, start it again, and \
                 write once more. Repeat that, because it chooses whom to ask"
            }
            Trigger::Reply => "send a write or a read",
            Trigger::KeyValueReply => "write and read a key of the key-value store",
            Trigger::EpochChange => {
                "end an epoch, e.g. with 'quorate config set', and write with a few clients whose \
                 cluster file is from before that"
            }
        }
    }
}

/// The requested behaviour does not exist.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unknown behaviour {name:?}: choose one of {}", names().join(", "))]
pub struct UnknownBehaviour {
    /// The requested name.
    pub name: String,
}

/// Finds a behaviour by name.
pub fn find_behaviour(name: &str) -> Result<BehaviourKind, UnknownBehaviour> {
    let found = all_behaviours().into_iter().find(|kind| kind.name == name);
    found.ok_or_else(|| UnknownBehaviour { name: name.to_owned() })
}

fn names() -> Vec<&'static str> {
    let offered = all_behaviours().into_iter().filter(BehaviourKind::is_for_applications);
    offered.map(|kind| kind.name).collect()
}
