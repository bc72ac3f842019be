//! A replica with the server and event loop of a node, on a disk that only counts.

use crate::cluster::{CLIENT, Network, replica_ids};
use crate::counters::{Counter, CountingScheme, CountingSigner};
use bytes::Bytes;
use quorate_core::sync::Mutex;
use quorate_core::types::{Epoch, Nonce, ReplicaId, Seq, Span};
use quorate_core::wire;
use quorate_driver::{
    Disk, EventLoop, Host, LoopProgress, Platform, QueueLimits, Server, Sleep, Stage,
};
use quorate_kv::KeyValue;
use quorate_link::{Capacity, Outbox};
use quorate_message::{EpochProof, VerifiedGenesis, Verifier};
use quorate_replica::{
    ArchiveRead, Compaction, DeferredAnswer, DiskContents, Durable, Now, Record, Remote, Replica,
    Save, StartOptions, StoredKeys,
};
use quorate_storage::{OnSaved, StorageError};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Work takes no time, and needs no other thread.
struct Lockstep(Mutex<Now>);

impl Platform for Lockstep {
    fn now(&self) -> Now {
        *self.0.lock()
    }

    fn cpu_time(&self) -> Span {
        Span::ZERO
    }

    fn sleep(&self, _: Span) -> Sleep {
        unreachable!("no load exceeds a budget")
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

pub fn poll<T>(future: impl Future<Output = T>) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

pub struct Node {
    pub replica: Replica,
    platform: Arc<Lockstep>,
    server: Arc<Server>,
    event_loop: EventLoop,
    pub disk: CountingDisk,
    to_peers: BTreeMap<ReplicaId, Arc<Outbox>>,
    to_client: Arc<Outbox>,
}

impl Node {
    pub fn start(
        id: ReplicaId,
        genesis: &Arc<VerifiedGenesis>,
        now: Now,
        out: &mut Network,
    ) -> Node {
        let verifier = |epoch: &_| Verifier::for_epoch(Arc::clone(epoch), CountingScheme);
        let disk = DiskContents::verify(Arc::clone(genesis), Default::default(), verifier);
        let options = StartOptions {
            id,
            settings: Default::default(),
            identity: CountingSigner::from_seed(world::replica_key(id.0).seed()),
            create_signer: CountingSigner::from_seed,
            first_secret: Some(world::voting_secret(id, 0)),
            random: Box::new(|| world::RANDOM),
            service: Arc::new(KeyValue),
            nonce: Nonce(id.0.into()),
        };
        let (replica, effects) =
            Replica::start(now, options, disk.expect("an empty disk")).expect("a first start");
        let platform = Arc::new(Lockstep(Mutex::new(now)));
        let server = Server::new(
            platform.clone(),
            &CountingScheme,
            QueueLimits::DEFAULT,
            replica.epoch().clone(),
        );
        let peers = replica_ids().filter(|peer| *peer != id);
        let to_peers =
            BTreeMap::from_iter(peers.map(|peer| (peer, Arc::new(Outbox::new(Capacity::PEER)))));
        server.outboxes().set_peers(to_peers.clone());
        // The client stays connected.
        let to_client =
            Arc::clone(&std::mem::ManuallyDrop::new(server.outboxes().open(CLIENT)).outbox);
        let disk = CountingDisk {
            last_batch: Seq::GENESIS,
            is_awaited: false,
            on_saved: server.on_saved(),
        };
        let event_loop = EventLoop::new(Arc::clone(&server), effects);
        let mut node = Node { replica, platform, server, event_loop, disk, to_peers, to_client };
        node.step(now, Vec::new(), out);
        node
    }

    pub fn is_idle(&self) -> bool {
        poll(self.server.wait_for_events()).is_pending()
    }

    /// Runs one step of the event loop, and then the workers.
    pub fn step(&mut self, now: Now, frames: Vec<(Remote, Bytes)>, out: &mut Network) {
        *self.platform.0.lock() = now;
        for (from, frame) in frames {
            assert_eq!(poll(self.server.receive(from, frame)), Poll::Ready(Ok(())));
        }
        let mut advance =
            || self.event_loop.advance(&mut self.replica, &mut self.disk).expect("no fault");
        while matches!(advance(), LoopProgress::Reached(stage) if stage != Stage::Released) {}
        _ = poll(self.server.run_checks());
        _ = poll(self.server.run_answers(|message, send| send(message)));
        let own = self.replica.id();
        for (to, outbox) in &self.to_peers {
            for frame in drain(outbox) {
                out.send_to_replica(Remote::Replica(own), *to, &frame);
            }
        }
        for frame in drain(&self.to_client) {
            out.send_to_client(own, frame);
        }
    }
}

fn drain(outbox: &Outbox) -> impl Iterator<Item = Bytes> {
    let writes = std::iter::repeat_with(|| outbox.try_take()).take_while(|taken| !taken.is_empty());
    writes.flatten().filter(|piece| piece.is_last()).map(|piece| piece.frame)
}

pub struct CountingDisk {
    /// The storage writes each batch once. These loads log them in the order of their numbers.
    last_batch: Seq,
    is_awaited: bool,
    on_saved: OnSaved,
}

impl Host for CountingDisk {
    fn disk(&mut self) -> &mut dyn Disk {
        self
    }
}

impl Disk for CountingDisk {
    fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        let head = compaction.iter().flat_map(|compaction| &compaction.head);
        for record in head.chain(records) {
            let mut bytes = wire::size(record);
            if let Record::PrePrepare(_, Some(batch))
            | Record::Prepared(_, Some(batch))
            | Record::Decided(_, Some(batch)) = record
            {
                let seq = record.seq().expect("a batch has a number");
                if seq <= self.last_batch {
                    bytes -= batch.size();
                }
                self.last_batch = self.last_batch.max(seq);
            }
            Counter::LogBytes.add(bytes);
            self.is_awaited |= record.is_awaited();
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<Durable, StorageError> {
        Counter::Syncs.add(usize::from(std::mem::take(&mut self.is_awaited)));
        Ok(Durable::after_sync())
    }

    fn save(&mut self, save: Save) {
        (self.on_saved)(Ok((save.seq, save.digest)));
    }

    fn store_keys(&mut self, _: &StoredKeys) -> Result<(), StorageError> {
        Ok(())
    }

    fn add_epoch_proof(&mut self, _: Epoch, _: &EpochProof) -> Result<(), StorageError> {
        unreachable!("no load ends an epoch")
    }

    fn read_archive(&mut self, _: ArchiveRead) -> DeferredAnswer {
        unreachable!("no load reads the ledger")
    }

    fn mark_rolled_back(&mut self) -> Result<(), StorageError> {
        unreachable!("no replica restarts")
    }

    fn poll_repair(&mut self) -> Result<Option<Seq>, StorageError> {
        Ok(None)
    }
}
