"""The first year of a cluster, in which its operators follow the guides to the letter. run.sh starts this program.

Each chapter causes a fault or has an errand, expects the right alert, and follows a guide. Afterwards, every acknowledged
write must be there, and no alert may be left.
"""

import argparse
import re
import shutil
import signal
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from alerts import accelerate, add_prometheus, expect_alert, expect_no_alert
from guide import Guide
from hosts import Host, Network, run, wait_until, write
from load import Load
from tutorial import ROOT, TutorialError

OPEN_PROPOSAL = re.compile(r"^Open\. To approve it: quorate proposal approve (\S+)", re.M)


@dataclass
class Party:
    name: str
    host: Host
    replica: int

    def playing(self, role):
        """The words to replace if this party follows a guide whose example is about `role`."""
        return {role: self.name, f"{role}#": f"{self.host.name}#", f"{role}.example": f"{self.host.name}.example"}


class Story:
    def __init__(self, options):
        self.options = options
        self.network = Network(options.directory)
        self.parties = {}
        self.load = None
        self.is_approving = False
        self.last_proposal = None
        self.prepare_image()
        self.admin_machine = self.start_host("admin")

    # The hosts and their software.

    def prepare_image(self):
        image = self.network.image
        add_prometheus(self.options.prometheus, image)
        shutil.copy(shutil.which("etcdctl"), image / "usr/bin")
        (image / "usr/share/story").mkdir(parents=True)
        if self.options.binary:
            shutil.copy(self.options.binary, image / "usr/bin/quorate")
            (image / "usr/share/story/quorate-dev").symlink_to("/usr/bin/quorate")
            shutil.copytree(ROOT / "config/prometheus", image / "usr/share/quorate/prometheus")
            shutil.copytree(ROOT / "config/systemd", image / "usr/lib/systemd/system", dirs_exist_ok=True)
            (image / "usr/lib/systemd/system/sysusers.conf").rename(image / "usr/lib/sysusers.d/quorate.conf")
        else:
            self.prepare_packages(image / "usr/share/story")

    def prepare_packages(self, shelf):
        package = next(self.options.packages.glob("quorate_*.deb"))
        shutil.copy(package, shelf / "quorate_new.deb")
        tarball = next(self.options.packages.glob("quorate-dev-*-linux-*.tar.gz"))
        run("tar", "-xf", tarball, "-C", shelf, "--wildcards", "--transform=s|.*|quorate-dev|", "*/bin/quorate")

        # The package of the previous release is the current one, with that release's binary and units.
        tree = self.options.directory / "previous"
        run("dpkg-deb", "--raw-extract", package, tree)
        run("strip", "-o", tree / "usr/bin/quorate", self.options.previous)
        for unit in (self.options.previous.parents[2] / "config/systemd").glob("*.service"):
            shutil.copy(unit, tree / "usr/lib/systemd/system")
        run("dpkg-deb", "-Znone", "--build", tree, shelf / "quorate_previous.deb")

    def start_host(self, name):
        host = self.network.start(name)
        if self.options.binary:
            host.run("systemd-sysusers && mkdir /etc/quorate")
        else:
            self.guide("install.md", {"acme#": f"{name}#"}).follow("Debian package")
        accelerate(host)
        return host

    def create_party(self, name, replica):
        self.admin_machine.run(f"useradd --create-home {name}")
        self.admin_machine.run("mkdir .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519", user=name)
        self.parties[name] = Party(name, self.start_host_of(name, name), replica)
        return self.parties[name]

    def start_host_of(self, party, name):
        host = self.start_host(name)
        write(host.path("/root/.ssh/authorized_keys"), self.admin_machine.run("cat .ssh/*.pub", user=party))
        return host

    def admin_file(self, party, name):
        return self.admin_machine.path(f"/home/{party}/quorate/{name}")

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

    def open_shell(self, prompt):
        if prompt.endswith("-admin$"):
            return self.admin_machine.open_shell(prompt.removesuffix("-admin$"))
        return self.network.hosts[prompt.removesuffix("#")].open_shell()

    def on_output(self, prompt, command, output):
        with open(self.options.directory / "transcript", "a") as transcript:
            transcript.write(f"{prompt} {command}{output}")
        if not self.is_approving and (proposal := OPEN_PROPOSAL.search(output)):
            self.approve(proposal[1])

    def approve(self, proposal):
        """Two other parties approve a proposal as soon as a guide has made it, one of them offline."""
        proposer = proposal.partition("/")[0]
        first, second, *_ = (party for party in self.parties.values() if party.name != proposer)
        words = {"acme/7": proposal, "set data_bytes: 2GiB -> 3GiB": "..."}
        self.is_approving = True
        self.guide("proposals.md", words, bolt=first, cora=second).follow("Approve it", "Approve offline")
        self.is_approving = False
        self.last_proposal = proposal

    # Procedures that several chapters need.

    def create_party_file(self, party):
        founding = self.guide("founding.md", acme=party).follow("Create your admin key")
        founding.words["FINGERPRINT"] = founding.printed(r"^Fingerprint: (\w+)")
        return founding.follow("Create your party file")

    def create_and_exchange_party_files(self):
        guides = [self.create_party_file(party) for party in self.parties.values()]
        for sender in self.parties:
            for receiver in self.parties.keys() - {sender}:
                self.send_file(f"{sender}.party", sender, receiver)
        return guides

    def start_replicas(self, founding_guides):
        for guide in founding_guides:
            guide.follow("Start the replica", "Copy the first client to the admin machine")
        for guide in founding_guides:
            guide.follow("Check the cluster")

    def back_up(self, party):
        guide = self.guide("backup.md", acme=party).follow("Create keys for the backups")
        if f" {party.name}-backup " in self.as_admin(party.name, "quorate client list"):
            self.guide("keys.md", acme=party).follow("The client for backups")
        else:
            guide.follow("Propose the client")
        guide.words["CLIENT_ID"] = lambda: guide.printed(rf"^ *(\d+) +{party.name}-backup ")
        guide.follow("Start the services")

    def monitor(self, party):
        guide = self.guide("monitoring.md", acme=party).follow("Install the alerts")
        if party.name != "acme":
            party.host.run("sed -i '/job_name: quorate-gateway/,+2d' /etc/prometheus/prometheus.yml")
        guide.follow("Start Prometheus")

    def replace_machine(self, party, replica, words=()):
        ids = {
            "replace 3": f"replace {party.replica}",
            "--id 4": f"--id {replica}",
            "replica-4": f"replica-{replica}",
            "4 (dune)": f"{replica} ({party.name})",
        }
        party.host = self.start_host_of(party.name, f"{party.name}-2")
        party.replica = replica
        self.guide("replace-machine.md", ids, words, dune=party).follow(
            "Check the cluster",
            "Give your first client new keys",
            "Prepare the new host",
            "Propose the replacement",
            "Start the new replica",
        )
        self.back_up(party)
        self.monitor(party)

    def wait_until_healthy(self):
        def find_obstacle():
            status = self.as_admin("acme", "quorate status")
            return None if ": healthy: " in status else status

        wait_until("the cluster is healthy", find_obstacle)

    def expect_missing_replica(self, missing):
        innocent = self.parties.keys() - {missing}
        for name in innocent:
            expect_alert(self.parties[name].host, "QuoratePeerMissing", f"of {missing} ", never_naming=innocent)

    def check(self):
        self.load.check()
        for party in self.parties.values():
            expect_no_alert(party.host)

    # The chapters.

    def found_the_cluster(self):
        for replica, name in enumerate(["acme", "bolt", "cora", "dune"]):
            self.create_party(name, replica)
        guides = self.create_and_exchange_party_files()
        require_one_cluster([guide.follow("Build the cluster file") for guide in guides])
        self.start_replicas(guides)

    def connect_an_application(self):
        self.guide("gateway.md").follow(
            "Create the client's keys",
            "Propose the client",
            "Write the client's configuration",
            "Start the gateway",
            "Point the application at the gateway",
        )
        self.load = Load(self.parties["acme"].host)

    def back_up_and_monitor(self):
        for party in self.parties.values():
            self.back_up(party)
            self.monitor(party)
        self.guide("backup.md").follow("Copy the backups to another machine", "Verify the copies")
        self.guide("monitoring.md").follow("Check the cluster from a client")

    def prepare_for_production(self):
        checks = ["Size the hosts", "Synchronise the clocks", "Protect the keys", "Check what each client may do"]
        if "/admin" in self.guide("production.md").follow(*checks).output:
            raise TutorialError("the founding has left an admin key on the replica's host")

    def overlook_a_proposal(self):
        self.is_approving = True
        guide = self.guide("proposals.md").follow("Propose the change")
        proposal = guide.printed(OPEN_PROPOSAL.pattern)
        expect_alert(self.parties["bolt"].host, "QuorateProposalWaiting", proposal)
        expect_no_alert(self.parties["acme"].host)
        self.guide("runbooks.md", {"acme/7": proposal}).follow("Waiting proposal")
        guide.words["acme/7"] = proposal
        guide.follow("Decline it")
        expect_no_alert(self.parties["dune"].host)
        guide.follow("Approve it", "Approve offline", "Check the result")
        self.is_approving = False

    def renew_each_kind_of_key(self):
        epoch = self.guide("keys.md").follow("Voting keys").printed(r"^epoch (\d+)")
        if epoch != "2":
            raise TutorialError(f"a change of a parameter and a renewal should lead to epoch 2, not {epoch}")
        for section in ["Admin key", "First client", "An application's client", "The replica's TLS key"]:
            self.guide("keys.md").follow(section)
        self.parties["cora"].replica = 5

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

    def upgrade_from_the_previous_release(self):
        # The guides describe this release, so the cluster was founded with it, and first has to roll back.
        for party in self.parties.values():
            self.wait_until_healthy()
            self.guide("upgrade.md", acme=party).follow("Roll back")
            accelerate(party.host)
        self.load.check()

        upgraded = []
        for party in self.parties.values():
            own_replica = {"verify 0": f"verify {party.replica}", "Replica 0": f"Replica {party.replica}"}
            guide = self.guide("upgrade.md", own_replica, acme=party)
            guide.follow("Before you begin", "Check that the cluster can spare your replica")
            for replica in upgraded:
                guide.words["NUMBER"] = str(replica)
                guide.follow("Check the replicas that were upgraded before yours")
            guide.follow("Install the release", "Verify your replica")
            upgraded.append(party.replica)
            accelerate(party.host)
            party.host.run("systemctl reload prometheus")

    def notice_a_refused_gateway(self):
        after_a_theft = {"rotate app app.request": "rotate app app.request --overlap 0s"}
        self.guide("keys.md", after_a_theft).follow("An application's client", forgetting="systemctl restart")
        expect_alert(self.parties["acme"].host, "QuorateGatewayCannotServe", "127.0.0.1:742")
        self.guide("runbooks.md").follow("Gateway cannot serve")

    def recover_a_lost_disk(self):
        bolt = self.parties["bolt"]
        # The dying disk first makes the replica hang, which leaves its connections open.
        bolt.host.run("systemctl kill --signal STOP quorate")
        self.expect_missing_replica("bolt")
        bolt.host.run("systemctl kill --signal KILL quorate && rm -r /var/lib/quorate/log")
        expect_alert(bolt.host, "QuorateReplicaDown")
        self.guide("runbooks.md").follow("Lost or restored disk")

    def catch_a_lying_replica(self):
        bolt = self.parties["bolt"]
        others = [party for party in self.parties.values() if party is not bolt]
        innocent = [party.name for party in others]

        # Only acme has a gateway, so the others depend on their ledger followers to catch the liar. A follower sends a
        # request once a minute and at its start, and the story doesn't wait for that minute.
        take_over_replica(bolt.host, "client-liar")
        for party in others:
            party.host.run("systemctl restart quorate-ledger")
            expect_alert(party.host, "QuorateWrongAnswers", "bolt", never_naming=innocent)
        take_over_replica(bolt.host, "double-voter")
        for party in others:
            expect_alert(party.host, "QuorateFaultyReplica", "bolt", never_naming=innocent)
        self.guide("runbooks.md").follow("Faulty replica")

        # The status shows the evidence until the other parties have dismissed it.
        self.network.destroy("bolt")
        status = {"3 (dune)  unreachable": "1 (bolt)  proven faulty", "healthy: all 4": "degraded: 4 of 4"}
        self.replace_machine(bolt, 7, status)
        for party in others:
            self.guide("runbooks.md", acme=party).follow("Dismiss the evidence", "Wrong answers")

    def replace_a_dead_machine(self):
        self.network.destroy("dune")
        self.expect_missing_replica("dune")
        self.replace_machine(self.parties["dune"], 4)

    def replace_a_party(self):
        policy = "quorate policy set contracts/ consent --parties acme,bolt,dune --needed 2 --admin-key keys/admin.key"
        self.approve(OPEN_PROPOSAL.search(self.as_admin("acme", policy))[1])
        self.agree_on_contract("dune", "first")

        echo = self.create_party("echo", max(party.replica for party in self.parties.values()) + 1)
        founding = self.create_party_file(echo)
        self.send_file("echo.party", "echo", "acme")
        # The four clients for backups have taken the numbers after the application's.
        ids = {"--replica 6": f"--replica {echo.replica}", "--client-id 5": "--client-id 9"}
        guide = self.guide("members.md", {"acme/12": lambda: self.last_proposal}, ids)
        guide.follow("Propose the replacement")
        echo.host.receive(self.admin_file("acme", "config/cluster.toml"), "/etc/quorate")
        guide.follow("Join the cluster")
        self.start_replicas([founding])

        dune = self.parties.pop("dune")
        wait_until("dune's replica has stopped", lambda: dune.host.run("systemctl show -P SubState quorate") != "dead\n")
        self.network.destroy(dune.host.name)
        guide.follow("Update the policies")
        self.agree_on_contract("echo", "second")
        self.back_up(echo)
        self.monitor(echo)

    def agree_on_contract(self, partner, value):
        request = self.as_admin("acme", f"quorate consent request --put contracts/fee {value}")
        self.as_admin(partner, f"quorate consent approve {re.search(r'request ([0-9]+)', request)[1]}")
        self.require_contract(value)

    def require_contract(self, value):
        if (stored := self.as_admin("bolt", "quorate get contracts/fee").strip()) != value:
            raise TutorialError(f"the contract should be {value}, but is {stored}")

    def undo_a_deletion(self):
        host = self.parties["acme"].host
        etcdctl = "etcdctl --endpoints unix:///run/quorate-gateway/gateway.sock --command-timeout 60s"
        revision = int(host.run(f"{etcdctl} del --prefix acme/orders/ -w json | jq .header.revision"))
        guide = self.guide("restore.md", {"8812": str(revision), "8811": str(revision - 1)})
        guide.words["LAST_GOOD_SEQ"] = lambda: str(int(guide.printed(rf"^(\d+)\*? +{revision} .*\(deleted\)")) - 1)
        guide.follow("Undo a mistake")

    def restore_after_losing_the_quorum(self):
        acme, bolt, cora, _ = self.parties.values()
        self.network.destroy(self.parties.pop("echo").host.name)
        cora.host.run("systemctl kill --signal KILL quorate && rm -r /var/lib/quorate/*")
        expect_alert(acme.host, "QuoratePeerMissing", "of echo ")
        expect_alert(acme.host, "QuorateGatewayCannotServe")
        expect_alert(acme.host, "QuorateNoProgress")

        guides = {party.name: self.guide("restore.md", acme=party) for party in (acme, bolt, cora)}
        old_id = guides["acme"].follow("Stop the old cluster").printed(r'cluster_id = "(\w+)"')
        guides["bolt"].follow("Stop the old cluster", "Save the surviving disks")
        guides["cora"].follow("Stop the old cluster")
        guides["acme"].follow("Save the surviving disks")

        # echo is gone for good, so the other three invite fern.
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
        guides["acme"].words["NEW_ID"] = require_one_cluster(guides.values())

        self.start_replicas(founding_guides)
        for party in self.parties.values():
            self.back_up(party)
        self.monitor(fern)
        guides["acme"].follow("Reconnect the applications")
        verdicts = {f"The {kind} is": f"According to a restored cluster, ... the {kind} is" for kind in ("snapshot", "ledger")}
        self.guide("backup.md", verdicts).follow("Copy the backups to another machine", "Verify the copies")
        for guide in guides.values():
            guide.follow("Clean up")
        self.require_contract("second")

    def chapters(self):
        """The chapters after the cluster is set up. Only the upgrade needs the packages."""
        yield self.prepare_for_production
        yield self.overlook_a_proposal
        yield self.renew_each_kind_of_key
        yield self.lose_a_first_client
        if self.options.packages:
            yield self.upgrade_from_the_previous_release
        yield self.notice_a_refused_gateway
        yield self.recover_a_lost_disk
        yield self.catch_a_lying_replica
        yield self.replace_a_dead_machine
        yield self.replace_a_party
        yield self.undo_a_deletion
        yield self.restore_after_losing_the_quorum

    def tell(self):
        start = time.monotonic()

        def read(chapter):
            print(f"{time.monotonic() - start:4.0f} s: {chapter.__name__.replace('_', ' ')}")
            chapter()

        for chapter in [self.found_the_cluster, self.connect_an_application, self.back_up_and_monitor]:
            read(chapter)
        self.check()
        for chapter in self.chapters():
            read(chapter)
            self.check()
        if self.options.packages and (missed := Guide.commands_not_followed()):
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
        systemd-run --unit intruder --uid quorate /usr/share/story/quorate-dev byzantine-node \\
            --config $loot/config/replica.toml --behaviour {behaviour}
    """)


def main():
    parser = argparse.ArgumentParser()
    for option in ["--directory", "--prometheus", "--binary", "--packages", "--previous"]:
        parser.add_argument(option, type=lambda path: Path(path).resolve())
    parser.add_argument("--hold", action="store_true")
    options = parser.parse_args()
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
