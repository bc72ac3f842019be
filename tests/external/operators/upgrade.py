"""A cluster that was set up with release 0.8 and its guides is upgraded, rolled back, and upgraded again."""

import shutil

from alerts import accelerate
from guide import Guide
from hosts import PARTIES, run, wait_until
from load import Load
from tutorial import TutorialError


def checkout_of(binary):
    return binary.parents[2]


def build_previous_package(package, binary, tree, output):
    """The package of the previous release is the current one, with that release's binary, units and alerts."""
    run("dpkg-deb", "--raw-extract", package, tree)
    run("strip", "-o", tree / "usr/bin/quorate", binary)
    config = checkout_of(binary) / "config"
    for source, target in [("systemd/*.service", "usr/lib/systemd/system"), ("prometheus/*.yml", "usr/share/quorate/prometheus")]:
        shutil.rmtree(tree / target)
        (tree / target).mkdir()
        for file in config.glob(source):
            shutil.copy(file, tree / target)
    run("dpkg-deb", "-Znone", "--build", tree, output)


def set_up_with_the_previous_release(story):
    def guide(page, party):
        checkout = checkout_of(story.options.previous)
        return Guide(page, party.playing("acme"), story.open_shell, story.on_output, checkout)

    parties = [story.create_party(name, replica) for replica, name in enumerate(PARTIES[:4])]
    founding = [guide("founding.md", party).follow("Create your admin key") for party in parties]
    for own in founding:
        own.words["FINGERPRINT"] = own.printed(r"^Fingerprint: (\w+)")
        own.follow("Create your party file")
    for sender in parties:
        for receiver in story.others(sender):
            story.send_file(f"{sender.name}.party", sender.name, receiver.name)
    for own in founding:
        own.follow("Build the cluster file", "Start the replica", "Copy the first client to the admin machine")
    founding[0].follow("Check the cluster")

    # acme's gateway has a client of its own, whereas bolt's runs as the first client.
    acme, bolt, *_ = parties
    gateway = guide("gateway.md", acme).follow("Create the client's keys", "Propose the client")
    gateway.follow("Write the client's configuration", "Start the gateway", "Point the application at the gateway")
    story.load = Load(acme.host, "/run/quorate-gateway/gateway.sock")
    bolt.host.run("systemctl enable --now quorate-gateway")

    for party in parties:
        backup = guide("backup.md", party).follow("Create keys for the backups", "Propose the client")
        backup.words["CLIENT_ID"] = lambda: backup.printed(rf"^ *(\d+) +{party.name}-backup ")
        backup.follow("Start the services")
        monitoring = guide("monitoring.md", party).follow("Publish the metrics", "Install the alerts")
        if party is not acme:
            party.monitor.run("sed -i '/job_name: quorate-gateway/,+2d' /etc/prometheus/prometheus.yml")
        monitoring.follow("Start Prometheus")


def upgrade(story):
    for party in story.parties.values():
        own_replica = {"verify 0": f"verify {party.replica}", "Replica 0": f"Replica {party.replica}"}
        story.admin_machine.run("rm -f quorate/before-upgrade.snapshot", user=party.name)
        guide = story.guide("upgrade.md", own_replica, acme=party)
        guide.follow("Before you begin", "Check that the cluster can spare your replica", "Install the release", "Compare the releases")
        reload_alerts(party)

    host = story.parties["bolt"].host
    wait_until("bolt's gateway has stopped", lambda: host.run("systemctl show -P SubState quorate-gateway") != "failed\n")
    if "no configuration file" not in (log := host.run("journalctl -u quorate-gateway --lines 10")):
        raise TutorialError(f"a gateway without a client of its own must say why it stops:\n{log}")


def roll_back(story):
    for party in story.parties.values():
        story.wait_until_healthy()
        story.guide("upgrade.md", acme=party).follow("Roll back")
        reload_alerts(party)
    story.parties["bolt"].host.run("systemctl restart quorate-gateway")


def reload_alerts(party):
    accelerate(party.monitor)
    party.monitor.run("systemctl restart prometheus")


def adopt_the_new_services(story):
    """As the changelog says, an existing cluster can get the further clients, and then follows the current guides."""
    acme = story.parties["acme"]
    story.guide("members.md", echo=acme).follow("Add the new party's clients", forgetting=("rsync", "systemctl"))
    story.as_admin("acme", "quorate client rotate acme-backup --dir . --admin-key keys/admin.key")
    story.guide("keys.md").follow("Clients")
    story.back_up(acme)
    story.monitor(acme)
    story.guide("gateway.md", {"USER": "nobody"}).follow("Your first application")


CHAPTERS = [upgrade, roll_back, upgrade, adopt_the_new_services]
