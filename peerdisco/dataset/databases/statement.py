"""The statement that `read_sql` runs, and the checks of its result columns."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from peerdisco.dataset.sources.declared import check_declared
from peerdisco.errors import BadQuery

type Parameters = Sequence[Any] | Mapping[str, Any] | None

BATCH_BYTES = 4 << 20
"""The approximate size of the rows that a task converts at a time."""


@dataclass(frozen=True)
class Statement:
    """A SQL statement, its parameters, and the column types that the user gave in `schema=`."""

    text: str
    parameters: Parameters
    declared: Mapping[str, pa.DataType]

    def execute(self, cursor: Any) -> None:
        """Run the statement with its parameters, if it has any."""
        if self.parameters is None:
            cursor.execute(self.text)
        else:
            cursor.execute(self.text, self.parameters)

    def check_columns(self, names: Sequence[str]) -> None:
        """Raise BadQuery unless the statement's result columns can form a dataset."""
        if not names:
            raise BadQuery("the statement returns no columns. read_sql only reads: pass a SELECT")
        ((name, count),) = Counter(map(str.lower, names)).most_common(1)
        if count > 1:
            raise BadQuery(
                f"the statement returns {count} columns named {name!r}: rename them with AS"
            )
        check_declared("the statement", self.declared, names)
