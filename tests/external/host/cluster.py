"""Four replicas and a gateway on loopback, as processes that a test can inspect and kill."""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

QUORATE = Path(os.environ["QUORATE"]).resolve()
BASE_PORT = int(os.environ.get("BASE_PORT", "24100"))
REPLICAS = range(4)
PATIENCE_SECONDS = 120


def wait_until(what, condition):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (result := condition()):
        if time.monotonic() > deadline:
            sys.exit(f"FAILED: timed out waiting until {what}")
        time.sleep(0.2)
    return result


class Cluster(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="quorate-host-")))
        self.processes = {}
        self.run("init", "--dir", ".", "--base-port", str(BASE_PORT), "--parties", "acme,bolt,cora,dune")

    def __exit__(self, *failure):
        for name in list(self.processes):
            self.kill(name)
        return super().__exit__(*failure)

    def run(self, *arguments, check=True):
        environment = os.environ | {"QUORATE_CONFIG": "config/client-0.toml"}
        options = {"cwd": self.directory, "env": environment, "stdout": subprocess.PIPE, "text": True}
        return subprocess.run([QUORATE, *arguments], check=check, **options).stdout

    def start(self, name, *command):
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def start_replica(self, replica, launcher=()):
        self.start(replica, *launcher, QUORATE, "node", "--config", f"config/replica-{replica}.toml")

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def data(self, replica):
        return self.directory / f"data/replica-{replica}"

    def wait_until_healthy(self):
        wait_until("all replicas vote", lambda: "healthy: all 4" in self.run("status", check=False))
