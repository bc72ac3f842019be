"""The chapters of the suite `drills`. Each causes one fault on the hosts, expects its alerts, and follows its runbook as printed."""

import contextlib
import json
import re
import time
from pathlib import Path

from alerts import Pager, evaluate, expect_alert, expect_no_alert, fired_within
from coverage_of_runbooks import covers
from hosts import PARTIES, run, wait_until, write
from tutorial import ROOT, TutorialError

CONFIG = "/etc/quorate/config/replica.toml"
SOCKET = "/run/quorate/acme-app/gateway.sock"
ETCDCTL = f"etcdctl --endpoints unix://{SOCKET} --command-timeout 60s"
VOLUME = "/var/volume"

# Sends an endless ClientHello in TLS records of one byte each. Unlike a flood of connections, this is one even on a slow machine.
FLOOD = r"""
import contextlib, socket, sys, time
message = b"\x01\x00\xff\x00" + bytes(0xFF00)
records = b"".join(b"\x16\x03\x01\x00\x01" + bytes([byte]) for byte in message)
while True:
    for address in sys.argv[1:]:
        with contextlib.suppress(OSError), socket.create_connection(address.split(":"), 2) as connection:
            connection.sendall(records)
            connection.recv(1)
    time.sleep(0.5)
"""


# Ways to change a host.


def restart(story, party):
    party.host.run("systemctl restart quorate")
    story.wait_until_healthy()


@contextlib.contextmanager
def settings(story, parties, lines):
    """Runs these replicas with further settings. `lines` maps the name of a table to its additional lines."""
    for party in parties:
        text = party.host.path(CONFIG).read_text()
        party.host.run(f"cp {CONFIG} replica.toml.usual")
        for table, added in lines.items():
            text = text if f"\n[{table}]\n" in text else f"{text}\n[{table}]\n"
            text = text.replace(f"\n[{table}]\n", f"\n[{table}]\n{added}\n")
        party.host.path(CONFIG).write_text(text)
        restart(story, party)
    yield
    for party in parties:
        party.host.run(f"cp replica.toml.usual {CONFIG}")
        restart(story, party)


@contextlib.contextmanager
def volume(story, *parties):
    """Keeps the data of these replicas on a small disk, which has room for other files too."""
    for party in parties:
        party.host.run(f"""
            systemctl stop quorate
            mkdir {VOLUME} && mount -t tmpfs -o size=1400M tmpfs {VOLUME}
            mv /var/lib/quorate {VOLUME}/data && mkdir /var/lib/quorate
            mount --bind {VOLUME}/data /var/lib/quorate
        """)
        restart(story, party)
    yield
    for party in parties:
        party.host.run(f"""
            systemctl stop quorate
            umount /var/lib/quorate
            # A start without the volume has left some files below it.
            rm -r /var/lib/quorate
            mv {VOLUME}/data /var/lib/quorate
            umount {VOLUME} && rmdir {VOLUME}
        """)
        restart(story, party)


def fill_volume(host):
    """Like a runaway program, this also takes any space that the replica frees later by deleting old files."""
    fill = f"cat /dev/zero >>{VOLUME}/junk 2>/dev/null || true"
    host.run(f"{fill}; systemd-run --unit runaway --collect sh -c 'while sleep 0.1; do {fill}; done'")


def empty_volume(host):
    host.run(f"systemctl stop runaway && rm {VOLUME}/junk")


def cut_links(action, hosts, other_hosts):
    """`action` is `add` to cut the links between two groups of hosts, and `delete` to mend them."""
    for host in hosts:
        for other in other_hosts:
            host.ip("route", action, "blackhole", other.address)


def install_faulty_release(story, party):
    """This release stores each policy under another key, and so computes another state once a policy is set."""
    party.host.run("""
        ln /usr/bin/quorate /usr/bin/quorate-good
        LC_ALL=C sed -i 's,service/policy/,service/policz/,g' /usr/bin/quorate
    """)
    restart(story, party)


def install_good_release(party):
    party.host.run("mv /usr/bin/quorate-good /usr/bin/quorate")


def write_values(story, prefix, count, kilobytes):
    story.as_admin("acme", f"""
        for number in $(seq {count}); do head -c {kilobytes}000 /dev/urandom | quorate put {prefix} -; done
    """)


def reach_checkpoint(story):
    """Sends enough requests for at least one checkpoint."""
    story.parties["acme"].host.run(f"for _ in $(seq 130); do {ETCDCTL} put acme/counter 1; done")


def addresses_of_replicas(story):
    members = json.loads(story.as_admin("acme", "quorate status -o json"))["members"]
    return [member["address"] for member in members]


def rotate_and_forget_to_copy(story, client, overlap):
    words = {"acme-app,acme-backup,acme-monitor,acme --dir .": f"{client} --overlap {overlap} --dir .", "of acme-app, whose": "..."}
    words["./config/acme-app.toml"] = "..."
    story.guide("keys.md", words).follow("Clients", forgetting=("rsync", "quorate client list"))


def expect_quiet(parties, since):
    """No alert may have fired at these parties, because the fault is none of their business."""
    for party in parties:
        if fired := fired_within(party.monitor, time.monotonic() - since):
            raise TutorialError(f"{party.name} was paged for another party's problem: {fired}")


# Bad luck.


def beside_a_stopped_replica(chapter):
    """Returns the same chapter, except that bolt's replica is down whenever somebody follows a runbook."""

    @covers(blaming=PARTIES)
    def unlucky_chapter(story):
        story.unlucky_party = story.parties["bolt"]
        chapter(story)
        story.unlucky_party = None

    unlucky_chapter.__name__ = f"{chapter.__name__}_beside_a_stopped_replica"
    return unlucky_chapter


def with_a_stopped_replica(story, guide):
    follow = guide.follow

    def follow_meanwhile(*sections, **options):
        story.unlucky_party.host.run("systemctl stop quorate")
        follow(*sections, **options)
        story.unlucky_party.host.run("systemctl start quorate")
        story.wait_until_healthy()
        return guide

    guide.words["healthy: all 4 replicas participating; tolerates 1"] = "degraded: 3 of 4 replicas participating; tolerates no"
    guide.has_second_fault = True
    guide.follow = follow_meanwhile
    return guide


# The chapters.


@covers("No replica to spare", "QuorateNoReplicaToSpare critical", "QuorateHealthCheckFails warning", blaming=["dune"])
def run_out_of_spare_replicas(story):
    acme = story.parties["acme"]
    dune = story.parties["dune"]
    Pager.pages.clear()
    dune.host.run("systemctl stop quorate")
    expect_alert(acme.monitor, "QuorateNoReplicaToSpare critical")
    Pager.expect("acme", "QuorateNoReplicaToSpare")

    # The check and the second copy of the backups page their operator when they fail themselves.
    acme.monitor.run("systemctl stop quorate-monitor quorate-snapshots")
    expect_alert(acme.monitor, "QuorateHealthCheckFails warning")
    for alert in ["QuorateHealthCheckFails", "QuorateBackupBehind"]:
        Pager.expect("acme", alert)
    acme.monitor.run("systemctl start quorate-snapshots")
    dune.host.run("systemctl start quorate")
    story.runbook().follow("No replica to spare")


@covers("Replica down", "QuorateReplicaDown critical", blaming=["cora"])
def crash_again_and_again(story):
    cora = story.parties["cora"]
    for _ in range(4):
        started = evaluate(cora.monitor, "max(quorate_start_time_seconds)")[0]["value"][1]
        cora.host.run("systemctl kill --signal KILL quorate && sleep 0.2 && systemctl start quorate")
        is_new = f"quorate_start_time_seconds > {started}"
        wait_until("Prometheus sees the new process", lambda: not evaluate(cora.monitor, is_new))
    # The alert must be on even in the moments in which everything looks well.
    is_paged_while_up = 'ALERTS{alertname="QuorateReplicaDown", alertstate="firing"} and on (instance) min_over_time(up[3s]) == 1'
    wait_until("the crashes page cora", lambda: not evaluate(cora.monitor, is_paged_while_up))
    expect_alert(cora.monitor, "QuorateReplicaDown critical")
    story.runbook().follow("Replica down")


@covers("Replica not ready", "QuorateReplicaNotReady critical", blaming=["cora"])
def cut_off_a_replica(story):
    cora = story.parties["cora"]
    peers = [party.host for party in story.others(cora)]
    cut_links("add", [cora.host], peers)
    expect_alert(cora.monitor, "QuorateReplicaNotReady critical")
    story.expect_missing_replica("cora")
    story.runbook().follow("Replica not ready", by_hand=lambda: cut_links("delete", [cora.host], peers))
    if blamed := [labels for labels in fired_within(cora.monitor, 60) if "name" in labels]:
        raise TutorialError(f"cora's own fault has blamed another party: {blamed}")


@covers("No progress", "QuorateReplicaNotReady critical", "QuorateGatewayCannotServe critical", blaming=PARTIES)
def partition_the_network(story):
    hosts = [party.host for party in story.parties.values()]
    cut_links("add", hosts[:2], hosts[2:])
    for party in story.parties.values():
        expect_alert(party.monitor, "QuorateReplicaNotReady critical")
    expect_alert(story.parties["acme"].monitor, "QuorateGatewayCannotServe critical")
    # The status sorts the replicas by their IDs, which earlier chapters may have changed.
    story.runbook({"{2 (cora), 3 (dune)}": "{...(cora)...}"}).follow("No progress", by_hand=lambda: cut_links("delete", hosts[:2], hosts[2:]))


@covers("Clock skew", "QuorateClockSkew warning", blaming=["cora"])
def let_a_clock_go_wrong(story):
    cora = story.parties["cora"]
    # Containers share the kernel's clock, so a library shifts it, which can't be loaded into the packages' static binary.
    binary = story.options.binary or story.options.dynamic
    cora.host.receive(binary, "/usr/share/story")
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    offset = cora.host.path("/etc/faketimerc")
    offset.write_text("+0\n")
    drop_in = "/etc/systemd/system/quorate.service.d/clock.conf"
    write(cora.host.path(drop_in), f"""[Service]
        Environment=LD_PRELOAD={library} FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1
        BindReadOnlyPaths=/usr/share/story/{binary.name}:/usr/bin/quorate
    """)
    cora.host.run("systemctl daemon-reload")
    restart(story, cora)

    offset.write_text("-30\n")
    expect_alert(cora.monitor, "QuorateClockSkew warning")
    story.runbook().follow("Clock skew", by_hand=lambda: offset.write_text("+0\n"))
    expect_no_alert(cora.monitor)
    cora.host.run(f"rm {drop_in} && systemctl daemon-reload")
    restart(story, cora)


@covers("Out of space", "QuorateOutOfSpace warning", "QuorateOutOfSpace critical")
def use_up_a_quota(story):
    acme = story.parties["acme"]
    story.propose("acme", "config set data_bytes=64MiB")
    wait_until("the quota is 16 MiB", lambda: not evaluate(acme.monitor, "quorate_party_limit_bytes == 16 * 2 ^ 20"))
    story.wait_until_healthy()
    began = time.monotonic()

    def export_until(percent):
        for number in range(1000):
            quota = json.loads(story.as_admin("acme", "quorate status -o json || true"))["quota"]
            kilobytes = min((quota["max_bytes"] * percent // 100 - quota["used_bytes"]) // 1000, 1000)
            if kilobytes < 10:
                return
            acme.host.run(f"head -c {kilobytes}000 /dev/urandom | {ETCDCTL} put acme/exports/{percent}-{number}")
            # A replica's status is up to a fifth of a second old.
            is_counted = f"quorate_party_bytes >= {quota['used_bytes'] + kilobytes * 1000}"
            wait_until("the export counts", lambda: not evaluate(acme.monitor, is_counted))

    export_until(91)
    expect_alert(acme.monitor, "QuorateOutOfSpace warning")
    export_until(98)
    if "space exceeded" not in acme.host.run(f"head -c 1000000 /dev/urandom | {ETCDCTL} put acme/exports/last 2>&1 || true"):
        raise TutorialError("the quota is not full")
    expect_alert(acme.monitor, "QuorateOutOfSpace critical")
    wait_until("the gateway raises its alarm", lambda: "NOSPACE" not in acme.host.run(f"{ETCDCTL} alarm list"))
    if ": healthy: " not in (status := story.as_admin("bolt", "quorate status")):
        raise TutorialError(f"acme's quota has changed bolt's status: {status}")
    expect_quiet(story.others(acme), since=began)

    story.runbook().follow("Out of space")
    wait_until("the gateway ends its alarm", lambda: acme.host.run(f"{ETCDCTL} alarm list"))
    story.propose("acme", "config set data_bytes=3GiB")


@covers("Slow cluster", "QuorateSlowCluster warning")
def overload_the_links(story):
    acme = story.parties["acme"]
    hosts = [party.host for party in story.parties.values()]
    for host in hosts:
        run("tc", "-netns", host.name, *"qdisc add dev eth0 root tbf rate 10mbit burst 32kb latency 50ms".split())
    for number in range(8):
        writer = f"while true; do head -c 150000 /dev/urandom | {ETCDCTL} put acme/bulk/{number}; done"
        acme.host.run(f"systemd-run --unit bulk-{number} --property RuntimeMaxSec=900 sh -c '{writer}'")
    expect_alert(story.parties["bolt"].monitor, "QuorateSlowCluster warning")
    story.runbook().follow("Slow cluster")
    # The cap alone must end the waits.
    for party in story.parties.values():
        expect_no_alert(party.monitor)

    acme.host.run("systemctl stop 'bulk-*'")
    for host in hosts:
        run("tc", "-netns", host.name, *"qdisc delete dev eth0 root".split())
    story.propose("acme", "client rights acme-app --max-rate 1000000")


@covers("Flood")
def meet_a_flood(story):
    stranger = story.network.start("stranger")
    write(stranger.path("/root/flood.py"), FLOOD)
    addresses = " ".join(addresses_of_replicas(story)[:2])
    stranger.run(f"systemd-run --property RuntimeMaxSec=600 python3 /root/flood.py {addresses}")
    story.runbook().follow("Flood")
    story.network.destroy("stranger")


@covers("Refused client")
def forget_to_copy_new_keys(story):
    rotate_and_forget_to_copy(story, "acme", overlap="10s")
    story.runbook().follow("Refused client")


@covers("Unfinished change", "QuorateChangeUnfinished warning")
def admit_a_replica_that_never_starts(story):
    replica = story.unused_replica_id()
    created = story.as_admin("acme", f"""
        quorate member new --id {replica} --address acme.example:7199 --cluster config/cluster.toml --dir ~/spare
    """)
    file = re.search(r"Wrote (\S+\.member)", created)[1]
    story.propose("acme", f"member add {file} --fingerprint {re.search(r'Fingerprint: ([0-9a-f]+)', created)[1]}")
    for party in story.parties.values():
        expect_alert(party.monitor, "QuorateChangeUnfinished warning")
    story.runbook({"replica 9": f"replica {replica}", "remove 9": f"remove {replica}"}).follow("Unfinished change")


@covers("Full or read-only disk", "QuorateDiskNearlyFull warning", "QuorateReplicaNotReady critical", blaming=["cora"])
def fill_a_disk(story):
    cora = story.parties["cora"]
    with volume(story, cora):
        cora.host.run(f"fallocate --length 600M {VOLUME}/junk")
        expect_alert(cora.monitor, "QuorateDiskNearlyFull warning")
        fill_volume(cora.host)

        def use_up_reserve():
            # The log has reserved some space in advance.
            write_values(story, "acme/large", count=10, kilobytes=1000)
            readiness = cora.host.run(f"curl -s '{cora.host.address}:7200/readyz?verbose'")
            return "cannot write" not in readiness and readiness

        wait_until("the replica cannot write", use_up_reserve)
        expect_alert(cora.monitor, "QuorateReplicaNotReady critical")
        story.expect_missing_replica("cora")
        story.runbook().follow("Full or read-only disk", by_hand=lambda: empty_volume(cora.host))
        expect_no_alert(cora.monitor)


@covers("Damaged files", "QuorateDiskDamage warning", "QuorateDiskDamage critical", blaming=["cora"])
def damage_some_files(story):
    cora = story.parties["cora"]
    write_values(story, "acme/large", count=1, kilobytes=1000)
    reach_checkpoint(story)
    with settings(story, [cora], {"testing": 'scrub_interval = "1s"'}), volume(story, cora):
        fill_volume(cora.host)
        # A file may hold overwritten values, whose damage does not count. So each page of the saved state gets some.
        data = cora.host.path("/var/lib/quorate")
        for file in [data / "states.redb", *data.glob("values/*.pack")]:
            content = file.read_bytes()
            # A page of zeros may be a hole in the file, and the full disk has no room to fill it.
            pages = [page for page in range(4096, len(content) - 8, 4096) if any(content[page : page + 4096])]
            with open(file, "r+b") as damaged:
                for page in pages:
                    damaged.seek(page + 4)
                    damaged.write(b"rust")
        expect_alert(cora.monitor, "QuorateDiskDamage critical")
        story.runbook().follow("Damaged files", by_hand=lambda: empty_volume(cora.host))
        expect_alert(cora.monitor, "QuorateDiskDamage warning")
        expect_no_alert(cora.monitor)


@covers("Lost or restored disk", blaming=["dune"])
def forget_to_mount_a_volume(story):
    dune = story.parties["dune"]
    with volume(story, dune):
        dune.host.run("systemctl stop quorate && umount /var/lib/quorate && systemctl start quorate")
        expect_alert(dune.monitor, "QuorateReplicaDown critical")
        story.runbook({"DEVICE": f"--bind {VOLUME}/data"}).follow("If the volume just isn't mounted")
        if evaluate(dune.monitor, "quorate_is_impersonated == 1 or quorate_change_in_progress == 1"):
            raise TutorialError("the replica has asked for a new key from the empty directory")


@covers("Lost or restored disk", blaming=["bolt", "dune"])
def lose_a_disk_beside_a_stopped_replica(story):
    """The repairs that need a quorum must say that you have to wait. An operator who goes on anyway loses nothing."""
    bolt = story.parties["bolt"]
    dune = story.parties["dune"]
    bolt.host.run("systemctl stop quorate")
    dune.host.run("systemctl kill --signal KILL quorate && systemctl stop quorate && rm -r /var/lib/quorate/*")
    if "UNAVAILABLE" not in dune.host.run("quorate status 2>&1 || true"):
        raise TutorialError("the first check of the repair does not warn the operator")
    sections = {"runbooks.md": "## Lost or restored disk", "replace-machine.md": "### 1.", "keys.md": "## The replica's TLS key"}
    for page, heading in sections.items():
        section = (ROOT / "docs/guides" / page).read_text().partition(heading)[2].partition("\n#")[0]
        if "you have to wait" not in " ".join(section.split()):
            raise TutorialError(f"{page} does not say below '{heading}' that the operator has to wait")

    story.runbook(bolt=dune).follow("Lost or restored disk", forgetting="quorate status")
    bolt.host.run("systemctl start quorate")
    story.wait_until_healthy()


@covers("Backup behind", "QuorateBackupBehind warning", blaming=PARTIES)
def let_a_ledger_fall_behind(story):
    cora = story.parties["cora"]
    cora.host.run("systemctl stop quorate-snapshots")
    expect_alert(cora.monitor, "QuorateBackupBehind warning", "quorate-snapshots")

    # The replicas drop their old batches after 16 MiB instead of 1 GiB. A new ledger then begins with a state, as it would in
    # any cluster that has been in use for a while.
    short_memory = {
        "settings": 'replay_bytes = "1MiB"',
        "storage": 'ledger_bytes = "16MiB"',
        "testing": 'segment_bytes = "1MiB"',
    }
    with settings(story, story.parties.values(), short_memory):
        cora.host.run("systemctl stop quorate-ledger")
        for _ in range(5):
            write_values(story, "acme/large", count=8, kilobytes=1000)
            reach_checkpoint(story)
        cora.host.run("systemctl start quorate-ledger")
        expect_alert(cora.monitor, "QuorateBackupBehind warning", "quorate-ledger")
        story.runbook().follow("Backup behind")
        if not story.unlucky_party:
            outgrow_the_disk_of_a_ledger(story, cora)


def outgrow_the_disk_of_a_ledger(story, party):
    # With a short history, the state with which a new ledger begins is much smaller than the old ledger.
    story.propose("acme", "config set history_bytes=4MiB")
    story.wait_until_healthy()
    for _ in range(3):
        write_values(story, "acme/large", count=8, kilobytes=1000)
        reach_checkpoint(story)
    directory = "/var/lib/quorate-ledger"
    party.host.run(f"systemctl stop quorate-ledger && mount -t tmpfs -o size=48M tmpfs {directory} && systemctl start quorate-ledger")

    def fill():
        write_values(story, "acme/large", count=4, kilobytes=1000)
        reach_checkpoint(story)
        return party.host.run("systemctl show -P SubState quorate-ledger") == "running\n" and "the follower still runs"

    wait_until("the disk is full", fill)
    expect_alert(party.monitor, "QuorateBackupBehind warning", "quorate-ledger")
    story.runbook({"accept a gap": "No space left"}).follow("Backup behind")
    party.host.run(f"""
        systemctl stop quorate-ledger
        cp -a {directory}/ledger newer && umount {directory}
        rm -r {directory}/ledger && mv newer {directory}/ledger
        systemctl start quorate-ledger
    """)
    story.propose("acme", "config set history_bytes=512MiB")


@covers("Diverged replica", "QuorateDivergedReplica critical", blaming=["cora"])
def upgrade_one_replica_to_a_faulty_release(story):
    cora = story.parties["cora"]
    install_faulty_release(story, cora)
    # This chapter runs twice.
    cora.host.run("rm -rf /root/theirs")
    story.propose("acme", f"policy set acme/{'marks' if story.unlucky_party else 'names'}/ write-once")
    reach_checkpoint(story)
    expect_alert(cora.monitor, "QuorateDivergedReplica critical")

    install_good_release(cora)
    cora.host.run("systemctl restart quorate")
    run("cp", "-r", story.parties["acme"].host.path("/var/lib/quorate-ledger/ledger"), cora.host.path("/root/theirs"))
    story.runbook().follow("Diverged replica")
    for party in story.others(cora):
        story.runbook(acme=party).follow("Forget the wrong answers")


@covers("Split cluster", "QuorateSplitCluster critical", blaming=PARTIES)
def upgrade_two_replicas_to_a_faulty_release(story):
    upgraded = [story.parties["cora"], story.parties["dune"]]
    for party in upgraded:
        install_faulty_release(story, party)
    story.propose("acme", "policy set acme/titles/ write-once")
    reach_checkpoint(story)
    for party in story.parties.values():
        expect_alert(party.monitor, "QuorateSplitCluster critical")

    guide = story.runbook({"batch 128": "batch "}).follow("Split cluster")
    last_agreed = int(guide.printed(r"last agreed on their state at batch (\d+)"))
    for party in upgraded:
        install_good_release(party)
        story.runbook(cora=party).follow("Agree on a release")
    guide.follow("Check that the split has ended")
    for party in story.parties.values():
        if json.loads(party.host.run(f"curl -s {party.host.address}:7200/status"))["diverged_at"]:
            party.host.run(f"quorate evidence dismiss --divergence --config {CONFIG}")
        story.runbook({"129": str(last_agreed + 1)}, acme=party).follow("After a split")


@covers("Impersonated replica", "QuorateImpersonatedReplica critical", blaming=["cora"])
def clone_a_replica(story):
    cora = story.parties["cora"]
    cora.host.run(f"""
        mkdir -p -m 700 clone/config clone/keys && cp /etc/quorate/keys/replica-tls.key clone/keys
        cp /var/lib/quorate-replica/cluster.toml clone/config
        echo 'listen = "127.0.0.1:7998"' >clone/config/replica.toml
        sed '/^listen =/d; s|^admin = .*|admin = "127.0.0.1:7999"|; s|^data = .*|data = "../data"|' {CONFIG} >>clone/config/replica.toml
        systemd-run --unit quorate-clone --property RuntimeMaxSec=900 quorate node --recover --config $PWD/clone/config/replica.toml
    """)
    for party in story.others(cora):
        expect_alert(party.monitor, "QuorateImpersonatedReplica critical")
    # Nobody finds the copy, so it keeps running.
    story.runbook().follow("Impersonated replica", by_hand=lambda: story.replace_tls_key(cora))
    story.check()
    cora.host.run("systemctl stop quorate-clone || true")


@covers("Changed addresses", "QuorateReplicaNotReady critical", blaming=PARTIES)
def lose_two_addresses(story):
    cora = story.parties["cora"]
    dune = story.parties["dune"]
    moved = {"cora": "10.0.0.102", "dune": "10.0.0.103"}
    for party in (cora, dune):
        party.host.ip("address", "flush", "dev", "eth0")
        party.host.address = moved[party.name]
        party.host.ip("address", "add", f"{party.host.address}/24", "dev", "eth0")
    expect_alert(story.parties["acme"].monitor, "QuorateReplicaNotReady critical")

    ids = {}
    for number, party in [(2, cora), (3, dune)]:
        ids[rf"\n{number} ="] = rf"\n{party.replica} ="
        ids[f"move {number}"] = f"move {party.replica}"
    # acme takes this step twice, as if it had mistyped an address.
    for party in [story.parties["acme"], *story.parties.values()]:
        story.runbook(ids, {"acme.example": party.host.address}, acme=party).follow("Tell the processes")
    # The application must work again before any party has approved anything, or has thought of its metrics.
    story.wait_until_healthy()
    story.load.check()
    for party in (cora, dune):
        story.runbook({"10.0.0.102": party.host.address}, cora=party).follow("Move the metrics")
    expect_no_alert(story.parties["acme"].monitor)
    story.runbook(ids).follow("Make the change permanent")
    for party in story.parties.values():
        story.runbook(ids, {"acme.example": party.host.address}, acme=party).follow("Remove the tables")

    # The later chapters use the hosts' names again.
    for name, address in moved.items():
        story.network.rename(name, address)


@covers(blaming=["cora"])
def move_a_replica(story):
    cora = story.parties["cora"]
    new_host = story.start_host_of("cora", "cora-2")
    story.guide("members.md", {"move 2": f"move {cora.replica}"}).follow("Move a replica")
    story.network.destroy("cora")
    cora.host = new_host


@covers("Stolen admin key", blaming=["dune", "echo", "delta"])
def lose_an_admin_key_to_a_thief(story):
    *_, victim = story.parties.values()
    name = victim.name
    if "contracts/" not in story.as_admin("acme", "quorate policy list"):
        story.propose("acme", f"policy set contracts/ consent --parties acme,bolt,{name} --needed 2")
    story.as_admin(name, f"quorate put {name}/signers alice")
    story.as_admin(name, f"""
        quorate client rotate {name} --dir ~/loot --overlap 10s --admin-key keys/admin.key
        export QUORATE_CONFIG=~/loot/config/client.toml
        quorate put {name}/signers mallory
        quorate put {name}/payout 'to mallory'
    """)

    runbook = story.runbook(dune=victim).follow("Find the beginning")
    first = re.findall(rf"^(\d+)\*? .* {name} .*replace the keys", runbook.output, re.M)[-1]
    story.replace_party(victim, "delta")
    runbook.words["FIRST"] = first
    runbook.follow("Replace the party", "Undo the thief's changes")
    stored = story.as_admin("bolt", f"quorate get --prefix {name}/")
    if "mallory" in stored or "alice" not in stored:
        raise TutorialError(f"the thief's changes remain: {stored}")
    story.as_admin(name, f"! quorate put {name}/signers mallory --config ~/loot/config/client.toml --timeout 3s")


REPAIRS = [
    forget_to_copy_new_keys,
    crash_again_and_again,
    cut_off_a_replica,
    let_a_clock_go_wrong,
    fill_a_disk,
    damage_some_files,
    forget_to_mount_a_volume,
    upgrade_one_replica_to_a_faulty_release,
    let_a_ledger_fall_behind,
]

# These chapters need the four founding parties, with their first hosts.
WITH_THE_FOUNDERS = [
    forget_to_copy_new_keys,
    run_out_of_spare_replicas,
    crash_again_and_again,
    cut_off_a_replica,
    partition_the_network,
    let_a_clock_go_wrong,
    use_up_a_quota,
    overload_the_links,
    meet_a_flood,
    admit_a_replica_that_never_starts,
    fill_a_disk,
    damage_some_files,
    forget_to_mount_a_volume,
    lose_a_disk_beside_a_stopped_replica,
    upgrade_one_replica_to_a_faulty_release,
    upgrade_two_replicas_to_a_faulty_release,
    let_a_ledger_fall_behind,
    *map(beside_a_stopped_replica, REPAIRS),
    clone_a_replica,
    lose_two_addresses,
    move_a_replica,
]
