//! A cluster in memory. The fuzzer chooses what one of four replicas and one of two clients send.
//!
//! Signatures are modelled: all signatures in the names of these two are valid, and no others can
//! be forged.

use quorate_core::types::{ClientId, ReplicaId, Span};
use quorate_core::wire;
use quorate_kv::KvOperation;
use quorate_message::{ClientMessage, Parameters};
use quorate_replica::{Replica, ReplicaSettings};
use world::{Cluster, R3, Signatures, World, client_key, replica_key};

/// The byzantine replica. It also runs, so that its own messages can be changed and sent.
const BYZANTINE: ReplicaId = R3;

const CORRECT_CLIENT: u32 = 0;
const FAULTY_CLIENT: u32 = 1;

/// Number of latest messages of the byzantine replica that can be changed.
const MAX_KEPT: usize = 64;

/// Maximum commands of one input.
const MAX_COMMANDS: usize = 2_000;

/// A cluster that the fuzzer's commands control.
pub struct Live {
    pub world: World,
    pub submitted: Vec<ClientMessage>,
}

/// Reads commands from the fuzzer's bytes.
struct Commands<'a>(&'a [u8]);

impl Commands<'_> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    fn number(&mut self) -> Option<usize> {
        Some(usize::from(u16::from_le_bytes([self.byte()?, self.byte()?])))
    }

    fn bytes(&mut self) -> Option<Vec<u8>> {
        let length = self.number()?.min(self.0.len());
        let (bytes, rest) = self.0.split_at(length);
        self.0 = rest;
        Some(bytes.to_vec())
    }

    /// One of the correct replicas.
    fn recipient(&mut self) -> Option<ReplicaId> {
        Some(ReplicaId(u16::from(self.byte()?) % BYZANTINE.0))
    }
}

impl Live {
    pub fn new() -> Live {
        let parameters = Parameters {
            checkpoint_interval: 4,
            window: 8,
            batch_items: 3,
            batch_bytes: 4_096,
            bundle_operations: 4,
            bundle_bytes: 512,
            client_window: 16,
            recovery_spacing: Span(1),
            ..Parameters::default()
        };
        let forgeable = vec![replica_key(BYZANTINE.0).public(), client_key(FAULTY_CLIENT).public()];
        let signatures = Signatures::Modelled { forgeable };
        let cluster = Cluster::with_signatures(4, 2, parameters, signatures);
        Live { world: World::of(cluster, ReplicaSettings::default()), submitted: Vec::new() }
    }

    /// The correct client sends a write to all replicas.
    fn submit(&mut self, value: u8) {
        let operation = KvOperation::put(&[value % 4], &[value]).to_bytes();
        let before = self.submitted.len() as u64;
        let request = self.world.request(CORRECT_CLIENT, before + 1, before, &[&operation]);
        self.world.submit_to_all(&request);
        self.submitted.push(ClientMessage::Request(request));
    }

    /// The byzantine replica sends an encoded message of the latest epoch.
    fn inject(&mut self, to: ReplicaId, message: &[u8]) {
        let frame = [&self.world.epoch.number().0.to_le_bytes()[..], message].concat();
        self.world.inject_frame(BYZANTINE, to, &frame);
    }

    /// Runs one command. Returns `None` at the end of the bytes.
    fn run_command(&mut self, commands: &mut Commands<'_>) -> Option<()> {
        match commands.byte()? % 8 {
            0 => {
                if let Some(flight) = self.world.network.pop_front() {
                    self.world.deliver(flight);
                }
            }
            1 => self.world.deliver_all(),
            2 => self.world.pass(Span::milliseconds(10 * u64::from(commands.byte()?))),
            3 => {
                let value = commands.byte()?;
                self.submit(value);
            }
            4 => {
                let to = commands.recipient()?;
                let bytes = commands.bytes()?;
                self.inject(to, &bytes);
            }
            5 => {
                // A message of the byzantine replica's own process, with up to three bytes
                // changed.
                let to = commands.recipient()?;
                let which = usize::from(commands.byte()?);
                let sent = self.world.history.iter().rev().filter(|sent| sent.from == BYZANTINE);
                let kept: Vec<_> = sent.take(MAX_KEPT).collect();
                if kept.is_empty() {
                    return Some(());
                }
                let mut bytes = wire::encode(&kept[which % kept.len()].message);
                for _ in 0..commands.byte()? % 4 {
                    let at = commands.number()? % bytes.len();
                    let value = commands.byte()?;
                    bytes[at] = value;
                }
                self.inject(to, &bytes);
            }
            6 => {
                let to = commands.recipient()?;
                let bytes = commands.bytes()?;
                if let Ok(message) = self.world.verifier.client_bytes(&bytes) {
                    self.world.client_input(ClientId(FAULTY_CLIENT), to, message);
                }
            }
            _ => {
                // A message is lost.
                self.world.network.pop_front();
            }
        }
        Some(())
    }

    /// Runs all commands in these bytes.
    pub fn run(&mut self, data: &[u8]) {
        let mut commands = Commands(data);
        for _ in 0..MAX_COMMANDS {
            if self.run_command(&mut commands).is_none() {
                break;
            }
        }
    }

    /// Runs all commands in these bytes, and requires that correct replicas have equal states.
    pub fn run_and_check(mut self, data: &[u8]) {
        self.run(data);
        self.world.pass(Span::milliseconds(1_200));
        let correct: Vec<&Replica> = self.world.running().take(3).collect();
        for pair in correct.windows(2) {
            if pair[0].executed() == pair[1].executed() {
                let first = pair[0].state().digest();
                let second = pair[1].state().digest();
                assert_eq!(first, second, "two states at one number");
            }
        }
    }
}
