"""Warm-up of the template process from which a node forks its dataset workers.

Importing this module loads the dataset code and opens DuckDB. That saves about 130 ms per job on
each node, and 50 ms per process. Forking is safe because DuckDB has no threads or open files yet.
"""

from importlib import import_module

import pyarrow as pa

from peerdisco.dataset.execution.session import unused_engines
from peerdisco.dataset.sql.engine import Engine, Query, Stream

MODULES = ("execution.tasks", "sources.reading")
"""Importing these modules loads every module that a pickled query refers to, or runs."""

for _name in MODULES:
    import_module(f"peerdisco.dataset.{_name}")

# Building the first array from a list makes Arrow import pandas, if it is installed.
_table = pa.table({"x": [1]})
_streams = {"t": Stream(_table.schema, [_table])}
_query = Query(_table.schema, "SELECT x FROM t WHERE x > 0 GROUP BY x", _streams)
unused_engines.append(Engine())
list(unused_engines[0].run(_query))
