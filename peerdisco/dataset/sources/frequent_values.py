"""Finds out from a small sample whether one value fills much of a Parquet column."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from pyarrow import compute, parquet

from peerdisco.client.cluster import Cluster
from peerdisco.client.file_cache import FILE_CACHE
from peerdisco.client.steps.current import current_run
from peerdisco.dataset.sources.files import File, inspect_files, limit_read_ahead
from peerdisco.dataset.sources.versions import find_version

SAMPLED_GROUPS = 6
SAMPLED_ROWS = 1000
"""The sample consists of the first rows of some evenly spaced row groups."""
FREQUENT_FRACTION = 1 / 25
READ_BYTES = 64 << 10
CACHED_BYTES = 1 << 10
"""The assumed size of a result in the client's cache."""


class FrequentValues:
    """Samples the columns of some files on demand, given the files' metadata."""

    def __init__(self, cluster: Cluster, files: Sequence[File], footers: Sequence[Any]) -> None:
        self._cluster = cluster
        self._files = files
        self._footers = footers
        self._known: dict[str, tuple[bool, bool]] = {}

    def __call__(self, name: str, counts_nulls: bool) -> bool:
        """Return True if the column with this lowercase name has a frequent value."""
        if name not in self._known:
            # A restarted run must inspect the same files as before.
            versions = [
                None if current_run() else find_version(file, is_fresh=False)
                for file in self._files
            ]
            key = "frequent values", name, *versions
            self._known[name] = FILE_CACHE.get(key) or self._sample(name)
            if None not in versions:
                FILE_CACHE.put(key, self._known[name], CACHED_BYTES)
        has_value, has_nulls = self._known[name]
        return has_value or (has_nulls and counts_nulls)

    def _sample(self, name: str) -> tuple[bool, bool]:
        """Return whether some value is frequent, and whether nulls are frequent."""
        groups = [
            (file, footer, group, column.path)
            for file, footer in zip(self._files, self._footers, strict=True)
            for column in footer.schema
            if column.path.lower() == name
            for group in range(footer.num_row_groups)
        ]
        count = min(SAMPLED_GROUPS, len(groups))
        groups = [groups[number * len(groups) // count] for number in range(count)]

        def inspect(content: Any, own: File) -> list[Mapping[str | None, float]]:
            limit_read_ahead(content)
            return [
                _count_values(content, footer, group, path)
                for file, footer, group, path in groups
                if file is own
            ]

        files = [file for file in self._files if any(file is group[0] for group in groups)]
        inspected = inspect_files(self._cluster, files, inspect)
        if isinstance(inspected, Exception):
            return False, False
        samples = [sample for of_file in inspected for sample in of_file]
        # In sorted data, even a rare value can fill the sample of one row group.
        frequent = {
            value
            for value, seen in Counter(value for sample in samples for value in sample).items()
            if seen >= min(2, count)
            and sum(sample.get(value, 0) for sample in samples) >= FREQUENT_FRACTION * count
        }
        return bool(frequent - {None}), None in frequent


def _count_values(content: Any, footer: Any, group: int, path: str) -> Mapping[str | None, float]:
    """Return the fraction of a row group's first rows that each common value has."""
    file = parquet.ParquetFile(content, metadata=footer, buffer_size=READ_BYTES, pre_buffer=False)
    for batch in file.iter_batches(SAMPLED_ROWS, [group], [path], use_threads=False):
        counts = compute.value_counts(batch[0])
        is_common = compute.greater(counts.field(1), FREQUENT_FRACTION / 2 * len(batch))
        return {
            str(pair[0]) if pair[0].is_valid else None: pair[1].as_py() / len(batch)
            for pair in counts.filter(is_common)
        }
    return {}
