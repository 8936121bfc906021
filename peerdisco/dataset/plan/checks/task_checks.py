"""Adds filters that fail a query at a string which only the tasks can see."""

from dataclasses import replace

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, rewrite_plan
from peerdisco.dataset.plan.sql_steps import Filter
from peerdisco.dataset.sql.engine import literal, quoted
from peerdisco.dataset.sql.expressions import Expression, Use, expression


class Guards:
    """Collects the checks for the inputs of some nodes of one plan."""

    def __init__(self) -> None:
        self._conditions: dict[tuple[Node, Node], dict[str, Expression]] = {}

    def add(
        self, node: Node, child: Node, use: Use, *, wrong: str, right: str = "", problem: str
    ) -> None:
        """Have `node` fail at a string from `child` that has the pattern `wrong` somewhere in it.

        A string that matches `right` as a whole is accepted. In `problem`, `{}` stands for the
        string. Items of lists are not checked.
        """
        if None in use.keys:
            return
        path = (use.column, *map(str, use.keys))
        column = ".".join(map(quoted, path))
        text = f"{column}::VARCHAR"
        message = f" || {text} || ".join(map(literal, problem.split("{}", 1)))
        condition = (
            f"CASE WHEN typeof({column}) != 'VARCHAR' THEN true "
            f"WHEN regexp_full_match({text}, {literal(right)}) THEN true "
            f"WHEN regexp_matches({text}, {literal(wrong)}) THEN error({message}) ELSE true END"
        )
        shown = f"that checks the strings in {'.'.join(path)}"
        checks = self._conditions.setdefault((node, child), {})
        checks[condition] = replace(expression(condition), shown=shown)

    def insert(self, root: Node) -> Node:
        """Return the plan with a filter for each check."""
        return rewrite_plan(root, self._rewrite) if self._conditions else root

    def _rewrite(self, node: Node, inputs: tuple[Node, ...]) -> Node:
        checked = list(inputs)
        for side, child in enumerate(node.inputs):
            for condition in self._conditions.get((node, child), {}).values():
                checked[side] = build_node(Filter(condition), checked[side])
        return node.over(*checked)
