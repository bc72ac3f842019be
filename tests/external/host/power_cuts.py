#!/usr/bin/env python3
"""Cuts the power of real file systems under a busy cluster, and checks that no acknowledged write is lost.

Usage: QUORATE=BINARY tests/external/host/power_cuts.py [CUTS]          (20 by default, for each of ext4 and XFS)

Each replica has a file system of its own on a loop device. A cut shuts that file system down without flushing its
journal, so it loses whatever was not synced. As a control, the test runs again with syncs that do nothing, and must
then notice a loss. Needs root, and the packages xfsprogs and eatmydata.
"""

import base64
import fcntl
import http.client
import itertools
import json
import os
import random
import struct
import subprocess
import sys
import threading
import time

sys.dont_write_bytecode = True

from cluster import BASE_PORT, QUORATE, REPLICAS, Cluster, wait_until  # noqa: E402

# The request FS_IOC_SHUTDOWN, and its flag that leaves the journal as it is.
SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = struct.pack("I", 2)

GATEWAY = f"127.0.0.1:{BASE_PORT + 50}"
WRITERS = 6
KEYS_OF_WRITER = 50


class DataLost(Exception):
    pass


def call(method, **fields):
    """Returns the gateway's response, or None after a failure."""
    connection = http.client.HTTPConnection(GATEWAY, timeout=20)
    request = {name: base64.b64encode(value).decode() for name, value in fields.items()}
    try:
        connection.request("POST", f"/v3/kv/{method}", json.dumps(request))
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else None
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


class ClusterOnDisks(Cluster):
    def __init__(self, file_system, launcher):
        super().__init__()
        self.launcher = launcher
        self.acknowledged = {}
        self.has_ended = threading.Event()
        for replica in REPLICAS:
            self.data(replica).mkdir(parents=True, exist_ok=True)
            self.callback(subprocess.run, ["umount", "--quiet", self.data(replica)])
            subprocess.run(["truncate", "--size=3G", self.disk(replica)], check=True)
            subprocess.run([f"mkfs.{file_system}", "-q", self.disk(replica)], check=True)

    def disk(self, replica):
        return self.directory / f"disk-{replica}"

    def switch_on(self, replica):
        subprocess.run(["mount", "-o", "loop", self.disk(replica), self.data(replica)], check=True)
        self.data(replica).chmod(0o700)
        self.start_replica(replica, self.launcher)

    def interrupt_power(self, victims):
        # All disks go first. Otherwise those of the later victims would get time to write.
        for replica in victims:
            directory = os.open(self.data(replica), os.O_RDONLY)
            fcntl.ioctl(directory, SHUTDOWN, NO_LOG_FLUSH)
            os.close(directory)
        for replica in victims:
            self.kill(replica)
            subprocess.run(["umount", self.data(replica)], check=True)
        for replica in victims:
            self.switch_on(replica)

    def start_load(self):
        self.start("gateway", QUORATE, "gateway", "--config=config/client-0.toml", "--listen", GATEWAY, "--mirror=0")
        for writer in range(WRITERS):
            thread = threading.Thread(target=self.write, args=[writer])
            thread.start()
            self.callback(thread.join)
        self.callback(self.has_ended.set)

    def write(self, writer):
        for count in itertools.count():
            key = f"k/{writer}/{count % KEYS_OF_WRITER}".encode()
            response = call("put", key=key, value=os.urandom(60_000 if count % 10 == 0 else 50))
            if response:
                self.acknowledged[key] = int(response["header"]["revision"])
            if self.has_ended.wait(0 if response else 0.2):
                return

    def read_revisions(self):
        # A replica that finds less on its disk than it had synced refuses to start.
        for replica in REPLICAS:
            if self.processes[replica].poll() is not None:
                raise DataLost((self.directory / f"{replica}.log").read_text().splitlines()[-1])
        return call("range", key=b"k/", range_end=b"k0")

    def check(self):
        expected = dict(self.acknowledged)
        response = wait_until("the cluster is back", self.read_revisions)
        found = {base64.b64decode(item["key"]): int(item["mod_revision"]) for item in response.get("kvs", [])}
        if lost := [key for key, revision in expected.items() if found.get(key, 0) < revision]:
            raise DataLost(f"{len(lost)} acknowledged writes are lost")
        return int(response["header"]["revision"])


def run(file_system, cuts, launcher=()):
    """Returns the number of writes."""
    with ClusterOnDisks(file_system, launcher) as cluster:
        for replica in REPLICAS:
            cluster.switch_on(replica)
        cluster.wait_until_healthy()
        cluster.start_load()
        for _ in range(cuts):
            cluster.acknowledged.clear()
            wait_until("writes are acknowledged", lambda: cluster.acknowledged)
            time.sleep(random.uniform(0.5, 4))
            victims = random.sample(REPLICAS, random.choice([4, 4, 4, 3, 2, 1]))
            cluster.interrupt_power(victims)
            if random.random() < 0.3:
                # The power fails again during the start.
                time.sleep(random.uniform(0, 0.5))
                cluster.interrupt_power(victims)
            cluster.check()
        cluster.wait_until_healthy()
        return cluster.check()


def main():
    cuts = int(sys.argv[1]) if sys.argv[1:] else 20
    for file_system in ("ext4", "xfs"):
        try:
            print(f"{file_system}: {cuts} power cuts have lost none of {run(file_system, cuts)} writes", flush=True)
        except DataLost as loss:
            sys.exit(f"FAILED on {file_system}: {loss}")
        try:
            run(file_system, cuts, launcher=["eatmydata"])
        except DataLost as loss:
            print(f"{file_system}, without syncs: {loss}", flush=True)
        else:
            sys.exit(f"FAILED: the control has lost nothing on {file_system}, so the cuts prove nothing")


if __name__ == "__main__":
    main()
