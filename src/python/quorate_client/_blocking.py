"""The client for ordinary code, and for threads."""

import math
import select
import time
from collections.abc import Callable, Iterable, Mapping
from os import PathLike
from typing import Any, TypeVar

from . import _native, _operations
from ._errors import Error
from ._native import Connection, Operation
from ._operations import AnyKey, BaseLease, BaseLock, BaseStream, T, Task
from ._results import ChangeRequest, Deleted, Event, Executed, Found, History, Item, TxnResult
from ._results import to_event, to_item, to_request
from ._txn import Action, Condition, Data, Delete, Leased, Put, encode

# Python runs a signal's handler only when its main thread is awake, and the system may wake another thread instead.
MAX_SLEEP_SECONDS = 0.5


class Client:
    """Signs each request, and believes only what enough replicas agree on. Share one between all threads.

    `config` is the path of a client's file, by default that in `QUORATE_CONFIG`. `timeout` limits each request, in seconds.
    The client connects in the background.

    With `receipt=True`, a result has a receipt that anybody can `verify`. A write that is interrupted may still be executed.
    """

    def __init__(self, config: str | PathLike[str] | None = None, *, timeout: float | None = None) -> None:
        self._connection = _operations.connect(config, timeout)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends all requests and watches. Leases of holders and of waiters expire. In a forked child, this does nothing."""
        if not self._connection.is_inherited():
            self._run(Task(Connection.close, _operations.ignore))

    def get(self, key: Data, *, revision: int | None = None) -> Item | None:
        """Reads a key, as of now or of an earlier revision."""
        return self._run(_operations.get(key, revision))

    def get_with_receipt(self, key: Data) -> Found:
        """Reads a key, with a proof of what it holds. That takes as long as a write."""
        return self._run(_operations.get_with_receipt(key))

    def history(self, key: Data, *, revision: int | None = None, limit: int | None = None, receipt: bool = False) -> History:
        """Who has changed a key, when, and who agreed: one page of at most 256 changes, back from now or from `revision`.

        It takes as long as a write, so use `watch` to follow a key.
        """
        return self._run(_operations.history(key, revision, limit, receipt))

    def put(self, key: Data, value: Data, *, lease: Leased | None = None, receipt: bool = False) -> Executed:
        """Writes a key. With a lease, the key is deleted when that ends."""
        return self._run(_operations.put(Put(key, value, lease=lease), receipt))

    def delete(self, key: Data, *, prefix: bool = False, receipt: bool = False) -> Deleted:
        """Deletes a key, or with `prefix` all keys that begin with it."""
        return self._run(_operations.delete(Delete(key, prefix=prefix), receipt))

    def txn(
        self, *, when: Iterable[Condition] = (), then: Iterable[Action] = (), otherwise: Iterable[Action] = (), receipt: bool = False
    ) -> TxnResult:
        """Runs `then` if all conditions hold, and else `otherwise`, in one atomic step."""
        return self._run(_operations.txn(when, then, otherwise, receipt))

    def items(self, prefix: Data) -> "Stream[Item]":
        """All keys that begin with this, in order, and as of one revision. They are fetched page by page."""
        return self._stream(lambda connection: connection.items(encode(prefix)), to_item)

    def watch(self, key: Data, *, prefix: bool = False, after: int | None = None) -> "Stream[Event]":
        """The changes of ONE key, or with `prefix` of all keys that begin with it.

        They come from now on, or after a revision, in order and without gaps. It waits out failures of the cluster.
        """
        return self._stream(lambda connection: connection.watch(encode(key), prefix, after), to_event)

    def lease(self, ttl: float = 15.0) -> "Lease":
        """A lease for a `with` block. It is renewed in the background, and ends `ttl` seconds after this process."""
        return Lease(self, ttl)

    def lock(self, name: Data, *, ttl: float = 15.0, timeout: float | None = None) -> "Lock":
        """A lock for a `with` block, with a lease of its own. Its queue is under `NAME/`.

        Waiting for more than `timeout` seconds raises `TimeoutError`. Even a free lock takes two writes.
        """
        return Lock(self, ttl, encode(name), timeout)

    def request_change(
        self, edits: Mapping[AnyKey, Data | None], *, replaces: Mapping[AnyKey, int] | None = None, receipt: bool = False
    ) -> ChangeRequest:
        """Requests new values for keys under a consent policy, and consents to them. None deletes a key.

        `replaces` has the `modified` revisions that keys must still have, or 0 for those that must not exist.
        """
        return self._run(_operations.consent(_operations.request_change(edits, replaces), receipt))

    def approve(self, number: int, *, receipt: bool = False) -> ChangeRequest:
        """Consents to a change request. The last consent that it needs executes it."""
        return self._run(_operations.consent(Operation.approve(number), receipt))

    def withdraw(self, number: int, *, receipt: bool = False) -> ChangeRequest:
        """Takes a consent back, or declines to give it. This is final."""
        return self._run(_operations.consent(Operation.withdraw(number), receipt))

    def change_request(self, number: int, *, receipt: bool = False) -> ChangeRequest:
        """Reads a change request."""
        return self._run(_operations.consent(Operation.show(number), receipt))

    def change_requests(self) -> "Stream[ChangeRequest]":
        """All change requests that the store keeps, open or closed, the oldest first."""
        return self._stream(Connection.change_requests, to_request)

    def watch_change_requests(self) -> "Stream[ChangeRequest]":
        """The change requests that wait for this party's consent: the current ones, and all later ones."""
        return self._stream(Connection.watch_change_requests, to_request)

    def wrong_answers(self) -> dict[str, int]:
        """How often each replica has lied to this client, and was outvoted. The logger `quorate_client` warns of that, too."""
        return self._run(Task(Connection.wrong_answers, dict[str, int]))

    def _stream(self, start: Callable[[Connection], _native.Call], convert: Callable[[Any], T]) -> "Stream[T]":
        return self._run(Task(start, lambda native: Stream(self, native, convert)))

    def _run(self, task: Task[T], timeout: float | None = None) -> T:
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        with _operations.running(task, self._connection) as call:
            # A bell for each thread would not do: a signal's handler may make a call inside another.
            bell = self._connection.new_bell()
            poller = select.poll()
            poller.register(bell, select.POLLIN)
            while (done := call.poll(bell, 0)) is None:
                left = deadline - time.monotonic()
                if left <= 0:
                    raise TimeoutError(f"still waiting after {timeout} seconds")
                poller.poll(min(left, MAX_SLEEP_SECONDS) * 1000)
                bell.take()
            return task.convert(done[0])


class Stream(BaseStream[T]):
    """An iterator that can be closed, also by a `with` block. If its wait is interrupted, it continues without a loss."""

    def __init__(self, client: Client, native: _native.Stream, convert: Callable[[Any], T]) -> None:
        super().__init__(native, convert)
        self._client = client

    def __enter__(self) -> "Stream[T]":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> "Stream[T]":
        return self

    def next(self, timeout: float | None = None) -> T:
        """Like `next(stream)`, but raises `TimeoutError` after that many seconds."""
        while True:
            returned = self._returned
            found = self._client._run(self._entry_after(returned), timeout)
            if found is None:
                raise StopIteration
            # Another thread may have been faster. From here on, there is no call at which Ctrl-C could strike.
            if self._returned == returned:
                self._returned = returned + 1
                return found

    __next__ = next


AnyLease = TypeVar("AnyLease", bound="Lease")


class Lease(BaseLease):
    """See `Client.lease`. It is renewed even while the interpreter hangs, and revoked if it is garbage-collected."""

    def __init__(self, client: Client, ttl: float, lock: bytes | None = None, timeout: float | None = None) -> None:
        super().__init__(ttl, lock)
        self._client = client
        self._timeout = timeout

    def __enter__(self: AnyLease) -> AnyLease:
        self.acquire()
        return self

    def __exit__(self, raised: type[BaseException] | None, *_: object) -> None:
        try:
            self.release()
        except Error:
            # The block's own exception matters more, and a forked child has nothing to release.
            if raised is None and not self._client._connection.is_inherited():
                raise
        except BaseException:
            # Ctrl-C may have struck before the release has begun.
            self._acquired().abandon()
            self._is_in_use = False
            raise

    def acquire(self) -> None:
        """Waits until it is held. If that is interrupted, nothing stays held."""
        with self._acquiring() as task:
            self._hold = self._client._run(task, self._timeout)

    def release(self) -> None:
        """Ends the lease, and deletes its keys. Raises `LeaseLostError` if it has ended before."""
        self._client._run(self._release())

    def wait_lost(self, timeout: float | None = None) -> None:
        """Waits until it may no longer be held. Raises `TimeoutError` after that many seconds."""
        self._client._run(self._loss(), timeout)


class Lock(Lease, BaseLock):
    """See `Client.lock`. It is not reentrant, and serves one thread at a time."""
