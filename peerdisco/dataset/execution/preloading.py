"""What a node's template imports for datasets. It also opens the engine, which its forks inherit.

That saves each process 50 ms. It is safe because the engine has no thread and no file yet.
"""

import pyarrow as pa

from peerdisco.dataset.execution.session import unused_engine
from peerdisco.dataset.sql.engine import Query, Stream

_table = pa.table({"x": [1]})  # with its first array of a list, Arrow imports pandas if it can
_streams = {"t": Stream(_table.schema, [_table])}
list(unused_engine().run(Query(_table.schema, "SELECT x FROM t WHERE x > 0 GROUP BY x", _streams)))
