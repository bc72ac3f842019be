"""The example of an automatic approver, against real clusters. tutorial.py runs its page, with the attacks that are shown there."""

import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import quorate_client as qc
from quorate_client.testing import Cluster

sys.path.append(str(Path(__file__).resolve().parents[3] / "src/python/examples"))
import approver

PARTIES = ["acme", "bolt", "cora", "dune"]
OPENING = dict.fromkeys(PARTIES, "100")
# Only a broken approver takes this long.
DEADLINE_SECONDS = 300


class Bank:
    """acme and bolt are honest, whereas cora makes the requests, and dune consents to anything."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.protect("balances/")
        self.acme, self.bolt, self.cora, self.dune = map(cluster.client, PARTIES)

    def protect(self, prefix):
        self.cluster.govern("policy", "set", prefix, "consent", "--parties", ",".join(PARTIES), "--needed", "3")

    def balance(self, party):
        return int(self.acme.get(f"balances/{party}").value)

    def request(self, values):
        request = self.cora.request_change({f"balances/{name}": value for name, value in values.items()})
        return self.dune.approve(request.number)

    def request_payment(self):
        return self.request({"cora": str(self.balance("cora") - 1), "bolt": str(self.balance("bolt") + 1)})

    def status(self, request):
        return self.acme.change_request(request.number).status

    def review(self, request):
        approver.review(self.acme, request)
        approver.review(self.bolt, request)
        return self.status(request)

    def open(self):
        assert self.review(self.request(OPENING)) == "executed"
        return self


@pytest.fixture(scope="module")
def untouched():
    """Its balances stay at 100, so that all refusals can share one cluster."""
    with ExitStack() as resources:
        cluster = Cluster(resources)
        yield Bank(cluster).open()
        cluster.require_verdict()


@pytest.fixture(autouse=True)
def log_decisions(caplog):
    caplog.set_level("INFO", logger="approver")


MALFORMED = ["1_01", " 101", "101 ", "101\n", "+101", "0101", "101.0", "١٠١", "1٠١", "", b"\xff", "1" * 100_000]
REFUSALS = {
    "overdraft": ({"cora": "-1", "dune": "201"}, "would be negative"),
    "theft": ({"acme": "99", "cora": "101"}, "acme would pay"),
    "theft beside a payment": ({"cora": "99", "acme": "99", "dune": "102"}, "acme would pay"),
    "minting": ({"cora": "101"}, "the sum"),
    "burning": ({"cora": "99"}, "the sum"),
    "second opening": (OPENING, "would not change"),
    "needless rewrite": ({"cora": "99", "dune": "101", "acme": "100"}, "acme's balance would not change"),
    "deletion": ({"cora": None, "dune": "200"}, "would be deleted"),
    "unknown key": ({"cora": "99", "erin": "1"}, "not a party's balance"),
    "sum that wraps around": ({"cora": "0", "dune": str(2**63), "bolt": str(2**63 + 300)}, "at most 15 digits"),
    "negative zero": ({"cora": "-0", "dune": "200"}, "not a plain number"),
    **{f"number {text[:5]!a}": ({"cora": "99", "dune": text}, "not a plain number") for text in MALFORMED},
}


@pytest.mark.parametrize(("values", "objection"), REFUSALS.values(), ids=REFUSALS)
def test_invalid_request_is_rejected(untouched, caplog, values, objection):
    request = untouched.request(values)
    assert untouched.review(request) == "rejected"
    assert objection in caplog.text


def test_request_under_another_prefix_is_left_alone(untouched):
    untouched.protect("balances-old/")
    request = untouched.cora.request_change({"balances-old/cora": "1"})
    approver.review(untouched.acme, request)
    assert untouched.acme.change_request(request.number) == request


def test_balances_are_opened_only_as_agreed_and_only_once(quorate):
    bank = Bank(quorate)
    for values in [{"cora": "100"}, {**OPENING, "cora": "101"}, {**OPENING, "erin": "100"}]:
        assert bank.review(bank.request(values)) == "rejected"

    first = bank.request(OPENING)
    kept_for_later = bank.request(OPENING)
    assert bank.review(first) == "executed"
    assert bank.review(bank.request_payment()) == "executed"
    assert bank.review(kept_for_later) == "stale"
    assert bank.review(bank.request(OPENING)) == "rejected"
    assert [bank.balance(party) for party in PARTIES] == [100, 101, 99, 100]


def test_valid_payment_makes_another_partys_request_stale(quorate, caplog):
    bank = Bank(quorate).open()
    hostile = bank.request({"cora": "99", "acme": "101"})
    honest = bank.acme.request_change({"balances/acme": "70", "balances/bolt": "130"})
    assert bank.review(hostile) == "executed"
    assert bank.review(honest) == "stale"
    assert f"skipped request {honest.number}" in caplog.text


@contextmanager
def running_approver(client):
    with ThreadPoolExecutor() as pool:
        running = pool.submit(approver.run, client)
        try:
            yield running
        finally:
            client.close()


def await_decision(bank, request, running):
    for _ in range(DEADLINE_SECONDS * 10):
        if bank.status(request) != "open":
            return bank.status(request)
        # This waits a little, but raises at once if the approver has crashed.
        if wait([running], timeout=0.1).done:
            running.result()
    pytest.fail("the approver has not decided")


def test_approver_tries_again_after_failures(quorate, monkeypatch):
    bank = Bank(quorate).open()
    rate_limit = qc.RefusedError()
    rate_limit.reason = "rate limit exceeded"
    failures = [qc.NotSentError(), qc.OutcomeUnknownError(), rate_limit]

    class FailingClient(qc.Client):
        def approve(self, number):
            if failures:
                raise failures.pop()
            return super().approve(number)

    monkeypatch.setattr(approver, "RETRY_SECONDS", 0)
    request = bank.request_payment()
    with running_approver(FailingClient(quorate.config("acme"))) as running:
        assert await_decision(bank, request, running) == "executed"


@pytest.mark.quorate("--set=data_bytes=16777216", "--set=party_percent=1")
def test_request_that_the_store_refuses_does_not_block_later_ones(quorate):
    bank = Bank(quorate).open()
    # Values of falling sizes fill cora's quota, until no permanent entry fits.
    for size in [2**exponent for exponent in range(17, 0, -1)]:
        with suppress(qc.RefusedError):
            bank.cora.put(f"cora/{size}", bytes(size))

    blocked = bank.request({"cora": "99", "dune": "101"})
    later = bank.bolt.request_change({"balances/bolt": "99", "balances/acme": "101"})
    bank.dune.approve(later.number)
    with running_approver(quorate.client("acme")) as running:
        assert await_decision(bank, later, running) == "executed"
    assert bank.acme.change_request(blocked.number).withdrawn == ["acme"]
