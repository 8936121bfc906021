"""Finds the operators that depend on the order of their input rows.

They determine how the plan numbers its rows.

Numbering all rows of a table takes one task. If the numbers are compared only within groups, as in
`list(x) ... GROUP BY id`, each group can be numbered separately, and therefore in parallel.
"""

from collections.abc import Iterator

from peerdisco.dataset.query.relations import (
    Columns,
    Concatenation,
    Deduplication,
    Grouping,
    GroupingSets,
    Ordering,
    Relation,
    View,
    Windowing,
    columns_in,
    subqueries_in,
)
from peerdisco.dataset.query.row_order import row_order
from peerdisco.dataset.query.trees import column_name


class Observers:
    """Records which operators of a query depend on the columns that define the row order.

    Attributes:
        read: The columns that any expression or sort reads, also under another name.
        groups: For an order column, the columns that are equal wherever its values are compared.
    """

    def __init__(self, root: Relation) -> None:
        self.read: set[str] = set()
        self.groups: dict[str, Columns] = {}
        self._copiers: dict[str, View | Concatenation] = {}
        relations = list(_walk(root, set()))
        for relation in relations:
            if isinstance(relation, View | Concatenation):
                self._copiers |= dict.fromkeys(relation.sources, relation)
        for relation in relations:
            keys = relation.order if isinstance(relation, Ordering | Deduplication) else ()
            for name in relation.used.union(key.column for key in keys):
                self.read.update(source for source, _ in self._trace(name, Columns()))
            if (groups := _observed_groups(relation)) is not None:
                self._observe(relation.inputs[0], groups)
        if row_order(root).is_kept:  # The user sees the order of the result.
            self._observe(root, Columns())

    def _observe(self, rows: Relation, groups: Columns) -> None:
        for key in row_order(rows).keys:
            for name, own_groups in self._trace(key.column, groups):
                self.groups[name] = self.groups.get(name, own_groups) & own_groups

    def _trace(self, name: str, groups: Columns) -> Iterator[tuple[str, Columns]]:
        """Yield a column, and every column that it is copied from.

        Each comes with the names that the `groups` columns have at that point in the query.
        """
        yield name, groups
        match self._copiers.get(name):
            case View(sources=sources):
                own_groups = Columns(sources[group] for group in groups if group in sources)
                yield from self._trace(sources[name], own_groups)
            case Concatenation(sources=branches):
                for number, tree in enumerate(branches[name]):
                    if source := column_name(tree):
                        trees = (branches[group][number] for group in groups if group in branches)
                        yield from self._trace(
                            source, Columns(filter(None, map(column_name, trees)))
                        )


def _walk(relation: Relation, seen: set[Relation]) -> Iterator[Relation]:
    if relation not in seen:
        seen.add(relation)
        yield relation
        subqueries = (subquery.relation for subquery in subqueries_in(relation.expressions))
        for child in (*relation.inputs, *subqueries):
            yield from _walk(child, seen)


def _observed_groups(relation: Relation) -> Columns | None:
    """Return the columns that define the groups in which row order matters to an operator.

    Returns None if the operator does not depend on the order of its input.
    """
    match relation:
        case GroupingSets():
            return Columns.intersection(*relation.sets)
        case Grouping() | Deduplication():
            return Columns(relation.keys)
        case Windowing():
            partitions = (columns_in(call["partitions"]) for call in relation.expressions)
            return Columns.intersection(*partitions)
        case Ordering() if not relation.keeps_all_rows:
            input_keys = row_order(*relation.inputs).keys
            return Columns() if not relation.order or relation.order == input_keys else None
    return None
