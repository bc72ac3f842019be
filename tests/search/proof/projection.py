"""The messages of a trace, and what they say about one sequence number."""

from typing import NamedTuple

from interpreter import Structure
from state import is_enough


class Message(NamedTuple):
    """A message, certificate or log record, as `proof_trace.rs` describes it."""

    kind: str
    view: int = 0
    seq: int = 0
    digest: str = ""
    by: int = None
    signers: tuple = ()
    stable: "Message" = None
    prepared: tuple = ()
    view_changes: tuple = ()
    chosen: tuple = ()

    def __repr__(self):
        return f"<{self.kind} v{self.view} {self.digest}>"

    def __hash__(self):
        return hash(self[:5])

    def walk(self):
        """Yields all messages within this one, and then this one."""
        for part in filter(None, (self.stable, *self.prepared, *self.view_changes, *self.chosen)):
            yield from part.walk()
        yield self


def decode_object(fields):
    fields = {name: tuple(value) if isinstance(value, list) else value for name, value in fields.items()}
    return Message(**fields) if "kind" in fields else fields


class Number(Structure):
    """One instance of the specification. Its methods interpret the immutable symbols of `state.py`."""

    def __init__(self, epoch, seq, batches):
        self.epoch, self.seq = epoch, seq
        self.Replica, self.View, self.Batch = epoch.members, epoch.views, batches
        super().__init__(epoch.coverage)

    def __str__(self):
        return f"number {self.seq}"

    def first(self):
        return 0

    def le(self, earlier, later):
        return earlier <= later

    def correct(self, replica):
        return replica not in self.epoch.faulty

    def member(self, replica, group):
        return replica in group

    def is_quorum(self, group):
        return is_enough(len(set(group).intersection(self.Replica)), len(self.Replica))

    def covers(self, view_change):
        return view_change.stable is not None and view_change.stable.seq >= self.seq

    def reports(self, view_change, view):
        return any(it.seq == self.seq and it.view >= view for it in view_change.prepared)

    def senders(self, new_view):
        return [it.by for it in new_view.view_changes]

    def view_change_of(self, new_view, replica):
        return next(it for it in new_view.view_changes if it.by == replica)

    def skips(self, new_view):
        """As in `Views::chosen_by`, the primary is free only after the last pre-prepare, or else the checkpoint."""
        if new_view.chosen:
            return self.seq < new_view.chosen[-1].seq and not self.chooses(new_view)
        return any(map(self.covers, new_view.view_changes))

    def chooses(self, new_view):
        return self.choice(new_view) is not None

    def choice(self, new_view):
        return next((it.digest for it in new_view.chosen if it.seq == self.seq), None)
