"""Range partitioning for a distributed sort.

Each task publishes a sample of its sort keys. The next stage computes range boundaries from all the
samples, and sends each row to the task that sorts its range.
"""

from collections.abc import Iterable, Iterator
from itertools import pairwise
from random import Random
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.hashing import group_rows
from peerdisco.dataflow.columns.ranges import table_labels
from peerdisco.dataflow.columns.selecting import take_rows
from peerdisco.dataset.execution.spool import deserialize_table, serialize_table
from peerdisco.dataset.plan.exchanges import Ranges
from peerdisco.dataset.plan.sorting import ColumnRanges
from peerdisco.dataset.plan.sql_steps import KEY, sort_key
from peerdisco.dataset.sql.engine import Engine, Query, Stream
from peerdisco.dataset.tables.rows import take_bytes
from peerdisco.functions.contributions import contribute, contributions, total
from peerdisco.functions.task import Task

SAMPLE_KEYS = 512
SAMPLE_BYTES = 256 << 10
KEY_BYTES = 8 << 10
"""Limits on a task's sample: the number of keys, their total size, and the size of each key."""
RANGE_BYTES = 4 << 20
RANGES_MIN = 16
"""The target size and the minimum number of ranges, if the job has enough partitions."""
GATHERED_BYTES = 16 << 20
"""Tables are concatenated to this size before they are split, to avoid tiny pieces."""
PADDED_BYTES_MAX = 64
"""Ranges are found by binary search if no boundary is longer than this, and else by sorting."""
GOLDEN_RATIO = (1 + 5**0.5) / 2
"""The fractional parts of its multiples are spread evenly, whichever rows are chosen."""
WEIGHT = "weight"
ROUGH = "rough"

type Pick = tuple[bytes, float]
"""The key of a sampled row, and the estimate of that key."""

_NUMERIC = (pa.types.is_integer, pa.types.is_floating, pa.types.is_date, pa.types.is_timestamp)
_KEYS = pa.schema({KEY: pa.binary()})
_SAMPLE = pa.schema({KEY: pa.binary(), WEIGHT: pa.float64(), ROUGH: pa.float64()})


class Ranger:
    """Samples the rows of one sort in one task, or assigns those rows to ranges.

    A boundary is a binary sort key and a *position* between 0 and 1, which spreads many equal rows
    over several ranges. In a stable sort, positions ascend with the order of the input. The rows of
    a plain `Ranges` step already contain a key that ends with a row number.

    Args:
        tasks: The number of tasks in the stage.
    """

    def __init__(self, step: Ranges, engine: Engine, tasks: int) -> None:
        self._step = step
        self._engine = engine
        self._tasks = tasks
        self._order = step.order if isinstance(step, ColumnRanges) else ()
        self._is_stable = isinstance(step, ColumnRanges) and step.is_stable
        self._split_rows = 0
        self._split_bytes = 0

    def sample(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        """Pass non-empty tables through, and publish a sample of their keys.

        The sample has one random row of each stride, because evenly spaced rows of periodic data
        would all be alike. The data seeds the choice, so that a repeated task chooses the same
        rows. Each sampled key is weighted by the number of bytes that it represents.
        """
        random = None
        picks: list[Pick] = []
        stride = 1
        rows = 0
        size = 0
        for table in _coalesce(tables):
            columns = self._select_keys(table)
            random = random or Random(self._compute_keys(columns[-1:])[0].as_py())
            while (rows + len(table)) // stride > SAMPLE_KEYS:
                picks, stride = _halve(picks, random), 2 * stride
            starts = range(-rows % stride, len(table), stride)
            if places := [(start + random.randrange(stride)) % len(table) for start in starts]:
                picked = take_rows(columns, places)
                keys = compute.binary_slice(self._compute_keys(picked), 0, KEY_BYTES)
                picks += zip(keys.to_pylist(), self._estimate_keys(picked).tolist(), strict=True)
            while sum(len(key) for key, _ in picks) > SAMPLE_BYTES:
                picks, stride = _halve(picks, random), 2 * stride
            rows += len(table)
            size += table.nbytes
            yield table
        if picks:
            values = [{KEY: key, WEIGHT: size / len(picks), ROUGH: rough} for key, rough in picks]
            contribute(
                self._step.name, size, serialize_table(pa.Table.from_pylist(values, _SAMPLE))
            )

    def compute_boundaries(self, partitions: int) -> pa.Table:
        """Return the keys that divide the data into ranges of approximately equal size."""
        samples = map(deserialize_table, contributions(self._step.name))
        sample = pa.concat_tables([_SAMPLE.empty_table(), *samples], promote_options="default")
        if not len(sample):
            return sample
        if self._order:
            passed = np.cumsum(sample[WEIGHT].to_numpy())
            positions = passed / passed[-1] if self._is_stable else _scatter(np.arange(len(sample)))
            sample = sample.set_column(0, KEY, _append_positions(sample[KEY], positions))
        sample = sample.sort_by([(KEY, "ascending"), (WEIGHT, "ascending")])
        count = min(partitions, max(RANGES_MIN, total(self._step.name) // RANGE_BYTES))
        below = np.cumsum(sample[WEIGHT].to_numpy())
        return sample.take(np.searchsorted(below, below[-1] * np.arange(1, count) / count))

    def split(self, tables: Iterable[pa.Table], bounds: pa.Table) -> Iterator[tuple[int, pa.Table]]:
        """Split tables at the range boundaries, and yield `(range number, rows)` pairs."""
        for table in _coalesce(tables):
            if not len(table):
                yield 0, table
                continue
            order, ends = group_rows(self._assign(table, bounds), len(bounds) + 1)
            self._split_rows += len(table)
            self._split_bytes += table.nbytes
            ordered = take_rows(table, order)
            for label, (start, end) in enumerate(pairwise([0, *ends])):
                if start < end:
                    yield label, ordered[start:end]

    def _assign(self, table: pa.Table, bounds: pa.Table) -> Any:
        """Return a NumPy array with the number of each row's range."""
        columns = self._select_keys(table)
        if not self._order:
            return _find_ranges(bounds.select([KEY]), columns)
        estimates = self._estimate_keys(columns)
        rough_bounds = np.append(bounds[ROUGH].to_numpy(), np.nan)
        labels = np.searchsorted(rough_bounds[:-1], estimates)
        # Keys are costly, and only a row whose estimate equals that of a boundary needs its key.
        (unsure,) = np.nonzero(rough_bounds[labels] == estimates)
        if len(unsure):
            keys = self._compute_keys(
                take_rows(columns, unsure) if len(unsure) < len(table) else columns
            )
            keys = _append_positions(keys, self._locate(table, unsure))
            labels[unsure] = _find_ranges(bounds.select([KEY]), pa.table({KEY: keys}))
        return labels

    def _locate(self, table: pa.Table, rows: Any) -> Any:
        """Return the positions of some rows of the table that is being split."""
        if not self._is_stable:
            return _scatter(self._split_rows + rows)
        passed = self._split_bytes + rows * (table.nbytes / len(table))
        # The tasks have similar sizes. A larger task must not reach into the next one's positions.
        within = np.minimum(passed * self._tasks / max(1, total(self._step.name)), 1)
        return (Task.taskid + within) / self._tasks

    def _select_keys(self, table: pa.Table) -> pa.Table:
        """Return the columns that the rows are sorted by, in the order of the sort terms."""
        names = {name.lower(): name for name in table.column_names}
        return table.select([*dict.fromkeys(names[key.lower()] for key in self._step.keys or ())])

    def _compute_keys(self, columns: pa.Table) -> pa.ChunkedArray:
        if not self._order:
            return columns[KEY]
        key = sort_key(self._order, "''")  # Without a string, a short key would be an integer.
        query = Query(_KEYS, f"FROM t SELECT {key}", {"t": Stream(columns.schema, [columns])})
        return pa.concat_tables(self._engine.run(query))[0]

    def _estimate_keys(self, columns: pa.Table) -> Any:
        """Return a float for each row. A row with a lower float than another sorts before it."""
        if self._order and any(is_kind(columns[0].type) for is_kind in _NUMERIC):
            return _to_floats(columns[0], self._order[0].order)
        return np.zeros(len(columns))


def _halve(picks: list[Pick], random: Random) -> list[Pick]:
    return [random.choice(picks[start : start + 2]) for start in range(0, len(picks), 2)]


def _to_floats(values: pa.ChunkedArray, order: str) -> Any:
    """Convert numbers or times to floats that ascend in the sort order, although some may tie."""
    if pa.types.is_temporal(values.type):
        values = values.cast(pa.int64() if values.type.bit_width == 64 else pa.int32())
    floats = values.cast(pa.float64(), safe=False).to_numpy()
    floats = np.where(np.isnan(floats), np.inf, floats)  # NaN sorts after every number.
    floats = -floats if order.startswith("DESC") else floats
    if values.null_count:
        floats[values.is_null().to_numpy()] = -np.inf if order.endswith("FIRST") else np.inf
    return floats


def _scatter(numbers: Any) -> Any:
    return numbers * GOLDEN_RATIO % 1


def _append_positions(keys: pa.ChunkedArray, positions: Any) -> pa.ChunkedArray:
    """Extend sort keys by positions. The big-endian bytes of such floats sort like the floats."""
    buffers = [None, pa.py_buffer(positions.astype(">f8"))]
    encoded = pa.Array.from_buffers(pa.binary(8), len(positions), buffers).cast(pa.binary())
    return compute.binary_join_element_wise(keys, encoded, b"")


def _find_ranges(bounds: pa.Table, keys: pa.Table) -> Any:
    """Return a NumPy array with the number of each key's range."""
    width = compute.max(compute.binary_length(bounds[KEY])).as_py()
    if not width or width > PADDED_BYTES_MAX:
        return table_labels(bounds, keys)
    return np.searchsorted(_pad(bounds[KEY], width), _pad(keys[KEY], width), side="right")


def _pad(keys: pa.ChunkedArray, width: int) -> Any:
    """Cut or pad sort keys to one width. No key is a prefix of another, so their order stays."""
    prefixes = compute.binary_slice(keys, 0, width).cast(pa.binary()).combine_chunks()
    padded = compute.ascii_rpad(prefixes.view(pa.string()), width, "\0")
    return np.frombuffer(padded.buffers()[2], f"S{width}", len(keys))


def _coalesce(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Concatenate consecutive tables until they have at least `GATHERED_BYTES`."""
    tables = iter(tables)
    while pending := take_bytes(tables, GATHERED_BYTES - 1)[0]:
        yield pa.concat_tables(pending)
