"""The first year of a cluster, in which its operators follow the guides to the letter. run.sh starts this program.

Each chapter causes a fault or has an errand, expects the right alert, and follows a guide. Afterwards, every acknowledged
write must be there, and no alert may be left. The chapters that are too slow for every commit are in drills.py.
"""

import argparse
import json
import re
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import alerts
import drills
import upgrade
from alerts import Pager, accelerate, add_prometheus, expect_alert, expect_no_alert, fired_within
from coverage_of_runbooks import covers, require_coverage
from effort import require_little_effort
from guide import Guide
from hosts import ADDRESSES, PARTIES, Host, Network, run, wait_until, write
from load import Load
from tutorial import ROOT, TutorialError

OPEN_PROPOSAL = re.compile(r"^Open\. To approve it: quorate proposal approve (\S+)", re.M)


@dataclass
class Party:
    name: str
    host: Host
    monitor: Host
    replica: int

    def playing(self, role):
        """The words to replace if this party follows a guide whose example is about `role`."""
        return {
            role: self.name,
            f"{role}#": f"{self.host.name}#",
            f"{role}.example": f"{self.host.name}.example",
            ADDRESSES[role]: self.host.address,
        }


class Story:
    def __init__(self, options):
        self.options = options
        self.network = Network(options.directory)
        self.parties = {}
        self.load = None
        self.is_approving = False
        self.last_proposal = None
        self.contract = None
        self.is_long = bool(options.chapters)
        self.is_upgrade = options.chapters == ["upgrade"]
        self.unlucky_party = None
        self.backed_up_batches = {}
        self.highest_replica_id = 3
        self.prepare_image()
        Pager.start()
        # Hosts boot in the background, so that the story seldom has to wait for one.
        self.background = ThreadPoolExecutor(3)
        self.booting = {}
        self.boot("admin", *PARTIES[:4], *(f"{party}-monitor" for party in PARTIES[:4]))
        self.admin_machine = self.start_host("admin")

    # The hosts and their software.

    def prepare_image(self):
        image = self.network.image
        add_prometheus(self.options.tools, image)
        shutil.copy(shutil.which("etcdctl"), image / "usr/bin")
        (image / "usr/share/story").mkdir(parents=True)
        if self.options.binary:
            shutil.copy(self.options.binary, image / "usr/bin/quorate")
            (image / "usr/share/story/quorate-dev").symlink_to("/usr/bin/quorate")
            write(image / "usr/share/quorate/prometheus/alerts.yml", (ROOT / "config/prometheus/alerts.yml").read_text())
            shutil.copytree(ROOT / "config/systemd", image / "usr/lib/systemd/system", dirs_exist_ok=True)
            (image / "usr/lib/systemd/system/sysusers.conf").rename(image / "usr/lib/sysusers.d/quorate.conf")
        else:
            self.prepare_packages(image / "usr/share/story")

    def prepare_packages(self, shelf):
        package = next(self.options.packages.glob("quorate_*.deb"))
        shutil.copy(package, shelf / "quorate_new.deb")
        tarball = next(self.options.packages.glob("quorate-dev-*-linux-*.tar.gz"))
        run("tar", "-xf", tarball, "-C", shelf, "--wildcards", "--transform=s|.*|quorate-dev|", "*/bin/quorate")
        if self.is_upgrade:
            tree = self.options.directory / "previous"
            upgrade.build_previous_package(package, self.options.previous, tree, shelf / "quorate_previous.deb")

    def boot(self, *names):
        for name in names:
            if name not in self.booting:
                self.booting[name] = self.background.submit(self.network.start, name)

    def start_host(self, name):
        self.boot(name)
        host = self.booting[name].result()
        if self.options.binary:
            host.run("systemd-sysusers && mkdir /etc/quorate")
        elif self.is_upgrade and name != "admin":
            host.run("dpkg --install /usr/share/story/quorate_previous.deb")
        else:
            self.guide("install.md", {"acme#": f"{name}#"}).follow("Debian package")
        accelerate(host)
        return host

    def create_party(self, name, replica):
        self.boot(name, f"{name}-monitor")
        self.admin_machine.run(f"useradd --create-home {name}")
        self.admin_machine.run("mkdir .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519", user=name)
        self.parties[name] = Party(name, self.start_host_of(name, name), self.start_host_of(name, f"{name}-monitor"), replica)
        return self.parties[name]

    def remove_party(self, name):
        party = self.parties.pop(name)
        self.network.destroy(party.host.name)
        self.background.submit(self.network.destroy, party.monitor.name)

    def others(self, *parties):
        return [party for party in self.parties.values() if party not in parties]

    def unused_replica_id(self):
        self.highest_replica_id = max(self.highest_replica_id, *(party.replica for party in self.parties.values())) + 1
        return self.highest_replica_id

    def start_host_of(self, party, name):
        host = self.start_host(name)
        write(host.path("/root/.ssh/authorized_keys"), self.admin_machine.run("cat .ssh/*.pub", user=party))
        return host

    def admin_file(self, party, name):
        return self.admin_machine.path(f"/home/{party}/quorate/{name}")

    def party_file(self, party):
        return self.admin_machine.path(f"/home/{party}/{party}.party")

    def send_file(self, name, sender, receiver):
        self.admin_machine.receive(self.admin_file(sender, name), f"/home/{receiver}/quorate", receiver)

    def as_admin(self, party, script):
        return self.admin_machine.run(f"cd quorate\n{script}", user=party)

    # Reading the guides.

    def guide(self, page, *words, **roles):
        replaced = {
            "quorate_VERSION_amd64.deb": "/usr/share/story/quorate_new.deb",
            "quorate_PREVIOUS_amd64.deb": "/usr/share/story/quorate_previous.deb",
        }
        for more in [*(party.playing(role) for role, party in roles.items()), *words]:
            replaced.update(more)
        return Guide(page, replaced, self.open_shell, self.on_output)

    def runbook(self, *words, **roles):
        """The runbooks, in which each of the first four parties plays itself unless `roles` says otherwise."""
        roles = {name: party for name, party in self.parties.items() if name in PARTIES[:4]} | roles
        numbers = {f"{PARTIES.index(role)} ({role})": f"{party.replica} ({party.name})" for role, party in roles.items()}
        guide = self.guide("runbooks.md", numbers, *words, **roles)
        guide.open_shell = self.open_shell_for_runbook
        return drills.with_a_stopped_replica(self, guide) if self.unlucky_party else guide

    def open_shell_for_runbook(self, prompt):
        shell = self.open_shell(prompt)
        if prompt.endswith("-admin$"):
            shell.run("cd quorate\n")
        return shell

    def open_shell(self, prompt):
        if prompt.endswith("-admin$"):
            return self.admin_machine.open_shell(prompt.removesuffix("-admin$"))
        return self.network.hosts[prompt.removesuffix("#")].open_shell()

    def on_output(self, prompt, command, output):
        with open(self.options.directory / "transcript", "a") as transcript:
            transcript.write(f"{prompt} {command}{output}")
        if command.startswith("quorate config prometheus"):
            accelerate(self.network.hosts[prompt.removesuffix("#")], "/etc/prometheus")
        if not self.is_approving and (proposal := OPEN_PROPOSAL.search(output)):
            self.approve(proposal[1])

    def approve(self, proposal):
        """Two other parties approve a proposal as soon as a guide has made it, one of them offline."""
        proposer = proposal.partition("/")[0]
        first, second, *_ = (party for party in self.parties.values() if party.name != proposer)
        words = {"acme/7": proposal, "set data_bytes: 2GiB -> 3GiB": "..."}
        # In one drill, the host's name no longer leads to it.
        words["root@cora.example"] = f"root@{second.host.address}"
        self.is_approving = True
        self.guide("proposals.md", words, bolt=first, cora=second).follow("Approve it", "Approve offline")
        self.is_approving = False
        self.last_proposal = proposal

    # Procedures that several chapters need.

    def create_party_file(self, party, words=()):
        founding = self.guide("founding.md", words, acme=party).follow("Create your admin key")
        founding.words["FINGERPRINT"] = founding.printed(r"^Fingerprint: (\w+)")
        return founding.follow("Create your party file")

    def create_and_exchange_party_files(self):
        guides = [self.create_party_file(party) for party in self.parties.values()]
        for sender in self.parties:
            for receiver in self.parties.keys() - {sender}:
                self.admin_machine.receive(self.party_file(sender), f"/home/{receiver}", receiver)
        return guides

    def start_replicas(self, founding_guides):
        for guide in founding_guides:
            guide.follow("Start the replica", "Copy your clients to the admin machine")
        for guide in founding_guides:
            guide.follow("Check the cluster")

    def back_up(self, party, words=()):
        self.guide("backup.md", words, acme=party).follow("Equip the monitoring machine", "Start the services", "Verify the copies")

    def monitor(self, party):
        guide = self.guide("monitoring.md", {"PAGER_URL": Pager.webhook(party.name)}, acme=party)
        # The guide counts the services of a host that has no gateway yet.
        guide.words["sum(up)"] = 'sum(up{job!="quorate-gateway"})' if self.load else "sum(up)"
        guide.follow("Write the configuration", "Start the health check and Prometheus", "Test the pager")
        Pager.expect(party.name, "QuorateTest")

    def for_all_parties(self, procedure):
        """Prometheus waits five seconds before its first scrape, so the parties work at the same time."""
        with ThreadPoolExecutor(len(self.parties)) as operators:
            list(operators.map(procedure, self.parties.values()))

    def replace_tls_key(self, party):
        replica = self.unused_replica_id()
        words = {
            "replace 2": f"replace {party.replica}",
            "--id 5": f"--id {replica}",
            "replica-5": f"replica-{replica}",
            "5 (cora)": f"{replica} ({party.name})",
            "7101": str(7101 + replica),
        }
        self.guide("keys.md", words, cora=party).follow("The replica's TLS key")
        party.replica = replica

    def replace_machine(self, party, words=()):
        replica = self.unused_replica_id()
        ids = {
            "replace 3": f"replace {party.replica}",
            "--id 4": f"--id {replica}",
            "replica-4": f"replica-{replica}",
            "4 (dune)": f"{replica} ({party.name})",
        }
        party.host = self.start_host_of(party.name, f"{party.name}-2")
        party.replica = replica
        self.guide("replace-machine.md", ids, {ADDRESSES["dune-2"]: party.host.address}, words, dune=party).follow(
            "Check the cluster",
            "Give your clients new keys",
            "Prepare the new host",
            "Propose the replacement",
            "Start the new replica",
            "Monitor the new host",
        )

    def replace_party(self, old, name, words=()):
        """Follows the guide until the new party's replica runs. Returns the guide, and that party."""
        self.parties.pop(old.name)
        new = self.create_party(name, self.unused_replica_id())
        founding = self.create_party_file(new, {"--admin-public-key": "--first-client-only --admin-public-key"})
        self.admin_machine.receive(self.party_file(name), "/home/acme/quorate", "acme")
        own_words = {"acme/12": lambda: self.last_proposal, "--replica 6": f"--replica {new.replica}"}
        own_words["echo.party"] = f"{name}.party --replica {new.replica}"
        guide = self.guide("members.md", own_words, words, dune=old, echo=new)

        # The new party has no say in its own admission, because it is the last one in the list.
        guide.follow("Propose the replacement")
        new.host.receive(self.admin_file("acme", "config/cluster.toml"), "/root")
        guide.follow("Join the cluster")
        founding.follow("Copy your clients to the admin machine", "Check the cluster")

        wait_until("the old replica has stopped", lambda: old.host.run("systemctl show -P SubState quorate") != "dead\n")
        self.parties[old.name] = old
        self.remove_party(old.name)
        guide.follow("Add the new party's clients")
        self.back_up(new, {"--require-from 1": ""})
        self.monitor(new)
        return guide, new

    def propose(self, party, command):
        """Makes a change that is in no guide."""
        self.approve(OPEN_PROPOSAL.search(self.as_admin(party, f"quorate {command} --admin-key keys/admin.key"))[1])

    def wait_until_healthy(self):
        def find_obstacle():
            status = self.as_admin("acme", "quorate status")
            return None if ": healthy: " in status else status

        wait_until("the cluster is healthy", find_obstacle)

    def expect_missing_replica(self, missing):
        innocent = self.parties.keys() - {missing}
        for name in innocent:
            expect_alert(self.parties[name].monitor, "QuoratePeerMissing warning", f"of {missing} ", never_naming=innocent)

    def check(self):
        self.load.check()
        for party in self.parties.values():
            expect_no_alert(party.monitor)
        if self.is_long and not self.is_upgrade:
            for party in self.parties.values():
                self.require_whole_backup(party)

    def require_whole_backup(self, party, files="/var/lib", config="/etc/quorate/config/backup.toml"):
        """The founders' second copies must keep every batch, from the very first one, whatever happens to their hosts."""
        if party.name not in PARTIES[:4]:
            return
        report = party.monitor.run(f"quorate ledger verify {files}/quorate-ledger/ledger --require-from 1 --config {config} -o json")
        reached = json.loads(report)["proven"]["seq"]
        cluster = party.monitor.run(f"grep ^cluster_id {config}")
        if reached < self.backed_up_batches.get((party.name, cluster), 1):
            raise TutorialError(f"the backup of {party.name} has lost history, and now reaches batch {reached}:\n{report}")
        self.backed_up_batches[party.name, cluster] = reached

    def require_fair_alerts(self, chapter, seconds):
        """The chapter's alerts must all have fired, and none may have blamed another party than the culprit."""
        promised = getattr(chapter, "alerts", set())
        if missing := promised - alerts.seen:
            raise TutorialError(f"{chapter.__name__} has not seen {missing}")
        for party in self.parties.values():
            for labels in fired_within(party.monitor, seconds):
                named = " ".join(labels.get(label, "") for label in ("name", "accused", "from"))
                if set(PARTIES).intersection(re.findall(r"\w+", named)) - getattr(chapter, "culprits", set()):
                    raise TutorialError(f"an alert of {party.name} has blamed an innocent party: {labels}")

    # The chapters.

    def found_the_cluster(self):
        for replica, name in enumerate(["acme", "bolt", "cora", "dune"]):
            self.create_party(name, replica)
        guides = self.create_and_exchange_party_files()
        require_one_cluster([guide.follow("Build the cluster file") for guide in guides])
        self.start_replicas(guides)

    def back_up_and_monitor(self):
        self.for_all_parties(self.back_up)
        self.for_all_parties(self.monitor)

    def connect_two_applications(self):
        host = self.parties["acme"].host
        host.run("useradd shop && useradd billing")
        self.guide("gateway.md", {"USER": "shop"}).follow("Your first application")
        self.load = Load(host, drills.SOCKET)
        self.guide("gateway.md", {"USER": "billing"}).follow("Propose the client", "Start its gateway")

        ask = f"curl --fail --silent --unix-socket {drills.SOCKET} localhost/version"
        host.run(f"runuser -u shop -- {ask}")
        for stranger in ["billing", "gw-acme-billing", "quorate"]:
            host.run(f"if runuser -u {stranger} -- {ask}; then exit 1; fi")

    def prepare_for_production(self):
        checks = ["Size the hosts", "Synchronise the clocks", "Protect the keys", "Check what each client may do"]
        if "/admin" in self.guide("production.md").follow(*checks).output:
            raise TutorialError("the founding has left an admin key on the replica's host")

    @covers("Waiting proposal", "QuorateProposalWaiting warning")
    def overlook_a_proposal(self):
        self.is_approving = True
        guide = self.guide("proposals.md").follow("Propose the change")
        proposal = guide.printed(OPEN_PROPOSAL.pattern)
        expect_alert(self.parties["bolt"].monitor, "QuorateProposalWaiting warning", proposal)
        expect_no_alert(self.parties["acme"].monitor)
        self.runbook({"acme/7": proposal}).follow("Waiting proposal")
        guide.words["acme/7"] = proposal
        guide.follow("Decline it")
        expect_no_alert(self.parties["dune"].monitor)
        guide.follow("Approve it", "Approve offline", "Check the result")
        self.is_approving = False

    @covers(blaming=["cora"])
    def renew_each_kind_of_key(self):
        before = int(re.search(r"^epoch (\d+)", self.as_admin("acme", "quorate member list"), re.M)[1])
        epoch = int(self.guide("keys.md").follow("Voting keys").printed(r"^epoch (\d+)"))
        if epoch != before + 1:
            raise TutorialError(f"a renewal should lead from epoch {before} to the next one, not to {epoch}")
        for section in ["Admin key", "Clients"]:
            self.guide("keys.md").follow(section)
        self.replace_tls_key(self.parties["cora"])

    def lose_a_first_client(self):
        self.as_admin("dune", "rm keys/client*.key config/client.toml")
        guide = self.guide("keys.md").follow("Create the new keys")
        self.send_file("dune.request", "dune", "acme")
        guide.follow("Let the other party prepare the rotation")
        self.send_file("change", "acme", "dune")
        guide.follow("Sign it")
        self.send_file("change", "dune", "acme")
        guide.follow("Install the new keys")
        self.as_admin("dune", "scp keys/client*.key root@dune.example:/etc/quorate/keys")

    @covers("Gateway cannot serve", "QuorateGatewayCannotServe critical")
    def notice_a_refused_gateway(self):
        drills.rotate_and_forget_to_copy(self, "acme-app", overlap="0s")
        expect_alert(self.parties["acme"].monitor, "QuorateGatewayCannotServe critical", ":74")
        # Either of the two gateways may have taken the first port.
        port = self.parties["acme"].host.run(
            "ss -Hltnp | grep pid=$(systemctl show -P MainPID quorate-gateway@acme-app), | grep -o ':74[0-9]'"
        )
        self.runbook({"10.0.0.1:742": f"10.0.0.1{port.strip()}"}).follow("Gateway cannot serve")

    @covers("Lost or restored disk", "QuorateReplicaDown critical", blaming=["bolt"])
    def recover_a_lost_disk(self):
        bolt = self.parties["bolt"]
        # The dying disk first makes the replica hang, which leaves its connections open.
        bolt.host.run("systemctl kill --signal STOP quorate")
        self.expect_missing_replica("bolt")
        bolt.host.run("systemctl kill --signal KILL quorate && rm -r /var/lib/quorate/log")
        expect_alert(bolt.monitor, "QuorateReplicaDown critical")
        self.runbook().follow("Lost or restored disk")

    @covers("Faulty replica", "QuorateFaultyReplica warning", "QuorateFaultyReplica critical", blaming=["bolt"])
    def catch_a_lying_replica(self):
        self.boot("bolt-2")
        bolt = self.parties["bolt"]
        others = self.others(bolt)
        innocent = [party.name for party in others]
        if self.is_long:
            take_over_replica(bolt.host, "forger")
            for party in others:
                expect_alert(party.monitor, "QuorateFaultyReplica warning", "bolt", never_naming=innocent)

        # Only acme has a gateway, so the others depend on their ledger followers to catch the liar. A follower sends a
        # request once a minute and at its start, and the story doesn't wait for that minute.
        take_over_replica(bolt.host, "client-liar")
        for party in others:
            party.host.run("systemctl restart quorate-ledger")
            expect_alert(party.monitor, "QuorateFaultyReplica critical", ":740 has seen bolt", never_naming=innocent)
        take_over_replica(bolt.host, "double-voter")
        for party in others:
            expect_alert(party.monitor, "QuorateFaultyReplica critical", "replica 1 (bolt)", never_naming=innocent)
        self.runbook().follow("Faulty replica")

        # The status shows the evidence until the other parties have dismissed it.
        self.network.destroy("bolt")
        status = {"3 (dune)  unreachable": "1 (bolt)  proven faulty", "healthy: all 4": "degraded: 4 of 4"}
        self.replace_machine(bolt, status)
        for party in others:
            self.runbook(acme=party).follow("Dismiss the evidence", "Forget the wrong answers")
        if json.loads(bolt.host.run(f"curl -s {bolt.host.address}:7200/evidence")):
            self.runbook(acme=bolt).follow("Dismiss the evidence")

    @covers("Replica down", "QuorateReplicaDown critical", "QuoratePeerMissing warning", blaming=["dune"])
    def replace_a_dead_machine(self):
        self.boot("dune-2")
        dune = self.parties["dune"]
        self.network.destroy("dune")
        expect_alert(dune.monitor, "QuorateReplicaDown critical")
        self.expect_missing_replica("dune")
        self.replace_machine(dune)

    @covers(blaming=["dune", "echo"])
    def replace_a_party(self):
        self.boot("echo", "echo-monitor")
        self.propose("acme", "policy set contracts/ consent --parties acme,bolt,dune --needed 2")
        self.agree_on_contract("dune", "first")

        guide, _ = self.replace_party(self.parties["dune"], "echo")
        guide.follow("Update the policies")
        self.agree_on_contract("echo", "second")

    def agree_on_contract(self, partner, value):
        request = self.as_admin("acme", f"quorate consent request --put contracts/fee {value}")
        self.as_admin(partner, f"quorate consent approve {re.search(r'request ([0-9]+)', request)[1]}")
        self.require_contract(value)
        self.contract = value

    def require_contract(self, value):
        if (stored := self.as_admin("bolt", "quorate get contracts/fee").strip()) != value:
            raise TutorialError(f"the contract should be {value}, but is {stored}")

    def undo_a_deletion(self):
        host = self.parties["acme"].host
        revision = int(host.run(f"{drills.ETCDCTL} del --prefix acme/orders/ -w json | jq .header.revision"))
        guide = self.guide("restore.md", {"8812": str(revision), "8811": str(revision - 1)})
        guide.words["LAST_GOOD_SEQ"] = lambda: str(int(guide.printed(rf"^(\d+)\*? +{revision} .*\(deleted\)")) - 1)
        guide.follow("Undo a mistake")

    @covers(blaming=PARTIES)
    def restore_after_losing_the_quorum(self):
        self.boot("fern", "fern-monitor")
        acme, bolt, cora, lost = self.parties.values()
        self.remove_party(lost.name)
        cora.host.run("systemctl kill --signal KILL quorate && rm -r /var/lib/quorate/*")
        expect_alert(acme.monitor, "QuoratePeerMissing warning", f"of {lost.name} ")
        expect_alert(acme.monitor, "QuorateGatewayCannotServe critical")
        expect_alert(acme.monitor, "QuorateReplicaNotReady critical")

        acme.host.run("systemctl disable --now quorate-gateway@acme-billing")
        guides = {party.name: self.guide("restore.md", acme=party) for party in (acme, bolt, cora)}
        old_id = guides["acme"].follow("Stop the old cluster").printed(r'cluster_id = "(\w+)"')
        guides["bolt"].follow("Stop the old cluster", "Save the surviving disks")
        guides["cora"].follow("Stop the old cluster")
        guides["acme"].follow("Save the surviving disks")

        # The fourth party is gone for good, so the other three invite fern.
        fern = self.create_party("fern", replica=3)
        guides["fern"] = self.guide("restore.md", acme=fern)
        self.admin_machine.run("mkdir -p old-quorate/config", user="fern")
        old_file = self.admin_machine.path("/home/acme/old-quorate/config/cluster.toml")
        self.admin_machine.receive(old_file, "/home/fern/old-quorate/config", "fern")
        for party in self.parties.values():
            party.host.run("mkdir -p /var/backups/quorate")
            for owner, name in [(acme, "acme.snapshot"), (bolt, "bolt.snapshot")]:
                if owner is not party:
                    party.host.receive(owner.host.path(f"/var/backups/quorate/{name}"), "/var/backups/quorate")
        founding_guides = self.create_and_exchange_party_files()
        for guide in guides.values():
            guide.words["OLD_ID"] = old_id
            guide.follow("Build the new cluster")
        require_one_cluster(guides.values())

        self.start_replicas(founding_guides)
        verdicts = {f"The {kind} is": f"According to a restored cluster, ... the {kind} is" for kind in ("snapshot", "ledger")}
        self.for_all_parties(lambda party: self.back_up(party, verdicts))
        self.for_all_parties(self.monitor)
        guides["acme"].follow("Reconnect the applications")
        self.guide("gateway.md", {"USER": "billing"}).follow("Start its gateway")
        for guide in guides.values():
            guide.follow("Clean up")
        if self.contract:
            self.require_contract(self.contract)
        if self.is_long:
            for party in (acme, bolt, cora):
                self.require_whole_backup(party, "/var/lib/old-quorate", "/etc/old-quorate/config/backup.toml")

    def tell(self):
        start = time.monotonic()

        def read(chapter):
            print(f"{time.monotonic() - start:4.0f} s: {chapter.__name__}")
            chapter(self)

        opening = [Story.found_the_cluster, Story.back_up_and_monitor, Story.connect_two_applications]
        for chapter in [upgrade.set_up_with_the_previous_release] if self.is_upgrade else opening:
            read(chapter)
        self.check()
        for chapter in choose_chapters(self.options):
            began = time.monotonic()
            alerts.seen.clear()
            read(chapter)
            self.check()
            if self.is_long and not self.is_upgrade:
                self.require_fair_alerts(chapter, time.monotonic() - began)
        if self.options.chapters == ["all"]:
            elsewhere = ["upgrade.md"] if self.options.packages else ["install.md", "upgrade.md"]
            if missed := Guide.commands_not_followed(except_pages=elsewhere):
                raise TutorialError(f"the story never runs {', '.join(f'{command.page}:{command.line}' for command in missed)}")
        writes = len(self.load.acknowledged)
        print(f"{time.monotonic() - start:4.0f} s: the guides work as shown, and all {writes} acknowledged writes have survived")

    def print_logs(self):
        for host in self.network.hosts.values():
            print(f"== {host.name}", host.run("journalctl --no-pager --unit 'quorate*' --lines 15 || true"), sep="\n")

    def hold(self):
        print(f"The commands so far and their output are in {self.options.directory}/transcript on this process's mounts.")
        for host in self.network.hosts.values():
            print(f"To enter {host.name}:", *host.enter("root"), "bash --login")
        print("Press Ctrl-C to end.")
        signal.pause()


CHAPTERS = [
    Story.prepare_for_production,
    Story.overlook_a_proposal,
    Story.renew_each_kind_of_key,
    Story.lose_a_first_client,
    Story.notice_a_refused_gateway,
    Story.recover_a_lost_disk,
    *drills.WITH_THE_FOUNDERS,
    Story.catch_a_lying_replica,
    Story.replace_a_dead_machine,
    Story.replace_a_party,
    drills.lose_an_admin_key_to_a_thief,
    Story.undo_a_deletion,
    Story.restore_after_losing_the_quorum,
]


def choose_chapters(options):
    """The chapters after the cluster is set up, in the order of the story."""
    if options.chapters == ["upgrade"] and options.packages:
        return upgrade.CHAPTERS
    if not options.chapters:
        return [chapter for chapter in CHAPTERS if chapter.__module__ != drills.__name__]
    names = [chapter.__name__ for chapter in CHAPTERS]
    if unknown := set(options.chapters) - {"all", *names}:
        sys.exit(f"there is no chapter {', '.join(unknown)}; choose among these:\n" + "\n".join(["all", *names]))
    return [chapter for chapter in CHAPTERS if {"all", chapter.__name__} & set(options.chapters)]


def require_one_cluster(guides):
    """The parties compare the cluster ids that they have been shown."""
    ids = {guide.printed(r"^Cluster id: (\w+)") for guide in guides}
    if len(ids) > 1:
        raise TutorialError(f"the parties have different clusters: {ids}")
    return ids.pop()


def take_over_replica(host, behaviour):
    """An intruder runs a malicious replica in the place of the real one, with its keys and its data."""
    host.run(f"""
        systemctl stop quorate
        systemctl stop intruder || true
        loot=/var/lib/quorate-replica/loot
        install -d -o quorate -m 700 $loot $loot/keys $loot/config
        install -o quorate -m 600 /etc/quorate/keys/replica-tls.key $loot/keys
        install -o quorate /etc/quorate/config/replica.toml /var/lib/quorate-replica/cluster.toml $loot/config
        systemd-run --unit intruder --uid quorate --property EnvironmentFile=/etc/quorate/metrics.env \\
            /usr/share/story/quorate-dev byzantine-node --config $loot/config/replica.toml --behaviour {behaviour}
    """)


def main():
    parser = argparse.ArgumentParser()
    for option in ["--directory", "--tools", "--binary", "--packages", "--dynamic", "--previous"]:
        parser.add_argument(option, type=lambda path: Path(path).resolve())
    parser.add_argument("--hold", action="store_true")
    parser.add_argument("--coverage", action="store_true")
    parser.add_argument("chapters", nargs="*")
    options = parser.parse_args()
    if options.coverage:
        require_little_effort()
        return require_coverage(CHAPTERS)
    if options.packages and not options.chapters:
        options.chapters = ["all"]
    choose_chapters(options)
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: sys.exit(130))

    story = Story(options)
    exit_code = 0
    try:
        story.tell()
    except TutorialError as error:
        story.print_logs()
        print(f"FAILED: {error}")
        exit_code = 1
    if options.hold:
        story.hold()
    sys.exit(exit_code)


if __name__ == "__main__":
    main()
