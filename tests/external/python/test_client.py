"""The client's methods and errors, against real clusters. Its guide has further examples, which are run, too."""

import asyncio
import hashlib
import inspect
from concurrent.futures import ThreadPoolExecutor

import pytest
import quorate_client as qc
from quorate_client import Delete, Get, Key, Put, Question


def test_both_clients_have_the_same_documented_methods():
    def describe(kind):
        methods = {name: method for name, method in vars(kind).items() if not name.startswith("_")}
        assert all(method.__doc__ for method in methods.values())
        return {name: set(inspect.signature(method).parameters) for name, method in methods.items()}

    assert describe(qc.Client) == describe(qc.AsyncClient)


@pytest.mark.quorate(byzantine={"cora": "client-liar"})
def test_keys_and_transactions_beside_a_liar(quorate, caplog):
    client = quorate.client()
    first = client.put("k/a", "ä").revision
    client.put(b"k/\xff", b"")
    [author] = client.history("k/a").changes
    done = client.txn(when=[Key("k/a").value == "ä", Key("k/b").is_absent()], then=[Get("k/a"), Put("k/a", "2"), Delete("k/b")])
    assert done and done.results == [qc.Item(b"k/a", "ä".encode(), first, first, 1, None, author.writer, author.party), None, 0]
    for false in [Key("k/a").modified == first, Key("k/a").created != first, Key("k/a").version < 2, Key("k/b").exists()]:
        assert not client.txn(when=[false], then=[Delete("k/a")])
    assert client.get("k/a", revision=first).text == "ä"
    assert [item.key for item in client.items("k/")] == [b"k/a", b"k/\xff"]
    assert [client.delete("k/").count, client.delete("k/", prefix=True).count] == [0, 2]
    while not client.wrong_answers():
        client.put("k", "")
    assert list(client.wrong_answers()) == ["cora"]
    assert any("cora" in record.message and record.name == "quorate_client" for record in caplog.records)


def test_history_items_and_events_tell_who_wrote(quorate):
    quorate.govern("policy", "set", "deals/", "consent", "--parties", "acme,bolt")
    acme = quorate.client("acme")
    bolt = quorate.client("bolt")
    events = quorate.client("cora").watch("deals/fee")
    agreed = bolt.approve(acme.request_change({"deals/fee": "120"}).number).executed_at
    for found in [acme.get("deals/fee"), next(bolt.items("deals/")), next(events)]:
        assert (found.writer, found.party) == ("bolt", "bolt")
    acme.approve(bolt.request_change({"deals/fee": None}).number)
    assert next(events).party == "acme"

    history = acme.history("deals/fee", receipt=True)
    deletion, put = history.lines
    assert history.is_complete and history.present_revision is None
    assert deletion.is_deleted and deletion.consent == ["bolt", "acme"]
    assert (put.value, put.sha256) == (b"120", hashlib.sha256(b"120").hexdigest())
    verdict = quorate.verify(history.receipt, Question.change("deals/fee", "120", consent=["acme", "bolt"], revision=agreed))
    assert put.time <= verdict.time and not verdict.is_cluster_restored
    # acme has only read the history.
    assert (verdict.party, verdict.consent) == ("bolt", ["acme", "bolt"])
    with pytest.raises(qc.NotProvenError):
        quorate.verify(history.receipt, Question.state("deals/fee", "120", max_age=3600))
    assert not quorate.verify(history.receipt, Question.state("deals/fee", max_age=3600)).exists
    with pytest.raises(ImportError, match="Question.state"):
        from quorate_client import Expect  # noqa: F401

    latest = acme.history("deals/fee", limit=1)
    earlier = acme.history("deals/fee", revision=latest.omitted_through_revision)
    assert latest.lines + earlier.lines == history.lines
    assert not latest.is_complete and not earlier.is_complete


def test_errors_tell_whether_a_write_may_have_happened(quorate):
    client = quorate.client("acme")
    with pytest.raises(qc.RefusedError) as refusal:
        client.put("bolt/a", "1")
    assert refusal.value.reason == "permission denied"
    for mistake in [lambda: client.put("acme/a", 1), lambda: Key("a").exists() and Key("b").exists()]:
        with pytest.raises(TypeError):
            mistake()
    with pytest.raises(qc.ConfigError, match="missing.toml"):
        qc.Client("missing.toml")

    hasty = quorate.client("acme", timeout=3)
    while client.get("acme/ready") is None:
        try:
            hasty.put("acme/ready", "")
        except (qc.NotSentError, qc.OutcomeUnknownError):
            pass
    quorate.partition(["client-acme"], ["acme", "bolt", "cora", "dune"])
    with ThreadPoolExecutor() as pool:
        locking = pool.submit(hasty.lock("acme/lock").acquire)
        with pytest.raises(qc.OutcomeUnknownError):
            hasty.put("acme/late", "1")
    failure = locking.exception()
    assert isinstance(failure, qc.UnavailableError) and "unknown" not in str(failure)
    unconnected = quorate.client("acme", timeout=0.3)
    with pytest.raises(qc.NotSentError):
        unconnected.put("acme/never", "1")
    with pytest.raises(qc.UnavailableError):
        unconnected.get("acme/never")
    quorate.heal()
    client.put("acme/after", "1")
    assert client.get("acme/never") is None
    client.close()
    with pytest.raises(qc.ClosedError):
        client.put("acme/a", "1")


def test_watch_outlasts_a_primary_and_resumes_in_another_client(quorate):
    client = quorate.client()
    watch = client.watch("k/", prefix=True)
    with pytest.raises(TimeoutError):
        watch.next(timeout=0.05)
    quorate.inject("acme", "kill")
    client.put("k/a", "1")
    client.txn(then=[Delete("k/a"), Put("k/b", "2")])
    assert [next(watch).item.text, next(watch).item] == ["1", None]

    # It stands in the middle of a revision, so all of that comes again.
    resumed = quorate.client().watch("k/", prefix=True, after=watch.revision)
    assert [next(resumed).key, next(resumed).key] == [b"k/a", b"k/b"]
    with ThreadPoolExecutor() as pool:
        rest = pool.submit(list, resumed)
        resumed.close()
        assert rest.result() == []
        endless = pool.submit(list, watch)
        client.close()
        assert isinstance(endless.exception(), qc.ClosedError)


def test_lock_excludes_threads_and_fences_a_former_holder(quorate):
    client = quorate.client()
    client.put("count", "0")

    def increment(_):
        with client.lock("lock", ttl=120):
            client.put("count", str(int(client.get("count").value) + 1))

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(8)))
    assert client.get("count").text == "8"

    with client.lock("lock", ttl=120) as first:
        client.put("alive", "", lease=first)
        with pytest.raises(TimeoutError):
            client.lock("lock", ttl=120, timeout=0.2).acquire()
        assert first.is_held and client.txn(when=[first.is_owner()])
        client.delete("lock/", prefix=True)
        first.wait_lost()
        assert not first.is_held
        with client.lock("lock") as second:
            assert second.token > first.token and not client.txn(when=[first.is_owner()])
    assert not first.is_held and client.get("alive") is None


def test_consent_and_refusals_have_receipts(quorate):
    acme = quorate.client("acme")
    bolt = quorate.client("bolt")
    with pytest.raises(qc.RefusedError) as refusal:
        bolt.put("acme/price", "0", receipt=True)
    quorate.verify(refusal.value.receipt, Question.refusal(party="bolt"))
    with pytest.raises(qc.NotProvenError):
        quorate.verify(refusal.value.receipt, Question.change("acme/price", "0"))

    quorate.govern("policy", "set", "deals/", "consent", "--parties", "acme,bolt")
    quorate.verify(acme.get_with_receipt("deals/fee").receipt, Question.state("deals/fee", None, max_age=3600))
    bolt.withdraw(acme.request_change({"deals/fee": "900"}).number)
    proposed = acme.request_change({"deals/fee": "120"}, replaces={"deals/fee": 0}, receipt=True)
    waiting = next(bolt.watch_change_requests())
    assert waiting.edits == [qc.Edit(b"deals/fee", b"120", 0)]
    acme.request_change({"deals/fee": "120"}, replaces={"deals/fee": 0})
    bolt.approve(waiting.number)
    with pytest.raises(qc.RefusedError):
        acme.request_change({"deals/fee": "120"}, replaces={"deals/fee": 0})
    agreed = Question.change("deals/fee", "120", consent=["acme", "bolt"])
    quorate.verify(acme.change_request(waiting.number, receipt=True).receipt, agreed)
    with pytest.raises(qc.NotProvenError):
        quorate.verify(proposed.receipt, agreed)
    assert [request.status for request in acme.change_requests()] == ["rejected", "executed", "stale"]


def test_cancellation_loses_no_event_and_leaves_no_lock(quorate):
    client = qc.AsyncClient(quorate.config())

    async def watch_impatiently():
        watch = await client.watch("k/", prefix=True)
        writes = asyncio.gather(*(client.put(f"k/{number}", "") for number in range(64)))
        revisions = []
        while len(revisions) < 64:
            reading = asyncio.ensure_future(anext(watch))
            await asyncio.sleep(0.001)
            if not reading.cancel():
                revisions.append(reading.result().revision)
        assert revisions == sorted(written.revision for written in await writes)

    async def give_up_a_lock():
        async with client, client.lock("lock", ttl=3600), await client.watch("lock/", prefix=True) as queue:
            waiter = asyncio.ensure_future(client.lock("lock", ttl=3600).acquire())
            entered = await anext(queue)
            waiter.cancel()
            left = await anext(queue)
            assert (left.key, left.item) == (entered.key, None)
            with pytest.raises(TimeoutError, match="still waiting"):
                await client.lock("lock", ttl=3600, timeout=0.2).acquire()

    for part in [watch_impatiently, give_up_a_lock]:
        asyncio.run(asyncio.wait_for(part(), 120))


def test_fixture_fails_a_test_in_which_a_correct_replica_has_crashed(pytester):
    pytester.makepyfile("""
        import os, signal

        def test_with_a_crash(quorate):
            os.kill(quorate._call("GET", "faults")["replicas"][0]["pid"], signal.SIGKILL)
            quorate.client().put("key", "still works")
    """)
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*the cluster's verdict*"])


@pytest.mark.quorate(byzantine={"acme": "equivocating"}, allow_idle=True)
def test_attack_that_only_the_set_up_has_met_does_not_count(quorate):
    quorate.govern("policy", "set", "names/", "owned")
    assert quorate._call("GET", "faults")["replicas"][0]["deviations"] > 0
    quorate.client("bolt").put("bolt/price", "42")
    quorate.heal()
    with pytest.raises(AssertionError, match="corrupt the replica after the set-up"):
        quorate.require_verdict()


@pytest.mark.quorate(byzantine={"cora": "client-liar"})
class TestWithTwoMarks:
    @pytest.mark.quorate(allow_idle=True)
    def test_both_apply(self, quorate):
        assert quorate._call("GET", "faults")["replicas"][2]["behaviour"] == "client-liar"
        assert quorate._allow_idle


def test_watch_of_an_oversized_key_is_refused_before_it_can_break_the_connections(quorate):
    with pytest.raises(qc.RefusedError):
        quorate.client().watch("a" * 5_000_000).next(timeout=30)
