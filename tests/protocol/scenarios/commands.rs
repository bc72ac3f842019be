//! The commands of scenarios: one on each line, or several separated by ` ; `.
//!
//! Events are reported before each answer and at the end of a step, grouped by their text.
//!
//! | command | effect |
//! | --- | --- |
//! | `cluster n=4 k=8 l=32 pipeline=8 …` | starts a new cluster |
//! | `submit c0 put a 1 + get a to r0 r1` | sends a request; options `number=`, `ack=`, `key=` (the signing client) |
//! | `deliver [KIND…] [from …] [to …] [seq=] [count=]` | delivers messages; without arguments all, and those that they cause |
//! | `drop`, `duplicate`, `reverse`, `replay KIND…` | drops, duplicates, reverses, sends again |
//! | `lose KIND…`, `partition r0 \| r1 r2`, `one-way r0 -> r1`, `heal` | links that drop messages |
//! | `hold KIND…`, `release` | links that hold messages |
//! | `pass 2s`, `clock r2 +1h` | lets time pass; changes a wall clock |
//! | `crash r0 [unsent]`, `restart r0 [--recover]` | stops and starts replicas; `all` for all of them. `--recover` gives them an empty disk and a new voting secret |
//! | `wipe`, `backup`, `restore`, `corrupt r2 KEY`, `hold-saves`, `release-saves` | changes disks |
//! | `faulty r0`, `mute r0 KIND…`, `unmute r0`, `corrupt-parts r0` | a faulty replica; messages that it does not send; state parts that it changes |
//! | `batch A [time=] [forged=1] [non-canonical=1] c0#1 put a 1 , …` | defines a batch for `craft`; `#3` is the proposal for number 3 |
//! | `craft r0 KIND … [as=r1] [stolen=KIND] [foreign] to …` | sends a made-up message, signed by r0 |
//! | `repeat 5: …` | repeats commands; `$i` is the round |
//!
//! Queries: `state`, `order`, `value KEY`, `replies c0 1`, `read c0 get a to …`, `log r0`,
//! `queue`, `sent KIND…`, `evidence`, `rejects r0`, `memory r0`, `timeout`, `time`, `agree`.

use crate::invariants;
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, Seq, Span, Timestamp, View};
use quorate_core::wire::Blob;
use quorate_kv::KvOperation;
use quorate_message::batch::NULL;
use quorate_message::{
    Author, Batch, BatchItem, Checkpoint, CheckpointCertificate, DropReason, Evidence, Fetch,
    PeerMessage, PrePrepare, Request, Signed, StatusMessage, ToClient, VerifiedClientMessage,
    ViewChange,
};
use quorate_replica::{Notice, Replica, ReplicaSettings};
use std::collections::{BTreeMap, BTreeSet};
use world::faulty::{Claim, corrupt_part, make_non_canonical};
use world::show;
use world::{Cluster, Disk, Flight, START_TIME, World, parameters};

/// Selects messages. Empty fields match all messages.
#[derive(Clone, Debug, Default)]
struct Pick {
    kinds: Vec<String>,
    from: Vec<ReplicaId>,
    to: Vec<ReplicaId>,
    seq: Option<Seq>,
}

impl Pick {
    fn fits(&self, flight: &Flight) -> bool {
        let is_among = |list: &[ReplicaId], id| list.is_empty() || list.contains(&id);
        let kind = show::kind(&flight.message);
        (self.kinds.is_empty() || self.kinds.iter().any(|name| name == kind))
            && is_among(&self.from, flight.from)
            && is_among(&self.to, flight.to)
            && self.seq.is_none_or(|seq| show::seq(&flight.message) == Some(seq))
    }
}

/// A running scenario.
#[derive(Default)]
pub struct Scenario {
    world: Option<World>,
    faulty: BTreeSet<ReplicaId>,
    batches: BTreeMap<String, Option<Batch>>,
    numbers: BTreeMap<u32, u64>,
    saved_disks: BTreeMap<ReplicaId, Disk>,
    /// The number of notices in the world when a replica's disk was last lost or replaced.
    disk_changes: BTreeMap<ReplicaId, usize>,
    /// The number of notices that were reported.
    reported: usize,
    out: Vec<String>,
}

/// The parsed words of a command.
#[derive(Default)]
struct Words {
    plain: Vec<String>,
    options: BTreeMap<String, String>,
    from: Vec<ReplicaId>,
    to: Vec<ReplicaId>,
}

fn client_author(id: u32) -> Author {
    Author::Client(ClientId(id))
}

fn replica(word: &str) -> Option<ReplicaId> {
    word.strip_prefix('r')?.parse().ok().map(ReplicaId)
}

fn span(word: &str) -> Span {
    let digits = word.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let number: u64 = digits.parse().unwrap_or_else(|_| panic!("not a time span: {word}"));
    match &word[digits.len()..] {
        "ms" => Span::milliseconds(number),
        "s" => Span::seconds(number),
        "m" => Span::seconds(60 * number),
        "h" => Span::seconds(3_600 * number),
        unit => panic!("unknown unit of time: {unit}"),
    }
}

/// A span with its sign, in microseconds.
fn offset(word: &str) -> i64 {
    let micros = |word| i64::try_from(span(word).0).expect("a smaller time span");
    match word.strip_prefix('-') {
        Some(word) => -micros(word),
        None => micros(word.trim_start_matches('+')),
    }
}

impl Words {
    fn of(words: &[&str], replicas: usize) -> Words {
        let mut sorted = Words::default();
        let all = || (0..replicas as u16).map(ReplicaId);
        let mut words = words.iter().peekable();
        while let Some(word) = words.next() {
            if let Some((name, value)) = word.split_once('=') {
                sorted.options.insert(name.to_string(), value.to_string());
            } else if *word == "to" || *word == "from" {
                let list = if *word == "to" { &mut sorted.to } else { &mut sorted.from };
                while let Some(next) = words.peek() {
                    match replica(next) {
                        Some(id) => list.push(id),
                        None if **next == "all" => list.extend(all()),
                        None => break,
                    }
                    words.next();
                }
            } else {
                sorted.plain.push((*word).to_string());
            }
        }
        sorted
    }

    fn word(&self, at: usize) -> &str {
        self.plain.get(at).unwrap_or_else(|| panic!("word {at} of the command is missing"))
    }

    fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    fn number(&self, name: &str) -> Option<u64> {
        let parse = |value: &str| value.parse().unwrap_or_else(|_| panic!("{name}={value}"));
        self.option(name).map(parse)
    }

    fn replica(&self, at: usize) -> ReplicaId {
        replica(self.word(at)).unwrap_or_else(|| panic!("not a replica: {}", self.word(at)))
    }

    fn client(&self, at: usize) -> u32 {
        let id = self.word(at).strip_prefix('c').and_then(|id| id.parse().ok());
        id.unwrap_or_else(|| panic!("not a client: {}", self.word(at)))
    }

    fn pick(&self, first: usize) -> Pick {
        let kinds = self.plain[first.min(self.plain.len())..].to_vec();
        let kinds = if kinds == ["all"] { Vec::new() } else { kinds };
        let seq = self.number("seq").map(Seq);
        Pick { kinds, from: self.from.clone(), to: self.to.clone(), seq }
    }

    fn view(&self) -> View {
        View(self.number("view").unwrap_or(0))
    }

    fn seq(&self) -> Seq {
        Seq(self.number("seq").expect("seq="))
    }
}

fn operation(words: &[String]) -> Vec<u8> {
    let text = |at: usize| -> Blob {
        let word = words.get(at).unwrap_or_else(|| panic!("not an operation: {words:?}"));
        match word.split_once('*') {
            Some((what, times)) => {
                what.repeat(times.parse().expect("a number of repetitions")).as_bytes().into()
            }
            None => word.as_bytes().into(),
        }
    };
    match words[0].as_str() {
        "put" => KvOperation::put(&text(1), &text(2)).to_bytes(),
        "get" => KvOperation::get(&text(1)).to_bytes(),
        "delete" => KvOperation::delete(&text(1)).to_bytes(),
        "nonsense" => b"nonsense".to_vec(),
        other => panic!("unknown operation: {other}"),
    }
}

/// Whether a refusal is normal: the message came late, twice, or unrequested.
fn is_usual(reject: DropReason) -> bool {
    matches!(
        reject,
        DropReason::Duplicate
            | DropReason::OldCertificate
            | DropReason::Acknowledged
            | DropReason::OldView
            | DropReason::FutureView
            | DropReason::ChangingViews
            | DropReason::BelowWindow
            | DropReason::NotHere
            | DropReason::WrongNonce
            | DropReason::Unrequested
            | DropReason::NotReady
            | DropReason::NotChosen
            | DropReason::OtherEpoch
            | DropReason::WrongNextKey
            | DropReason::WrongTimer
    )
}

/// Formats lines, and joins replicas with the same text.
fn grouped(lines: Vec<(ReplicaId, String)>) -> Vec<String> {
    let mut groups: Vec<(String, Vec<ReplicaId>)> = Vec::new();
    for (id, text) in lines {
        match groups.iter_mut().find(|(known, _)| *known == text) {
            Some((_, ids)) => ids.push(id),
            None => groups.push((text, vec![id])),
        }
    }
    let line = |(text, mut ids): (String, Vec<ReplicaId>)| {
        ids.sort_unstable();
        ids.dedup();
        let ids: Vec<String> = ids.iter().map(|id| format!("{id:?}")).collect();
        format!("{}: {text}", ids.join(" "))
    };
    groups.into_iter().map(line).collect()
}

impl Scenario {
    /// Runs lines of commands, and returns their results.
    pub fn run(&mut self, commands: &[&str]) -> Vec<String> {
        for line in commands {
            self.line(line);
        }
        self.report_events();
        std::mem::take(&mut self.out)
    }

    fn line(&mut self, line: &str) {
        let Some(rest) = line.strip_prefix("repeat ") else {
            for command in line.split(" ; ") {
                self.command(command.trim());
            }
            return;
        };
        let (times, commands) = rest.split_once(':').expect("repeat N: commands");
        for turn in 1..=times.parse::<u64>().expect("a number of rounds") {
            let commands = commands.replace("$i", &turn.to_string());
            for command in commands.split(" ; ") {
                self.command(command.trim());
            }
        }
    }

    fn world(&mut self) -> &mut World {
        self.world.as_mut().expect("a scenario starts with the command cluster")
    }

    fn replicas(&self) -> usize {
        self.world.as_ref().map_or(0, |world| world.nodes.len())
    }

    fn command(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (name, rest) = words.split_first().expect("a command");
        if matches!(*name, "partition" | "one-way") {
            return self.cut(name, rest);
        }
        let words = Words::of(rest, self.replicas());
        match *name {
            "cluster" => self.cluster(&words),
            "submit" => self.submit(&words),
            "read" => self.read(&words),
            "deliver" => self.deliver(&words),
            "drop" => self.drop_flights(&words),
            "lose" => {
                let pick = words.pick(0);
                self.world().lose(move |flight| pick.fits(flight));
            }
            "hold" => {
                let pick = words.pick(0);
                self.world().hold(move |flight| pick.fits(flight));
            }
            "release" => self.world().release(),
            "heal" => self.world().heal(),
            "reverse" => self.world().network.make_contiguous().reverse(),
            "duplicate" => {
                let all = self.world().network.clone();
                self.world().network.extend(all);
            }
            "replay" => self.replay(&words),
            "crash" => self.crash(&words),
            "restart" => self.restart(&words),
            "wipe" => {
                let id = words.replica(0);
                assert!(self.world().node(id).replica.is_none(), "stop the replica first");
                self.put_disk(id, Disk::default());
            }
            "backup" => {
                let id = words.replica(0);
                let disk = self.world().node(id).disk.clone();
                self.saved_disks.insert(id, disk);
            }
            "restore" => {
                let id = words.replica(0);
                let disk = self.saved_disks[&id].clone();
                self.put_disk(id, disk);
            }
            "hold-saves" => self.world().node_mut(words.replica(0)).holds_saves = true,
            "release-saves" => self.world().release_saves(words.replica(0)),
            "corrupt" => {
                let id = words.replica(0);
                let states = &mut self.world().node_mut(id).disk.states;
                let (seq, tree) = states.iter_mut().next_back().expect("a saved state");
                let key = quorate_kv::entry_key(words.word(1).as_bytes());
                tree.put(&key, Blob::from(&b"rot"[..]), *seq);
            }
            "pass" => self.world().pass(span(words.word(0))),
            "clock" => {
                self.world().node_mut(words.replica(0)).wall_offset = offset(words.word(1));
            }
            "batch" => self.batch(rest),
            "faulty" => drop(self.mark_faulty(&words)),
            "mute" => {
                let replica = self.mark_faulty(&words);
                let pick = words.pick(1);
                let sends = move |flight: &mut Flight| !pick.fits(flight);
                self.world().behaviours.push((replica, Box::new(sends)));
            }
            "unmute" => {
                let replica = words.replica(0);
                self.world().behaviours.retain(|(id, _)| *id != replica);
            }
            "corrupt-parts" => {
                let replica = self.mark_faulty(&words);
                let corrupt = |flight: &mut Flight| {
                    corrupt_part(&mut flight.message);
                    true
                };
                self.world().behaviours.push((replica, Box::new(corrupt)));
            }
            "craft" => self.craft(&words),
            query => self.query(query, &words),
        }
    }

    fn cluster(&mut self, words: &Words) {
        let mut rules = parameters();
        // Optimisations that suppress messages are off, so that scenarios see all of them.
        let mut settings = ReplicaSettings {
            eager_batches: u64::MAX,
            vote_reservation: 0,
            ..ReplicaSettings::default()
        };
        let mut replicas = 4;
        let mut clients = 4;
        for (name, value) in &words.options {
            let number = || value.parse::<u64>().unwrap_or_else(|_| panic!("{name}={value}"));
            match name.as_str() {
                "n" => replicas = number(),
                "clients" => clients = number(),
                "k" => rules.checkpoint_interval = number(),
                "l" => rules.window = number(),
                "term" => settings.term = span(value),
                "batch" => rules.batch_items = number(),
                "window" => rules.client_window = number(),
                "results" => {
                    rules.client_kept_bytes =
                        number() * world::room_for_one_result().client_kept_bytes
                }
                "bundle" => rules.bundle_operations = number(),
                "tolerance" => rules.time_tolerance = span(value),
                "spacing" => rules.recovery_spacing = span(value),
                "pipeline" => settings.pipeline = number(),
                "shared-checks" => settings.shared_checks_min_requests = number() as usize,
                "timeout" => settings.view_change_timeout = span(value),
                "max-timeout" => settings.max_view_change_timeout = Some(span(value)),
                other => panic!("unknown option of cluster: {other}"),
            }
        }
        let cluster = Cluster::new(replicas as u16, clients as u32, rules);
        let mut world = World::of(cluster, settings);
        world.notices.clear();
        self.world = Some(world);
        self.reported = 0;
        self.disk_changes.clear();
    }

    fn cut(&mut self, name: &str, words: &[&str]) {
        let sides: Vec<Vec<ReplicaId>> = words
            .split(|word| matches!(*word, "|" | "->"))
            .map(|side| side.iter().filter_map(|word| replica(word)).collect())
            .collect();
        let is_partition = name == "partition";
        self.world().lose(move |Flight { from, to, .. }| {
            if is_partition {
                !sides.iter().any(|side| side.contains(from) && side.contains(to))
            } else {
                sides[0].contains(from) && sides[1].contains(to)
            }
        });
    }

    // Clients.

    fn request(&mut self, words: &Words, first: usize) -> Signed<Request> {
        let client = words.client(first);
        let operations: Vec<Vec<u8>> =
            words.plain[first + 1..].split(|word| word == "+").map(operation).collect();
        let next = self.numbers.entry(client).or_insert(1);
        let number = words.number("number").unwrap_or(*next);
        *next = (*next).max(number.saturating_add(operations.len() as u64));
        let operations: Vec<&[u8]> = operations.iter().map(Vec::as_slice).collect();
        let acknowledged = words.number("ack").unwrap_or(0);
        let request = self.world().request(client, number, acknowledged, &operations);
        match words.number("key") {
            Some(key) => self.world().sign_as(client_author(key as u32), request.body),
            None => request,
        }
    }

    fn submit(&mut self, words: &Words) {
        let request = self.request(words, 0);
        for to in &words.to {
            self.world().submit(&request, *to);
        }
    }

    fn read(&mut self, words: &Words) {
        self.report_events();
        let client = words.client(0);
        let operation = operation(&words.plain[1..]);
        let mut lines = Vec::new();
        for to in &words.to {
            let before = self.world().to_clients.len();
            let message = VerifiedClientMessage::Read(RequestNumber(1), Blob::from(&operation[..]));
            self.world().client_input(ClientId(client), *to, message);
            let answers = &self.world().to_clients[before..];
            lines.extend(answers.iter().map(|(from, _, what)| (*from, show::to_client(what))));
        }
        self.out.extend(grouped(lines));
    }

    // The network.

    fn deliver(&mut self, words: &Words) {
        if words.plain.is_empty() && words.from.is_empty() && words.to.is_empty() {
            return self.world().deliver_all();
        }
        for flight in self.take(words) {
            self.world().deliver(flight);
        }
    }

    /// Takes the selected messages out of the network: all, or the first `count=`.
    fn take(&mut self, words: &Words) -> Vec<Flight> {
        let pick = words.pick(0);
        let most = words.number("count").map_or(usize::MAX, |count| count as usize);
        let mut taken = Vec::new();
        let flights = std::mem::take(&mut self.world().network);
        for flight in flights {
            if taken.len() < most && pick.fits(&flight) {
                taken.push(flight);
            } else {
                self.world().network.push_back(flight);
            }
        }
        taken
    }

    fn drop_flights(&mut self, words: &Words) {
        let dropped = self.take(words);
        assert!(!dropped.is_empty(), "no such message is in the network");
    }

    fn replay(&mut self, words: &Words) {
        let pick = words.pick(0);
        let old: Vec<Flight> =
            self.world().history.iter().filter(|flight| pick.fits(flight)).cloned().collect();
        assert!(!old.is_empty(), "no such message was ever sent");
        self.world().network.extend(old);
    }

    // Processes and disks.

    fn named(&mut self, words: &Words) -> Vec<ReplicaId> {
        match words.word(0) {
            "all" => self.world().ids().collect(),
            _ => words.plain.iter().filter_map(|word| replica(word)).collect(),
        }
    }

    fn put_disk(&mut self, id: ReplicaId, disk: Disk) {
        self.world().node_mut(id).disk = disk;
        self.note_disk_change(id);
    }

    fn note_disk_change(&mut self, id: ReplicaId) {
        let notices = self.world().notices.len();
        self.disk_changes.insert(id, notices);
    }

    /// Stops replicas. With `unsent`, their messages in the network are lost too.
    fn crash(&mut self, words: &Words) {
        for id in self.named(words) {
            self.world().crash(id);
            if words.plain.iter().any(|word| word == "unsent") {
                self.world().network.retain(|flight| flight.from != id);
            }
        }
    }

    fn restart(&mut self, words: &Words) {
        let loses_disk = words.plain.iter().any(|word| word == "--recover");
        for id in self.named(words) {
            if loses_disk {
                self.world().node_mut(id).lose_disk();
                self.note_disk_change(id);
            }
            match self.world().node_mut(id).try_start() {
                Ok(out) => self.world().apply(id, out),
                Err(error) => {
                    self.report_events();
                    self.out.push(format!("{id:?}: does not start: {error}"));
                }
            }
        }
    }

    // Faulty replicas.

    fn mark_faulty(&mut self, words: &Words) -> ReplicaId {
        let replica = words.replica(0);
        self.faulty.insert(replica);
        replica
    }

    /// `batch NAME [time=+1h] [forged=1] [non-canonical=1] [c0#1 put a 1 , c1#1 put b 2]`
    fn batch(&mut self, words: &[&str]) {
        let name = words[0].to_string();
        let sorted = Words::of(&words[1..], 0);
        let wall = START_TIME.0 + self.world().now.0;
        let time = wall.saturating_add_signed(sorted.option("time").map_or(0, offset));
        let mut items = Vec::new();
        let bundles = sorted.plain.split(|word| word == ",").filter(|words| !words.is_empty());
        for (at, bundle) in (1..).zip(bundles) {
            let (client, number) = bundle[0].split_once('#').expect("c0#1");
            let operations: Vec<Vec<u8>> =
                bundle[1..].split(|word| word == "+").map(operation).collect();
            let operations: Vec<&[u8]> = operations.iter().map(Vec::as_slice).collect();
            let client: u32 = client[1..].parse().expect("a client");
            let number = number.parse().expect("a number");
            let mut request = self.world().request(client, number, 0, &operations);
            if sorted.number("forged") == Some(at) {
                let other = client_author(client + 50);
                request = self.world().sign_as(other, request.body);
            }
            if sorted.number("non-canonical") == Some(at) {
                make_non_canonical(&mut request.signature);
            }
            items.push(BatchItem::Request(request));
        }
        let batch = Batch::new(Timestamp(time), items);
        self.world().batches.insert(batch.digest(), batch.clone());
        self.batches.insert(name, Some(batch));
    }

    /// A batch by its name: one that the scenario defined, `null`, or `#8` for the first proposal
    /// for number 8.
    fn known_batch(&mut self, name: &str) -> Option<Batch> {
        if let Some(number) = name.strip_prefix('#') {
            let seq = Seq(number.parse().expect("a number"));
            let found = self.world().history.iter().find_map(|flight| match &flight.message {
                PeerMessage::Propose(signed, batch) if signed.body.seq == seq => {
                    Some(batch.clone())
                }
                _ => None,
            });
            return found.expect("a batch was proposed for this number");
        }
        match name {
            "null" => None,
            name => {
                self.batches.get(name).unwrap_or_else(|| panic!("unknown batch: {name}")).clone()
            }
        }
    }

    fn digest_option(&mut self, words: &Words, name: &str) -> Option<Digest> {
        let name = words.option(name)?.to_string();
        Some(self.known_batch(&name).map_or(NULL, |batch| batch.digest()))
    }

    /// `craft r0 KIND …`: sends a message that a correct replica would not send.
    fn craft(&mut self, words: &Words) {
        let signer = self.mark_faulty(words);
        let named = words.option("as").and_then(replica).unwrap_or(signer);
        let stolen = words.option("stolen").map(str::to_string).map(|kind| {
            self.world().signature_of(named, &kind).expect("the replica sent such a message")
        });
        let claim = Claim {
            signer,
            named,
            foreign: words.plain.iter().any(|word| word == "foreign"),
            stolen,
        };
        let message = self.crafted(&claim, words);
        let count = words.number("count").unwrap_or(1);
        for _ in 0..count {
            self.world().craft(signer, &words.to, &message);
        }
    }

    fn crafted(&mut self, claim: &Claim, words: &Words) -> PeerMessage {
        let by = claim.by();
        let view = words.view();
        let other = self.digest_option(words, "with");
        match words.word(1) {
            "pre-prepare" => {
                let batch = self.known_batch(words.word(2));
                let digest = other.unwrap_or(batch.as_ref().map_or(NULL, Batch::digest));
                let body = PrePrepare { view, seq: words.seq(), digest, by };
                let batch = batch.filter(|_| !words.plain.iter().any(|word| word == "bodiless"));
                PeerMessage::Propose(claim.sign(self.world(), body), batch)
            }
            kind @ ("prepare" | "commit") => {
                let batch = self.known_batch(words.word(2));
                let digest = batch.as_ref().map_or(NULL, Batch::digest);
                self.world().signed_vote(claim, kind, view, words.seq(), digest)
            }
            "checkpoint" => {
                let digest = Digest::of(words.option("digest").unwrap_or("wrong").as_bytes());
                let body = Checkpoint { seq: words.seq(), digest, by };
                PeerMessage::Checkpoint(claim.sign(self.world(), body))
            }
            "stable" => PeerMessage::Stable(self.world().forged_checkpoint(claim, words.seq())),
            "view-change" => {
                let changes = words.option("prepared").unwrap_or("none").to_string();
                let certificates = changes.split(',').filter(|word| *word != "none").map(|word| {
                    let (seq, how) = word.split_once(':').unwrap_or((word, "true"));
                    let seq = Seq(seq.parse().expect("a number"));
                    self.world().prepared_certificate(claim, seq, how, other)
                });
                let prepared = certificates.collect();
                let stable = match words.option("stable") {
                    Some("forged") => Some(self.world().forged_checkpoint(claim, Seq(800))),
                    Some("true") => self.highest_certificate(),
                    _ => None,
                };
                let body = ViewChange { view, by, stable, prepared };
                PeerMessage::ViewChange(claim.sign(self.world(), body))
            }
            "new-view" => {
                let how = words.option("how").unwrap_or("right").to_string();
                let view_changes_for = words.number("of").map_or(view, View);
                let view_changes = self.world().sent_view_changes(view_changes_for, &words.from);
                let new_view =
                    self.world().crafted_new_view(claim, view, view_changes, &how, other);
                PeerMessage::NewView(new_view)
            }
            "complaint" => PeerMessage::Complaint(view),
            "status" => PeerMessage::Status(StatusMessage {
                view,
                active: true,
                votes: true,
                stable: Seq(words.number("stable").unwrap_or(0)),
                executed: Seq(words.number("executed").unwrap_or(0)),
                ..StatusMessage::default()
            }),
            "fetch" => PeerMessage::Fetch(Fetch::Decided(words.seq())),
            "evidence" => {
                let a = PrePrepare { view, seq: words.seq(), digest: Digest::of(b"a"), by };
                let b = PrePrepare { digest: Digest::of(b"b"), ..a };
                let world = self.world();
                PeerMessage::Evidence(Evidence::PrePrepare(
                    claim.sign(world, a),
                    claim.sign(world, b),
                ))
            }
            kind => panic!("unknown message kind: {kind}"),
        }
    }

    fn highest_certificate(&mut self) -> Option<CheckpointCertificate> {
        let certificates = self.world().running().filter_map(Replica::stable_certificate);
        certificates
            .max_by_key(|certificate| certificate.seq())
            .map(|certificate| (**certificate).clone())
    }

    // Queries.

    fn query(&mut self, name: &str, words: &Words) {
        self.report_events();
        let lines = match name {
            "state" => self.of_each(show::state),
            "timeout" => self.of_each(|replica| {
                format!("view-change timeout {} ms", replica.view_change_timeout().0 / 1_000)
            }),
            "time" => self.of_each(|replica| {
                let since = replica.agreed().time.0 as i64 - START_TIME.0 as i64;
                format!("agreed time {} ms at {}", since / 1_000, replica.executed())
            }),
            "evidence" => self.of_each(|replica| {
                let mut all: Vec<String> = replica
                    .evidence()
                    .iter()
                    .map(|found| format!("{:?} {}", found.accused(), show::evidence(found)))
                    .collect();
                all.sort();
                if all.is_empty() { "no evidence".to_string() } else { all.join(", ") }
            }),
            "value" => {
                let operation = KvOperation::get(words.word(0).as_bytes()).to_bytes();
                self.of_each(move |replica| {
                    show::result(&replica.state().query(ClientId(0), &operation).result.into())
                })
            }
            "memory" => {
                let of = words.replica(0);
                let mut lines = self.of_each(|replica| show::memory(&replica.memory_usage()));
                lines.retain(|(id, _)| *id == of);
                lines
            }
            "order" => return self.order(),
            "log" => return self.log(words.replica(0)),
            "sent" => {
                let pick = words.pick(0);
                let sent = self.world().history.iter().filter(|flight| pick.fits(flight)).count();
                return self.out.push(format!("{sent} sent"));
            }
            "queue" => return self.queue(words),
            "replies" => return self.replies(words),
            "rejects" => return self.rejects(words.replica(0)),
            "agree" => {
                let outcome = self.check_invariants();
                return self.out.push(outcome.unwrap_or_else(|wrong| panic!("{wrong}")));
            }
            other => panic!("unknown command: {other}"),
        };
        self.out.extend(grouped(lines));
    }

    fn of_each(&mut self, what: impl Fn(&Replica) -> String) -> Vec<(ReplicaId, String)> {
        let ids: Vec<ReplicaId> = self.world().ids().collect();
        let world = self.world();
        let line = |id: ReplicaId| match &world.node(id).replica {
            Some(replica) => (id, what(replica)),
            None => (id, "down".to_string()),
        };
        ids.into_iter().map(line).collect()
    }

    /// The batches executed at each number.
    fn order(&mut self) {
        let faulty = self.faulty.clone();
        let world = self.world();
        let executed = world.notices.iter().filter_map(|(id, notice)| match notice {
            Notice::Executed(seq, digest) if !faulty.contains(id) => Some((*seq, *digest)),
            _ => None,
        });
        let order: BTreeMap<Seq, Digest> = executed.collect();
        let lines: Vec<String> =
            order.iter().map(|(seq, digest)| format!("{seq} {}", world.name(*digest))).collect();
        self.out.extend(lines);
    }

    fn log(&mut self, id: ReplicaId) {
        let world = self.world();
        let lines: Vec<String> =
            world.node(id).disk.log.iter().map(|record| world.record(record)).collect();
        self.out.extend(lines);
    }

    fn queue(&mut self, words: &Words) {
        let pick = words.pick(0);
        let world = self.world();
        let flights = world.network.iter().filter(|flight| pick.fits(flight));
        let lines: Vec<String> = flights
            .map(|Flight { from, to, message, .. }| {
                format!("{from:?} -> {to:?}: {}", world.message(message))
            })
            .collect();
        self.out.extend(lines);
    }

    /// The replies to a client about a number, and whether `Q` replicas agree.
    fn replies(&mut self, words: &Words) {
        let client = ClientId(words.client(0));
        let number: u64 = words.word(1).parse().expect("a number");
        let about = |message: &ToClient| match message {
            ToClient::Reply(reply) => reply.number.0 == number,
            ToClient::Refused(_, first, _) => first.0 == number,
            _ => false,
        };
        let replies = self
            .world()
            .to_clients
            .iter()
            .filter(|(_, to, message)| *to == client && about(message));
        let lines: Vec<(ReplicaId, String)> =
            replies.map(|(from, _, message)| (*from, show::to_client(message))).collect();
        let mut votes: BTreeMap<String, BTreeSet<ReplicaId>> = BTreeMap::new();
        for (from, what) in &lines {
            votes.entry(what.clone()).or_default().insert(*from);
        }
        // More than two thirds of all replicas.
        let accepted = votes.values().any(|who| 3 * who.len() > 2 * self.replicas());
        self.out.extend(grouped(lines));
        self.out.push(if accepted { "accepted" } else { "not accepted" }.to_string());
    }

    fn rejects(&mut self, id: ReplicaId) {
        let mut counts: BTreeMap<DropReason, u64> = BTreeMap::new();
        for notice in self.world().notices_of(id) {
            if let Notice::Rejected(_, reject) = notice {
                *counts.entry(*reject).or_default() += 1;
            }
        }
        let lines = counts.iter().map(|(reject, count)| format!("{reject:?} {count}"));
        self.out.extend(lines);
    }

    /// Reports the events since the last call.
    fn report_events(&mut self) {
        let Some(world) = &mut self.world else { return };
        let mut lines: Vec<(ReplicaId, String)> = Vec::new();
        let mut executed: BTreeMap<ReplicaId, Vec<u64>> = BTreeMap::new();
        let mut refused: BTreeMap<(ReplicaId, Option<ReplicaId>, DropReason), u64> =
            BTreeMap::new();
        for (id, notice) in &world.notices[self.reported..] {
            let id = *id;
            match notice {
                Notice::Executed(seq, _) => executed.entry(id).or_default().push(seq.0),
                Notice::Rejected(from, reject) if !is_usual(*reject) => {
                    *refused.entry((id, *from, *reject)).or_default() += 1;
                }
                other => lines.extend(show::notice(other).map(|line| (id, line))),
            }
        }
        self.reported = world.notices.len();
        for ((id, from, reject), count) in refused {
            let from = from.map_or("a client".to_string(), |from| format!("{from:?}"));
            let times = if count > 1 { format!(", {count} times") } else { String::new() };
            lines.push((id, format!("refuses {reject:?} from {from}{times}")));
        }
        let runs = |numbers: Vec<u64>| format!("executes {}", show::runs(&numbers));
        lines.extend(executed.into_iter().map(|(id, numbers)| (id, runs(numbers))));
        self.out.extend(grouped(lines));
    }

    pub fn check_invariants(&mut self) -> Result<String, String> {
        let faulty = self.faulty.clone();
        let disk_changes = self.disk_changes.clone();
        let count = invariants::check(self.world(), &faulty, &disk_changes)?;
        Ok(format!("agreement on {count} batches"))
    }
}
