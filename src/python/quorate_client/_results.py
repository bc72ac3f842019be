"""What the methods of a client return. Enough replicas have agreed on each of these."""

from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Any, Literal


@dataclass(frozen=True)
class Item:
    """A key with its value."""

    key: bytes
    value: bytes
    created: int
    """The revision at which the key was created."""
    modified: int
    """The revision of its latest write."""
    version: int
    """The number of writes since its creation."""
    lease: int | None
    writer: str
    """The client that wrote it last. If the cluster fails right after a transaction, it may be a number, such as "#7"."""
    party: str | None
    """The party of that client, if it has one."""

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


@dataclass(frozen=True)
class Event:
    """A change of a key. Those of one transaction have the same revision."""

    key: bytes
    item: Item | None
    """None if the key was deleted."""
    revision: int
    writer: str | None
    """The client that wrote or deleted the key; None if its lease has expired."""
    party: str | None
    """The party of that client, if it has one."""


@dataclass(frozen=True)
class Executed:
    """An operation that the cluster has executed."""

    revision: int
    """The revision of the store after it."""
    receipt: bytes = field(repr=False)
    """The contents of a receipt file. Empty unless you have asked for one."""


@dataclass(frozen=True)
class Found(Executed):
    """A read with its receipt."""

    item: Item | None


@dataclass(frozen=True)
class Deleted(Executed):
    """A deletion, with the number of keys that it has found."""

    count: int


@dataclass(frozen=True)
class TxnResult(Executed):
    """A transaction. It is true if it has `succeeded`."""

    succeeded: bool
    """Whether all conditions held."""
    results: list[Item | int | None]
    """For each action that was run: what a `Get` has found, the count of a `Delete`, or None for a `Put`."""

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True)
class Edit:
    """What a change request does to one key."""

    key: bytes
    value: bytes | None
    """None deletes the key."""
    replaces: int | None
    """When the key was last modified; 0 if it does not exist."""


@dataclass(frozen=True)
class ChangeRequest:
    """Edits that need the consent of several parties."""

    number: int
    status: Literal["open", "executed", "withdrawn", "rejected", "stale", "superseded"]
    proposer: str
    time: datetime
    """When it was proposed, by the agreed time."""
    consents: list[str]
    withdrawn: list[str]
    awaited: list[str]
    """The parties that can still consent, if it is open."""
    executed_at: int | None
    """The revision of its edits."""
    edits: list[Edit]
    receipt: bytes = field(repr=False)
    """Empty unless you have asked for one."""


@dataclass(frozen=True)
class Change:
    """A write or a deletion in the history of a key."""

    revision: int
    time: datetime | None
    """The agreed time; None if the cause is unknown."""
    writer: str | None
    """The client that made it, or gave the last consent; None if a lease has expired."""
    party: str | None
    """The party of that client, if it has one."""
    cause: Literal["alone", "consent", "amendment", "expiry", "revocation", "unknown"]
    """It is unknown for a change that was compacted, or made before protocol version 4."""
    consent: list[str]
    """The parties that are known to have consented. The first one proposed it."""
    is_deleted: bool
    value: bytes | None
    """Also None if the value was compacted, or has more than 256 bytes. Its `sha256` and `size` remain."""
    sha256: str | None
    size: int | None
    is_restored: bool
    """Whether it is from before a restore. Then only this cluster's founders vouch for it."""


@dataclass(frozen=True)
class Gap:
    """Revisions that were compacted, and may have changed the key."""

    first_revision: int
    last_revision: int


@dataclass(frozen=True)
class History(Executed):
    """One page of the history of a key."""

    present_revision: int | None
    """The revision of the key's present value; None if it is absent."""
    lines: list[Change | Gap]
    """The latest first."""
    omitted_through_revision: int | None
    """Pass it as `revision` to get the earlier changes. None on the last page."""
    is_complete: bool
    """Whether this page has every change that the key has ever had."""
    is_cluster_restored: bool
    """If so, the old cluster's last changes may be missing without a gap, even consented ones."""

    @property
    def changes(self) -> list[Change]:
        """The lines without the gaps."""
        return [line for line in self.lines if isinstance(line, Change)]


def to_item(fields: Any) -> Item:
    return Item(**fields)


def to_optional_item(fields: Any) -> Item | None:
    return None if fields is None else Item(**fields)


def to_event(fields: Any) -> Event:
    return Event(fields["key"], to_optional_item(fields["item"]), fields["revision"], fields["writer"], fields["party"])


def to_history_line(fields: Any) -> Change | Gap:
    if "first_revision" in fields:
        return Gap(**fields)
    time = fields.pop("time")
    return Change(**fields, time=None if time is None else to_time(time))


def to_request(fields: Any, receipt: bytes = b"") -> ChangeRequest:
    edits = [Edit(**edit) for edit in fields.pop("edits")]
    time = to_time(fields.pop("time"))
    return ChangeRequest(**fields, time=time, edits=edits, receipt=receipt)


def to_time(microseconds: int) -> datetime:
    return datetime.fromtimestamp(0, timezone.utc) + timedelta(microseconds=microseconds)
