"""Starts `quorate dev`, and breaks its replicas. It needs neither pytest nor the rest of this package."""

import contextlib
import json
import os
import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from typing import Any, Literal

QUORATE = os.environ.get("QUORATE", "quorate")
"""The binary: the one that this variable names, or else that in PATH."""


class DevCluster:
    """A running cluster. A replica is given by its number, or by its party: acme, bolt, cora or dune."""

    def __init__(self, printed: dict[str, Any]) -> None:
        self.printed = printed
        """All that `quorate dev` has printed, such as the parties' files."""
        self.gateway: str = printed["gateway"]
        """The HOST:PORT for any etcd client."""

    def corrupt(self, replica: int | str, behaviour: str) -> None:
        """Makes a replica a malicious one, such as a "client-liar"."""
        self._call("POST", "faults", {"replica": replica, "action": "corrupt", "behaviour": behaviour})

    def inject(self, replica: int | str, action: Literal["kill", "pause", "cut-off", "wipe", "heal"]) -> None:
        """Replaces the fault of a replica."""
        self._call("POST", "faults", {"replica": replica, "action": action})

    def partition(self, one: Sequence[str], other: Sequence[str]) -> None:
        """Lets nothing pass between two groups of replicas and clients. acme's client is "client-acme"."""
        self._call("POST", "network", {"between": [one, other], "is_partitioned": True})

    def heal(self) -> None:
        """Ends all faults of the replicas and of the network."""
        self._call("DELETE", "faults")

    def liars(self) -> list[int]:
        """The replicas that have lied to the gateway, or that the others have proven faulty."""
        return [liar["replica"] for liar in self._call("GET", "liars")["liars"]]

    def require_verdict(self, *, allow_idle: bool = False) -> None:
        """Fails if replicas have diverged or crashed, or if a malicious one has never attacked."""
        verdict = self._call("GET", f"verdict?allow_idle={json.dumps(allow_idle)}")
        if not verdict["has_passed"]:
            raise AssertionError("the cluster's verdict: " + "; ".join(finding["message"] for finding in verdict["findings"]))

    def _call(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self.printed['token']}"}
        request = urllib.request.Request(f"{self.printed['api']}/{path}", data, headers, method=method)
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
                return json.load(response)
        except urllib.error.HTTPError as refusal:
            raise RuntimeError(f"quorate dev refuses: {refusal.read().decode()}") from None


@contextlib.contextmanager
def start(*options: str, binary: str = QUORATE, judge: bool = True) -> Iterator[DevCluster]:
    """An empty cluster, with options of `quorate dev`. Its verdict must pass at the end of the block.

    It also stops if this process is killed.
    """
    if shutil.which(binary) is None:
        raise RuntimeError(f"cannot find {binary}: add Quorate's binary to PATH, or name it in the variable QUORATE")
    command = [binary, "dev", "--until-stdin-closes", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            line = process.stdout and process.stdout.readline()
            if not line:
                raise RuntimeError(f"quorate dev has exited with {process.wait()}: its standard error tells why")
            cluster = DevCluster(json.loads(line))
            yield cluster
            if judge:
                cluster.require_verdict()
        finally:
            # A forked child may keep its standard input open.
            process.terminate()
