"""The conditions and actions of a transaction."""

from dataclasses import dataclass
from typing import Generic, NoReturn, Protocol, TypeAlias, TypeVar

Data: TypeAlias = str | bytes
"""A key or a value. Text is encoded as UTF-8."""


def encode(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"a key or a value is str or bytes, not {type(data).__name__}")


def encode_optional(data: Data | None) -> bytes | None:
    return None if data is None else encode(data)


@dataclass(frozen=True)
class Condition:
    """A condition that the cluster checks. `Key` creates them."""

    key: bytes
    field: str
    relation: str
    operand: bytes | int

    def __bool__(self) -> NoReturn:
        # `a and b` would silently drop the first one.
        raise TypeError("only the cluster can check a condition: pass all of them as a list, in txn(when=[...])")


Operand = TypeVar("Operand", bound=Data | int)


class Field(Generic[Operand]):
    def __init__(self, key: bytes, name: str) -> None:
        self._key = key
        self._name = name

    def _compare(self, relation: str, operand: Data | int) -> Condition:
        return Condition(self._key, self._name, relation, operand if isinstance(operand, int) else encode(operand))

    def __eq__(self, operand: Operand) -> Condition:  # type: ignore[override]
        return self._compare("==", operand)

    def __ne__(self, operand: Operand) -> Condition:  # type: ignore[override]
        return self._compare("!=", operand)

    def __lt__(self, operand: Operand) -> Condition:
        return self._compare("<", operand)

    def __gt__(self, operand: Operand) -> Condition:
        return self._compare(">", operand)


class Key:
    """Makes conditions with `==`, `!=`, `<` and `>`, such as `Key("price").modified == item.modified`.

    The numbers of a missing key are 0, and each comparison of its value is false.
    """

    def __init__(self, key: Data) -> None:
        self.value: Field[Data] = Field(encode(key), "value")
        self.version: Field[int] = Field(encode(key), "version")
        self.created: Field[int] = Field(encode(key), "created")
        self.modified: Field[int] = Field(encode(key), "modified")

    def exists(self) -> Condition:
        """The key has a value."""
        return self.version > 0

    def is_absent(self) -> Condition:
        """The key has none."""
        return self.version == 0


class Leased(Protocol):
    """A lease, or a lock."""

    @property
    def lease_id(self) -> int: ...


@dataclass
class Action:
    """A step of a transaction: a `Get`, a `Put` or a `Delete`."""

    kind: str
    key: bytes
    is_prefix: bool = False
    value: bytes = b""
    lease: int = 0


class Get(Action):
    """Reads a key."""

    def __init__(self, key: Data) -> None:
        super().__init__("get", encode(key))


class Put(Action):
    """Writes a key. With a lease, the key is deleted when that ends."""

    def __init__(self, key: Data, value: Data, *, lease: Leased | None = None) -> None:
        super().__init__("put", encode(key), value=encode(value), lease=0 if lease is None else lease.lease_id)


class Delete(Action):
    """Deletes a key, or with `prefix` all keys that begin with it."""

    def __init__(self, key: Data, *, prefix: bool = False) -> None:
        super().__init__("delete", encode(key), is_prefix=prefix)
