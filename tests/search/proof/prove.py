"""Checks the proof with Z3. Every query is decidable, so none has a timeout."""

import functools
import graphlib

import z3

from actions import ACTIONS
from invariants import INVARIANTS, THEOREMS
from language import CheckError, is_wildcard
from state import AXIOMS, INITIALLY, MUTABLE, M, N, Q, V, W, X, is_enough, max_faulty

# Several instances for each round of quantifier instantiation halve the time.
z3.set_param("smt.mbqi.max_cexs", 8)

# Z3 finds small models much faster. Only queries that must have a model get this bound, so the proof has none.
SMALL = z3.And([
    z3.ForAll(variable, z3.Or([variable == z3.FreshConst(variable.sort()) for _ in range(size)]))
    for variable, size in [(N, 1), (Q, 1), (V, 3), (X, 2), (M, 2), (W, 1)]
])


def after(effects, formula):
    """The weakest precondition: what holds before the assignments exactly if the formula holds after them."""
    definitions = []
    for atom, value in effects:
        row = [term if is_wildcard(term) else z3.FreshConst(term.sort()) for term in atom.children()]
        is_target = z3.And([column == term for column, term in zip(row, atom.children())])
        body = z3.Or(z3.And(is_target, value), z3.And(z3.Not(is_target), atom.decl()(*row)))
        # The quantifier only turns the row into the de Bruijn indices that Z3 expects.
        definitions.append((atom.decl(), z3.ForAll(row[::-1], body).body()))
    return z3.substitute_funs(formula, *definitions)


def initially(formula):
    return z3.substitute_funs(after(INITIALLY, formula), *((relation, z3.BoolVal(False)) for relation in MUTABLE))


@functools.cache
def sort_edges(formula):
    """The pairs of argument sort and result sort of all functions in a formula, after Skolemization."""
    edges, seen, terms = set(), set(), [z3.Tactic("snf")(formula).as_expr()]
    while terms:
        term = terms.pop()
        if term.get_id() not in seen:
            seen.add(term.get_id())
            terms += term.children()
            if z3.is_app(term) and not z3.is_bool(term):
                edges |= {(argument.sort().name(), term.sort().name()) for argument in term.children()}
    return edges


def require_stratified(formulas):
    """Without a cycle of functions, the Herbrand universe is finite: the query is in extended EPR."""
    graph = graphlib.TopologicalSorter()
    for argument, result in set().union(*map(sort_edges, formulas)):
        graph.add(result, argument)
    try:
        graph.prepare()
    except graphlib.CycleError as error:
        raise CheckError(f"a query is outside the decidable fragment: {' -> '.join(error.args[1])}") from None


def find_model(*formulas):
    formulas = [*AXIOMS.values(), *formulas]
    require_stratified(formulas)
    solver = z3.SimpleSolver()
    solver.add(formulas)
    verdict = solver.check()
    if verdict == z3.unknown:
        raise CheckError(f"Z3 gave up: {solver.reason_unknown()}")
    return solver.model() if verdict == z3.sat else None


def find_counterexample(premises, goals):
    """Returns the first goal that does not follow, with a model."""
    for name, goal in goals.items():
        if (model := find_model(*premises, z3.Not(goal))) is not None:
            return name, model
    return None


def require(step, premises, goals):
    if find_model(SMALL, *premises) is None:
        raise CheckError(f"{step}: the premises contradict each other")
    if counterexample := find_counterexample(premises, goals):
        raise CheckError(f"{step}: '{counterexample[0]}' does not follow; counterexample:\n{counterexample[1]}")


def check_quorum_size():
    """Two groups of sizes a and b share at least a + b - n replicas. This query is in Presburger arithmetic."""
    n, a, b = z3.Ints("n a b")
    if z3.Solver().check(n >= 4, is_enough(a, n), is_enough(b, n), a + b - n <= max_faulty(n)) != z3.unsat:
        raise CheckError("two quorums may share only faulty replicas")


def check_action(action):
    invariants = list(INVARIANTS.values())
    goals = {name: after(action.effects, invariant) for name, invariant in INVARIANTS.items()}
    goals = {name: goal for name, goal in goals.items() if not goal.eq(INVARIANTS[name])}
    require(action.name, [*invariants, *action.guards.values()], goals)
    print(f"{action.name} preserves the invariant")
    for omitted in action.guards:
        guards = [guard for name, guard in action.guards.items() if name != omitted]
        counterexample = find_counterexample([SMALL, *invariants, *guards], goals)
        if not counterexample:
            raise CheckError(f"{action.name}: no small counterexample without '{omitted}'")
        print(f"    without '{omitted}', it breaks '{counterexample[0]}'")


def check_proof():
    check_quorum_size()
    require("initial state", [], {name: initially(invariant) for name, invariant in INVARIANTS.items()})
    for action in ACTIONS:
        check_action(action)
    known = list(INVARIANTS.values())
    for name, theorem in THEOREMS.items():
        require("theorem", known, {name: theorem})
        known.append(theorem)
        print(f"proved: {name}")
