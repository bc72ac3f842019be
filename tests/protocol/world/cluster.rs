//! The members of a cluster, and their signed messages, valid or forged.
//!
//! Keys follow from the ids, so every run signs the same bytes. Nothing here checks whether a
//! message is allowed.

use quorate_core::crypto::{
    Check, Ed25519, PublicKey, Scheme, SecretKey, Signer, SignerFactory, SigningDomain,
    VotingSecret, ed25519_signer,
};
use quorate_core::model::{Model, ModelSigner};
use quorate_core::types::{
    ClientId, ClientProcess, Committee, Digest, ProcessId, ReplicaId, RequestNumber, Seq,
    SessionId, View,
};
use quorate_core::wire::{self, Blob, List, Wire};
use quorate_kv::KvOperation;
use quorate_message::epoch::CONFIGURATION;
use quorate_message::{
    ActiveEpoch, Author, Body, Checkpoint, CheckpointCertificate, Commit, CommitCertificate,
    Configuration, Endorsement, EpochProof, Genesis, NewView, NextKey, Parameters, PrePrepare,
    Prepare, PreparedCertificate, ReceiptBody, ReceiptCertificate, Request, Signed, TimerReport,
    Verified, VerifiedGenesis, Verifier, ViewChange, new_view,
};
use quorate_state::state::system_key;
use quorate_state::{KeyRange, Tree};
use std::sync::Arc;

/// The session of all requests of [`Cluster::request`].
pub const SESSION: SessionId = SessionId::first(ProcessId(5));

/// The process of a client that has [`SESSION`].
pub fn process_of(client: ClientId) -> ClientProcess {
    ClientProcess { client, process: SESSION.process }
}

/// Maximum disks that a replica loses in a test.
const MAX_LOST_DISKS: u8 = 4;

fn seed_of(author: Author) -> [u8; 32] {
    let mut seed = [0; 32];
    match author {
        Author::Replica(id) => {
            seed[0] = 1;
            seed[1..3].copy_from_slice(&id.0.to_le_bytes());
        }
        Author::Client(id) => {
            seed[0] = 2;
            seed[1..5].copy_from_slice(&id.0.to_le_bytes());
        }
    }
    seed
}

/// The identity key of a replica or client. It is the same in every cluster.
pub fn key_of(author: Author) -> SecretKey {
    SecretKey::from_seed(&seed_of(author))
}

/// The random bytes of all processes in these tests.
pub const RANDOM: [u8; 32] = [9; 32];

/// The secret of a replica's first voting key, after it has lost this number of disks.
///
/// The first voting key is the identity key.
pub fn voting_secret(id: ReplicaId, lost_disks: u8) -> VotingSecret {
    let mut seed = seed_of(Author::Replica(id));
    seed[31] = lost_disks;
    VotingSecret::new(|| seed)
}

pub fn replica_key(id: u16) -> SecretKey {
    key_of(Author::Replica(ReplicaId(id)))
}

pub fn client_key(id: u32) -> SecretKey {
    key_of(Author::Client(ClientId(id)))
}

pub fn put(key: &str, value: &str) -> Vec<u8> {
    KvOperation::put(key.as_bytes(), value.as_bytes()).to_bytes()
}

pub fn get(key: &str) -> Vec<u8> {
    KvOperation::get(key.as_bytes()).to_bytes()
}

/// The signatures of a cluster.
#[derive(Clone)]
pub enum Signatures {
    /// Ed25519, as in production.
    Real,
    /// Cheap checksums, for fuzzing. All signatures in the names of these members are valid.
    Modelled { forgeable: Vec<PublicKey> },
}

fn modelled_signer(seed: &[u8; 32]) -> (PublicKey, Arc<dyn Signer>) {
    let key = SecretKey::from_seed(seed).public();
    (key, Arc::new(ModelSigner(key)))
}

impl Signatures {
    /// Creates the signers of voting keys.
    pub fn factory(&self) -> SignerFactory {
        match self {
            Signatures::Real => ed25519_signer,
            Signatures::Modelled { .. } => modelled_signer,
        }
    }

    /// Signs with the identity key of a replica or client.
    pub fn signer(&self, author: Author) -> Arc<dyn Signer> {
        self.factory()(&seed_of(author)).1
    }
}

impl Scheme for Signatures {
    fn verify(&self, check: &Check) -> bool {
        match self {
            Signatures::Real => Ed25519.verify(check),
            Signatures::Modelled { forgeable } => {
                forgeable.contains(&check.key) || Model.verify(check)
            }
        }
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        match self {
            Signatures::Real => Ed25519.verify_all(checks),
            Signatures::Modelled { .. } => checks.iter().all(|check| self.verify(check)),
        }
    }
}

/// A replica, or its number.
pub trait Member: Copy {
    fn id(self) -> ReplicaId;
}

impl Member for ReplicaId {
    fn id(self) -> ReplicaId {
        self
    }
}

impl Member for u16 {
    fn id(self) -> ReplicaId {
        ReplicaId(self)
    }
}

/// A cluster in one epoch, and the keys of its members.
#[derive(Clone)]
pub struct Cluster {
    pub genesis: Arc<VerifiedGenesis>,
    pub epoch: Arc<ActiveEpoch>,
    pub committee: Committee,
    pub signatures: Signatures,
    pub verifier: Verifier<Signatures>,
}

impl Cluster {
    pub fn new(replicas: u16, clients: u32, parameters: Parameters) -> Cluster {
        Cluster::with_signatures(replicas, clients, parameters, Signatures::Real)
    }

    pub fn with_signatures(
        replicas: u16,
        clients: u32,
        parameters: Parameters,
        signatures: Signatures,
    ) -> Cluster {
        let replicas: List<PublicKey> = (0..replicas).map(|id| replica_key(id).public()).collect();
        let genesis = Genesis {
            name: List(b"a cluster for tests".to_vec()),
            replica_names: quorate_core::name::Name::sequence("replica", replicas.len()),
            client_profiles: quorate_message::ClientProfile::sequence(clients as usize),
            identities: replicas.clone(),
            admins: quorate_message::Admins::numbered(vec![client_key(99).public()].into(), 1),
            replicas,
            clients: (0..clients).map(|id| client_key(id).public()).collect(),
            client_identities: (0..clients).map(|id| client_key(id).public()).collect(),
            parameters,
            origin: None,
        };
        let genesis = genesis.checked().expect("the genesis is valid");
        Cluster::of_epoch(ActiveEpoch::first(genesis), signatures)
    }

    /// Four replicas. The first clients belong to one party, and each further one stands alone.
    pub fn with_party(in_party: u32, alone: u32, parameters: Parameters) -> Cluster {
        let cluster = Cluster::new(4, in_party + alone, parameters);
        let mut genesis = Genesis::clone(&cluster.genesis);
        for profile in &mut genesis.client_profiles.0[in_party as usize..] {
            profile.owner = None;
        }
        let genesis = genesis.checked().expect("the genesis is valid");
        Cluster::of_epoch(ActiveEpoch::first(genesis), cluster.signatures)
    }

    fn of_epoch(epoch: Arc<ActiveEpoch>, signatures: Signatures) -> Cluster {
        let verifier = Verifier::for_epoch(Arc::clone(&epoch), signatures.clone());
        let genesis = Arc::clone(epoch.genesis());
        let committee = epoch.committee();
        Cluster { genesis, epoch, committee, signatures, verifier }
    }

    /// Epoch 0, for a process whose cluster file has these epoch proofs.
    pub fn with_file(&self, epoch_proofs: Vec<EpochProof>) -> Cluster {
        let genesis = self.genesis.with_epoch_proofs(epoch_proofs, self.signatures.clone());
        self.in_epoch(&ActiveEpoch::first(genesis.expect("valid epoch proofs")))
    }

    /// The same cluster in another epoch.
    pub fn in_epoch(&self, epoch: &Arc<ActiveEpoch>) -> Cluster {
        Cluster::of_epoch(Arc::clone(epoch), self.signatures.clone())
    }

    /// The next epoch, in which each replica has the key that follows from its secret, and the
    /// epoch proof to it. The state at its start holds only the configuration.
    pub fn next_epoch(&self, start: u64) -> (Cluster, EpochProof) {
        let configuration = self.configuration(start, |id| self.next_key(id, 0).body.key);
        let epoch_proof = self.epoch_proof_to(&configuration, start);
        let epoch =
            self.epoch.followed_by(&wire::encode(&configuration)).expect("a valid configuration");
        (self.in_epoch(&epoch), epoch_proof)
    }

    /// The configuration of the next epoch, with other voting keys.
    pub fn configuration(&self, start: u64, key: impl Fn(ReplicaId) -> PublicKey) -> Configuration {
        let mut next = Configuration::clone(&self.epoch);
        next.epoch = next.epoch.next();
        next.previous = self.epoch.id();
        next.start = Seq(start);
        next.primary = ReplicaId((next.epoch.0 % self.epoch.members.len() as u64) as u16);
        for member in &mut next.members.0 {
            member.key = key(member.id);
        }
        next
    }

    /// An epoch proof to any configuration, certified at any number.
    pub fn epoch_proof_to(&self, configuration: &Configuration, certified_at: u64) -> EpochProof {
        self.proof_of_record(&wire::encode(configuration), certified_at)
    }

    /// An epoch proof with any bytes in place of a configuration.
    pub fn proof_of_record(&self, record: &[u8], certified_at: u64) -> EpochProof {
        let mut state = Tree::new();
        let key = system_key(CONFIGURATION);
        state.put(&key, record.into(), Seq(certified_at));
        let voters: Vec<u16> = (0..self.quorum()).collect();
        let certificate = self.stable(certified_at, state.digest(), &voters);
        EpochProof { certificate, configuration: state.prove(&KeyRange::single(&key)) }
    }

    pub fn size(&self) -> u16 {
        u16::try_from(self.genesis.replicas.len()).expect("few replicas")
    }

    /// The quorum, counted by hand and not by the tested code.
    pub fn quorum(&self) -> u16 {
        match self.size() {
            4 => 3,
            5 | 6 => 4,
            7 => 5,
            16 => 11,
            100 => 67,
            other => panic!("add the quorum of {other} replicas here"),
        }
    }

    pub fn primary(&self, view: u64) -> u16 {
        let turn = self.epoch.number().0 + view;
        u16::try_from(turn % u64::from(self.size())).expect("less than the size")
    }

    /// Signs a body with the key of its author.
    pub fn sign<T: Body>(&self, body: T) -> Signed<T> {
        self.sign_as(body.author(), body)
    }

    /// Signs a body with the key of any member: a vote for this epoch, else for the cluster.
    pub fn sign_as<T: Body>(&self, signer: Author, body: T) -> Signed<T> {
        let id = self.signed_for(&body);
        Signed::sign(body, id, &*self.signer::<T>(signer))
    }

    fn verified<T: Body>(&self, body: T) -> Verified<Signed<T>> {
        let signer = self.signer::<T>(body.author());
        let id = self.signed_for(&body);
        Verified::sign(body, id, &*signer)
    }

    fn signed_for<T: Body>(&self, body: &T) -> SigningDomain {
        match body.author() {
            Author::Replica(_) => self.epoch.id(),
            Author::Client(_) => self.genesis.cluster().domain(),
        }
    }

    /// Signs bodies of this type with the key that the member has in this epoch.
    pub fn signer<T: Body>(&self, member: Author) -> Arc<dyn Signer> {
        let voting = match member {
            Author::Replica(id) if T::IS_VOTE => self.voting_signer(id),
            Author::Replica(_) | Author::Client(_) => None,
        };
        voting.unwrap_or_else(|| self.signatures.signer(member))
    }

    /// The secret of a replica's key in this epoch, and the number of disks that the replica had
    /// lost before. None if the replica is not listed.
    fn listed_secret(&self, id: ReplicaId) -> Option<(u8, VotingSecret)> {
        let listed = self.epoch.voting_key(id)?;
        let secrets = (0..MAX_LOST_DISKS).flat_map(|lost_disks| {
            let first = Some(voting_secret(id, lost_disks));
            let all = std::iter::successors(first, |secret| Some(secret.next(&RANDOM)));
            let count = usize::try_from(self.epoch.number().0).expect("few epochs") + 1;
            all.take(count).map(move |secret| (lost_disks, secret))
        });
        let mut secrets = secrets;
        secrets.find(|(_, secret)| secret.signer(self.signatures.factory()).0 == listed)
    }

    fn voting_signer(&self, id: ReplicaId) -> Option<Arc<dyn Signer>> {
        self.listed_secret(id).map(|(_, secret)| secret.signer(self.signatures.factory()).1)
    }

    pub fn request(
        &self,
        client: u32,
        first: u64,
        acknowledged: u64,
        operations: &[&[u8]],
    ) -> Signed<Request> {
        self.sign(Request {
            client: ClientId(client),
            key: client_key(client).public(),
            session: SESSION,
            first: RequestNumber(first),
            acknowledged: RequestNumber(acknowledged),
            operations: operations.iter().map(|operation| Blob::from(*operation)).collect(),
        })
    }

    /// A request with one write. The client has accepted all its earlier results.
    pub fn write(&self, client: u32, number: u64) -> Signed<Request> {
        let operation = put(&format!("k{client}"), &number.to_string());
        self.request(client, number, number - 1, &[&operation])
    }

    pub fn timer_report(&self, replica: u16, ended: &[(u64, Seq)]) -> Signed<TimerReport> {
        let replica = ReplicaId(replica);
        let identity = self.epoch.member(replica).expect("a member").identity;
        self.sign(TimerReport {
            replica,
            identity,
            ended: ended.to_vec().into(),
            future_time: None,
        })
    }

    /// The key for the next epoch of a replica that has lost this number of disks in this epoch.
    pub fn next_key(&self, replica: impl Member, lost_disks: u8) -> Signed<NextKey> {
        let replica = replica.id();
        let replaces = self.epoch.voting_key(replica).expect("a listed replica");
        let (lost_before, listed) = self.listed_secret(replica).expect("a key of these tests");
        let disk_was_lost = lost_disks > 0;
        let secret = if disk_was_lost {
            voting_secret(replica, lost_before + lost_disks)
        } else {
            listed.next(&RANDOM)
        };
        let key = secret.signer(self.signatures.factory()).0;
        let identity = self.epoch.member(replica).expect("a member").identity;
        self.sign(NextKey { replica, identity, replaces, key, disk_was_lost })
    }

    /// A pre-prepare of the view's primary.
    pub fn pre_prepare(&self, view: u64, seq: u64, digest: Digest) -> Signed<PrePrepare> {
        let by = ReplicaId(self.primary(view));
        self.sign(PrePrepare { view: View(view), seq: Seq(seq), digest, by })
    }

    pub fn prepare(&self, by: impl Member, view: u64, seq: u64, digest: Digest) -> Signed<Prepare> {
        self.sign(Prepare { view: View(view), seq: Seq(seq), digest, by: by.id() })
    }

    pub fn commit(&self, by: impl Member, view: u64, seq: u64, digest: Digest) -> Signed<Commit> {
        self.sign(Commit { view: View(view), seq: Seq(seq), digest, by: by.id() })
    }

    pub fn checkpoint(&self, by: impl Member, seq: u64, digest: Digest) -> Signed<Checkpoint> {
        self.sign(Checkpoint { seq: Seq(seq), digest, by: by.id() })
    }

    /// A certificate with prepares of these backups.
    pub fn prepared(
        &self,
        view: u64,
        seq: u64,
        digest: Digest,
        backups: &[impl Member],
    ) -> PreparedCertificate {
        let proposal = self.verified(self.pre_prepare(view, seq, digest).body);
        let view = View(view);
        let seq = Seq(seq);
        let vote = |by: ReplicaId| self.verified(Prepare { view, seq, digest, by });
        let votes: Vec<_> = backups.iter().map(|by| vote(by.id())).collect();
        PreparedCertificate::new(self.committee, &proposal, &votes)
            .expect("enough prepares")
            .into_inner()
    }

    /// A certificate with commits of these replicas.
    pub fn committed(
        &self,
        view: u64,
        seq: u64,
        digest: Digest,
        by: &[impl Member],
    ) -> CommitCertificate {
        let view = View(view);
        let seq = Seq(seq);
        let vote = |by: ReplicaId| self.verified(Commit { view, seq, digest, by });
        let votes: Vec<_> = by.iter().map(|by| vote(by.id())).collect();
        CommitCertificate::new(self.committee, view, seq, digest, &votes)
            .expect("enough commits")
            .into_inner()
    }

    /// A certificate with checkpoints of these replicas.
    pub fn stable(&self, seq: u64, digest: Digest, by: &[impl Member]) -> CheckpointCertificate {
        let seq = Seq(seq);
        let vote = |by: ReplicaId| self.verified(Checkpoint { seq, digest, by });
        let votes: Vec<_> = by.iter().map(|by| vote(by.id())).collect();
        CheckpointCertificate::new(self.committee, seq, digest, &votes)
            .expect("enough checkpoints")
            .into_inner()
    }

    /// A view-change without certificates.
    pub fn view_change(&self, by: impl Member, view: u64) -> Signed<ViewChange> {
        self.view_change_with(by, view, None, Vec::new())
    }

    pub fn view_change_with(
        &self,
        by: impl Member,
        view: u64,
        stable: Option<CheckpointCertificate>,
        prepared: Vec<PreparedCertificate>,
    ) -> Signed<ViewChange> {
        let prepared = List(prepared);
        self.sign(ViewChange { view: View(view), by: by.id(), stable, prepared })
    }

    /// The new-view that the primary computes from these view-changes.
    pub fn new_view(
        &self,
        view: u64,
        mut view_changes: Vec<Signed<ViewChange>>,
    ) -> Signed<NewView> {
        view_changes.sort_by_key(|view_change| view_change.body.by);
        let bodies = view_changes.iter().map(|view_change| &view_change.body);
        let chosen = new_view::choose(self.epoch.start(), bodies).chosen;
        let chosen: Vec<_> = chosen.iter().map(|(seq, digest)| (seq.0, *digest)).collect();
        self.new_view_with(view, view_changes, &chosen)
    }

    /// A new-view with any proposals.
    pub fn new_view_with(
        &self,
        view: u64,
        view_changes: Vec<Signed<ViewChange>>,
        chosen: &[(u64, Digest)],
    ) -> Signed<NewView> {
        let propose = |(seq, digest): &(u64, Digest)| self.pre_prepare(view, *seq, *digest);
        self.sign(NewView {
            view: View(view),
            by: ReplicaId(self.primary(view)),
            view_changes: List(view_changes),
            pre_prepares: chosen.iter().map(propose).collect(),
        })
    }
}

/// Decodes a value from the bytes of its parts. The library has no constructor for invalid
/// certificates.
pub fn forged<T: Wire>(parts: &impl Wire) -> T {
    wire::decode(&wire::encode(parts), wire::MAX_BYTES)
        .expect("the parts have the encoding of the type")
}

/// A prepared certificate with any content.
pub fn prepared_of(
    proposal: Signed<PrePrepare>,
    prepares: Vec<Endorsement>,
) -> PreparedCertificate {
    forged(&(proposal, List(prepares)))
}

/// A commit certificate with any content.
pub fn committed_of(
    view: View,
    seq: Seq,
    digest: Digest,
    commits: Vec<Endorsement>,
) -> CommitCertificate {
    forged(&(view, seq, digest, List(commits)))
}

/// A checkpoint certificate with any content.
pub fn stable_of(seq: Seq, digest: Digest, checkpoints: Vec<Endorsement>) -> CheckpointCertificate {
    forged(&(seq, digest, List(checkpoints)))
}

/// A receipt certificate with any content. The authors follow from `receipts`.
pub fn receipted_of(said: ReceiptBody, receipts: Vec<Endorsement>) -> ReceiptCertificate {
    let ReceiptBody { client, names, number, seq, time, operation, result, .. } = said;
    forged(&(client, names, number, seq, time, operation, result, List(receipts)))
}
