use quorate_core::crypto::{Ed25519, SecretKey, SigningDomain};
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};
use quorate_pbft::{Agreement, AgreementOptions, EpochContext, Message, MessageError};
use quorate_pbft::{Output, Record, Signable, Signed, Verified};
use std::sync::Arc;

fn key(id: ReplicaId) -> SecretKey {
    SecretKey::from_seed(&[id.0 as u8; 32])
}

struct Replica {
    agreement: Agreement,
    // A real log is a file, whose records are verified again when they are read.
    log: Vec<Record>,
}

impl Replica {
    // The first start is a restart with an empty log.
    fn start(epoch: &EpochContext, id: ReplicaId, log: Vec<Record>) -> Replica {
        let options = AgreementOptions { id, signer: Some(Arc::new(key(id))), reservation: 0 };
        let mut agreement = Agreement::restart(epoch, options, log.clone());
        agreement.begin_voting(None);
        Replica { agreement, log }
    }

    // Logs the records, and returns the next message that may leave.
    fn next_message(&mut self) -> Option<Message> {
        loop {
            match self.agreement.poll()? {
                Output::Persist(record) => self.log.push(record),
                // A real caller syncs its log here.
                Output::SendAfterSync(message) => return Some(message),
                _ => {}
            }
        }
    }

    fn receive(&mut self, epoch: &EpochContext, message: &Message) -> Result<(), MessageError> {
        let agreement = &mut self.agreement;
        match message {
            // A real caller checks the batch before it accepts the proposal.
            Message::PrePrepare(signed) => agreement.accept(verify(epoch, signed)?),
            Message::Prepare(signed) => agreement.on_prepare(verify(epoch, signed)?),
            Message::Commit(signed) => agreement.on_commit(verify(epoch, signed)?),
            Message::Checkpoint(signed) => agreement.on_checkpoint(verify(epoch, signed)?),
            Message::ViewChange(signed) => agreement.on_view_change(verify(epoch, signed)?),
            Message::NewView(signed) => agreement.on_new_view(verify(epoch, signed)?),
        }
    }

    fn first_decision(&self) -> Option<Digest> {
        self.agreement.certificates().decided(Seq(1)).map(|certificate| certificate.digest())
    }
}

// Only the `Signed` value crosses the network, so each recipient must verify it for itself.
fn verify<T: Signable<Context = EpochContext>>(
    epoch: &EpochContext,
    signed: &Signed<T>,
) -> Result<Verified<Signed<T>>, T::Error> {
    Verified::check(signed.clone(), epoch, &Ed25519)
}

// Delivers all messages among these replicas.
fn exchange(epoch: &EpochContext, replicas: &mut [Replica]) {
    while let Some(message) = replicas.iter_mut().find_map(Replica::next_message) {
        for replica in &mut *replicas {
            // A rejected message does no harm. The sender, for example, rejects its own.
            let _ = replica.receive(epoch, &message);
        }
    }
}

fn main() {
    let committee = Committee::new(4).unwrap();
    let epoch = &EpochContext {
        committee,
        voting_keys: committee.replicas().map(|id| (id, key(id).public())).collect(),
        domain: SigningDomain(Digest::of(b"the first epoch")),
        start: Seq::GENESIS,
        window: 16,
        checkpoint_interval: Some(8),
        proven_end: None,
    };
    let mut replicas = [0, 1, 2, 3].map(|id| Replica::start(epoch, ReplicaId(id), Vec::new()));
    let batch = Digest::of(b"put price 42");

    // Replica 0 is the primary of view 0. Replica 3 hears nothing, but three are a quorum.
    replicas[0].agreement.propose(Seq(1), batch);
    exchange(epoch, &mut replicas[..3]);
    assert_eq!(replicas[0].first_decision(), Some(batch));
    assert_eq!(replicas[3].first_decision(), None);

    // The power fails, and replica 0 never returns. The others have only their logs. They ask for
    // view 3, whose primary has never seen the batch.
    for id in committee.replicas().skip(1) {
        let replica = &mut replicas[usize::from(id.0)];
        *replica = Replica::start(epoch, id, replica.log.clone());
        replica.agreement.start_view_change(View(3));
    }
    exchange(epoch, &mut replicas[1..]);
    assert!(replicas[3].agreement.send_new_view(&[1, 2, 3].map(ReplicaId)));

    // The certificates from the logs force replica 3 to keep the batch at number 1. Each replica
    // reads the batch from its disk or fetches it, and then they decide it again.
    assert_eq!(replicas[3].agreement.next_seq(Seq::GENESIS), Some(Seq(2)));
    for replica in &mut replicas[1..] {
        replica.agreement.on_batch(batch);
    }
    exchange(epoch, &mut replicas[1..]);
    assert_eq!(replicas[3].first_decision(), Some(batch));
}
