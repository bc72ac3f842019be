#!/usr/bin/env python3
"""Runs PostgreSQL with Patroni on a Quorate cluster with a replica that answers falsely.

Two databases write and replicate. The leader is killed again and again, and then a correct replica
of the cluster. Fails if two databases are leaders at the same time, if an acknowledged row is lost, or
if the leader changes without need.

Usage: tests/external/patroni.py [kills]          (10 by default; each takes about half a minute)

By environment: QUORATE (the program; built if not given), BASE_PORT (24100).

Needs root: PostgreSQL runs as the user postgres. Installs PostgreSQL and patroni from the
distribution where they are missing. Ends only what it started, and all of that.
"""

import glob
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2] / "src/python/quorate_client"))

import dev as quorate_dev  # noqa: E402

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "../.."))
BASE_PORT = int(os.environ.get("BASE_PORT", "24100"))
REAL_DEFAULTS = ["--set=checkpoint_interval=128", "--set=window=512", "--set=recovery_spacing=10m"]
NAMES = ["one", "two"]
CONFIG = """
scope: orders
name: {name}
restapi: {{listen: '127.0.0.1:{rest}', connect_address: '127.0.0.1:{rest}'}}
etcd3: {{host: '127.0.0.1:{gateway}', username: patroni, password: correct-horse}}
bootstrap:
  dcs: {{ttl: 20, loop_wait: 3, retry_timeout: 5, synchronous_mode: true,
        postgresql: {{use_pg_rewind: true, parameters: {{wal_log_hints: 'on'}}}}}}
  initdb: [{{encoding: UTF8}}, data-checksums]
  pg_hba: [host replication all 127.0.0.1/32 trust, host all all 127.0.0.1/32 trust]
postgresql:
  listen: 127.0.0.1:{port}
  connect_address: 127.0.0.1:{port}
  data_dir: {directory}/{name}
  bin_dir: {bin}
  pgpass: {directory}/pgpass-{name}
  authentication:
    replication: {{username: replicator, password: secret}}
    superuser: {{username: postgres, password: secret}}
    rewind: {{username: rewind, password: secret}}
  parameters: {{unix_socket_directories: '{directory}', fsync: 'off'}}
"""


def say(text):
    print(time.strftime("%T"), text, flush=True)


class Cluster:
    """The databases, each with a gateway that requires a password."""

    def __init__(self, directory, quorate, dev):
        self.directory = directory
        self.dev = dev
        self.processes = {}
        users = ["--users", f"{directory}/users"]
        subprocess.run([quorate, "user", "add", "patroni", *users], input=b"correct-horse", check=True)
        for index, name in enumerate(NAMES):
            ports = {"rest": self.rest(name), "port": self.port(name), "gateway": BASE_PORT + 20 + index}
            config = ["--config", dev.printed["clients"][index]]
            listen = ["--listen", f"127.0.0.1:{ports['gateway']}"]
            self.start(f"gateway {name}", [quorate, "gateway", *config, *listen, *users])
            with open(f"{directory}/{name}.yml", "w") as file:
                file.write(CONFIG.format(name=name, directory=directory, bin=programs(), **ports))

    def rest(self, name):
        return BASE_PORT + 30 + NAMES.index(name)

    def port(self, name):
        return BASE_PORT + 40 + NAMES.index(name)

    def start(self, what, command, **options):
        log = open(f"{self.directory}/{what.replace(' ', '-')}.log", "a")
        self.processes[what] = subprocess.Popen(
            command, stdout=log, stderr=log, start_new_session=True, **options)

    def start_database(self, name):
        self.start(name, ["/usr/bin/patroni", f"{self.directory}/{name}.yml"], user="postgres", group="postgres",
                   extra_groups=[], cwd=self.directory, env={"PATH": "/usr/bin:/bin", "HOME": self.directory})

    def kill(self, what):
        """Kills a process with all that it has started."""
        process = self.processes.pop(what)
        pids = [int(pid) for pid in os.listdir("/proc") if pid.isdigit()]
        for pid in pids:
            try:
                if os.getsid(pid) == process.pid or what in NAMES and self.is_of_database(pid, what):
                    os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        process.wait()

    def is_of_database(self, pid, name):
        # PostgreSQL has a session of its own.
        try:
            with open(f"{self.directory}/{name}/postmaster.pid") as file:
                return os.getsid(pid) == int(file.readline())
        except (OSError, ValueError):
            return False

    def end(self):
        for what in list(self.processes):
            self.kill(what)

    def has_role(self, name, role):
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.rest(name)}/{role}", timeout=1) as answer:
                return answer.status == 200
        except (urllib.error.URLError, OSError):
            return False

    def leaders(self):
        return [name for name in NAMES if self.has_role(name, "primary")]

    def await_follower(self, leader):
        """Waits until the other database has all rows, and Patroni knows it."""
        follower = next(name for name in NAMES if name != leader)
        deadline = time.time() + 120
        while not self.has_role(follower, "synchronous"):
            if time.time() > deadline:
                sys.exit(f"{follower} does not follow within two minutes")
            time.sleep(0.2)

    def sql(self, name, text):
        command = [f"{programs()}/psql", "-qtAX", "-h", "127.0.0.1", "-p", str(self.port(name)), "-U", "postgres", "-c", text]
        environment = {**os.environ, "PGCONNECT_TIMEOUT": "2"}
        done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=30)
        return done.stdout.strip() if done.returncode == 0 else None

    def await_leader(self, other_than=None):
        deadline = time.time() + 120
        while time.time() < deadline:
            for name in self.leaders():
                if name != other_than:
                    return name
            time.sleep(0.1)
        for file in sorted(glob.glob(f"{self.directory}/*.log")) + [replica["log"] for replica in self.dev.printed["replicas"]]:
            subprocess.run(["tail", "-v", "-n", "40", file], stdout=sys.stderr)
        sys.exit("no leader within two minutes")


class Writer(threading.Thread):
    """Writes numbered rows to the leader. Watches that there is only one."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.is_over, self.acknowledged, self.conflict = cluster, False, [], None

    def run(self):
        number = 0
        while not self.is_over:
            leaders = self.cluster.leaders()
            # Both were asked one after the other, so ask again.
            if len(leaders) > 1 and len(self.cluster.leaders()) > 1:
                self.conflict = f"two leaders at {time.strftime('%T')}"
            for name in leaders[:1]:
                number += 1
                if self.cluster.sql(name, f"insert into rows values ({number})") is not None:
                    self.acknowledged.append(number)
            time.sleep(0.05)


def run(cluster, kills):
    cluster.start_database("one")
    leader = cluster.await_leader()
    cluster.start_database("two")
    cluster.await_follower(leader)
    cluster.sql(leader, "create table rows (number int)")
    say(f"{leader} leads, and the other follows")
    writer = Writer(cluster)
    writer.start()
    for _ in range(kills):
        began, killed = time.time(), leader
        cluster.kill(killed)
        leader = cluster.await_leader(other_than=killed)
        say(f"killed {killed}: {leader} leads after {time.time() - began:.0f} s")
        cluster.start_database(killed)
        cluster.await_follower(leader)
    timeline = cluster.sql(leader, "select timeline_id from pg_control_checkpoint()")
    # The cluster tolerates one faulty replica at a time.
    cluster.dev.heal()
    time.sleep(10)
    cluster.dev.inject(0, "kill")
    say("replaced the false replica by a correct one, and killed the primary")
    time.sleep(30)
    if cluster.leaders() != [leader]:
        sys.exit("the leader changed without need")
    writer.is_over = True
    writer.join()
    rows = set(cluster.sql(leader, "select number from rows").split())
    lost = [number for number in writer.acknowledged if str(number) not in rows]
    if writer.conflict or lost:
        sys.exit(f"conflict: {writer.conflict}, lost rows: {lost}")
    say(f"never two leaders; none of {len(writer.acknowledged)} rows was lost (timeline {timeline})")


def programs():
    """The directory with the programs of the distribution's PostgreSQL."""
    return os.path.dirname(max(glob.glob("/usr/lib/postgresql/*/bin/initdb")))


def main():
    packages = [name for name in ["postgresql", "patroni"]
                if subprocess.run(["dpkg", "-s", name], capture_output=True).returncode]
    if packages:
        subprocess.run(["apt-get", "update", "-qq"], check=True)
        subprocess.run(["apt-get", "install", "-y", "-qq", "--no-install-recommends", *packages], check=True,
                       stdout=subprocess.DEVNULL, env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"})
    quorate = os.environ.get("QUORATE")
    if not quorate:
        subprocess.run(["cargo", "build", "--quiet", "--bin", "quorate"], cwd=ROOT, check=True)
        quorate = os.path.join(ROOT, os.environ.get("CARGO_TARGET_DIR", "target"), "debug/quorate")
    directory = tempfile.mkdtemp()
    os.chmod(directory, 0o755)
    shutil.chown(directory, "postgres", "postgres")
    with quorate_dev.start("--clients=2", "--byzantine=2=client-deceiver", *REAL_DEFAULTS, binary=quorate) as dev:
        cluster = Cluster(directory, quorate, dev)
        try:
            run(cluster, int(sys.argv[1]) if len(sys.argv) > 1 else 10)
        finally:
            cluster.end()
            shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
