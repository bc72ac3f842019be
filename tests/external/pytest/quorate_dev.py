"""Runs a test against `quorate dev`. Copy this file into your project.

It runs `quorate` from PATH, or the binary that the variable QUORATE names.
"""

import contextlib
import json
import os
import subprocess
import urllib.request

QUORATE = os.environ.get("QUORATE", "quorate")


class Cluster:
    """`gateway` is the HOST:PORT for any etcd client, and `printed` is all that `quorate dev` has printed."""

    def __init__(self, printed):
        self.printed = printed
        self.gateway = printed["gateway"]

    def corrupt(self, replica, behaviour):
        self._call("POST", "faults", {"replica": replica, "action": "corrupt", "behaviour": behaviour})

    def inject(self, replica, action):
        """The action is "kill", "pause", "cut-off" or "wipe"."""
        self._call("POST", "faults", {"replica": replica, "action": action})

    def heal(self):
        self._call("DELETE", "faults")

    def liars(self):
        return [liar["replica"] for liar in self._call("GET", "liars")["liars"]]

    def require_verdict(self):
        """Fails if replicas have diverged or crashed, or if a byzantine one has never attacked."""
        verdict = self._call("GET", "verdict")
        assert verdict["has_passed"], verdict["findings"]

    def _call(self, method, path, body=None):
        data = body and json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self.printed['token']}"}
        request = urllib.request.Request(f"{self.printed['api']}/{path}", data, headers, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.load(response)


@contextlib.contextmanager
def start(*options, binary=QUORATE):
    """An empty cluster, whose verdict must pass. It stops when its standard input closes, even if the test is killed."""
    command = [binary, "dev", "--until-stdin-closes", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        cluster = Cluster(json.loads(process.stdout.readline()))
        yield cluster
        cluster.require_verdict()
