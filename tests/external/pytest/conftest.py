"""A pytest fixture with a Quorate cluster. Copy this file into your project.

It runs `quorate` from PATH, or the binary that the variable QUORATE names.
"""

import json
import os
import subprocess
import urllib.request

import pytest


class Cluster:
    """`gateway` is the HOST:PORT for any etcd client."""

    def __init__(self, printed):
        self.gateway, self._api, self._token = printed["gateway"], printed["api"], printed["token"]

    def corrupt(self, replica, behaviour):
        self._call("POST", "faults", {"replica": replica, "action": "corrupt", "behaviour": behaviour})

    def inject(self, replica, action):
        """The action is "kill", "pause", "cut-off" or "wipe"."""
        self._call("POST", "faults", {"replica": replica, "action": action})

    def heal(self):
        self._call("DELETE", "faults")

    def liars(self):
        return [liar["replica"] for liar in self._call("GET", "liars")["liars"]]

    def _call(self, method, path, body=None):
        data, headers = body and json.dumps(body).encode(), {"Authorization": f"Bearer {self._token}"}
        with urllib.request.urlopen(urllib.request.Request(f"{self._api}/{path}", data, headers, method=method)) as response:
            return json.load(response)


@pytest.fixture
def quorate():
    """An empty cluster of four replicas. It stops when its standard input closes, even if pytest is killed."""
    command = [os.environ.get("QUORATE", "quorate"), "dev", "--until-stdin-closes"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield Cluster(json.loads(process.stdout.readline()))
