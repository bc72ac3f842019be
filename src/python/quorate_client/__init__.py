"""A client for Quorate. It signs each request, and believes only what enough replicas agree on.

    with Client("config/client-acme.toml") as client:
        client.put("acme/price", "42")

`AsyncClient` is the same for asyncio. `quorate_client.testing` has a fixture for pytest, with malicious replicas.
"""

from ._asyncio import AsyncClient, AsyncLease, AsyncLock, AsyncStream
from ._blocking import Client, Lease, Lock, Stream
from ._errors import (
    ClosedError,
    CompactedError,
    ConfigError,
    Error,
    LeaseLostError,
    NoReceiptError,
    NotProvenError,
    NotSentError,
    OutcomeUnknownError,
    RefusedError,
    UnavailableError,
)
from ._receipts import Question, Verdict, verify
from ._results import Change, ChangeRequest, Deleted, Edit, Event, Executed, Found, Gap, History, Item, TxnResult
from ._txn import Action, Condition, Delete, Get, Key, Put

__all__ = [
    "Action",
    "AsyncClient",
    "AsyncLease",
    "AsyncLock",
    "AsyncStream",
    "Change",
    "ChangeRequest",
    "Client",
    "ClosedError",
    "CompactedError",
    "Condition",
    "ConfigError",
    "Delete",
    "Deleted",
    "Edit",
    "Error",
    "Event",
    "Executed",
    "Found",
    "Gap",
    "Get",
    "History",
    "Item",
    "Key",
    "Lease",
    "LeaseLostError",
    "Lock",
    "NoReceiptError",
    "NotProvenError",
    "NotSentError",
    "OutcomeUnknownError",
    "Put",
    "Question",
    "RefusedError",
    "Stream",
    "TxnResult",
    "UnavailableError",
    "Verdict",
    "verify",
]


def __getattr__(name: str) -> None:
    if name in ("Expect", "Proof"):
        raise ImportError(
            "Expect and Proof were replaced by Question and Verdict: use Question.state for what a key holds, "
            "and Question.change for what it was once set to"
        )
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
