"""Collection of the expressions that an operator needs as columns of its input."""

from collections import defaultdict

from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.relations import Columns, columns_in
from peerdisco.dataset.query.trees import column_name, find_same
from peerdisco.dataset.sql.expressions import Tree


class ComputedColumns:
    """Gives names to expressions. The `available` columns exist already, and keep their names."""

    def __init__(self, names: Names, available: Columns = frozenset()) -> None:
        self.definitions: dict[str, Tree] = {}
        self._names = names
        self._available = available
        self._by_columns: dict[Columns, dict[str, Tree]] = defaultdict(dict)
        """The definitions by the columns that they read, so that wide queries compare few trees."""

    def add(self, tree: Tree, alias: str = "") -> str:
        """Return a column with the value of an expression, preferably named `alias`."""
        name = column_name(tree)
        if name is None or name not in self._available:
            name = self._names.allocate(alias) if alias else self._names.allocate_for(tree)
            self.definitions[name] = tree
            self._by_columns[columns_in(tree)][name] = tree
        return name

    def find_or_add(self, tree: Tree, alias: str = "") -> str:
        """Like `add`, but reuse the column of an equal expression."""
        return find_same(tree, self._by_columns[columns_in(tree)]) or self.add(tree, alias)
