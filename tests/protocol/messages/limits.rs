//! Tries each limit of a message or a genesis exactly, and exceeded by one.
//!
//! Simulated runs stay far below most of these limits. And neither a correct replica nor a correct
//! founder breaks a rule, so each rule is broken here, with all others kept.

use crate::samples::Samples;
use quorate_core::crypto::{PublicKey, Signer};
use quorate_core::name::Name;
use quorate_core::types::{
    ClientId, Committee, Instant, MAX_REPLICA_IDS, RequestNumber, Seq, Span, Timestamp,
};
use quorate_core::wire::{self, Blob, List};
use quorate_message::address::is_address;
use quorate_message::command::MAX_COMMAND_BYTES;
use quorate_message::stream::{StreamId, WatchCredit};
use quorate_message::{
    Admins, Basis, Change, ChangeProposal, ClientMessage, Command, Fetch, Genesis, Offer, Origin,
    Parameters, PeerMessage, ProposalId, SignedProposal, StatusMessage,
};
use quorate_state::policy::require_settable;
use quorate_state::stream::{Position, Topic};
use quorate_state::{KeyRange, Policy, Protection, Right, Rights};
use world::{Cluster, client_key};

/// Requires that the largest accepted size is `limit`.
#[track_caller]
fn assert_limit(limit: usize, accepts: impl Fn(usize) -> bool) {
    assert!(accepts(limit), "{limit} is refused");
    assert!(!accepts(limit + 1), "{limit} is not the limit");
}

/// Requires that `valid` is accepted, and that each flaw alone changes that.
#[track_caller]
fn assert_flaws<T: Clone>(valid: &T, accepts: impl Fn(&T) -> bool, flaws: &[fn(&mut T)]) {
    assert!(accepts(valid), "refused without a flaw");
    for (index, flaw) in flaws.iter().enumerate() {
        let mut flawed = valid.clone();
        flaw(&mut flawed);
        assert!(!accepts(&flawed), "flaw {index} is accepted");
    }
}

fn repeated<T: Clone>(item: T, count: usize) -> List<T> {
    vec![item; count].into()
}

fn admins(count: usize) -> Admins {
    Admins::numbered((100..).take(count).map(|id| client_key(id).key()).collect(), 1)
}

#[test]
fn lists_in_messages_have_exact_limits() {
    let samples = Samples::new();
    let cluster = &samples.cluster;
    let is_valid = |message| cluster.verifier.peer(message).is_ok();
    let item = samples.batch().items()[0].key();
    let sent = Instant(1);
    assert_limit(256, |count| {
        is_valid(PeerMessage::Offer(Offer { sent, items: repeated((item, true), count) }))
    });
    assert_limit(256, |count| {
        is_valid(PeerMessage::Fetch(Fetch::Offered(sent, repeated(item, count))))
    });
    assert_limit(256, |count| {
        is_valid(PeerMessage::TimerReport(cluster.timer_report(1, &repeated((7, Seq(1)), count))))
    });
    assert_limit(MAX_REPLICA_IDS.into(), |count| {
        let markers = repeated((world::R0, sent), count);
        is_valid(PeerMessage::Status(StatusMessage { markers, ..samples.status() }))
    });
    assert_limit(64, |count| {
        let previous = repeated(KeyRange::all(), count);
        let grant = WatchCredit {
            stream: StreamId { watch: RequestNumber(1), restarts: 0 },
            topic: Topic { keys: KeyRange::all(), previous, reports_revisions: false },
            from: Position { through: 1, events: 0 },
            spent: 0,
            credit: 1,
            is_carrier: true,
        };
        cluster.verifier.client(ClientMessage::Credit(grant)).is_ok()
    });
}

#[test]
fn names_and_addresses_have_exact_length_limits() {
    assert_limit(32, |length| "n".repeat(length).parse::<Name>().is_ok());
    assert_limit(32, |length| {
        let encoded = wire::encode(&Blob::from(vec![b'n'; length]));
        wire::decode::<Name>(&encoded, wire::MAX_BYTES).is_ok()
    });
    assert_limit(255, |length| is_address(&format!("{}:1", "h".repeat(length - 2))));
    assert!(is_address("[fe80::1%eth0]:1") && !is_address("[fe80::1%eth 0]:1"));
}

#[test]
fn rights_and_policies_have_exact_limits() {
    let right = |bytes| {
        let keys = KeyRange { from: vec![b'k'; bytes].into(), until: None };
        Right { keys, read: true, write: true }
    };
    let are_valid = |keys| Rights { keys, ..Rights::default() }.are_valid();
    assert_limit(64, |count| are_valid(repeated(right(1), count)));
    assert_limit(16 << 10, |bytes| are_valid(repeated(right(bytes), 1)));

    let is_settable = |prefix: &[u8], policy: Policy, others: usize| {
        let other = |number| {
            let prefix = format!("other/{number}/").as_str().into();
            Protection { prefix, policy: Policy::Owned, since: 1 }
        };
        require_settable(prefix, &policy, (0..others).map(other)).is_ok()
    };
    let consent = |parties: Vec<Name>| Policy::Consent { needed: 1, parties: parties.into() };
    let party = |number: usize| Name::numbered("party", 10 + number as u64);
    assert_limit(256, |bytes| is_settable(&vec![b'p'; bytes], Policy::Owned, 0));
    assert_limit(256, |count| is_settable(b"p", Policy::Owned, count - 1));
    assert_limit(16, |count| is_settable(b"p", consent((0..count).map(party).collect()), 0));
    assert_limit(1, |copies| is_settable(b"p", consent(vec![party(0); copies]), 0));
}

#[test]
fn proposal_that_breaks_one_rule_is_invalid() {
    let cluster = Cluster::new(4, 1, Parameters::default());
    let is_valid = |proposal: &ChangeProposal| {
        let command = Command::Vote(SignedProposal::new(proposal.clone())).to_operation();
        cluster.verifier.verify(cluster.request(0, 1, 0, &[&command])).is_ok()
    };
    let valid = ChangeProposal {
        id: ProposalId { proposer: admins(1).names[0].clone(), serial: 1 },
        expires: Timestamp(1),
        admins: admins(2),
        basis: Basis::first(&cluster.epoch.cluster()),
        changes: repeated(Change::SetNeeded(1), 1),
    };
    assert_flaws(
        &valid,
        is_valid,
        &[
            |proposal| proposal.changes.0.clear(),
            |proposal| proposal.admins.keys.0.truncate(1),
            |proposal| proposal.admins.names.0.truncate(1),
            |proposal| proposal.id.proposer = Name::numbered("stranger", 0_u64),
        ],
    );
    assert_limit(16, |count| is_valid(&ChangeProposal { admins: admins(count), ..valid.clone() }));
    let with_changes = |changes| ChangeProposal { changes, ..valid.clone() };
    assert_limit(4, |count| is_valid(&with_changes(repeated(Change::SetNeeded(1), count))));

    let padded = |bytes| {
        let prefix = vec![b'p'; bytes].into();
        with_changes(repeated(Change::SetPolicy { prefix, from: None, to: None }, 1))
    };
    let unpadded = Command::Vote(SignedProposal::new(padded(0))).to_operation().len();
    assert_limit(MAX_COMMAND_BYTES, |bytes| is_valid(&padded(bytes - unpadded)));
}

#[test]
fn genesis_that_breaks_one_rule_is_invalid() {
    const WEAK_KEY: PublicKey = PublicKey([0; 32]);
    fn restore(genesis: &mut Genesis, ids: &[u32]) {
        let cluster = genesis.cluster();
        let client_ids = ids.iter().copied().map(ClientId).collect();
        genesis.origin = Some(Origin { cluster, seq: Seq(1), base: cluster.0, client_ids });
    }
    let mut valid = Genesis { admins: admins(2), ..Genesis::clone(&Cluster::of(4).genesis) };
    restore(&mut valid, &[5, 6, 7]);
    let is_valid = |genesis: &Genesis| genesis.check().is_ok();
    assert_flaws(
        &valid,
        is_valid,
        &[
            |genesis| genesis.identities.0.truncate(3),
            |genesis| genesis.replica_names.0.truncate(3),
            |genesis| genesis.client_identities.0.truncate(2),
            |genesis| genesis.client_profiles.0.truncate(2),
            |genesis| genesis.admins.names.0.truncate(1),
            |genesis| genesis.replicas.0[1] = WEAK_KEY,
            |genesis| genesis.identities.0[1] = WEAK_KEY,
            |genesis| genesis.clients.0[1] = WEAK_KEY,
            |genesis| genesis.client_identities.0[1] = WEAK_KEY,
            |genesis| genesis.admins.keys.0[1] = WEAK_KEY,
            |genesis| genesis.replicas.0[1] = genesis.replicas[0],
            |genesis| genesis.clients.0[1] = genesis.clients[0],
            |genesis| genesis.clients.0[1] = genesis.replicas[0],
            |genesis| genesis.admins.keys.0[1] = genesis.admins.keys[0],
            |genesis| genesis.replica_names.0[1] = genesis.replica_names[0].clone(),
            |genesis| genesis.client_profiles.0[1] = genesis.client_profiles[0].clone(),
            |genesis| genesis.admins.names.0[1] = genesis.admins.names[0].clone(),
            |genesis| genesis.admins.needed = 0,
            |genesis| genesis.admins.needed = 3,
            |genesis| genesis.client_profiles.0[1].rights.max_rate = Some(0),
            |genesis| genesis.parameters.window = 1,
            |genesis| restore(genesis, &[5, 6]),
            |genesis| restore(genesis, &[5, 6, 6]),
        ],
    );
    assert_limit(16, |count| is_valid(&Genesis { admins: admins(count), ..valid.clone() }));
}

type Field = fn(&mut Parameters) -> &mut u64;

/// The limits that depend on each other are as far apart as they can be.
fn loosest_parameters() -> Parameters {
    Parameters {
        checkpoint_interval: 1,
        bundle_operations: 1,
        bundle_bytes: 1,
        batch_bytes: 32 << 20,
        client_kept_bytes: 64 << 20,
        ..Parameters::default()
    }
}

#[test]
fn parameters_are_valid_only_within_their_ranges() {
    let ranges: [(Field, u64, u64); 11] = [
        (|parameters| &mut parameters.checkpoint_interval, 1, 256),
        (|parameters| &mut parameters.window, 2, 4_096),
        (|parameters| &mut parameters.batch_bytes, 273, 32 << 20),
        (|parameters| &mut parameters.bundle_operations, 1, 512),
        (|parameters| &mut parameters.bundle_bytes, 1, (32 << 20) - 272),
        (|parameters| &mut parameters.client_window, 1, 1 << 20),
        (|parameters| &mut parameters.client_sessions, 1, 1 << 16),
        (|parameters| &mut parameters.result_bytes, 1, 32 << 20),
        (|parameters| &mut parameters.party_percent, 1, 100),
        (|parameters| &mut parameters.operation_work.0, 100_000, 10_000_000),
        (|parameters| &mut parameters.time_tolerance.0, Span::milliseconds(100).0, u64::MAX),
    ];
    for (field, lowest, highest) in ranges {
        let neighbours = [lowest - 1, lowest, highest, highest.saturating_add(1)];
        for value in neighbours {
            let mut parameters = loosest_parameters();
            *field(&mut parameters) = value;
            let is_in_range = (lowest..=highest).contains(&value);
            assert_eq!(parameters.check().is_ok(), is_in_range, "{parameters:?}");
        }
    }
    let widest = Parameters { window: 4_096, ..loosest_parameters() };
    let fits = |replicas| widest.check_for(Committee::new(replicas).expect("a size")).is_ok();
    assert!(fits(4) && !fits(100), "a new-view must fit into a message");
}

/// Clients rely on these limits, also before they have learned of the next epoch.
#[test]
fn grow_only_parameters_cannot_be_lowered() {
    let before = Parameters::default();
    assert_flaws(
        &before,
        |next| next.may_follow(&before),
        &[
            |next| next.protocol_version -= 1,
            |next| next.bundle_operations -= 1,
            |next| next.bundle_bytes -= 1,
            |next| next.client_window -= 1,
            |next| next.client_kept_bytes -= 1,
            |next| next.client_sessions -= 1,
            |next| next.result_bytes -= 1,
        ],
    );
}

/// A connection ends at a larger message, so a limit that is too low would stop a correct cluster.
#[test]
fn largest_messages_cover_all_that_the_parameters_allow() {
    const LARGE: u64 = 30 << 20;
    let small = Parameters { window: 2, batch_bytes: 300, result_bytes: 1, ..loosest_parameters() };
    let all = [
        small,
        Parameters { window: 4_096, ..small },
        Parameters { batch_bytes: LARGE, ..small },
        Parameters { result_bytes: LARGE, ..small },
        Parameters { result_bytes: 32 << 20, ..small },
    ];
    let committee = Committee::new(7).expect("a size");
    for parameters in all {
        let data = parameters.batch_bytes.max(parameters.result_bytes);
        let of_peer = parameters.max_peer_message_bytes(committee);
        assert!(of_peer > data && of_peer > 2 * parameters.max_new_view_bytes(committee));
        let to_client = parameters.max_response_bytes(committee);
        assert!(to_client as u64 > data + (1 << 20) && to_client <= wire::MAX_BYTES);
    }
}
