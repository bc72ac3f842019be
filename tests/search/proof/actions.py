"""The steps of the protocol. `prove.py` and `interpreter.py` both read these definitions.

A signature takes effect when it first leaves its replica or reaches the disk. Until then, a crash erases it with
all its consequences (ST-1). Sending it again is no step.
"""

from z3 import And, Exists, ForAll, Implies, Not, Or

from language import Action, add, assign, remove
from state import *

# The normal case.

vote = Action(  # a pre-prepare or a prepare
    "vote", [n, v, x, synced],
    guards={
        "VC-11 the new-view on disk permits the batch": Or(log_open(n, v), log_chosen(n, v, x)),
        "VC-4 no vote in a view that was left": Not(log_left(n, v)),
        # A primary signs all pre-prepares of its new-view, even below its own stable checkpoint.
        "NC-4 above the stable checkpoint": Implies(log_stable(n), log_chosen(n, v, x)),
        "NC-4 no other batch": ForAll(X, Implies(remembers(n, v, X), X == x)),
        "OP-3 synced or reserved": Or(synced, log_reserved(n, v)),
        "OP-4 only a chosen batch if a vote may be lost": Implies(in_doubt(n, v), log_chosen(n, v, x)),
    },
    effects=[add(voted(n, v, x)), add(remembers(n, v, x)), add(log_vote(n, v, x), when=synced)],
    cases={
        "before its sync": Not(synced),
        "without a reservation": Not(log_reserved(n, v)),
        "for a chosen batch": log_chosen(n, v, x),
        "by the exception of OP-4": in_doubt(n, v),
    },
)

sync_vote = Action("sync_vote", [n, v, x], {}, [add(log_vote(n, v, x), when=remembers(n, v, x))])

certify_votes = Action(
    "certify_votes", [v, x, q],
    guards={"MS-3 a quorum voted": signed_by(q, voted(N, v, x))},
    effects=[add(prepared(v, x))],
    cases={"with a faulty signer": Exists(N, And(member(N, q), Not(correct(N))))},
)

commit = Action(  # its record is the prepared certificate
    "commit", [n, v, x, synced],
    guards={
        "NC-8 the batch is prepared": prepared(v, x),
        "ST-1 the certificate is synced": synced,
        "VC-4 no commit in a view that was left": Not(log_left(n, v)),
    },
    effects=[add(committed(n, v, x)), add(log_prepared(n, v, x), when=synced)],
    cases={"where a vote may be lost": in_doubt(n, v)},
)

decide = Action(
    "decide", [v, x, q],
    guards={"MS-3 a quorum committed": signed_by(q, committed(N, v, x))},
    effects=[add(decided(v, x))],
    cases={"in the first view": v == first, "a batch of an earlier view": Exists(U, And(lt(U, v), prepared(U, x)))},
)

# Checkpoints.

attest = Action(  # a checkpoint vote
    "attest", [n, x],
    guards={"NC-9 the state executed a decided batch": Exists(V, decided(V, x))},
    effects=[add(attested(n, x))],
)

certify_state = Action(
    "certify_state", [x, q],
    guards={"MS-3 a quorum signed the state": signed_by(q, attested(N, x))},
    effects=[add(certified(x))],
)

stabilize = Action(
    "stabilize", [n],
    guards={"CP-2 the checkpoint is certified": Exists(X, certified(X))},
    effects=[add(log_stable(n))],
)

# View changes. A replica may ask for any view at any time, so timers and complaints need no model.

ask = Action(
    "ask", [n, v, m, synced],
    guards={
        "ST-1 the view-change is synced": synced,
        "VC-5 it has the stable checkpoint": Implies(log_stable(n), covers(m)),
        "VC-5 it has the highest certificate":
            Or(covers(m), ForAll([U, X], Implies(log_prepared(n, U, X), reports(m, U)))),
    },
    effects=[add(asked(n, v, m)), add(log_asked(n, v), when=synced), add(log_left(n, U), when=And(synced, lt(U, v)))],
    cases={"above the number": log_stable(n), "with a certificate": reports(m, first)},
)

is_open = And(Not(skips(w)), Not(chooses(w)))
is_chosen = And(chooses(w), X == choice(w))
is_covered = Exists(N, And(member(N, senders(w)), covers(view_change_of(w, N))))


def is_reported(view):
    return Exists(N, And(member(N, senders(w)), reports(view_change_of(w, N), view)))


# A new-view reaches the disk; its choice rests on a certificate of view u, if on any. A faulty primary may give each
# replica another new-view.
enter = Action(
    "enter", [n, v, w, u],
    guards={
        "VC-11 one new-view for each view": Not(log_entered(n, v)),
        "VC-9 a quorum asked": signed_by(senders(w), asked(N, v, view_change_of(w, N))),
        "VC-9 it starts above the highest checkpoint": Implies(is_covered, skips(w)),
        "VC-9 it skips only certified numbers": Implies(skips(w), Exists(X, certified(X))),
        "VC-9 it chooses a prepared batch":
            Or(skips(w), ForAll(U, Implies(is_reported(U), And(chooses(w), lt(u, v), prepared(u, choice(w)))))),
        "VC-9 it chooses the highest certificate": Implies(chooses(w), ForAll(U, Implies(is_reported(U), le(U, u)))),
    },
    effects=[
        add(log_entered(n, v)),
        add(log_open(n, v), when=is_open),
        add(log_chosen(n, v, X), when=is_chosen),
        add(log_left(n, U), when=lt(U, v)),
        add(allowed(v, X), when=Or(is_open, is_chosen)),
        add(skipped(v), when=skips(w)),
    ],
    cases={
        "with an open number": is_open,
        "above the own stable checkpoint": And(skips(w), Not(log_stable(n))),
        "with a null batch in a gap": And(chooses(w), Not(is_reported(first))),
        "with certificates of several views": And(chooses(w), Exists(N, And(
            member(N, senders(w)), reports(view_change_of(w, N), first), Not(reports(view_change_of(w, N), u))
        ))),
    },
)

# Reservations and crashes.

is_obsolete = Or(log_stable(n), log_left(n, v))

reserve = Action("reserve", [n, v], {}, [add(log_reserved(n, v))])

release = Action(  # by a clean shutdown, a reservation in another view, or a compaction
    "release", [n, v],
    guards={
        "OP-3 no vote needs the reservation":
            Or(is_obsolete, ForAll(X, Implies(remembers(n, v, X), log_vote(n, v, X)))),
        "OP-4 no lost vote needs the reservation": Or(is_obsolete, Not(in_doubt(n, v))),
    },
    effects=[remove(log_reserved(n, v))],
    cases={"at a shutdown": Not(is_obsolete), "after a restart": in_doubt(n, v)},
)

restart = Action(
    "restart", [n], {},
    effects=[assign(remembers(n, V, X), log_vote(n, V, X)), assign(in_doubt(n, V), log_reserved(n, V))],
    cases={"with a lost vote": Exists([V, X], And(
        remembers(n, V, X), Not(log_vote(n, V, X)), Not(log_stable(n)), Not(log_left(n, V))
    ))},
)

# Log truncation, record by record: a crash may interrupt it anywhere.

delete_vote = Action("delete_vote", [n, v, x], {"ST-3 the vote is obsolete": is_obsolete}, [remove(log_vote(n, v, x))])

delete_prepared = Action(
    "delete_prepared", [n, v, x],
    guards={"CP-2 the stable checkpoint is on disk": log_stable(n)},
    effects=[remove(log_prepared(n, v, x))],
)


def recompute_left(remains):
    """Keeps `log_left` true to its definition when a record of view v goes, and those of the views V remain."""
    return assign(log_left(n, U), And(log_left(n, U), Or(le(v, U), Exists(V, And(lt(U, V), remains)))))


has_later_view = Exists(V, And(lt(v, V), Or(log_asked(n, V), log_entered(n, V))))

delete_view_change = Action(
    "delete_view_change", [n, v],
    guards={"ST-3 the view-change is superseded": Or(log_entered(n, v), has_later_view)},
    effects=[remove(log_asked(n, v)), recompute_left(Or(log_entered(n, V), And(log_asked(n, V), V != v)))],
)

delete_new_view = Action(
    "delete_new_view", [n, v],
    guards={"ST-3 the new-view is superseded": has_later_view},
    effects=[
        *map(remove, [log_entered(n, v), log_open(n, v), log_chosen(n, v, X)]),
        recompute_left(Or(log_asked(n, V), And(log_entered(n, V), V != v))),
    ],
)

ACTIONS = [value for value in list(globals().values()) if isinstance(value, Action)]
