"""Reads the columns of a Parquet file in types that are close to their stored representation.

By default, Arrow copies dictionary-encoded strings into each row, and widens decimals to 128 bits,
which DuckDB then narrows again. `CompactFile` avoids both. The values are the same.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.footers import parse_footer, without_annotations

DICTIONARY_BYTES_MAX, CODE_BYTES_MAX = 64 << 10, 3
"""Texts stay encoded if their dictionary is so small, and they take so few bytes for each row.

Every batch gets a copy of the dictionary. A text that is not in it takes four bytes or more.
"""

_TEXTS = (pa.string(), pa.large_string(), pa.string_view())
_ENCODINGS = {"PLAIN", "PLAIN_DICTIONARY", "RLE", "RLE_DICTIONARY", "BIT_PACKED"}
"""Arrow reads no dictionary from a column that has another encoding."""
_SHORT_DECIMALS = {"INT32": "decimal32", "INT64": "decimal64"}
"""By the physical type. Only names, since pyarrow has these from release 19 on."""


class CompactFile:
    """Reads selected row groups and columns of a `ParquetFile` in compact types.

    `reopened` opens the same file with other options. If `footer` is empty, decimals stay 128 bits.
    """

    def __init__(
        self,
        file: Any,
        reopened: Callable[..., Any],
        footer: bytes,
        groups: Sequence[int],
        columns: Sequence[str] | None,
    ) -> None:
        self.metadata = metadata = file.metadata
        flat = _flat_columns(file, columns)
        row_groups = list(map(metadata.row_group, groups))
        texts = [
            number
            for number, field in flat.items()
            if field.type in _TEXTS
            and all(_has_small_dictionary(group.column(number)) for group in row_groups)
        ]
        decimals = {}
        for number, field in flat.items():
            if pa.types.is_decimal128(field.type):
                type_name = _SHORT_DECIMALS.get(file.schema[number].physical_type, "")
                if short_decimal := getattr(pa, type_name, None):
                    short_type = short_decimal(field.type.precision, field.type.scale)
                    decimals[number] = field.with_type(short_type)
        self._decimals: dict[str, Any] = {}
        if decimals and footer:
            with suppress(ValueError):
                metadata = parse_footer(without_annotations(footer, decimals))
                self._decimals = {field.name: field for field in decimals.values()}
        is_usual = not (texts or self._decimals)
        self._file = file if is_usual else reopened(metadata=metadata, read_dictionary=texts)

    def iter_batches(self, *arguments: Any, **options: Any) -> Iterator[Any]:
        """Yield record batches like `ParquetFile.iter_batches`, but with narrow decimal types."""
        batches = self._file.iter_batches(*arguments, **options)
        if not self._decimals:
            yield from batches
            return
        known = schema = None
        for batch in batches:
            if batch.schema != known:  # times of Spark may change their unit
                known = batch.schema
                schema = pa.schema([self._decimals.get(f.name, f) for f in known], known.metadata)
                kinds = [f.type if f.name in self._decimals else None for f in schema]
            pairs = zip(batch.columns, kinds, strict=True)
            arrays = [array if kind is None else array.view(kind) for array, kind in pairs]
            yield pa.RecordBatch.from_arrays(arrays, schema=schema)


def _flat_columns(file: Any, wanted: Sequence[str] | None) -> dict[int, Any]:
    """Return the fields of the requested non-nested columns, keyed by their index in the file."""
    schema = file.schema_arrow
    counts = Counter(schema.names)
    return {
        number: schema.field(column.name)
        for number, column in enumerate(file.schema)
        if column.path == column.name
        and counts[column.name] == 1
        and (wanted is None or column.name in wanted)
    }


def _has_small_dictionary(chunk: Any) -> bool:
    return bool(
        chunk.has_dictionary_page
        and chunk.data_page_offset - chunk.dictionary_page_offset <= DICTIONARY_BYTES_MAX
        and chunk.total_uncompressed_size <= CODE_BYTES_MAX * chunk.num_values
        and _ENCODINGS.issuperset(chunk.encodings)
    )
