"""Explains the difference between two observations of a disk as single writes and deletions."""

from language import CheckError
from projection import Message


class Log:
    def __init__(self, replica):
        self.replica = replica
        self.synced = []
        self.unsynced = []

    def expand(self, record):
        """The record of a primary's own new-view is also the record of its pre-prepares."""
        return [record, *record.chosen] if record.by == self.replica else [record]

    def append(self, record):
        self.unsynced += self.expand(record)

    def reservation(self):
        return next((it for it in reversed(self.synced) if it.kind == "reservation"), Message("reservation"))

    def stable(self):
        return max((it.seq for it in self.synced if it.kind == "stable"), default=0)

    def advance_to(self, records):
        """Returns the records to write, and then those to delete, after which the log has exactly these records.

        One sync may both write a record and compact it away. `unsynced` supplies such records, and the original order.
        It is only a hint: whatever the disk lacks is deleted again, under the guard of that deletion.
        """
        before, stable = dict.fromkeys(self.synced), self.stable()
        self.synced = [part for record in records for part in self.expand(record)]
        if self.stable() < stable:
            raise CheckError(f"replica {self.replica} lost its stable checkpoint, which no action does")
        after = dict.fromkeys(self.synced)
        new = [it for it in after if it not in before]
        count = max((self.unsynced.index(it) + 1 for it in new if it in self.unsynced), default=0)
        hinted = [it for it in self.unsynced[:count] if it in after or self.is_superseded(it)]
        del self.unsynced[:count]
        written = [it for it in dict.fromkeys(hinted + new) if it not in before]
        return written, [it for it in (*before, *written) if it not in after]

    def is_superseded(self, record):
        """Whether a compaction explains a missing record. Otherwise a crash has lost it, and it was never written."""
        if record.kind in ("view_change", "new_view") or record.seq <= self.stable():
            return True
        views = (it.view for it in self.synced if it.kind in ("view_change", "new_view"))
        return record.kind == "vote" and record.view < max(views, default=0)
