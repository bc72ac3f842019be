"""Runs the example bank in a real cluster, beside a faulty replica. Run build.sh first.

It runs `quorate` from PATH, or the binary that the variable QUORATE names.
"""

import base64
import json
import subprocess
import sys
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[3] / "src/python/quorate_client"))

import dev as quorate_dev  # noqa: E402

GUESTS = Path(__file__).resolve().parents[3] / "target/guests"
BANK = GUESTS / "bank-rust.wasm"
UPGRADED_BANK = GUESTS / "bank-upgraded.wasm"
LARGEST = 2**64 - 1


def run(*arguments, code=0):
    done = subprocess.run([quorate_dev.QUORATE, *map(str, arguments)], capture_output=True, text=True)
    assert done.returncode == code, done
    return done.stdout if code == 0 else done.stderr


def post(url, body):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(urllib.request.Request(url, json.dumps(body).encode())) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as refusal:
        return refusal.code, json.load(refusal)


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Cluster:
    def __init__(self, printed):
        self.printed = printed

    def run(self, party, *arguments, code=0):
        config = self.printed["parties"][party]["config"]
        return run(*arguments, "--config", config, "--timeout", "120s", code=code)

    def call_over_http(self, party, text):
        url = f"http://{self.printed['parties'][party]['gateway']}/quorate/v1/call"
        return post(url, {"prefix": encode("bank/"), "input": encode(text)})

    def install(self, module, *options):
        keys = [f"--admin-key={party['admin_key']}" for party in self.printed["parties"].values()]
        return self.run("acme", "policy", "set", "bank/", "program", "--code", module, *keys, *options)


def test_upgrade_warns_of_a_new_caller():
    with quorate_dev.start() as dev:
        cluster = Cluster(dev.printed)
        assert "may write" not in cluster.install(BANK, "--parties", "acme")
        assert "cora may write" in cluster.install(UPGRADED_BANK, "--parties", "cora")


def test_money_is_conserved_beside_a_liar_and_a_killed_replica(tmp_path):
    # Seven replicas tolerate both faults at once.
    options = ["--replicas", "7", "--byzantine", "2=client-liar", "--party-gateway", "bolt"]
    with quorate_dev.start("--program", f"bank/={BANK}", *options) as dev:
        cluster = Cluster(dev.printed)
        assert cluster.run("acme", "call", "bank/", "issue bolt 86") == "86"
        assert "only acme" in cluster.run("bolt", "call", "bank/", "issue bolt 1", code=1)
        dev.inject(5, "kill")

        with ThreadPoolExecutor(16) as pool:
            answers = pool.map(lambda _: cluster.call_over_http("bolt", "transfer cora 1"), range(100))
            answers = list(answers)
        # A gateway reports an unknown outcome if the machine stalls for long.
        outputs = [base64.b64decode(answer["output"]) for status, answer in answers if status == 200]
        unknown = sum(status == 503 for status, _ in answers)
        assert len(set(outputs)) == len(outputs) and 86 - unknown <= len(outputs) <= 86, answers
        assert cluster.run("acme", "call", "bank/", "total") == "86"

        cluster.install(UPGRADED_BANK)
        assert cluster.run("cora", "call", "bank/", "transfer dune 6") == "6"
        assert "insufficient funds" in cluster.run("dune", "call", "bank/", "transfer cora 7", code=1)
        assert cluster.run("acme", "call", "bank/", "total") == "86"
        cluster.run("acme", "ledger", "follow", tmp_path / "ledger", "--once")
        cluster.run("acme", "ledger", "verify", tmp_path / "ledger", "--require-from", "1")


def test_bank_refuses_what_would_create_money(tmp_path):
    def call(text, code=0):
        return run("program", "run", BANK, text, "--state", tmp_path / "data.json", code=code)

    call("issue acme 5")
    assert "output  5\n" in call("transfer acme 5")
    assert "output  5\n" in call("total")
    for amount in ["-1", "0", "1x", LARGEST + 2]:
        assert "positive number" in call(f"transfer bolt {amount}", code=1)
    assert "too large" in call(f"issue acme {LARGEST}", code=1)


def test_panic_tells_its_place(tmp_path):
    data = tmp_path / "data.json"
    data.write_text(json.dumps({"balance/a": "not a number"}))
    assert "examples/bank" in run("program", "run", BANK, "total", "--state", data, code=1)
