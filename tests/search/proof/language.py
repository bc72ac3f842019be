"""The notation of the specification: guarded actions over first-order relations, as in Ivy."""

from dataclasses import dataclass, field

import z3


def relation(name, *sorts):
    return z3.Function(name, *sorts, z3.BoolSort())


def is_wildcard(term):
    """In the target of an assignment, a capital letter ranges over its whole sort."""
    return term.decl().name().isupper()


def assign(atom, value):
    return atom, z3.BoolSort().cast(value)


def add(atom, when=None):
    return assign(atom, True if when is None else z3.Or(atom, when))


def remove(atom):
    return assign(atom, False)


@dataclass
class Action:
    """A step that may happen with any parameters that satisfy all guards."""

    name: str
    parameters: list
    # By name. Each name begins with the number of its rule in docs/spec.
    guards: dict
    # Simultaneous assignments, at most one for each relation.
    effects: list
    # The situations in which the guards matter. The simulator must reach each one; the proof ignores them.
    cases: dict = field(default_factory=dict)


class CheckError(Exception):
    """The proof or a trace is not as required."""
