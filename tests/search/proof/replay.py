"""Turns the events of a trace into actions. Only the guards decide whether an action is permitted."""

from collections import defaultdict

from language import CheckError
from log import Log
from projection import Number

UNKNOWN = None, None  # the view and batch of a number that a state has not executed


def replay(events, coverage):
    epochs, logs, latest = {}, defaultdict(list), {}
    for line, event in enumerate(events, 1):
        number, replica = event["epoch"], event.get("replica")
        if event["event"] == "members":
            if number not in epochs:
                epochs[number] = Epoch(event, [it for it in events if it["epoch"] == number], coverage)
            epochs[number].faulty = set(event["faulty"]) | epochs[number].departed
            continue
        if event["event"] == "disk":
            deleted = set(event["deleted"])
            logs[replica] = [it for index, it in enumerate(logs[replica]) if index not in deleted]
            logs[replica] += event["appended"]
            latest[replica] = number
        epoch = epochs.get(number)
        if epoch and replica in epoch.members and replica not in epoch.faulty:
            try:
                epoch.on_event(event, logs[replica], has_log=latest.get(replica, 0) <= number)
            except CheckError as error:
                error.args = (f"line {line}, epoch {number}, {error}",)
                raise
    coverage["a decision in a later epoch"] += sum(
        bool(it.decided) for number, epoch in epochs.items() if number > 0 for it in epoch.numbers.values()
    )


class Epoch:
    """Runs an instance of the specification for each number of an epoch."""

    def __init__(self, header, events, coverage):
        self.members, self.start, self.coverage = header["members"], header["start"], coverage
        self.faulty, self.departed = set(), set()
        messages = {it for event in events for it in (event.get("message"), *event.get("appended", ())) if it}
        messages = {part for message in messages for part in message.walk()}
        self.views = sorted({0, *(it.view for it in messages), *(event.get("view", 0) for event in events)})
        batches = defaultdict(set)
        for it in messages:
            batches[it.seq] |= {it.digest} if it.kind in ("vote", "commit", "prepared") else set()
        for event in events:
            if event["event"] == "execute":
                batches[event["seq"]].add(event["digest"])
        numbers = range(self.start + 1, max(batches, default=0) + 1)
        self.numbers = {seq: Number(self, seq, batches[seq]) for seq in numbers}
        self.logs = {replica: Log(replica) for replica in self.members}
        self.reserved = defaultdict(set)  # by replica: views and numbers
        self.decided_in = {}  # by replica and number: the view
        self.history = defaultdict(dict)  # by replica and number: the view and batch that its state has executed
        self.states = {}  # by checkpoint and digest: the history of the first replica that signed it
        self.certificates, self.view_changes = set(), set()

    def up_to(self, last):
        return [it for seq, it in self.numbers.items() if seq <= last]

    def step_all(self, action, *arguments):
        for number in self.numbers.values():
            number.step(action, *arguments)

    def on_event(self, event, log, has_log):
        n, seq = event["replica"], event.get("seq")
        match event["event"]:
            case "append" if event["message"]:
                self.logs[n].append(event["message"])
            case "disk":
                self.on_disk(n, [record for record in log if record])
            case "send" if not self.is_repeated(n, event["message"]):
                self.on_send(n, event["message"], has_log)
            case "restart":
                self.logs[n].unsynced.clear()
                self.step_all("restart", n)
            case "decide":
                self.decided_in[n, seq] = event["view"]
            case "execute":
                self.history[n][seq] = self.decided_in.get((n, seq)), event["digest"]
            case "transfer":
                self.history[n] |= next((it for (at, _), it in self.states.items() if at == seq), {})

    def is_repeated(self, n, it):
        match it.kind:
            case "vote":
                return (n, it.view, it.digest) in self.numbers[it.seq].remembers
            case "commit":
                return (n, it.view, it.digest) in self.numbers[it.seq].committed
        return (n, it.digest) in self.view_changes

    def on_send(self, n, it, has_log):
        """Handles a signature that leaves although no disk has shown its record."""
        if it.kind == "checkpoint":
            self.attest(n, it)
        elif not has_log:
            # The next epoch has erased the log (EP-2), which the proof does not model.
            self.coverage["unchecked: a replica that voted while its epoch ended"] += 1
            self.departed.add(n)
            self.faulty.add(n)
        elif it.kind == "view_change":
            self.step_all("ask", n, it.view, it, False)
        else:
            self.numbers[it.seq].step(it.kind, n, it.view, it.digest, False)

    def on_disk(self, n, records):
        reservation = self.logs[n].reservation()
        written, deleted = self.logs[n].advance_to(records)
        for record in written:
            self.on_written(n, record)
        for record in deleted:
            self.on_deleted(n, record)
        if self.logs[n].reservation() != reservation:
            self.on_reservation(n, self.logs[n].reservation())

    def on_written(self, n, it):
        for part in it.walk():
            self.certify(part)
        match it.kind:
            case "vote" if self.is_repeated(n, it):
                self.numbers[it.seq].step("sync_vote", n, it.view, it.digest)
            case "vote":
                self.numbers[it.seq].step("vote", n, it.view, it.digest, True)
            case "prepared":
                self.numbers[it.seq].step("commit", n, it.view, it.digest, True)
            case "checkpoint":
                self.attest(n, it)
            case "stable":
                for number in self.up_to(it.seq):
                    if (n,) not in number.log_stable:
                        number.step("stabilize", n)
            case "view_change":
                self.view_changes.add((n, it.digest))
                self.step_all("ask", n, it.view, it, True)
            case "new_view":
                shown = sorted(part[:4] for part in it.walk() if part.kind == "prepared")
                highest = {(seq, digest): view for _, view, seq, digest in shown}
                for seq, number in self.numbers.items():
                    number.step("enter", n, it.view, it, highest.get((seq, number.choice(it)), 0))

    def on_deleted(self, n, it):
        if it.kind in ("vote", "prepared"):
            self.numbers[it.seq].step(f"delete_{it.kind}", n, it.view, it.digest)
        elif it.kind in ("view_change", "new_view"):
            self.step_all(f"delete_{it.kind}", n, it.view)

    def on_reservation(self, n, it):
        before, self.reserved[n] = self.reserved[n], {(it.view, number.seq) for number in self.up_to(it.seq)}
        for view, seq in sorted(before ^ self.reserved[n]):
            self.numbers[seq].step("release" if (view, seq) in before else "reserve", n, view)

    def certify(self, it):
        if not it.signers or it in self.certificates:
            return
        self.certificates.add(it)
        if it.kind == "prepared":
            self.numbers[it.seq].step("certify_votes", it.view, it.digest, it.signers)
            return
        history = self.states.get((it.seq, it.digest), {})
        for number in self.up_to(it.seq):
            number.step("certify_state", history.get(number.seq, UNKNOWN)[1], it.signers)

    def attest(self, n, it):
        history = {seq: executed for seq, executed in self.history[n].items() if self.start < seq <= it.seq}
        self.states.setdefault((it.seq, it.digest), history)
        for number in self.up_to(it.seq):
            view, batch = history.get(number.seq, UNKNOWN)
            if (n, batch) in number.attested:
                continue
            # A decision may rest on an own commit that is not synced yet, so it counts only from here on.
            if view is not None and (view, batch) not in number.decided:
                signers = {by for by in self.members if (by, view, batch) in number.committed} | self.faulty
                number.step("decide", view, batch, signers)
            number.step("attest", n, batch)
