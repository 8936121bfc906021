"""The tasks that sample keys and compute their ranges before the maps of a `sort="total"` job.

`peerdisco/spec/shuffle/sampling.py` plans these tasks; the arithmetic is in `dataflow/ranges.py`.
"""

from collections.abc import Generator, Iterator, Sequence
from itertools import chain, islice, repeat
from typing import Any

from peerdisco.dataflow.collect import RunCollector, columns, entry_bytes
from peerdisco.dataflow.columns import EitherCollector, ManyRecords
from peerdisco.dataflow.ranges import KeyKind, KeySample, PairKeys
from peerdisco.dataflow.segments import Segment
from peerdisco.dataflow.snapshot_records import take_chunk
from peerdisco.functions import task as current
from peerdisco.worker.inputs.gauge import Gauge
from peerdisco.worker.ranges import RANGES, encoded_bounds
from peerdisco.worker.tasks import Task

READ_SHARE = 1 / 64
"""How much of an input is read at least, unless the sample is full."""
KEYS_MIN = 256
"""The fewest sampled keys that show whether keys drift."""
STRIDE_MAX = 32
"""The largest step between the sampled entries of a long input."""
ENTRIES_PER_STEP = 64


class SamplingTask(Task):
    """A task that prepares the key ranges for a total sort.

    As a map task, it writes a sample of its keys. As the reduce task, it computes the ranges from
    all samples.
    """

    _sample: KeySample | None = None

    def _map(self) -> Generator[None, None, list[Segment]]:
        scale = 1.0
        try:
            scale = yield from self._read_sample()
        except Exception as error:
            # The map may depend on the skipped entries. If not, the real map task will fail too.
            self._warn(
                f"sampling the keys of an input ended early with {type(error).__name__}, so the "
                "partitions may be uneven"
            )
        memory = self._request.memory_bytes_max
        pairs = RunCollector(self._segments(), lambda keys: [0] * len(keys), memory, ordered=True)
        collector = EitherCollector(pairs, self._table_collector)
        if self._sample and (records := self._sample.summary(scale)):
            collector.add(records)
        current.Task.side_results.clear()
        self.bad_records.listed.clear()
        return collector.finish()

    def _read_sample(self) -> Generator[None, None, float]:
        """Sample keys, and return the ratio of the input's size to the part that was read.

        The beginning of the input is enough unless its keys drift, as sorted ones do.
        """
        entries = self.entries
        function = self._map_function()
        wanted = self._assignment.sample_keys
        gauge = entries.gauge = Gauge()
        self._initialize(self._options.map_init, entries.stream)
        share = 0.0
        may_stop = True
        while True:
            start = entries.count
            stride = min(1 + entries.count // wanted, STRIDE_MAX)
            # Take few entries at first, since each may be a whole table.
            count = min(1 + start // ENTRIES_PER_STEP, ENTRIES_PER_STEP)
            group = islice(entries.stream, 0, count * stride, stride)
            records = chain.from_iterable(map(function, group, repeat(self._params)))
            yield from self._take(records, stride)
            if entries.count == start:
                return 1.0
            # Files are read in blocks, so the entries so far fill the blocks before the newest one.
            before = share
            share = gauge.share
            keys = len(self._sample or ())
            is_enough = keys >= wanted or (keys >= KEYS_MIN and before >= READ_SHARE)
            if may_stop and is_enough and 0 < before < share:
                if self._sample and self._sample.is_steady():
                    return 1 / before
                may_stop = False
            yield

    def _take(self, records: Iterator[Any], weight: int) -> Iterator[None]:
        while chunk := take_chunk(records, self.chunk_records, self.copier.value):
            if self._sample is None:
                self._sample = KeySample(_kind_of(chunk), self._assignment.sample_keys)
            self._sample.add(chunk, weight)
            if isinstance(self._sample.kind, PairKeys):
                self._pace(entry_bytes(*columns(chunk)))
            yield

    def _reduce(self) -> Generator[None, None, list[Segment]]:
        if self.entries.are_tables():
            from peerdisco.dataflow.columns.ranges import WEIGHT, TableKeys

            sample = KeySample(TableKeys(), 0)
            for table in self.entries.tables():
                sample.extend(table.table.select(table.keys), table.table[WEIGHT].to_pylist())
                yield
        else:
            sample = KeySample(PairKeys(), 0)
            for keys, weights, _ in self.entries.batches():
                sample.extend(keys, weights)
                self._ticks.add(len(keys))
                yield
        if (bounds := sample.bounds(self._assignment.partitions)) is not None:
            current.Task.side_results[RANGES] = encoded_bounds(bounds)
        return []


def _kind_of(records: Sequence[Any]) -> KeyKind:
    if not isinstance(records[0], ManyRecords):
        return PairKeys()
    from peerdisco.dataflow.columns.ranges import TableKeys

    return TableKeys()
