"""Verifies receipts. That needs no client, no key and no connection."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from os import PathLike, fspath
from types import EllipsisType
from typing import Any

from . import _native
from ._errors import translated
from ._results import to_time
from ._txn import Data, encode, encode_optional


@dataclass(frozen=True, kw_only=True)
class Question:
    """What you want a receipt to prove. Create it with one of its methods.

    Genuine signatures are not enough, because a refused put and a revoked approval have genuine receipts, too.
    """

    kind: str
    key: bytes | None = None
    value: bytes | None = None
    is_absent: bool = False
    consent: Sequence[str] | None = None
    needed: int | None = None
    party: str | None = None
    revision: int | None = None
    max_age: float | None = None

    @staticmethod
    def state(
        key: Data,
        value: Data | None | EllipsisType = ...,
        *,
        max_age: float,
        consent: Sequence[str] | None = None,
        needed: int | None = None,
        party: str | None = None,
    ) -> "Question":
        """What did the key hold at most `max_age` seconds ago? Pass a value to require it, or None to require that there was none.

        All parties in `consent` must have agreed to the key's last change, or any `needed` of them. With `consent` or
        `party`, you need the receipt of a history, and otherwise that of a get is enough.
        """
        return Question(
            kind="state",
            key=encode(key),
            value=None if isinstance(value, EllipsisType) else encode_optional(value),
            is_absent=value is None,
            consent=consent,
            needed=needed,
            party=party,
            max_age=max_age,
        )

    @staticmethod
    def change(
        key: Data,
        value: Data | None,
        *,
        consent: Sequence[str] | None = None,
        needed: int | None = None,
        party: str | None = None,
        revision: int | None = None,
    ) -> "Question":
        """Was the key set to this value, or deleted if that is None, at some time? A later change may have undone that."""
        return Question(
            kind="change",
            key=encode(key),
            value=encode_optional(value),
            is_absent=value is None,
            consent=consent,
            needed=needed,
            party=party,
            revision=revision,
        )

    @staticmethod
    def history(key: Data, *, max_age: float) -> "Question":
        """Does the receipt show all changes of this key that the cluster still had on record?"""
        return Question(kind="history", key=encode(key), max_age=max_age)

    @staticmethod
    def refusal(*, party: str | None = None) -> "Question":
        """Was an operation refused? It may be any operation, so read the verdict's `report`."""
        return Question(kind="refusal", party=party)

    @staticmethod
    def operation() -> "Question":
        """Was an operation carried out? It may be any operation, so read the verdict's `report`."""
        return Question(kind="operation")


@dataclass(frozen=True)
class Verdict:
    """What a receipt has proven."""

    sentence: str
    """The answer in one sentence, for people."""
    exists: bool
    """Whether you asked for the state of a key, and the key existed."""
    value: bytes | None
    """What that key held. A history has only the digest of a value of more than 256 bytes, which is in `report`."""
    party: str | None
    """The party that made the change or sent the operation, if that is known. It is never one that merely read the key."""
    consent: list[str]
    """The parties that consented to the change."""
    time: datetime
    """The agreed time at which the receipt's operation ran. A change that it shows may be older."""
    epoch_has_ended: bool
    """Whether the replicas have changed their keys or members since they signed, which is routine."""
    is_cluster_restored: bool
    """If so, the answer may rest on restored data, for which only the cluster's founders vouch."""
    report: dict[str, Any] = field(repr=False)
    """All that `quorate receipt verify -o json` prints."""


def verify(
    receipt: bytes,
    question: Question,
    *,
    cluster: str | PathLike[str],
    cluster_id: str,
    restored: str | PathLike[str] | None = None,
) -> Verdict:
    """Raises `NotProvenError` unless the receipt is genuine, and proves what you ask.

    Raises `ConfigError` instead if only another release can judge the receipt.

    `cluster` is the path of a current `cluster.toml`. If a restored cluster has replaced that one, pass its file as
    `restored`, to refuse what the restore has undone. Get that file and `cluster_id` from the parties, and never from
    whoever has sent the receipt.
    """
    successor = None if restored is None else fspath(restored)
    with translated():
        fields = _native.verify(receipt, question, fspath(cluster), cluster_id, successor)
    fields.update(time=to_time(fields["time"]), report=json.loads(fields["report"]))
    return Verdict(**fields)
