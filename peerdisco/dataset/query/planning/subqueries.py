"""Planning of the subqueries in expressions, all of which become joins.

A filter that is just EXISTS, NOT EXISTS or IN becomes a semi or anti join. Any other subquery is
expressed by aggregates of its rows, which are joined to the outer rows as new columns.
"""

from collections.abc import Callable, Mapping, Sequence

from pyarrow import types

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.aggregates import value_after_outer_join
from peerdisco.dataset.query.conditions import (
    AND,
    EQUAL,
    OR,
    combine,
    equated_sides,
    is_null_with,
    strict_operands,
)
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.guards import is_fragile
from peerdisco.dataset.query.planning.correlation import Domain, decorrelate, lift_conditions
from peerdisco.dataset.query.planning.joins import (
    Operand,
    compares_as_stored,
    plan_join,
    prepare_keys,
)
from peerdisco.dataset.query.planning.nodes import add_step, arrow_type
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import (
    Columns,
    Deduplication,
    Extension,
    Grouping,
    Ordering,
    Relation,
    Scan,
    Subquery,
    columns_in,
    restrict,
    subqueries_in,
)
from peerdisco.dataset.query.trees import (
    arguments_of,
    function_of,
    reference,
    string_constant,
    substitute,
    template,
    unnests,
)
from peerdisco.dataset.sql.expressions import Tree, is_random_tree, replace_nodes

_THREE_VALUED = "CASE WHEN $1 THEN true WHEN $2 THEN NULL ELSE false END"


class OuterRows:
    """The rows of a query, to which its subqueries are joined one after another.

    Attributes:
        node: The plan so far.
    """

    def __init__(
        self, node: Node, steps: StepBuilder, plan: Callable[[Relation, Columns], Node]
    ) -> None:
        self.node = node
        self._steps = steps
        self._plan = plan

    def filter(self, conditions: Sequence[Tree]) -> Node:
        """Keep the rows that satisfy all conditions, applied in order, and return the new plan."""
        for condition in conditions:
            if not self._filter_by_join(condition):
                value = self.evaluate(condition, required=strict_operands(condition))
                self.node = self._steps.filter(self.node, [value])
        return self.node

    def evaluate(self, tree: Tree, required: Sequence[Tree] = ()) -> Tree:
        """Join in the subqueries of an expression, and rewrite it to read their results.

        Rows may be dropped if one of the `required` subqueries is null for them.
        """

        def evaluate_node(node: Tree) -> Tree | None:
            if node["class"] != "SUBQUERY":
                return None
            if node["subquery_type"] == "EXISTS":
                return self._exists(_simplify_exists(node["subquery_plan"].relation))
            if node["subquery_type"] == "ANY":
                return self._any(node)
            is_required = any(node is other for other in required)
            return self._scalar(node["subquery_plan"], is_required=is_required)

        return replace_nodes(tree, evaluate_node)

    def _filter_by_join(self, condition: Tree) -> bool:
        """Try to apply an EXISTS, IN or ANY condition as a semi join or an anti join.

        Returns False if the condition cannot be applied that way.
        """
        is_negated = False
        while condition["type"] == "OPERATOR_NOT":
            is_negated = not is_negated
            (condition,) = condition["children"]
        if condition.get("subquery_type") not in ("EXISTS", "ANY"):
            return False
        relation, outputs = condition["subquery_plan"]
        tests = []
        if condition["subquery_type"] == "EXISTS":
            relation = _simplify_exists(relation)
        elif relation.outer or (condition["comparison_type"] == EQUAL and not is_negated):
            tests = _compare(condition, self._add_operands(condition), outputs)
            if is_negated:  # NOT IN also drops a row if any comparison is null.
                tests = [template("$1 IS DISTINCT FROM false", combine(AND, tests))]
        if not relation.outer and not tests:  # The join would have to compare all pairs of rows.
            return False
        relation, matches = decorrelate(self._steps, self.node, relation)
        conditions = [*matches, *tests]
        inner = self._plan(relation, columns_in(conditions))
        how = "anti" if is_negated else "semi"
        self.node = plan_join(self._steps, self.node, inner, how, conditions)
        return True

    def _add_operands(self, node: Tree) -> list[str]:
        """Compute the left side of IN or ANY, as one column for each column of the subquery."""
        operands = [self.evaluate(node["child"])]
        if len(node["subquery_plan"].outputs) > 1:
            if function_of(operands[0]) != "row" or node["comparison_type"] != EQUAL:
                refuse("this comparison with several columns", "write (a, b) IN (...), or EXISTS")
            operands = arguments_of(operands[0])
        if any(map(unnests, operands)):
            refuse("unnest on the left of IN (SELECT ...)", "unnest in a subquery first")
        self.node, columns = self._steps.as_columns(self.node, operands)
        if any(types.is_nested(arrow_type(self.node, name)) for name in columns):
            refuse("a list or a struct on the left of IN (SELECT ...)", "use EXISTS")
        return columns

    def _scalar(self, subquery: Subquery, *, is_required: bool) -> Tree:
        relation, (output,) = subquery
        value = reference(output)
        while isinstance(relation, Extension) and all(map(_can_inline, relation.expressions)):
            value = substitute(value, relation.results)
            (relation,) = relation.inputs
        if type(relation) is Grouping and relation.calls and not relation.keys:
            rows = relation.inputs[0]
            return self._join_aggregates(rows, relation.calls, value, is_required=is_required)
        calls = self._name_calls(template("count(*)"), template("min($1)", output))
        self._steps.single_values.add(list(calls)[-1])
        message = string_constant(
            "a scalar subquery returned more than one row: aggregate it, or add LIMIT 1"
        )
        value = template("CASE WHEN $1 > 1 THEN error($3) ELSE $2 END", *calls, message)
        return self._join_aggregates(subquery.relation, calls, value)

    def _exists(self, relation: Relation) -> Tree:
        calls = self._name_calls(template("count(*)"))
        return self._join_aggregates(relation, calls, template("$1 > 0", *calls))

    def _any(self, node: Tree) -> Tree:
        """Evaluate an IN or ANY subquery with SQL's three-valued logic.

        The result is true if any comparison is true. Otherwise it is null if any comparison is
        null, and false if none is.
        """
        relation, outputs = node["subquery_plan"]
        operands = self._add_operands(node)
        tests = _compare(node, operands, outputs)
        test = combine(AND, tests)
        if not relation.outer:
            inner = self._steps.narrow(self._plan(relation, Columns(outputs)), outputs)
            relation = Scan([], inner, {name: name for name in outputs})
            if len(outputs) > 1:
                return self._row_in(relation, tests, operands, outputs)
            sides = Operand(self.node, operands[0]), Operand(inner, outputs[0])
            if test["type"] == EQUAL or compares_as_stored(self._steps, *sides):
                return self._value_in(relation, test)
        calls = self._name_calls(template("max($1)", test), template("max($1 IS NULL)", test))
        return self._join_aggregates(relation, calls, template(_THREE_VALUED, *calls))

    def _value_in(self, relation: Relation, test: Tree) -> Tree:
        """Evaluate a single-column, uncorrelated IN or ANY without comparing all pairs of rows."""
        output = test["right"]
        calls = self._name_calls(template("count(*)"), template("count($1)", output))
        is_unknown = template("$1 > $2 OR ($1 > 0 AND $3 IS NULL)", *calls, test["left"])
        if test["type"] == EQUAL:
            is_true = self._exists(restrict(relation, [test]))
        else:  # If any value satisfies an inequality, then the least or the greatest value does.
            extremes = self._name_calls(template("min($1)", output), template("max($1)", output))
            is_true = combine(OR, [test | {"right": reference(name)} for name in extremes])
            calls |= extremes
        return self._join_aggregates(relation, calls, template(_THREE_VALUED, is_true, is_unknown))

    def _row_in(self, relation: Relation, tests: list[Tree], *sides: Sequence[str]) -> Tree:
        """Evaluate an uncorrelated `(a, b) IN`. Only rows with nulls are compared pairwise."""
        is_true = self._exists(restrict(relation, tests))
        is_null = template("$1 IS NULL", combine(AND, tests))
        unknown = []
        for columns in sides:
            has_null = combine(OR, [template("$1 IS NULL", name) for name in columns])
            unknown.append(self._exists(restrict(relation, [has_null, is_null])))
        return template(_THREE_VALUED, is_true, combine(OR, unknown))

    def _name_calls(self, *calls: Tree) -> dict[str, Tree]:
        return {self._steps.names.allocate_for(call): call for call in calls}

    def _join_aggregates(
        self, rows: Relation, calls: Mapping[str, Tree], value: Tree, *, is_required: bool = False
    ) -> Tree:
        """Join the aggregates of a subquery to each outer row.

        Returns the expression `value`, rewritten to read the joined columns.
        """
        whole = Grouping([rows], [], calls)
        if not whole.outer:
            single_row = self._plan(whole, whole.columns)
            self.node = add_step(Join(((), ()), "inner", broadcast=True), self.node, single_row)
            return value
        groups, keys = self._group_by_equalities(whole) or self._group_by_domain(whole)
        results = {name: value_after_outer_join(name, call) for name, call in calls.items()}
        value = substitute(value, results)
        how = "inner" if is_required and is_null_with(value, whole.columns) else "left"
        self.node = plan_join(self._steps, self.node, groups, how, keys)
        return value

    def _group_by_equalities(self, whole: Grouping) -> tuple[Node, list[Tree]] | None:
        """Group a subquery by the expressions that it equates with outer columns, if possible."""
        lifted = lift_conditions(*whole.inputs)
        is_local = whole.used <= whole.input_columns and all(map(_can_inline, whole.expressions))
        if lifted is None or not is_local or is_fragile(whole.expressions, whole):
            return None
        relation, matches = lifted
        if not all(equated_sides(match, whole.outer, relation.columns) for match in matches):
            return None
        inner = self._plan(relation, whole.used | columns_in(matches))
        # The keys are cast first, or several groups could match the same outer row.
        ours, theirs, _ = prepare_keys(self._steps, self.node, inner, matches)
        self.node = ours.node
        groups = self._steps.aggregate(theirs.node, theirs.keys, whole.calls)
        pairs = zip(ours.keys, theirs.keys, strict=True)
        return groups, [template("$1 = $2", *pair) for pair in pairs]

    def _group_by_domain(self, whole: Grouping) -> tuple[Node, list[Tree]]:
        relation, matches = Domain(self._steps, self.node, whole.outer).aggregate(whole)
        return self._plan(relation, relation.columns), matches


def _compare(node: Tree, operands: Sequence[str], outputs: Sequence[str]) -> list[Tree]:
    pairs = zip(operands, outputs, strict=True)
    return [template("$1 = $2", *pair) | {"type": node["comparison_type"]} for pair in pairs]


def _can_inline(tree: Tree) -> bool:
    return not (subqueries_in(tree) or is_random_tree(tree) or unnests(tree))


def _simplify_exists(relation: Relation) -> Relation:
    """Remove the final operators of an EXISTS subquery that cannot affect whether it has rows."""
    is_idle = (
        isinstance(relation, Deduplication)
        or (isinstance(relation, Extension) and not any(map(unnests, relation.expressions)))
        or (isinstance(relation, Ordering) and relation.limit != 0 and not relation.offset)
    )
    return _simplify_exists(*relation.inputs) if is_idle else relation
