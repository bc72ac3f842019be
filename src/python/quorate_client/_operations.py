"""What the blocking and the asynchronous client have in common. They differ only in how they wait."""

import logging
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from . import _native
from ._errors import ConfigError, NoReceiptError, translated
from ._native import Call, Connection, Operation
from ._results import ChangeRequest, Deleted, Edit, Executed, Found, Gap, History, Item, TxnResult
from ._results import to_history_line, to_item, to_optional_item, to_request
from ._txn import Action, Condition, Data, Delete, Get, Key, Put, encode, encode_optional

T = TypeVar("T")
LOG = logging.getLogger("quorate_client")


@dataclass
class Task(Generic[T]):
    """How to start a native call, and what to make of its result."""

    start: Callable[[Connection], Call]
    convert: Callable[[Any], T]


def ignore(_: object) -> None:
    pass


def connect(config: str | os.PathLike[str] | None, timeout: float | None) -> Connection:
    if config is None:
        config = os.environ.get("QUORATE_CONFIG")
    if config is None:
        raise ConfigError("no configuration: pass the path of a client's file, or set QUORATE_CONFIG")
    with translated():
        # Python code must not run beneath Rust's, or the interpreter's exit could abort in a daemon thread.
        return Connection(os.fspath(config), timeout)


@contextmanager
def running(task: Task[T], connection: Connection) -> Iterator[Call]:
    with translated():
        call = task.start(connection)
        try:
            yield call
        finally:
            call.end()
            for warning in connection.take_warnings():
                LOG.warning("%s", warning)


def execute(operation: Operation, wants_receipt: bool, create: Callable[[int, bytes, Any], T]) -> Task[T]:
    def convert(answer: Any) -> T:
        revision, outcome, receipt = answer
        result = create(revision, receipt or b"", outcome)
        if wants_receipt and not receipt:
            error = NoReceiptError("the operation was executed, but too few replicas have signed its receipt in time")
            error.result = result
            raise error
        return result

    return Task(lambda connection: connection.execute(operation, wants_receipt), convert)


def get(key: Data, revision: int | None) -> Task[Item | None]:
    return Task(lambda connection: connection.get(encode(key), revision), to_optional_item)


def get_with_receipt(key: Data) -> Task[Found]:
    return execute(Operation.single(Get(key)), True, lambda at, receipt, item: Found(at, receipt, to_optional_item(item)))


def history(key: Data, revision: int | None, limit: int | None, wants_receipt: bool) -> Task[History]:
    def create(at: int, receipt: bytes, fields: Any) -> History:
        lines = [to_history_line(line) for line in fields["lines"]]
        has_gap = any(isinstance(line, Gap) for line in lines)
        is_restored = fields["is_cluster_restored"]
        is_complete = not revision and fields["next"] is None and not has_gap and not is_restored
        return History(at, receipt, fields["present"], lines, fields["next"], is_complete, is_restored)

    return execute(Operation.history(encode(key), revision or 0, limit or 0), wants_receipt, create)


def put(action: Put, wants_receipt: bool) -> Task[Executed]:
    return execute(Operation.single(action), wants_receipt, lambda at, receipt, _: Executed(at, receipt))


def delete(action: Delete, wants_receipt: bool) -> Task[Deleted]:
    return execute(Operation.single(action), wants_receipt, Deleted)


def txn(when: Iterable[Condition], then: Iterable[Action], otherwise: Iterable[Action], wants_receipt: bool) -> Task[TxnResult]:
    def create(revision: int, receipt: bytes, fields: Any) -> TxnResult:
        results = [to_item(result) if isinstance(result, dict) else result for result in fields["results"]]
        return TxnResult(revision, receipt, fields["succeeded"], list(results))

    conditions = list(when)
    if not all(isinstance(condition, Condition) for condition in conditions):
        raise TypeError('a condition compares a field of a key, as in Key("price").value == "42"')
    return execute(Operation.txn(conditions, list(then), list(otherwise)), wants_receipt, create)


AnyKey = TypeVar("AnyKey", bound=Data)


def request_change(edits: Mapping[AnyKey, Data | None], replaces: Mapping[AnyKey, int] | None) -> Operation:
    revisions = {encode(key): revision for key, revision in (replaces or {}).items()}
    plain = [Edit(encode(key), encode_optional(value), revisions.pop(encode(key), None)) for key, value in edits.items()]
    if revisions:
        raise ValueError(f"`replaces` has keys that are not edited: {list(revisions)}")
    return Operation.request_change(plain)


def consent(operation: Operation, wants_receipt: bool) -> Task[ChangeRequest]:
    return execute(operation, wants_receipt, lambda _, receipt, fields: to_request(fields, receipt))


class BaseStream(Generic[T]):
    def __init__(self, native: _native.Stream, convert: Callable[[Any], T]) -> None:
        self._native = native
        self._convert = convert
        self._returned = 0

    def _entry_after(self, returned: int) -> Task[T | None]:
        return Task(lambda _: self._native.next(returned), lambda fields: None if fields is None else self._convert(fields))

    @property
    def revision(self) -> int:
        """The revision of a list of keys, or that up to which a watch has returned all events. Pass it as `after`."""
        with translated():
            return self._native.revision(self._returned)

    def close(self) -> None:
        """Ends the iteration, also for whoever waits in it."""
        self._native.close()


class BaseLease:
    def __init__(self, ttl: float, lock: bytes | None) -> None:
        self._ttl = ttl
        self._lock = lock
        self._hold: _native.Hold | None = None
        self._lost_hold: _native.Hold | None = None
        self._is_in_use = False

    @property
    def lease_id(self) -> int:
        """The number of the lease."""
        return self._acquired().lease

    @property
    def is_held(self) -> bool:
        """Whether the lease cannot have expired yet, and was not released. It may expire right after this check.

        Only `wait_lost` notices that another client has revoked it, or has deleted a lock's key.
        """
        return self._hold is not None and self._hold is not self._lost_hold and self._hold.is_held()

    def _acquired(self) -> _native.Hold:
        if self._hold is None:
            raise RuntimeError("this is not acquired yet: use it in a `with` block, or call acquire()")
        return self._hold

    @contextmanager
    def _acquiring(self) -> Iterator[Task[_native.Hold]]:
        # With two users, one whose lease has expired would release the lock of the other.
        if self._is_in_use:
            raise RuntimeError("this is in use already: let each thread or task get its own from the client")
        self._is_in_use = True
        try:
            yield Task(lambda connection: connection.hold(self._ttl, self._lock), lambda hold: hold)
        except BaseException:
            self._is_in_use = False
            raise

    def _release(self) -> Task[None]:
        hold = self._acquired()
        self._is_in_use = False
        return Task(lambda _: hold.release(), ignore)

    def _loss(self) -> Task[None]:
        hold = self._acquired()

        def note_loss(_: object) -> None:
            self._lost_hold = hold

        return Task(lambda _: hold.lost(), note_loss)


class BaseLock(BaseLease):
    @property
    def token(self) -> int:
        """The fencing token. It is above that of each earlier holder, so another system can refuse those."""
        return self._acquired().token

    def is_owner(self) -> Condition:
        """A condition with which a transaction takes effect only while this lock is held."""
        return Key(self._acquired().key).created == self.token
