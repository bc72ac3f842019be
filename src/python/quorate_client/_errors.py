"""The exceptions. Each says whether the operation may have had an effect."""

from collections.abc import Iterator
from contextlib import contextmanager

from ._native import NativeError


class Error(Exception):
    """The base of all errors of Quorate."""


class RefusedError(Error):
    """The operation was refused, and had no effect."""

    reason: str = ""
    """A few fixed words, such as "permission denied" or "rate limit exceeded"."""
    receipt: bytes | None = None
    """Proves the refusal, if you have asked for a receipt and it has arrived."""


class CompactedError(RefusedError):
    """The history of that revision was deleted. List the keys again, and watch from that list's revision."""


class LeaseLostError(RefusedError):
    """The lease has ended. Its keys are gone, and another client may have had its lock meanwhile.

    A wait for a lock raises it, too, if an outage outlasts its `ttl`. It has then lost its place in the queue: wait again.
    """


class UnavailableError(Error):
    """Too few replicas have answered in time. No key of yours was changed, so it is safe to try again."""


class NotSentError(UnavailableError):
    """The write has never left this process, and will never be executed."""


class OutcomeUnknownError(Error):
    """The write may have been executed, or may still be. Repeat it only if a second execution does no harm.

    It is no `TimeoutError`, because code tends to retry those.
    """


class NoReceiptError(Error):
    """The operation was executed, but its receipt has not arrived in time."""

    result: object = None
    """What the method would have returned."""


class ClosedError(Error):
    """The client was closed, or belongs to the parent of a fork. The operation had no effect."""


class ConfigError(Error):
    """A configuration, a cluster file or a key cannot be used, or a receipt needs another release."""


class NotProvenError(Error):
    """The receipt cannot be verified, or proves something else than you expect."""


@contextmanager
def translated() -> Iterator[None]:
    """Raises the exception that the native module has named."""
    try:
        yield
    except NativeError as failure:
        name, message, reason, receipt = failure.args
        error = globals()[name](message)
        if isinstance(error, RefusedError):
            error.reason = reason
            error.receipt = receipt
        raise error from None
