"""Four parties that publish `releases/` from a real cluster, and readers that use two unchanged TUF clients."""

import functools
import http.server
import json
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from datetime import date
from pathlib import Path

import publish_tuf
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from tuf.api.exceptions import DownloadError, RepositoryError
from tuf.api.metadata import Metadata
from tuf.ngclient import Updater

PARTIES = ["acme", "bolt", "cora", "dune"]
HONEST = ["acme", "bolt", "dune"]
PERIOD = 3
LIFETIME = 3600
# All names that the tests release or forge.
NAMES = ["1.0", "2.0", "3.0"]
# Only a failing test waits this long.
DEADLINE_SECONDS = 180


def wait_for(condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition has never held"
        time.sleep(0.05)
    return result


class Parties:
    """The parties' keys and their root. It needs no cluster."""

    def __init__(self, directory):
        self.directory = directory
        self.root = directory / "root.json"
        for party in PARTIES:
            self.create_key(party)

    def create_key(self, name):
        key = Ed25519PrivateKey.generate()
        self.key(name).write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        self.key(name).with_suffix(".pub").write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))

    def key(self, party):
        return self.directory / f"{party}.pem"

    def signer(self, party):
        return publish_tuf.load_signer(self.key(party))

    def command(self, party, *words):
        return [sys.executable, publish_tuf.__file__, *words, "--key", self.key(party), "--root", self.root]

    def sign_root(self, party, members=PARTIES, lifetime=LIFETIME):
        public_keys = [self.directory / f"{member}.pub" for member in members]
        settings = ["--prefix=releases/", f"--period={PERIOD}", f"--lifetime={lifetime}", f"--expires={date.today().year + 2}-01-01"]
        return subprocess.run(self.command(party, "root", *public_keys, *settings), capture_output=True, text=True)


class Consortium(Parties):
    """Adds the cluster, the signers' processes, and a web server for all sites. cora takes no part unless a test makes it."""

    def __init__(self, directory, cluster, resources, lifetime):
        super().__init__(directory)
        self.resources = resources
        self.cluster = cluster
        self.processes = {}
        self.clients = {party: cluster.client(party, timeout=DEADLINE_SECONDS) for party in PARTIES}
        cluster.govern("policy", "set", "releases/", "consent", "--parties=acme,bolt,cora", "--needed=2")
        for party in HONEST:
            self.sign_root(party, lifetime=lifetime).check_returncode()

        handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=directory)
        self.server = resources.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=self.server.serve_forever).start()
        resources.callback(self.server.shutdown)

    def start(self, *parties):
        for party in parties:
            command = self.command(party, "run", "--config", self.cluster.config(party), "--site", self.directory / party)
            with open(self.directory / f"{party}.log", "ab") as log:
                self.processes[party] = subprocess.Popen(command, stderr=log)
            self.resources.callback(self.kill, party)

    def kill(self, party):
        if process := self.processes.pop(party, None):
            process.kill()
            process.wait()

    def log(self, party):
        for name, process in self.processes.items():
            assert process.poll() is None, (self.directory / f"{name}.log").read_text()
        return (self.directory / f"{party}.log").read_text()

    def change(self, edits):
        """acme and bolt agree on new values. None withdraws a release."""
        request = self.clients["acme"].request_change({f"releases/{name}": value for name, value in edits.items()})
        assert self.clients["bolt"].approve(request.number).status == "executed"

    def timestamp(self, site):
        path = self.directory / site / "timestamp.json"
        return Metadata.from_file(path) if path.exists() else None

    def next_list(self, party="acme"):
        """Waits for a list whose period begins after this call. Returns the name of a site that keeps a copy of it."""
        now = time.time()

        def published():
            self.log(party)
            timestamp = self.timestamp(party)
            return timestamp if timestamp and timestamp.signed.version > now else None

        timestamp = wait_for(published)
        copy = self.new_site()
        shutil.copytree(self.directory / party, self.directory / copy, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".partial"))
        timestamp.to_file(self.directory / copy / "timestamp.json")
        return copy

    def new_site(self):
        return Path(tempfile.mkdtemp(dir=self.directory)).name

    def new_reader(self):
        return Reader(self)


class Reader:
    """Both TUF clients. Each begins with only the root, and remembers what it has seen."""

    def __init__(self, consortium):
        self.url = f"http://127.0.0.1:{consortium.server.server_port}"
        self.root = consortium.root.read_bytes()
        self.python_cache = tempfile.mkdtemp(dir=consortium.directory)
        self.js_cache = tempfile.mkdtemp(dir=consortium.directory)
        Path(self.js_cache, "root.json").write_bytes(self.root)

    def with_python(self, url):
        try:
            updater = Updater(self.python_cache, url, self.python_cache, url, bootstrap=self.root)
            targets = filter(None, map(updater.get_targetinfo, NAMES))
            return {"files": {target.path: Path(updater.download_target(target)).read_text() for target in targets}}
        except (RepositoryError, DownloadError) as error:
            return {"refusal": str(error)}

    def with_js(self, url):
        return json.loads(subprocess.check_output(["node", Path(__file__).with_name("read.cjs"), self.js_cache, url, *NAMES]))

    def results(self, site):
        return [client(f"{self.url}/{site}/") for client in (self.with_python, self.with_js)]

    def gets(self, site, files):
        assert self.results(site) == [{"files": files}] * 2

    def refuses(self, site, *reasons):
        for result in self.results(site):
            assert any(reason in result.get("refusal", "") for reason in reasons), result


@pytest.fixture
def parties(tmp_path):
    return Parties(tmp_path)


@pytest.fixture
def lifetime():
    return LIFETIME


@pytest.fixture
def consortium(tmp_path, quorate, lifetime):
    with ExitStack() as resources:
        yield Consortium(tmp_path, quorate, resources, lifetime)
