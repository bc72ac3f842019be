"""Tests a small application against faulty replicas. It uses etcd's JSON API, so that it needs no package."""

import base64
import json
import time
import urllib.request

import pytest


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Counter:
    """Counts each payment once, however often a request is repeated."""

    def __init__(self, gateway):
        self.gateway = gateway

    def add(self, payment, timeout=60):
        key = encode(f"payments/{payment}")
        is_new = {"key": key, "target": "CREATE", "create_revision": 0}
        self._call("txn", {"compare": [is_new], "success": [{"request_put": {"key": key}}]}, timeout)

    def count(self):
        request = {"key": encode("payments/"), "range_end": encode("payments0"), "count_only": True}
        return int(self._call("range", request, 60).get("count", 0))

    def _call(self, method, request, timeout):
        url = f"http://{self.gateway}/v3/kv/{method}"
        with urllib.request.urlopen(url, json.dumps(request).encode(), timeout) as response:
            return json.load(response)


def test_liar_is_outvoted_and_named(quorate):
    counter, deadline = Counter(quorate.gateway), time.monotonic() + 120
    quorate.corrupt(2, "client-liar")
    # Until the gateway has connected to the liar again, it gets no lie.
    while not quorate.liars() and time.monotonic() < deadline:
        counter.add("a")
        assert counter.count() == 1
    assert quorate.liars() == [2]


def test_write_with_an_unknown_outcome_can_be_repeated(quorate):
    counter = Counter(quorate.gateway)
    quorate.inject(1, "pause")
    quorate.inject(2, "pause")
    with pytest.raises(TimeoutError):
        counter.add("a", timeout=1)
    quorate.heal()
    counter.add("a")
    assert counter.count() == 1
