"""The vocabulary of the specification. It describes one arbitrary sequence number, "the number", of one epoch."""

from z3 import And, Bool, Const, Consts, DeclareSort, Exists, ForAll, Function, Implies, Not, Or

from language import assign, relation

Replica, Group, View, Batch, ViewChange, NewView = map(
    DeclareSort, ["Replica", "Group", "View", "Batch", "ViewChange", "NewView"]
)

# Capital letters are bound variables. Small letters are parameters of actions.
N, n = Consts("N n", Replica)
P, Q, q = Consts("P Q q", Group)
T, U, V, u, v = Consts("T U V u v", View)
X, Y, x = Consts("X Y x", Batch)
M, m = Consts("M m", ViewChange)
W, w = Consts("W w", NewView)
synced = Bool("synced")  # the step is a record that reaches the disk, and not a message that leaves without one

# What never changes.
first = Const("first", View)
le = relation("le", View, View)
correct = relation("correct", Replica)
member = relation("member", Replica, Group)
is_quorum = relation("is_quorum", Group)

# What messages say about the number.
covers = relation("covers", ViewChange)  # its checkpoint is at or above the number
reports = relation("reports", ViewChange, View)  # it has a prepared certificate of this view or a later one
senders = Function("senders", NewView, Group)
view_change_of = Function("view_change_of", NewView, Replica, ViewChange)
skips = relation("skips", NewView)  # it starts above the number
chooses = relation("chooses", NewView)  # it has a pre-prepare for the number,
choice = Function("choice", NewView, Batch)  # with this batch, which may be the null batch

# The synced log of each correct replica.
log_vote = relation("log_vote", Replica, View, Batch)  # a pre-prepare or prepare
log_reserved = relation("log_reserved", Replica, View)  # the latest reservation includes the number
log_prepared = relation("log_prepared", Replica, View, Batch)  # a prepared certificate
log_stable = relation("log_stable", Replica)  # a checkpoint certificate at or above the number
log_asked = relation("log_asked", Replica, View)  # the replica's view-change
log_entered = relation("log_entered", Replica, View)  # a new-view,
log_chosen = relation("log_chosen", Replica, View, Batch)  # which chose this batch,
log_open = relation("log_open", Replica, View)  # or left the number to the primary
log_left = relation("log_left", Replica, View)  # a view-change or new-view for a later view

# The memory of each correct replica: `VoteGuard` in the code.
remembers = relation("remembers", Replica, View, Batch)  # a vote of this process, or one that it found in the log
in_doubt = relation("in_doubt", Replica, View)  # the number was reserved when this process started

# Everything that correct replicas ever sent or made durable. Anyone may use it, at any later time.
voted = relation("voted", Replica, View, Batch)
committed = relation("committed", Replica, View, Batch)
asked = relation("asked", Replica, View, ViewChange)
attested = relation("attested", Replica, Batch)  # a checkpoint whose state executed this batch at the number

# The certificates that anyone has assembled.
prepared = relation("prepared", View, Batch)
decided = relation("decided", View, Batch)
certified = relation("certified", Batch)  # a checkpoint whose state executed this batch at the number

# Ghost state, which no guard reads. `allowed` keeps replicas out of the premise of the main invariant.
allowed = relation("allowed", View, Batch)  # some correct replica's new-view permits a vote for the batch
skipped = relation("skipped", View)  # some correct replica's new-view starts above the number

MUTABLE = [
    *(log_vote, log_reserved, log_prepared, log_stable, log_asked, log_entered, log_chosen, log_open, log_left),
    *(remembers, in_doubt, voted, committed, asked, attested, prepared, decided, certified, allowed, skipped),
]

# All other relations start empty. The first view needs no new-view.
INITIALLY = [assign(atom, V == first) for atom in (log_entered(N, V), log_open(N, V), allowed(V, X))]

AXIOMS = {
    "views are totally ordered": And(
        ForAll([U, V], Or(le(U, V), le(V, U))),
        ForAll([U, V], Implies(And(le(U, V), le(V, U)), U == V)),
        ForAll([T, U, V], Implies(And(le(T, U), le(U, V)), le(T, V))),
        ForAll(V, le(first, V)),
    ),
    "M-2 two quorums share a correct replica": ForAll(
        [P, Q], Implies(And(is_quorum(P), is_quorum(Q)), Exists(N, And(correct(N), member(N, P), member(N, Q))))
    ),
    "a new-view does not skip a number that it chooses": ForAll(W, Not(And(skips(W), chooses(W)))),
}


def lt(earlier, later):
    return Not(le(later, earlier))


def signed_by(group, fact):
    """The group is a quorum, and the fact holds for each correct member N. Faulty members sign anything (M-5)."""
    return And(is_quorum(group), ForAll(N, Implies(And(member(N, group), correct(N)), fact)))


def is_enough(signers, replicas):
    """M-1 and M-2, for Python's and Z3's integers."""
    return 2 * signers > replicas + max_faulty(replicas)


def max_faulty(replicas):
    return (replicas - 1) // 3 if isinstance(replicas, int) else (replicas - 1) / 3
