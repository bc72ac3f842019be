#!/usr/bin/env python3
"""Checks that a replica's memory and disk have no voting key of an epoch that it has left.

Usage: QUORATE=BINARY tests/external/host/old_keys.py

The keys are renewed three times. Two replicas restart on the way, so they read their keys from the disk, and one loses
its disk, so it draws a key of its own. As a control, the same search must find each replica's current key. A replica
must also crash without a core dump. Needs root, to read the memory of other processes.
"""

import base64
import hashlib
import os
import resource
import shutil
import signal
import sys
import time

sys.dont_write_bytecode = True

from cluster import QUORATE, REPLICAS, Cluster, wait_until  # noqa: E402

GROUP_ORDER = 2**252 + 27742317777372353535851937790883648493
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
ADMIN_KEYS = [f"--admin-key=keys/admin-{party}.key" for party in ("acme", "bolt", "cora")]


def forms_of(seed):
    """The forms in which a key could be left behind: in halves, as SHA-512 reads it, expanded for signing, or in PEM."""
    expanded = hashlib.sha512(seed).digest()
    scalar = (int.from_bytes(expanded[:32], "little") & (2**254 - 8) | 2**254) % GROUP_ORDER
    words = b"".join(seed[start : start + 8][::-1] for start in range(0, 32, 8))
    return [seed[:16], seed[16:], words, expanded[1:31], scalar.to_bytes(32, "little"), base64.b64encode(seed[2:])]


def memory_of(process):
    """Yields what the process has written. Most of its address space is only reserved, and we skip that."""
    chunk_bytes = 4 << 20
    proc = f"/proc/{process.pid}"
    with open(f"{proc}/maps") as maps, open(f"{proc}/mem", "rb", 0) as memory, open(f"{proc}/pagemap", "rb", 0) as pages:
        for span, mode, *_ in map(str.split, maps.readlines()):
            start, end = (int(bound, 16) for bound in span.split("-"))
            for offset in range(start, end, chunk_bytes) if mode.startswith("rw") else []:
                size = min(chunk_bytes, end - offset)
                entries = os.pread(pages.fileno(), size // PAGE_BYTES * 8, offset // PAGE_BYTES * 8)
                if any(flags & 0xC0 for flags in entries[7::8]):
                    yield os.pread(memory.fileno(), size, offset)


def count_copies(seed, chunks):
    return sum(chunk.count(form) for chunk in chunks for form in forms_of(seed))


class Replicas(Cluster):
    def __init__(self):
        super().__init__()
        pem = (self.directory / "keys/replica-0.key").read_text()
        first_seed = base64.b64decode(pem.splitlines()[1])[-32:]
        for replica in REPLICAS:
            self.start_replica(replica)
        self.wait_until_healthy()
        self.offset_of_key = self.key_file(0).index(first_seed)

    def key_file(self, replica):
        return (self.data(replica) / "voting-keys").read_bytes()

    def current_key(self, replica):
        return self.key_file(replica)[self.offset_of_key :][:32]

    def renew_keys(self):
        """Returns the keys that the replicas have had until now."""
        old = [self.current_key(replica) for replica in REPLICAS]
        self.run("member", "renew-keys", *ADMIN_KEYS)
        wait_until("all keys are new", lambda: all(self.current_key(replica) not in old for replica in REPLICAS))
        self.wait_until_healthy()
        self.run("put", "key", "value", "--receipt", f"{time.time_ns()}.receipt")
        return old


def main():
    resource.setrlimit(resource.RLIMIT_CORE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    with Replicas() as cluster:
        epochs = [cluster.renew_keys()]
        for replica in (1, 2):
            cluster.kill(replica)
            cluster.start_replica(replica)
            cluster.wait_until_healthy()
        epochs.append([cluster.current_key(replica) for replica in REPLICAS])
        cluster.kill(3)
        shutil.rmtree(cluster.data(3))
        cluster.start(3, QUORATE, "node", "--config", "config/replica-3.toml", "--recover")
        cluster.wait_until_healthy()
        epochs.append(cluster.renew_keys())

        failures = []
        for replica in REPLICAS:
            memory = list(memory_of(cluster.processes[replica]))
            disk = [path.read_bytes() for path in cluster.data(replica).rglob("*") if path.is_file()]
            for place, chunks in {"memory": memory, "disk": disk}.items():
                if not count_copies(cluster.current_key(replica), chunks):
                    failures.append(f"the search misses the current key in the {place} of replica {replica}")
                for epoch, keys in enumerate(epochs):
                    if copies := count_copies(keys[replica], chunks):
                        failures.append(f"the {place} of replica {replica} has {copies} traces of its key of epoch {epoch}")

        crashed = cluster.processes[0]
        crashed.send_signal(signal.SIGABRT)
        if os.waitid(os.P_PID, crashed.pid, os.WEXITED | os.WNOWAIT).si_code == os.CLD_DUMPED:
            failures.append("a replica has written a core dump")
    if failures:
        sys.exit("\n".join(f"FAILED: {failure}" for failure in failures))
    print(f"the keys of {len(epochs)} epochs are gone, the current ones are found, and a crash leaves no core dump")


if __name__ == "__main__":
    main()
