"""Allocation of column names that are unique in a query, yet recognizable in `explain()`."""

from collections.abc import Iterable
from itertools import chain, count

from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.trees import column_name, reference
from peerdisco.dataset.sql.expressions import Tree, reads_clock, walk_tree
from peerdisco.dataset.sql.types import to_duckdb_name
from peerdisco.dataset.tables.schemas import HIDDEN


class Names:
    """Hands out column names. The same requests in the same order receive the same names."""

    def __init__(self) -> None:
        self._taken: set[str] = set()

    def allocate(self, name: str, table: str = "") -> str:
        """Return the first unused name among `name`, `table.name`, `name_2`, `name_3`, ..."""
        if not is_usable_name(name):
            name = "column"
        preferred = [name, f"{table}.{name}"] if table.isidentifier() else [name]
        candidates = chain(preferred, (f"{name}_{number}" for number in count(2)))
        unused = next(option for option in candidates if option.lower() not in self._taken)
        self._taken.add(unused.lower())
        return unused

    def allocate_for(self, tree: Tree) -> str:
        """Return an unused name for the value of an expression, such as `sum_amount`."""
        function = tree.get("function_name", "")
        first_column = next(filter(None, map(column_name, walk_tree(tree))), "")
        words = [function if function.isidentifier() else "", first_column]
        return self.allocate("_".join(filter(None, words)) or "constant")


def is_usable_name(name: str) -> bool:
    """Return False for a column name that is invalid in SQL, internal, or like `current_date`."""
    if name.lower().startswith(HIDDEN):
        return False
    return to_duckdb_name(name) == name and not reads_clock(reference(name))


def number_duplicates(names: Iterable[str]) -> list[str]:
    """Make names unique as DuckDB does for the columns of a subquery: `a`, `a_1`, `a_2`."""
    unique: dict[str, str] = {}
    for name in names:
        earlier = unique.get(name.lower(), name)
        if earlier.encode().lower() != name.encode().lower():  # DuckDB folds only ASCII letters.
            refuse(f"both {earlier!r} and {name!r} as column names", "rename one of them")
        candidates = chain([name], (f"{name}_{number}" for number in count(1)))
        unused = next(option for option in candidates if option.lower() not in unique)
        unique[unused.lower()] = unused
    return list(unique.values())
