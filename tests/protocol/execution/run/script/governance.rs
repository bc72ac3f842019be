//! Proposals, and changes of clients and administrators.

use super::*;
use quorate_core::wire;
use quorate_message::AdminVerdict::{self, Approve, Withdraw};
use quorate_message::{
    AdminRequest, AdminVote, Change, ChangeProposal, ClientChange, ClientRequest, Command,
    CommandResult, Overview, ProposalId, ReplyOutcome, Response, SignedProposal,
};
use quorate_state::{Owner, Policy};

pub fn record(run: &mut Recorder) {
    votes(run);
    refused_proposals(run);
    stale_proposals(run);
    clients(run);
    administrators(run);
}

impl Recorder {
    pub fn command(&mut self, client: ClientId, command: &Command) {
        self.send_bytes(client, command.to_operation());
    }

    /// Asks a copy of the state, so the run gets no step.
    pub fn overview(&mut self) -> Overview {
        let request = self.request(ACME, vec![Command::Overview.to_operation()]);
        let batch = Batch::new(self.time, vec![item(request)]);
        let outcome = self.player.executor().clone().execute(batch.digest(), Some(&batch));
        let ReplyOutcome::Executed(result) = &outcome.answers[0].outcome else { panic!("no room") };
        match wire::decode::<CommandResult>(result, wire::MAX_BYTES) {
            Ok(Ok(Response::Overview(overview))) => *overview,
            other => panic!("{other:?}"),
        }
    }

    /// The next proposal of acme.
    pub fn draft(&mut self, changes: impl IntoIterator<Item = Change>) -> ChangeProposal {
        let Overview { admins, basis, next_serials, .. } = self.overview();
        ChangeProposal {
            id: ProposalId { proposer: name("acme"), serial: next_serials[0] },
            expires: Timestamp(self.time.0 + Span::seconds(3_600).0),
            admins,
            basis,
            changes: changes.into_iter().collect(),
        }
    }

    pub fn vote(&mut self, proposal: &ChangeProposal, verdict: AdminVerdict, admins: &[u8]) {
        self.command(ACME, &votes_for(proposal, verdict, admins));
    }

    /// Proposes changes with the approval of all administrators.
    pub fn enact(&mut self, changes: impl IntoIterator<Item = Change>) {
        let proposal = self.draft(changes);
        self.vote(&proposal, Approve, &Vec::from_iter(0..proposal.admins.names.len() as u8));
    }

    pub fn enact_each(&mut self, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            self.enact([change]);
        }
    }

    pub fn show(&mut self, proposal: &ChangeProposal) {
        self.command(ACME, &Command::Show(proposal.id.clone()));
    }
}

fn votes_for(proposal: &ChangeProposal, verdict: AdminVerdict, admins: &[u8]) -> Command {
    let vote = |admin: &u8| AdminVote { admin: *admin, verdict, signature: UNSIGNED };
    let votes = admins.iter().map(vote).collect();
    Command::Vote(SignedProposal { proposal: proposal.clone(), votes })
}

pub fn party(text: &str) -> Owner {
    Owner::Party(name(text))
}

pub fn add_admin(run: &mut Recorder, admin: &str) -> Change {
    Change::SetAdmin(AdminRequest { name: name(admin), key: run.new_key(), proof: UNSIGNED })
}

/// Replaces the first rights of bolt.
pub fn set_rights(to: Rights) -> Change {
    Change::Client(ClientChange::SetRights { name: name("bolt"), from: limited_rights(true), to })
}

pub fn revoke(client: &str, owner: &str) -> Change {
    Change::Client(ClientChange::Revoke { name: name(client), owner: party(owner) })
}

fn new_keys(run: &mut Recorder, client: &str, owner: &str) -> ClientRequest {
    let keys = [run.new_key(), run.new_key()];
    ClientRequest { name: name(client), owner: party(owner), keys, proofs: [UNSIGNED; 2] }
}

fn add(request: ClientRequest) -> Change {
    Change::Client(ClientChange::Add { request: request.into(), rights: Rights::default() })
}

pub fn rotate(run: &mut Recorder, client: &str, overlap: Span) -> Change {
    Change::Client(ClientChange::Rotate { request: new_keys(run, client, "acme").into(), overlap })
}

fn protect(prefix: &str) -> Change {
    Change::SetPolicy { prefix: prefix.into(), from: None, to: Some(Policy::Owned) }
}

fn votes(run: &mut Recorder) {
    run.start("votes", parameters());
    run.send(ACME, [KvOperation::put(b"p/a", b"v")]);
    let blocked = run.draft([protect("p/")]);
    run.show(&blocked);
    for admin in [1, 0, 0, 1] {
        run.vote(&blocked, Approve, &[admin]);
    }
    run.vote(&blocked, Withdraw, &[1]);
    run.vote(&blocked, Approve, &[1, 2]);
    run.send(ACME, [KvOperation::delete(b"p/a")]);
    for submitter in [WITH_RATE, DUNE, CORA, ACME] {
        run.command(submitter, &votes_for(&blocked, Approve, &[0, 2]));
    }

    let withdrawn = run.draft([protect("q/")]);
    run.vote(&withdrawn, Approve, &[0]);
    run.vote(&withdrawn, Withdraw, &[0]);
    let expiring = run.draft([protect("q/")]);
    run.vote(&expiring, Approve, &[0]);
    run.time = Timestamp(expiring.expires.0 - 2);
    run.pace = Span(1);
    run.show(&expiring);
    run.show(&expiring);

    // These exceed the rate limit, and displace the first proposal.
    run.enact_each(vec![Change::SetNeeded(2); 101]);
    run.show(&blocked);
}

fn refused_proposals(run: &mut Recorder) {
    run.start("refused proposals", Parameters { result_bytes: 2_000, ..parameters() });
    let edits: [fn(&mut ChangeProposal); 7] = [
        |proposal| proposal.id.serial -= 1,
        |proposal| proposal.id.serial += 1_000,
        |proposal| proposal.id.serial += 1_001,
        |proposal| proposal.admins.needed = 1,
        |proposal| proposal.basis.position += 1,
        |proposal| proposal.expires = Timestamp(0),
        |proposal| proposal.expires = Timestamp(u64::MAX),
    ];
    for edit in edits {
        let mut proposal = run.draft([protect("p/")]);
        edit(&mut proposal);
        run.vote(&proposal, Approve, &[0]);
    }
    let same = Change::SetParameters { from: run.overview().next_parameters, to: parameters() };
    for repeated in [protect("p/"), set_rights(Rights::default()), same] {
        run.enact(vec![repeated; 2]);
    }
    let large = run.draft([protect(&"p".repeat(2_000))]);
    run.vote(&large, Approve, &[0]);
    run.show(&large);
}

/// Each change is executed while proposals of all of them are open.
fn stale_proposals(run: &mut Recorder) {
    let consent = Policy::Consent { needed: 1, parties: vec![name("dune")].into() };
    let changes = [
        protect("q/"),
        Change::SetPolicy { prefix: "p/".into(), from: Some(Policy::Owned), to: None },
        Change::SetPolicy { prefix: "q/a".into(), from: None, to: Some(consent) },
        policies::amend("p/a".into(), "bolt", None),
        set_rights(Rights::default()),
        Change::RemoveAdmin(name("dune")),
        epochs::admit(run, 4, "new", None),
        Change::SetParameters { from: parameters(), to: Parameters { leases: 9, ..parameters() } },
    ];
    for executed in &changes {
        run.start("stale proposals", parameters());
        run.enact([protect("p/")]);
        let mut shows = Vec::new();
        for change in &changes {
            let proposal = run.draft([change.clone()]);
            run.vote(&proposal, Approve, &[0]);
            shows.push(item(run.request(BOLT, vec![Command::Show(proposal.id).to_operation()])));
        }
        let unopened = run.draft([executed.clone()]);
        run.enact([executed.clone()]);
        run.batch(shows);
        run.vote(&ChangeProposal { expires: run.time, ..unopened }, Approve, &[0]);
    }
}

fn clients(run: &mut Recorder) {
    run.start("changes of clients", parameters());
    let first = new_keys(run, "app", "acme");
    let weak_keys = [PublicKey([0; 32]), run.new_key()];
    let changes = [
        add(first.clone()),
        add(ClientRequest { name: name("same-keys"), ..first.clone() }),
        add(ClientRequest { name: name("weak"), keys: weak_keys, ..first }),
        add(new_keys(run, "app", "acme")),
        add(new_keys(run, "bolt", "acme")),
        add(new_keys(run, "other", "bolt")),
        rotate(run, "quota", Span::ZERO),
        rotate(run, "unknown", Span::ZERO),
        rotate(run, "app", Span::ZERO),
        set_rights(Rights { max_rate: Some(0), ..Rights::default() }),
        set_rights(limited_rights(true)),
        revoke("bolt", "bolt"),
        revoke("quota", "acme"),
        revoke("app", "acme"),
        revoke("app", "acme"),
    ];
    run.enact_each(changes);

    // The first key stays valid for a while.
    for overlap in [55, 600, 600, 600, 600] {
        let rotation = rotate(run, "rate", Span::seconds(overlap));
        run.enact([rotation]);
        run.command(WITH_RATE, &Command::RevokeSelf(name("rate")));
    }
    run.command(READER, &Command::RevokeSelf(name("quota")));
    let revocation = Command::RevokeSelf(name("reader")).to_operation();
    let request = run.request(READER, vec![revocation, KvOperation::Size.to_bytes().into()]);
    run.batch([item(request)]);
    run.send_from_all(&KvOperation::Size);
}

fn administrators(run: &mut Recorder) {
    run.start("changes of administrators", parameters());
    let remove = |admin| Change::RemoveAdmin(name(admin));
    run.enact_each([remove("stranger"), remove("bolt"), set_rights(Rights::default())]);
    for admin in ["echo", "acme", "cora", "bolt", "rate", "nobody"] {
        let change = add_admin(run, admin);
        run.enact([change]);
    }
    run.enact_each([0, 5, 1].map(Change::SetNeeded));
    run.command(NO_PARTY, &Command::RevokeSelf(name("no-party")));
    run.enact(["acme", "cora", "dune"].map(remove));

    let admission = epochs::admit(run, 4, "new", None);
    run.enact([remove("acme"), admission]);
    run.command(CORA, &Command::Overview);
}
