"""The client for asyncio. It has the methods of the blocking one."""

import asyncio
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from os import PathLike
from typing import Any, TypeVar

from . import _native, _operations
from ._errors import Error
from ._native import Connection, Operation
from ._operations import AnyKey, BaseLease, BaseLock, BaseStream, T, Task
from ._results import ChangeRequest, Deleted, Event, Executed, Found, History, Item, TxnResult
from ._results import to_event, to_item, to_request
from ._txn import Action, Condition, Data, Delete, Leased, Put, encode


class Waking:
    """Wakes the tasks whose calls should be polled. The event loop watches the bell only while there are calls."""

    def __init__(self, connection: Connection) -> None:
        self.bell = connection.new_bell()
        self._connection = connection
        self._numbers = itertools.count()
        self._waiting: dict[int, asyncio.Event] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    @contextmanager
    def one_call(self) -> Iterator[tuple[int, asyncio.Event]]:
        loop = asyncio.get_running_loop()
        if self._loop is None:
            self._loop = loop
            loop.add_reader(self.bell.fileno(), self._wake)
        elif self._loop is not loop:
            raise RuntimeError("another event loop is using this client: create one for each loop")
        number = next(self._numbers)
        self._waiting[number] = asyncio.Event()
        try:
            yield number, self._waiting[number]
        finally:
            del self._waiting[number]
            # A forked child shares the selector, and would remove the bell for its parent, too.
            if not self._waiting and not self._connection.is_inherited():
                loop.remove_reader(self.bell.fileno())
                self._loop = None

    def _wake(self) -> None:
        for number in self.bell.take():
            if woken := self._waiting.get(number):
                woken.set()


class AsyncClient:
    """Signs each request, and believes only what enough replicas agree on. Share one between all tasks of an event loop.

    `config` is the path of a client's file, by default that in `QUORATE_CONFIG`. `timeout` limits each request, in seconds.
    The client connects in the background.

    With `receipt=True`, a result has a receipt that anybody can `verify`. A write that is cancelled may still be executed.
    """

    def __init__(self, config: str | PathLike[str] | None = None, *, timeout: float | None = None) -> None:
        self._connection = _operations.connect(config, timeout)
        self._waking = Waking(self._connection)

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends all requests and watches. Leases of holders and of waiters expire. In a forked child, this does nothing."""
        if not self._connection.is_inherited():
            await self._run(Task(Connection.close, _operations.ignore))

    async def get(self, key: Data, *, revision: int | None = None) -> Item | None:
        """Reads a key, as of now or of an earlier revision."""
        return await self._run(_operations.get(key, revision))

    async def get_with_receipt(self, key: Data) -> Found:
        """Reads a key, with a proof of what it holds. That takes as long as a write."""
        return await self._run(_operations.get_with_receipt(key))

    async def history(self, key: Data, *, revision: int | None = None, limit: int | None = None, receipt: bool = False) -> History:
        """Who has changed a key, when, and who agreed: one page of at most 256 changes, back from now or from `revision`.

        It takes as long as a write, so use `watch` to follow a key.
        """
        return await self._run(_operations.history(key, revision, limit, receipt))

    async def put(self, key: Data, value: Data, *, lease: Leased | None = None, receipt: bool = False) -> Executed:
        """Writes a key. With a lease, the key is deleted when that ends."""
        return await self._run(_operations.put(Put(key, value, lease=lease), receipt))

    async def delete(self, key: Data, *, prefix: bool = False, receipt: bool = False) -> Deleted:
        """Deletes a key, or with `prefix` all keys that begin with it."""
        return await self._run(_operations.delete(Delete(key, prefix=prefix), receipt))

    async def txn(
        self, *, when: Iterable[Condition] = (), then: Iterable[Action] = (), otherwise: Iterable[Action] = (), receipt: bool = False
    ) -> TxnResult:
        """Runs `then` if all conditions hold, and else `otherwise`, in one atomic step."""
        return await self._run(_operations.txn(when, then, otherwise, receipt))

    async def items(self, prefix: Data) -> "AsyncStream[Item]":
        """All keys that begin with this, in order, and as of one revision. They are fetched page by page."""
        return await self._stream(lambda connection: connection.items(encode(prefix)), to_item)

    async def watch(self, key: Data, *, prefix: bool = False, after: int | None = None) -> "AsyncStream[Event]":
        """The changes of ONE key, or with `prefix` of all keys that begin with it.

        They come from now on, or after a revision, in order and without gaps. It waits out failures of the cluster.
        """
        return await self._stream(lambda connection: connection.watch(encode(key), prefix, after), to_event)

    def lease(self, ttl: float = 15.0) -> "AsyncLease":
        """A lease for an `async with` block. It is renewed in the background, and ends `ttl` seconds after this process."""
        return AsyncLease(self, ttl)

    def lock(self, name: Data, *, ttl: float = 15.0, timeout: float | None = None) -> "AsyncLock":
        """A lock for an `async with` block, with a lease of its own. Its queue is under `NAME/`.

        Waiting for more than `timeout` seconds raises `TimeoutError`. Even a free lock takes two writes.
        """
        return AsyncLock(self, ttl, encode(name), timeout)

    async def request_change(
        self, edits: Mapping[AnyKey, Data | None], *, replaces: Mapping[AnyKey, int] | None = None, receipt: bool = False
    ) -> ChangeRequest:
        """Requests new values for keys under a consent policy, and consents to them. None deletes a key.

        `replaces` has the `modified` revisions that keys must still have, or 0 for those that must not exist.
        """
        return await self._run(_operations.consent(_operations.request_change(edits, replaces), receipt))

    async def approve(self, number: int, *, receipt: bool = False) -> ChangeRequest:
        """Consents to a change request. The last consent that it needs executes it."""
        return await self._run(_operations.consent(Operation.approve(number), receipt))

    async def withdraw(self, number: int, *, receipt: bool = False) -> ChangeRequest:
        """Takes a consent back, or declines to give it. This is final."""
        return await self._run(_operations.consent(Operation.withdraw(number), receipt))

    async def change_request(self, number: int, *, receipt: bool = False) -> ChangeRequest:
        """Reads a change request."""
        return await self._run(_operations.consent(Operation.show(number), receipt))

    async def change_requests(self) -> "AsyncStream[ChangeRequest]":
        """All change requests that the store keeps, open or closed, the oldest first."""
        return await self._stream(Connection.change_requests, to_request)

    async def watch_change_requests(self) -> "AsyncStream[ChangeRequest]":
        """The change requests that wait for this party's consent: the current ones, and all later ones."""
        return await self._stream(Connection.watch_change_requests, to_request)

    async def wrong_answers(self) -> dict[str, int]:
        """How often each replica has lied to this client, and was outvoted. The logger `quorate_client` warns of that, too."""
        return await self._run(Task(Connection.wrong_answers, dict[str, int]))

    async def _stream(self, start: Callable[[Connection], _native.Call], convert: Callable[[Any], T]) -> "AsyncStream[T]":
        return await self._run(Task(start, lambda native: AsyncStream(self, native, convert)))

    async def _run(self, task: Task[T]) -> T:
        with _operations.running(task, self._connection) as call, self._waking.one_call() as (number, woken):
            while (done := call.poll(self._waking.bell, number)) is None:
                await woken.wait()
                woken.clear()
            return task.convert(done[0])


class AsyncStream(BaseStream[T]):
    """An iterator that can be closed, also by an `async with` block. If its wait is cancelled, it continues without a loss."""

    def __init__(self, client: AsyncClient, native: _native.Stream, convert: Callable[[Any], T]) -> None:
        super().__init__(native, convert)
        self._client = client

    async def __aenter__(self) -> "AsyncStream[T]":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> "AsyncStream[T]":
        return self

    async def __anext__(self) -> T:
        while True:
            # With a backlog, nothing else would let other tasks run.
            await asyncio.sleep(0)
            returned = self._returned
            found = await self._client._run(self._entry_after(returned))
            if found is None:
                raise StopAsyncIteration
            # Another task may have been faster.
            if self._returned == returned:
                self._returned = returned + 1
                return found


AnyLease = TypeVar("AnyLease", bound="AsyncLease")


class AsyncLease(BaseLease):
    """See `AsyncClient.lease`. It is renewed even while the interpreter hangs, and revoked if it is garbage-collected."""

    def __init__(self, client: AsyncClient, ttl: float, lock: bytes | None = None, timeout: float | None = None) -> None:
        super().__init__(ttl, lock)
        self._client = client
        self._timeout = timeout

    async def __aenter__(self: AnyLease) -> AnyLease:
        await self.acquire()
        return self

    async def __aexit__(self, raised: type[BaseException] | None, *_: object) -> None:
        try:
            await self.release()
        except Error:
            # The block's own exception matters more, and a forked child has nothing to release.
            if raised is None and not self._client._connection.is_inherited():
                raise

    async def acquire(self) -> None:
        """Waits until it is held. If that is cancelled, nothing stays held."""
        with self._acquiring() as task:
            try:
                self._hold = await asyncio.wait_for(self._client._run(task), self._timeout)
            except asyncio.TimeoutError:
                # Before Python 3.11, this is another class than the blocking client's.
                raise TimeoutError(f"still waiting after {self._timeout} seconds") from None

    async def release(self) -> None:
        """Ends the lease, and deletes its keys. Raises `LeaseLostError` if it has ended before."""
        await self._client._run(self._release())

    async def wait_lost(self) -> None:
        """Waits until it may no longer be held."""
        await self._client._run(self._loss())


class AsyncLock(AsyncLease, BaseLock):
    """See `AsyncClient.lock`. It is not reentrant, and serves one task at a time."""
