"""Executes the actions on concrete values, by translating their Z3 terms into Python. It knows no protocol rule."""

import z3

from actions import ACTIONS
from language import CheckError, is_wildcard
from state import INITIALLY, MUTABLE

OPERATORS = {
    z3.Z3_OP_TRUE: lambda _: "True",
    z3.Z3_OP_FALSE: lambda _: "False",
    z3.Z3_OP_NOT: lambda terms: f"not {terms[0]}",
    z3.Z3_OP_AND: " and ".join,
    z3.Z3_OP_OR: " or ".join,
    z3.Z3_OP_IMPLIES: lambda terms: "not {} or {}".format(*terms),
    z3.Z3_OP_EQ: " == ".join,
    z3.Z3_OP_DISTINCT: lambda terms: f"len({{{', '.join(terms)}}}) == {len(terms)}",
}
RELATIONS = [relation.name() for relation in MUTABLE]


class GuardError(CheckError):
    def __init__(self, guard, step):
        super().__init__(f"{step} violates '{guard}'")
        self.guard = guard


def translate(term, free, bound=()):
    """Returns a Python expression over the free variables and `it`, a `Structure`."""
    if z3.is_var(term):
        return bound[-1 - z3.get_var_index(term)]
    if z3.is_quantifier(term):
        names = [f"_{len(bound) + index}" for index in range(term.num_vars())]
        loops = " ".join(f"for {name} in it.{term.var_sort(index)}" for index, name in enumerate(names))
        return f"{'all' if term.is_forall() else 'any'}({translate(term.body(), free, (*bound, *names))} {loops})"
    name, arguments = term.decl().name(), [translate(child, free, bound) for child in term.children()]
    if term.decl().kind() != z3.Z3_OP_UNINTERPRETED:
        return f"({OPERATORS[term.decl().kind()](arguments)})"
    if name in RELATIONS:
        return f"(({', '.join(arguments)},) in it.{name})"
    return name if name in free else f"it.{name}({', '.join(arguments)})"


def compile_formulas(formulas, parameters):
    header = f"lambda it, {', '.join(parameters)}: "
    return {name: eval(header + translate(formula, parameters)) for name, formula in formulas.items()}


def compile_effects(effects, parameters):
    """Returns a function that lists the relation, the row and the new value of everything that is assigned."""
    lists = []
    for atom, value in effects:
        row = [str(term) for term in atom.children()]
        loops = " ".join(f"for {term} in it.{term.sort()}" for term in atom.children() if is_wildcard(term))
        lists.append(f"[(it.{atom.decl()}, ({', '.join(row)},), {translate(value, parameters + row)}) {loops}]")
    return eval(f"lambda it, {', '.join(parameters)}: {' + '.join(lists)}")


def compile_action(action):
    parameters = [str(parameter) for parameter in action.parameters]
    guards, cases = compile_formulas(action.guards, parameters), compile_formulas(action.cases, parameters)
    return guards, cases, compile_effects(action.effects, parameters)


COMPILED = {action.name: compile_action(action) for action in ACTIONS}
INITIALIZE = compile_effects(INITIALLY, [])


class Structure:
    """A state of the specification. A subclass adds the values of each sort, and a method for each immutable symbol."""

    def __init__(self, coverage):
        self.coverage = coverage
        for name in RELATIONS:
            setattr(self, name, set())
        self.apply(INITIALIZE(self))

    @staticmethod
    def apply(assignments):
        for rows, row, value in assignments:
            (rows.add if value else rows.discard)(row)

    def step(self, action, *arguments):
        guards, cases, effects = COMPILED[action]
        for name, holds in guards.items():
            if not holds(self, *arguments):
                raise GuardError(name, f"{self}: {action}{arguments}")
        self.coverage[action] += 1
        for name, holds in cases.items():
            self.coverage[f"{action} {name}"] += holds(self, *arguments)
        self.apply(effects(self, *arguments))
