"""What a node's template imports for datasets. It also opens the engine, which its forks inherit.

That saves each job 130 ms of imports on each node, and each process 50 ms. It is safe because the
engine has no thread and no file yet.
"""

from importlib import import_module

import pyarrow as pa

from peerdisco.dataset.execution.session import unused_engine
from peerdisco.dataset.sql.engine import Query, Stream

MODULES = ("execution.tasks", "sources.reading")
"""With what they import, these are all that the pickles of a query name."""

for _name in MODULES:
    import_module(f"peerdisco.dataset.{_name}")

_table = pa.table({"x": [1]})  # with its first array of a list, Arrow imports pandas if it can
_streams = {"t": Stream(_table.schema, [_table])}
list(unused_engine().run(Query(_table.schema, "SELECT x FROM t WHERE x > 0 GROUP BY x", _streams)))
