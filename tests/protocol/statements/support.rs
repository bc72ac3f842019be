//! A cluster that signs files, and the changes of their bytes.

use quorate_core::crypto::PublicKey;
pub use quorate_core::hex::hex;
use quorate_core::model::{Model, ModelSigner, public_keys};
use quorate_core::types::{Digest, ReplicaId, Seq, Timestamp};
use quorate_core::wire::{self, List};
use quorate_message::epoch::CONFIGURATION;
use quorate_message::{
    ActiveEpoch, Body, Checkpoint, CheckpointCertificate, Configuration, EpochProof, Genesis,
    Parameters, Signed, Verified, Verifier,
};
use quorate_receipt::{NotProvenError, ProvedOperation, Question, Report, Verdict};
use quorate_state::state::system_key;
use quorate_state::{KeyRange, Tree};
use std::sync::Arc;

/// The replicas that sign certificates.
pub const SIGNERS: [ReplicaId; 3] = [ReplicaId(0), ReplicaId(1), ReplicaId(3)];

/// The highest tag of the enums in files: that of the last refusal of the store.
const MAX_TAG: u8 = 18;

/// The end of each signature of the simulator. These zeros are no tags.
const SIGNATURE_PADDING: [u8; 48] = [0; 48];

pub fn key(index: usize) -> PublicKey {
    public_keys(index + 1)[index]
}

/// The key that the genesis lists for client 0.
pub fn client_key() -> PublicKey {
    key(10)
}

/// Four replicas in one epoch.
pub struct Cluster {
    /// All that a third party has.
    pub verifier: Verifier<Model>,
    pub epoch: Arc<ActiveEpoch>,
    pub epoch_proofs: List<EpochProof>,
}

impl Cluster {
    pub fn new() -> Cluster {
        let genesis = Genesis {
            name: b"test".to_vec().into(),
            replica_names: quorate_core::name::Name::sequence("replica", 4),
            client_profiles: quorate_message::ClientProfile::sequence(1),
            replicas: public_keys(4).into(),
            identities: public_keys(4).into(),
            clients: vec![client_key()].into(),
            client_identities: vec![client_key()].into(),
            admins: Default::default(),
            parameters: Parameters::default(),
            origin: None,
        };
        let verifier = Verifier::new(genesis.checked().expect("a valid genesis"), Model);
        Cluster { epoch: Arc::clone(verifier.epoch()), verifier, epoch_proofs: List::default() }
    }

    /// The cluster after replica 1 got a new voting key. Its files need an epoch proof.
    pub fn in_second_epoch() -> Cluster {
        let first = Cluster::new();
        let mut next = Configuration::clone(&first.epoch);
        next.epoch = next.epoch.next();
        next.previous = first.epoch.id();
        next.start = Seq(128);
        next.members.0[1].key = key(9);
        let mut state = Tree::new();
        let entry = system_key(CONFIGURATION);
        state.put(&entry, wire::encode(&next).into(), next.start);
        let epoch_proof = EpochProof {
            certificate: first.certify(next.start, state.digest()),
            configuration: state.prove(&KeyRange::single(&entry)),
        };
        let epoch = first.epoch.followed_by(&wire::encode(&next)).expect("the next epoch");
        Cluster { verifier: first.verifier, epoch, epoch_proofs: vec![epoch_proof].into() }
    }

    pub fn id(&self) -> String {
        hex(&self.epoch.cluster().0.0)
    }

    pub fn sign<T: Body>(&self, by: ReplicaId, body: T) -> Verified<Signed<T>> {
        let key = self.epoch.voting_key(by).expect("a member");
        Verified::sign(body, self.epoch.id(), &ModelSigner(key))
    }

    pub fn certify(&self, seq: Seq, digest: Digest) -> CheckpointCertificate {
        let votes = SIGNERS.map(|by| self.sign(by, Checkpoint { seq, digest, by }));
        CheckpointCertificate::new(self.epoch.committee(), seq, digest, &votes)
            .expect("a quorum")
            .into_inner()
    }
}

/// [`ask`] needs no more than this.
pub const ANY_AGE: std::time::Duration = std::time::Duration::ZERO;

/// Asks a question of a genuine receipt, at the moment when it was made.
pub fn ask(receipt: &ProvedOperation, question: &Question) -> Result<Verdict, NotProvenError> {
    ask_at(receipt, question, receipt.time)
}

pub fn ask_at(
    receipt: &ProvedOperation,
    question: &Question,
    now: Timestamp,
) -> Result<Verdict, NotProvenError> {
    Verdict::of(receipt.clone(), question, now)
}

/// Verifies the file and its copies with one changed byte, and lets `judge` see every accepted one.
/// Returns the number of accepted copies.
///
/// Each byte gets two flipped bits and the extremes. A byte that could be a tag, a flag or a length
/// gets every tag and both neighbours as well.
pub fn judge_all_changes(
    file: &[u8],
    verify: impl Fn(&[u8]) -> Option<Report>,
    judge: impl Fn(&Report),
) -> usize {
    judge(&verify(file).expect("the genuine file is valid"));
    let mut copy = file.to_vec();
    let mut accepted = 0;
    let mut padding_end = 0;
    for (at, &byte) in file.iter().enumerate() {
        if at >= padding_end && file[at..].starts_with(&SIGNATURE_PADDING) {
            padding_end = at + SIGNATURE_PADDING.len();
        }
        let mut values = vec![byte ^ 1, byte ^ 0x80, 0, 0xff];
        if byte <= MAX_TAG && at >= padding_end {
            values.extend(1..=MAX_TAG + 1);
        }
        values.sort_unstable();
        values.dedup();
        for value in values.into_iter().filter(|value| *value != byte) {
            copy[at] = value;
            if let Some(report) = verify(&copy) {
                judge(&report);
                accepted += 1;
            }
        }
        copy[at] = byte;
    }
    accepted
}

/// The proven part of the text on one line. Also checks that the text is safe for a terminal.
pub fn proven_text(report: &Report) -> String {
    let text = report.to_string();
    assert!(text.bytes().all(|byte| matches!(byte, b'\n' | b' '..=b'~')), "{text:?}");
    let proven = text.lines().skip_while(|line| *line != "Proven:").skip(1);
    proven.take_while(|line| !line.is_empty()).map(str::trim).collect::<Vec<_>>().join(" ")
}

/// Joins the lines of an expected text.
pub fn one_line(text: &str) -> String {
    text.lines().map(str::trim).collect::<Vec<_>>().join(" ")
}
