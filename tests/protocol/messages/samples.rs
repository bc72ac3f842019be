//! One named sample of each encoded type.
//!
//! A new enum variant needs a name here, or the tests do not compile. It also needs a value, or
//! they fail.

use quorate_core::crypto::{ClusterId, PublicKey, Signature};
use quorate_core::types::{
    ClientId, Digest, Epoch, Instant, Nonce, ReplicaId, RequestNumber, Seq, Timestamp, View,
};
use quorate_core::wire::{self, Blob, List};
use quorate_message::batch::NULL;
use quorate_message::stream::{Page, StreamId, StreamedEvent, WatchCredit};
use quorate_message::{
    Batch, BatchItem, CheckpointCertificate, ClientMessage, Commit, Confirmation, EpochProof,
    Evidence, Fetch, Genesis, LedgerQuery, LedgerRecord, LedgerResponse, Marker, NewView, Offer,
    PeerMessage, PreparedCertificate, Reply, ReplyOutcome, Signed, SignedVote, SlotStatus,
    StartAnswer, StatusMessage, ToClient, ViewChange,
};
use quorate_replica::Record;
use quorate_state::stream::{Position, Topic};
use quorate_state::tree::{Part, Path, Proof};
use quorate_state::{KeyRange, SessionRefusal, Tree};
use world::Cluster;
use world::certificates::{digest, request_body};

/// Names the variants of an enum in an exhaustive match.
macro_rules! variants {
    ($($name_of:ident, $names:ident, $type:ty, $prefix:literal:
        { $($pattern:pat => $name:literal,)* })*) => {$(
        pub(crate) fn $name_of(value: &$type) -> &'static str {
            use $type::*;
            match value { $($pattern => concat!($prefix, "-", $name),)* }
        }
        /// The names of all variants.
        pub(crate) const $names: &[&str] = &[$(concat!($prefix, "-", $name)),*];
    )*};
}

variants! {
    name_of_peer, PEER, PeerMessage, "peer": {
        Relay(_) => "relay",
        NextKey(_) => "next-key",
        Propose(..) => "propose",
        Prepare(_) => "prepare",
        Commit(_) => "commit",
        Checkpoint(_) => "checkpoint",
        ViewChange(_) => "view-change",
        NewView(_) => "new-view",
        Stable(_) => "stable",
        Status(_) => "status",
        Fetch(_) => "fetch",
        Batch(_) => "batch",
        Decided(..) => "decided",
        Part(..) => "part",
        NoState(_) => "no-state",
        StartQuery(_) => "start-query",
        StartAnswer(_) => "start-answer",
        Evidence(_) => "evidence",
        TimerReport(_) => "timer-report",
        EpochProofs(_) => "links",
        Complaint(_) => "complaint",
        Marker(_) => "marker",
        Offer(_) => "offer",
    }
    name_of_client, CLIENT, ClientMessage, "client": {
        Request(_) => "request",
        Read(..) => "read",
        Session(_) => "session",
        Receipt(..) => "receipt",
        EpochProofs(_) => "links",
        Confirm(_) => "confirm",
        Ledger(..) => "ledger",
        Credit(_) => "grant",
        CancelWatch(_) => "cancel-watch",
        Marker(..) => "marker",
    }
    name_of_to_client, TO_CLIENT, ToClient, "to-client": {
        Reply(_) => "reply",
        ReadAnswer { .. } => "read-answer",
        NotReady(_) => "not-ready",
        Refused(..) => "refused",
        Session { .. } => "session",
        Receipt(..) => "receipt",
        EpochProofs(_) => "links",
        Confirmed(..) => "confirmed",
        Ledger(..) => "ledger",
        Page(_) => "page",
        Marker(..) => "marker",
        Tentative(..) => "tentative",
    }
    name_of_fetch, FETCH, Fetch, "fetch": {
        Batch(_) => "batch",
        Decided(_) => "decided",
        NewView(_) => "new-view",
        Part(..) => "part",
        Stable(_) => "stable",
        Proposal(..) => "proposal",
        Offered(..) => "offered",
    }
    name_of_held, HELD, SignedVote, "held": {
        PrePrepare(_) => "pre-prepare",
        Prepare(_) => "prepare",
        Commit(_) => "commit",
        Checkpoint(_) => "checkpoint",
        ViewChange(_) => "view-change",
        NewView(_) => "new-view",
    }
    name_of_slot, SLOT, SlotStatus, "slot": {
        Empty => "empty",
        Proposed => "proposed",
        Prepared => "prepared",
        Decided => "decided",
    }
    name_of_outcome, OUTCOME, ReplyOutcome, "outcome": {
        Executed(_) => "executed",
        Refused(_) => "refused",
    }
    name_of_refusal, REFUSAL, SessionRefusal, "refusal": {
        Unlisted => "unlisted",
        TooMuchKept { .. } => "too-much-kept",
        Expired => "expired",
    }
    name_of_record, RECORD, Record, "record": {
        PrePrepare(..) => "pre-prepare",
        Prepare(_) => "prepare",
        Prepared(..) => "prepared",
        Checkpoint(_) => "checkpoint",
        Stable(_) => "stable",
        ViewChange(_) => "view-change",
        NewView(_) => "new-view",
        Evidence(_) => "evidence",
        Epoch(..) => "epoch",
        Reserved(..) => "reserved",
        Complaint(_) => "complaint",
        Decided(..) => "decided",
    }
    name_of_item, ITEM, BatchItem, "item": {
        Request(_) => "request",
        NextKey(_) => "next-key",
        TimerReport(_) => "timer-report",
    }
    name_of_evidence, EVIDENCE, Evidence, "evidence": {
        PrePrepare(..) => "pre-prepare",
        Prepare(..) => "prepare",
        Commit(..) => "commit",
        Checkpoint(..) => "checkpoint",
        ViewChange(..) => "view-change",
        NewView(..) => "new-view",
    }
}

/// Builds the samples with the keys of one cluster.
pub(crate) struct Samples {
    pub(crate) cluster: Cluster,
}

/// A tree with a leaf, a branch below a common prefix, and a key that is a prefix of others.
pub(crate) fn tree() -> Tree {
    let mut tree = Tree::new();
    for (stamp, key) in (1..).zip(["fruit/apple", "fruit/apricot", "fruit", "root"]) {
        tree.put(key.as_bytes(), format!("value of {key}").into_bytes().into(), Seq(stamp));
    }
    tree
}

/// The path to the keys with these first nibbles.
pub(crate) fn path(nibbles: &[u8]) -> Path {
    let steps: Vec<u8> = nibbles.iter().map(|nibble| nibble + 1).collect();
    wire::decode(&wire::encode(&Blob::from(steps)), 100).expect("a valid path")
}

impl Samples {
    pub(crate) fn new() -> Samples {
        Samples { cluster: Cluster::of(4) }
    }

    pub(crate) fn part(&self) -> Part {
        tree().part(&Path::root(), 1 << 16).expect("the tree has a root")
    }

    pub(crate) fn proof(&self) -> Proof {
        tree().prove(&KeyRange::prefix(b"fruit/"))
    }

    pub(crate) fn items(&self) -> Vec<BatchItem> {
        vec![
            BatchItem::Request(self.cluster.sign(request_body(1, 5, 4, &["put a", "", "get b"]))),
            BatchItem::NextKey(self.cluster.next_key(3, 1)),
            BatchItem::TimerReport(self.cluster.timer_report(2, &[(7, Seq(4))])),
        ]
    }

    pub(crate) fn batch(&self) -> Batch {
        Batch::new(Timestamp(1_700_000_000_000_000), self.items())
    }

    pub(crate) fn prepared(&self) -> PreparedCertificate {
        self.cluster.any_prepared(1, 9, self.batch().digest())
    }

    pub(crate) fn stable(&self) -> CheckpointCertificate {
        self.cluster.any_stable(8, tree().digest())
    }

    pub(crate) fn view_change(&self, by: u16) -> Signed<ViewChange> {
        self.cluster.view_change_with(by, 2, Some(self.stable()), vec![self.prepared()])
    }

    pub(crate) fn new_view(&self) -> Signed<NewView> {
        let cluster = &self.cluster;
        let plain = cluster.view_change_with(1, 2, None, vec![]);
        let lower =
            vec![cluster.any_prepared(0, 2, digest("two")), cluster.any_prepared(1, 3, NULL)];
        let ahead = cluster.view_change_with(3, 2, None, lower);
        let changes = vec![plain, self.view_change(2), ahead];
        cluster.new_view_with(2, changes, &[(9, self.batch().digest())])
    }

    pub(crate) fn refusals(&self) -> Vec<SessionRefusal> {
        vec![
            SessionRefusal::Unlisted,
            SessionRefusal::TooMuchKept { bytes: 5 << 20, limit: 4 << 20 },
            SessionRefusal::Expired,
        ]
    }

    pub(crate) fn outcomes(&self) -> Vec<ReplyOutcome> {
        vec![
            ReplyOutcome::Executed(Blob::from("done")),
            ReplyOutcome::Refused(SessionRefusal::TooMuchKept { bytes: 5 << 20, limit: 4 << 20 }),
        ]
    }

    pub(crate) fn slots(&self) -> Vec<SlotStatus> {
        vec![SlotStatus::Empty, SlotStatus::Proposed, SlotStatus::Prepared, SlotStatus::Decided]
    }

    pub(crate) fn fetches(&self) -> Vec<Fetch> {
        vec![
            Fetch::Batch(digest("batch")),
            Fetch::Decided(Seq(9)),
            Fetch::NewView(View(2)),
            Fetch::Part(Seq(8), path(&[6, 6, 7]), None, 4096),
            Fetch::Stable(Seq(4)),
            Fetch::Proposal(View(2), Seq(9)),
            Fetch::Offered(Instant(800), self.batch().items().iter().map(BatchItem::key).collect()),
        ]
    }

    pub(crate) fn held(&self) -> Vec<SignedVote> {
        let cluster = &self.cluster;
        vec![
            SignedVote::PrePrepare(cluster.pre_prepare(2, 9, digest("batch"))),
            SignedVote::Prepare(cluster.prepare(3, 2, 9, digest("batch"))),
            SignedVote::Commit(cluster.commit(3, 2, 9, digest("batch"))),
            SignedVote::Checkpoint(cluster.checkpoint(3, 8, digest("state"))),
            SignedVote::ViewChange(self.view_change(2)),
            SignedVote::NewView(self.new_view()),
        ]
    }

    pub(crate) fn start_answer(&self) -> StartAnswer {
        StartAnswer {
            nonce: Nonce(11),
            view: View(2),
            highest: Some(self.prepared()),
            stable: Some(self.stable()),
            held: self.held().into(),
        }
    }

    pub(crate) fn evidence(&self) -> Vec<Evidence> {
        let cluster = &self.cluster;
        let other_view_change = cluster.view_change_with(2, 2, None, vec![]);
        let mut other_new_view = self.new_view().body;
        other_new_view.pre_prepares = List::default();
        let one = digest("one");
        let other = digest("other");
        vec![
            Evidence::PrePrepare(cluster.pre_prepare(2, 9, one), cluster.pre_prepare(2, 9, other)),
            Evidence::Prepare(cluster.prepare(1, 2, 9, one), cluster.prepare(1, 2, 9, other)),
            Evidence::Commit(cluster.commit(1, 2, 9, one), cluster.commit(1, 2, 9, other)),
            Evidence::Checkpoint(cluster.checkpoint(1, 8, one), cluster.checkpoint(1, 8, other)),
            Evidence::ViewChange(Box::new(self.view_change(2)), Box::new(other_view_change)),
            Evidence::NewView(Box::new(self.new_view()), Box::new(cluster.sign(other_new_view))),
        ]
    }

    pub(crate) fn status(&self) -> StatusMessage {
        StatusMessage {
            view: View(2),
            active: false,
            votes: true,
            stable: Seq(8),
            executed: Seq(9),
            slots: self.slots().into(),
            view_changes: List(vec![ReplicaId(0), ReplicaId(3)]),
            declines: false,
            has_much_to_save: false,
            sent: Instant(900),
            markers: List(vec![(ReplicaId(3), Instant(700))]),
        }
    }

    pub(crate) fn peer_messages(&self) -> Vec<PeerMessage> {
        let cluster = &self.cluster;
        let batch = self.batch();
        let proposal = cluster.pre_prepare(2, 9, batch.digest());
        let decided = cluster.any_committed(2, 9, batch.digest());
        vec![
            PeerMessage::Relay(cluster.sign(request_body(0, 1, 0, &["put", "get"]))),
            PeerMessage::NextKey(cluster.next_key(3, 0)),
            PeerMessage::Propose(proposal, Some(batch.clone())),
            PeerMessage::Prepare(cluster.prepare(3, 2, 9, batch.digest())),
            PeerMessage::Commit(cluster.sign(Commit {
                view: View(2),
                seq: Seq(9),
                digest: batch.digest(),
                by: ReplicaId(3),
            })),
            PeerMessage::Checkpoint(cluster.checkpoint(3, 8, tree().digest())),
            PeerMessage::ViewChange(self.view_change(2)),
            PeerMessage::NewView(self.new_view()),
            PeerMessage::Stable(self.stable()),
            PeerMessage::Status(self.status()),
            PeerMessage::Fetch(Fetch::Part(Seq(8), path(&[6, 6, 7]), Some(Seq(4)), 4096)),
            PeerMessage::Batch(batch.clone()),
            PeerMessage::Decided(decided, Some(batch)),
            PeerMessage::Part(Seq(8), Path::root(), self.part()),
            PeerMessage::NoState(Seq(8)),
            PeerMessage::StartQuery(Nonce(11)),
            PeerMessage::StartAnswer(Box::new(self.start_answer())),
            PeerMessage::Evidence(self.evidence().swap_remove(2)),
            PeerMessage::TimerReport(cluster.timer_report(2, &[(7, Seq(4)), (8, Seq(5))])),
            PeerMessage::EpochProofs(self.epoch_proofs()),
            PeerMessage::Complaint(View(3)),
            PeerMessage::Marker(Marker {
                sent: Instant(700),
                status: Instant(600),
                proposed: Seq(9),
                has_offered: true,
            }),
            PeerMessage::Offer(Offer {
                sent: Instant(800),
                items: self.batch().items().iter().map(|item| (item.key(), true)).collect(),
            }),
        ]
    }

    pub(crate) fn client_messages(&self) -> Vec<ClientMessage> {
        vec![
            ClientMessage::Request(self.cluster.sign(request_body(2, 1, 0, &["put"]))),
            ClientMessage::Read(RequestNumber(3), Blob::from("get")),
            ClientMessage::Session(Nonce(5)),
            ClientMessage::Receipt(world::SESSION, RequestNumber(7)),
            ClientMessage::EpochProofs(Epoch(1)),
            ClientMessage::Confirm(Nonce(7)),
            ClientMessage::Ledger(
                Nonce(8),
                LedgerQuery::Batches { epoch: Epoch(1), after: Seq(9), certified: Seq(8) },
            ),
            ClientMessage::Credit(WatchCredit {
                stream: StreamId { watch: RequestNumber(5), restarts: 1 },
                topic: Topic {
                    keys: KeyRange::prefix(b"k"),
                    previous: vec![KeyRange::single(b"key")].into(),
                    reports_revisions: true,
                },
                from: Position { through: 7, events: 2 },
                spent: 300,
                credit: 1_000,
                is_carrier: false,
            }),
            ClientMessage::CancelWatch(RequestNumber(5)),
            ClientMessage::Marker(Instant(500), world::SESSION),
        ]
    }

    pub(crate) fn to_client(&self) -> Vec<ToClient> {
        vec![
            ToClient::Reply(Reply {
                client: ClientId(1),
                number: RequestNumber(7),
                view: View(2),
                seq: Seq(9),
                operation: digest("put"),
                outcome: ReplyOutcome::Executed(Blob::from("done")),
            }),
            ToClient::ReadAnswer {
                number: RequestNumber(3),
                epoch: Epoch(1),
                operation: digest("get"),
                result: Blob::from("found"),
                changed: Seq(4),
            },
            ToClient::NotReady(RequestNumber(3)),
            ToClient::Refused(Epoch::FIRST, RequestNumber(9), SessionRefusal::Unlisted),
            ToClient::Session {
                epoch: Epoch(0),
                nonce: Nonce(5),
                executed: Seq(8),
                bound: Seq(6),
                view: View(2),
            },
            ToClient::Receipt(Epoch(1), self.cluster.receipt(3, 9, digest("done")).into()),
            ToClient::EpochProofs(self.epoch_proofs()),
            ToClient::Confirmed(
                Epoch(1),
                self.cluster.sign(Confirmation {
                    client: ClientId(0),
                    nonce: Nonce(7),
                    by: ReplicaId(1),
                }),
            ),
            ToClient::Ledger(
                Nonce(8),
                LedgerResponse::Records(vec![LedgerRecord::Checkpoint(self.stable())].into()),
            ),
            ToClient::Page(Page {
                stream: StreamId { watch: RequestNumber(5), restarts: 1 },
                epoch: Epoch(1),
                spent: 900,
                from: Position { through: 7, events: 2 },
                events: vec![
                    (8, StreamedEvent::Full(Blob::from("small"))),
                    (9, StreamedEvent::Digest(digest("large"), 300)),
                ]
                .into(),
                through: 9,
                is_refused: false,
            }),
            ToClient::Marker(Instant(500), vec![RequestNumber(7)].into()),
            ToClient::Tentative(
                Reply {
                    client: ClientId(1),
                    number: RequestNumber(8),
                    view: View(2),
                    seq: Seq(10),
                    operation: digest("put"),
                    outcome: ReplyOutcome::Executed(Blob::from("done")),
                },
                Epoch(1),
            ),
        ]
    }

    pub(crate) fn records(&self) -> Vec<Record> {
        let cluster = &self.cluster;
        let batch = self.batch();
        vec![
            Record::PrePrepare(cluster.pre_prepare(2, 9, batch.digest()), Some(batch.clone())),
            Record::Prepare(cluster.prepare(3, 2, 9, batch.digest())),
            Record::Prepared(self.prepared(), Some(batch.clone())),
            Record::Checkpoint(cluster.checkpoint(3, 8, tree().digest())),
            Record::Stable(self.stable()),
            Record::ViewChange(self.view_change(2)),
            Record::NewView(self.new_view()),
            Record::Evidence(self.evidence().swap_remove(0)),
            Record::Epoch(Epoch::FIRST, Digest::default()),
            Record::Reserved(View(2), Seq(64)),
            Record::Complaint(View(3)),
            Record::Decided(cluster.any_committed(2, 9, batch.digest()), Some(self.batch())),
        ]
    }

    /// The epoch proofs to epochs 1 and 2.
    pub(crate) fn epoch_proofs(&self) -> List<EpochProof> {
        let (next, first) = self.cluster.next_epoch(40);
        let (_, second) = next.next_epoch(80);
        List(vec![first, second])
    }

    pub(crate) fn genesis(&self) -> Genesis {
        Genesis::clone(&self.cluster.genesis)
    }

    /// Small types that also occur inside other messages.
    pub(crate) fn small(&self) -> (ClusterId, PublicKey, Signature, ReplicaId, Digest) {
        let signature = self.cluster.checkpoint(0, 8, digest("state")).signature;
        (
            self.cluster.genesis.cluster(),
            self.cluster.genesis.replicas[0],
            signature,
            ReplicaId(3),
            digest("small"),
        )
    }
}
