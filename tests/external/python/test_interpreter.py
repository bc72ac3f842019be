"""Ctrl-C, forks, hangs and the interpreter's exit. Each script runs in an interpreter of its own."""

import itertools
import os
import signal
import subprocess
import sys
import textwrap
from contextlib import contextmanager, suppress

PRELUDE = """
import asyncio, ctypes, gc, os, sys, threading, time, signal
import pytest
from quorate_client import *
signal.signal(signal.SIGINT, signal.default_int_handler)
"""
PATIENCE = 120


@contextmanager
def script(quorate, text):
    """It must end without an error, and without a word on standard error."""
    command = [sys.executable, "-u", "-W", "ignore::DeprecationWarning", "-c", PRELUDE + textwrap.dedent(text)]
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen(command, env=os.environ | {"QUORATE_CONFIG": quorate.config()}, text=True, **pipes) as process:
        try:
            yield process
            _, errors = process.communicate(timeout=PATIENCE)
            assert (process.returncode, errors) == (0, "")
        finally:
            process.kill()


def test_ctrl_c_ends_a_wait_and_the_client_goes_on(quorate):
    client = quorate.client()
    text = """
        client = Client()
        watch = client.watch("key")
        with pytest.raises(KeyboardInterrupt) as kept_traceback, client.lock("lock", ttl=3600):
            pass
        with pytest.raises(KeyboardInterrupt):
            print("watching")
            next(watch)
        assert client.put("key", "").revision == next(watch).revision
    """
    with client.lock("lock", ttl=3600), client.watch("lock/", prefix=True) as queue, script(quorate, text) as process:
        queue.next(PATIENCE)
        process.send_signal(signal.SIGINT)
        assert queue.next(PATIENCE).item is None
        assert process.stdout.readline() == "watching\n"
        process.send_signal(signal.SIGINT)


def test_interpreter_exits_while_daemon_threads_work(quorate):
    text = """
        client = Client()
        def write():
            while True:
                client.put("key", "")
        for work in [write, write, lambda: list(client.watch("key")), lambda: list(client.watch("idle"))]:
            threading.Thread(target=work, daemon=True).start()
        lease = client.lease()
        lease.acquire()
    """
    for _ in range(5):
        with script(quorate, text):
            pass


def test_forked_child_neither_uses_nor_releases_what_is_its_parents(quorate):
    text = """
        with Client() as client, client.lock("lock", ttl=3600) as lock, client.watch("child") as watch:
            if os.fork() == 0:
                for use in [lambda: client.put("child", "inherited"), lambda: next(watch), lock.release]:
                    with pytest.raises(ClosedError, match="parent process"):
                        use()
                assert not lock.is_held
                Client().put("child", "new")
                sys.exit()
            assert os.wait()[1] == 0
            assert next(watch).item.text == "new"
            assert client.txn(when=[lock.is_owner()])
    """
    with script(quorate, text):
        pass


def test_lease_outlasts_a_hung_interpreter_but_not_its_process_even_with_a_child(quorate):
    text = """
        client = Client()
        lease = client.lease(ttl=10)
        lease.acquire()
        client.put("key", "leased", lease=lease)
        # A function of PyDLL keeps the GIL.
        ctypes.PyDLL(None).sleep(12)
        client.put("key", "awake", lease=lease)
        if os.fork() == 0:
            sys.stdin.read()
        os._exit(0)
    """
    with quorate.client().watch("key") as watch, script(quorate, text):
        assert [watch.next(PATIENCE).item.text, watch.next(PATIENCE).item.text] == ["leased", "awake"]
        assert watch.next(PATIENCE).item is None


def test_ctrl_c_in_any_function_of_the_client_loses_no_event_and_leaves_no_lock(quorate):
    """Python raises KeyboardInterrupt where a function begins. This tries each such place in turn."""

    def interrupt_at(place):
        calls = itertools.count()

        def trace(*_):
            if next(calls) == place:
                raise KeyboardInterrupt

        sys.settrace(trace)

    client = quorate.client()
    changes = client.watch("key")
    # At place 0, no code of the client has run yet.
    for place in range(1, 30):
        revision = client.put("key", "").revision
        try:
            interrupt_at(place)
            event = changes.next()
            sys.settrace(None)
        except KeyboardInterrupt:
            assert changes.revision < revision
            event = changes.next()
        assert event.revision == revision

        with suppress(KeyboardInterrupt):
            with client.lock("lock") as lock:
                interrupt_at(place)
            sys.settrace(None)
        assert not lock.is_held
