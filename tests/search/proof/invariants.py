"""The theorems, and the inductive invariant that implies them."""

from z3 import And, Exists, ForAll, Implies, Not, Or

from state import *


def always(variables, premises, conclusion):
    return ForAll(variables, Implies(And(*premises), conclusion))


is_passed_over = Or(Exists(N, log_stable(N)), Exists(V, skipped(V)))

THEOREMS = {
    # Nobody needs to have assembled these certificates.
    "agreement": always(
        [P, Q, U, V, X, Y], [signed_by(P, committed(N, U, X)), signed_by(Q, committed(N, V, Y))], X == Y
    ),
    "no conflicting votes": always([N, V, X, Y], [voted(N, V, X), voted(N, V, Y)], X == Y),
    "no conflicting commits": always([N, V, X, Y], [committed(N, V, X), committed(N, V, Y)], X == Y),
    "certified states executed the decided batch": always([V, X, Y], [certified(X), decided(V, Y)], X == Y),
    "certified states agree": always([X, Y], [certified(X), certified(Y)], X == Y),
    "only decided numbers are truncated or skipped": Implies(is_passed_over, Exists([V, X], decided(V, X))),

    # Tentative replies (TE-3). Their correct senders have each committed some batch in one view. By the first theorem,
    # it is the same one. The others say that it stays, although nobody may have decided it and all may restart.
    "the commits of a view agree": always([N, n, V, X, Y], [committed(N, V, X), committed(n, V, Y)], X == Y),
    "later views allow only a tentative batch": always(
        [Q, U, V, X, Y], [signed_by(Q, committed(N, U, X)), lt(U, V), allowed(V, Y)], X == Y
    ),
    "certified states executed a tentative batch": always(
        [Q, V, X, Y], [signed_by(Q, committed(N, V, X)), certified(Y)], X == Y
    ),
    "each quorum has a tentative batch on a correct disk": always(
        [P, Q, V, X],
        [signed_by(P, committed(N, V, X)), is_quorum(Q)],
        Exists(N, And(member(N, Q), correct(N), Or(log_prepared(N, V, X), log_stable(N)))),
    ),
}

INVARIANTS = {
    # A replica votes once in a view. If its new-view chose a batch, the new-view on disk ensures that by itself:
    # this is why OP-4 may make its exception. Otherwise, the vote or its reservation does.
    "one vote": THEOREMS["no conflicting votes"],
    "one choice": always([N, V, X, Y], [log_chosen(N, V, X), log_chosen(N, V, Y)], And(X == Y, Not(log_open(N, V)))),
    "a permission comes from a new-view": always(
        [N, V, X], [Or(log_open(N, V), log_chosen(N, V, X))], And(log_entered(N, V), allowed(V, X))
    ),
    "the log keeps the new-view of a vote": always(
        [N, V, X], [voted(N, V, X)], And(allowed(V, X), Or(log_left(N, V), log_open(N, V), log_chosen(N, V, X)))
    ),
    "log and memory account for a vote": always(
        [N, V, X],
        [voted(N, V, X), Not(log_left(N, V)), Not(log_stable(N))],
        And(Or(log_vote(N, V, X), log_reserved(N, V)), Or(remembers(N, V, X), in_doubt(N, V))),
    ),
    "restored votes were cast": always([N, V, X], [Or(log_vote(N, V, X), remembers(N, V, X))], voted(N, V, X)),
    "a view in the log ends earlier ones": always(
        [N, U, V], [Or(log_asked(N, V), log_entered(N, V)), lt(U, V)], log_left(N, U)
    ),

    # So each view prepares at most one batch. A commit for it shows in all later view-changes of its replica.
    "prepared by a quorum": always([V, X], [prepared(V, X)], Exists(Q, signed_by(Q, voted(N, V, X)))),
    "the log accounts for a commit": always(
        [N, V, X], [committed(N, V, X)], And(prepared(V, X), Or(log_prepared(N, V, X), log_stable(N)))
    ),
    "a view-change ends earlier views": always([N, U, V, M], [asked(N, V, M), lt(U, V)], log_left(N, U)),
    "a view-change hides no commit": always(
        [N, U, V, M, X], [asked(N, V, M), lt(U, V), committed(N, U, X)], Or(covers(M), reports(M, U))
    ),

    # The main invariant. Once a view allows a batch, no earlier view can ever decide another one: each quorum has a
    # correct member that left the earlier view without that commit.
    "an allowed batch has no earlier rival": always(
        [Q, U, V, X, Y],
        [allowed(V, Y), lt(U, V), X != Y, is_quorum(Q)],
        Exists(N, And(member(N, Q), correct(N), log_left(N, U), Not(committed(N, U, X)))),
    ),

    # Checkpoints follow decisions.
    "decided by a quorum": always([V, X], [decided(V, X)], Exists(Q, signed_by(Q, committed(N, V, X)))),
    "signed states executed a decided batch": always(
        [X], [Or(certified(X), Exists(N, attested(N, X)))], Exists(V, decided(V, X))
    ),
    "only certified numbers are passed over": Implies(is_passed_over, Exists(X, certified(X))),
}
