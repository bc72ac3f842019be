"""One trace by hand, and a mutation of it for each guard. Replica 3 of four is faulty.

The trace shows that the specification can decide, also after a view change. The mutations show that the replay can
report each guard, whichever runs the simulator produces.
"""

from collections import Counter

from actions import ACTIONS
from interpreter import GuardError
from language import CheckError
from projection import Message
from replay import replay

QUORUM = (0, 1, 3)
STABLE = Message("stable", 0, 1, "state", signers=QUORUM)
CHECKPOINT = Message("checkpoint", 0, 1, "state")


def vote(view, batch):
    return Message("vote", view, 1, batch)


def prepared(view, batch):
    return Message("prepared", view, 1, batch, signers=QUORUM)


def reservation(view, up_to=1):
    return Message("reservation", view, up_to)


def view_change(view, by, *certificates, stable=None):
    return Message("view_change", view, 0, f"{by} for {view}", by, stable=stable, prepared=certificates)


def new_view(view_changes, *chosen):
    return Message("new_view", view_changes[0].view, view_changes=tuple(view_changes), chosen=chosen)


def event(name, replica, **fields):
    return [dict(event=name, epoch=0, replica=replica, **fields)]


def write(replica, *records):
    return event("disk", replica, deleted=(), appended=records)


def delete(replica, record):
    return event("disk", replica, deleted=[record], appended=())


def send(replica, message):
    return event("send", replica, message=message)


def execute(replica, view, batch):
    return event("decide", replica, seq=1, view=view) + event("execute", replica, seq=1, digest=batch)


def both(*records):
    return write(0, *records) + write(1, *records)


def ask(view_changes):
    return write(0, view_changes[0]) + write(1, view_changes[1])


# View 0 prepares "a", which only the faulty replica learns. View 1 prepares "b". View 2 must choose "b", and decides
# it with a vote under the exception of OP-4. View 3 starts above the number.
FOR_1 = [view_change(1, by) for by in QUORUM]
FOR_2 = [view_change(2, 0, prepared(1, "b")), view_change(2, 1), view_change(2, 3, prepared(0, "a"))]
FOR_3 = [view_change(3, by, stable=STABLE) for by in QUORUM]

START = event("members", None, start=0, members=(0, 1, 2, 3), faulty=[3])
VOTED = START + write(0, vote(0, "a")) + write(1, reservation(0)) + send(1, vote(0, "a"))
CRASHED = VOTED + event("restart", 1)
ASKED_1 = CRASHED + ask(FOR_1)
COMMITTED = ASKED_1 + both(new_view(FOR_1), vote(1, "b")) + write(0, prepared(1, "b"))
ASKED_2 = COMMITTED + ask(FOR_2)
ENTERED_2 = ASKED_2 + both(new_view(FOR_2, vote(2, "b")), reservation(2)) + event("restart", 1)
EXECUTED = ENTERED_2 + both(vote(2, "b")) + both(prepared(2, "b")) + execute(0, 2, "b") + execute(1, 2, "b")
TRUNCATED = EXECUTED + both(CHECKPOINT) + both(STABLE) + delete(0, prepared(2, "b"))
ASKED_3 = TRUNCATED + ask(FOR_3)
COMPLETE = ASKED_3 + write(2, new_view(FOR_3))

MUTATIONS = {
    "VC-11 the new-view on disk permits the batch": ENTERED_2 + send(0, vote(2, "a")),
    "VC-4 no vote in a view that was left": ASKED_1 + send(1, vote(0, "b")),
    "NC-4 above the stable checkpoint": TRUNCATED + write(2, STABLE, vote(0, "b")),
    "NC-4 no other batch": VOTED + send(1, vote(0, "b")),
    "OP-3 synced or reserved": START + send(0, vote(0, "a")),
    "OP-4 only a chosen batch if a vote may be lost": CRASHED + send(1, vote(0, "b")),
    "MS-3 a quorum voted": VOTED + write(0, prepared(0, "a")._replace(signers=(0, 1, 1))),
    "NC-8 the batch is prepared": VOTED + send(0, Message("commit", 0, 1, "b")),
    "ST-1 the certificate is synced":
        COMMITTED + event("append", 1, message=prepared(1, "b")) + send(1, Message("commit", 1, 1, "b")),
    "VC-4 no commit in a view that was left": ASKED_1 + write(0, prepared(0, "a")),
    "MS-3 a quorum committed": COMMITTED + execute(0, 1, "b") + send(0, CHECKPOINT),
    "NC-9 the state executed a decided batch": EXECUTED + event("execute", 2, seq=1, digest="a") + send(2, CHECKPOINT),
    "MS-3 a quorum signed the state": EXECUTED + write(0, CHECKPOINT, STABLE),
    "CP-2 the checkpoint is certified": EXECUTED + write(0, STABLE._replace(signers=())),
    "ST-1 the view-change is synced": VOTED + send(0, FOR_1[0]),
    "VC-5 it has the stable checkpoint": TRUNCATED + write(0, view_change(3, 0)),
    "VC-5 it has the highest certificate": EXECUTED + write(0, view_change(3, 0, prepared(1, "b"))),
    "VC-11 one new-view for each view": COMMITTED + write(1, new_view(FOR_1, vote(1, "null"))),
    "VC-9 a quorum asked": ASKED_2 + write(2, new_view(FOR_2[1:], vote(2, "a"))),
    "VC-9 it starts above the highest checkpoint": ASKED_3 + write(2, new_view(FOR_3, vote(3, "null"))),
    "VC-9 it skips only certified numbers": ASKED_1 + write(2, new_view(FOR_1, Message("vote", 1, 2, "null"))),
    "VC-9 it chooses a prepared batch": ASKED_2 + write(2, new_view(FOR_2)),
    "VC-9 it chooses the highest certificate": ASKED_2 + write(2, new_view(FOR_2, vote(2, "a"))),
    "OP-3 no vote needs the reservation": VOTED + write(1, reservation(0, up_to=0)),
    "OP-4 no lost vote needs the reservation": CRASHED + delete(1, reservation(0)),
    "ST-3 the vote is obsolete": VOTED + delete(0, vote(0, "a")),
    "CP-2 the stable checkpoint is on disk": EXECUTED + delete(0, prepared(2, "b")),
    "ST-3 the view-change is superseded": ASKED_1 + delete(0, FOR_1[0]),
    "ST-3 the new-view is superseded": COMMITTED + delete(0, new_view(FOR_1)),
}


def with_positions(events):
    """Real traces name deleted records by their positions."""
    logs = {}
    for it in events:
        if it["event"] == "disk":
            log = logs.get(it["replica"], [])
            logs[it["replica"]] = [record for record in log if record not in it["deleted"]] + [*it["appended"]]
            it = it | {"deleted": [log.index(record) for record in it["deleted"]]}
        yield it


def violated_guard(events):
    try:
        replay(list(with_positions(events)), Counter())
    except GuardError as error:
        return error.guard
    return None


def check_examples():
    coverage = Counter()
    replay(list(with_positions(COMPLETE)), coverage)
    replay(VOTED + both(prepared(0, "a")) + execute(0, 0, "a") + send(0, CHECKPOINT), coverage)
    for case in ["decide in the first view", "decide a batch of an earlier view", "vote by the exception of OP-4"]:
        if not coverage[case]:
            raise CheckError(f"the example does not reach '{case}'")
        print(f"reachable: {case}")
    for guard in (guard for action in ACTIONS for guard in action.guards):
        if (found := violated_guard(MUTATIONS.get(guard, []))) != guard:
            raise CheckError(f"'{guard}' needs a mutation in examples.py that violates it first; found {found}")
    print(f"each of the {len(MUTATIONS)} guards rejects its mutated trace")
