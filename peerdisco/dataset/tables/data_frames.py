"""Preserves exact values when a data frame from `to_pandas` is passed to `from_items`.

pandas has no JSON type, and does not tell NaN from null. A frame with such columns therefore
carries their originals in its `attrs`, which pandas copies to the frames that are derived from it.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import count
from typing import Any, Self

import pyarrow as pa

from peerdisco.dataflow.columns.arrays import is_missing
from peerdisco.dataflow.columns.conversion import Misfit, array_as
from peerdisco.dataflow.columns.frames import to_frame
from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataflow.snapshot_records import deep_copy
from peerdisco.dataset.tables.batches import (
    BatchOriginals,
    convert_frame,
    list_fragile_columns,
    mark_nulls,
    recover_marked_nans,
)
from peerdisco.dataset.tables.json_originals import encode_document
from peerdisco.dataset.tables.lost_originals import remember_lossy_columns, warn_of_lost_originals
from peerdisco.dataset.tables.traced_columns import find_key_column

ATTRIBUTE = "peerdisco"

_frame_numbers = count(1)


class _Originals(str):
    """Carries a table's original values in a data frame's `attrs`, under `ATTRIBUTE`.

    It is a subclass of `str`, because `attrs` are serialized as JSON when a frame is saved.
    """

    __slots__ = ("batch",)
    batch: BatchOriginals

    def __deepcopy__(self, _memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)


def to_traced_frame(table: pa.Table) -> Any:
    """Convert a table to a pandas data frame that remembers the table's original values.

    Only the columns that a round trip through pandas could change are remembered.
    """
    fragile = list_fragile_columns(table)
    frame = to_frame(mark_nulls(table) if fragile else table)
    if not fragile:
        return frame
    remember_lossy_columns(table, frame)
    key = find_key_column(table)
    # `concat` keeps only equal attributes. It must not apply one frame's originals to another.
    originals = _Originals(f"original values {next(_frame_numbers)}")
    kept = table.select([*fragile, key] if key else fragile)
    originals.batch = BatchOriginals(kept, "pandas", frame)
    frame.attrs[ATTRIBUTE] = originals
    return frame


def is_pandas_frame(data: object) -> bool:
    """Return True for a pandas data frame, without importing pandas."""
    return hasattr(data, "reset_index") and hasattr(data, "assign")


def from_traced_frame(frame: Any, json_columns: Collection[str]) -> pa.Table:
    """Convert a pandas data frame to a table, restoring what `to_traced_frame` has remembered.

    The dictionaries in `json_columns` are converted to JSON directly, instead of via structs.
    """
    originals = frame.attrs.get(ATTRIBUTE)
    if isinstance(originals, _Originals):
        arrays = originals.batch.recover_frame(frame)
    else:
        is_unique = frame.columns.is_unique  # Otherwise, the conversion fails.
        names = [name for name in frame.columns if is_unique and isinstance(name, str)]
        warn_of_lost_originals(frame, names)
        arrays = recover_marked_nans(frame, names)
    declared = {
        name: frame[name]
        for name in _list_object_columns(frame)
        if name in json_columns and any(isinstance(value, dict) for value in frame[name])
    }
    return convert_frame(frame, encode_columns(declared) | arrays)


def copy_document_columns(frame: Any, table: pa.Table) -> dict[str, list[Any]]:
    """Copy the Python objects from each frame column that contains structs in `table`."""
    return {
        name: deep_copy(frame[name].tolist())
        for name in _list_object_columns(frame)
        if any(map(pa.types.is_struct, types_within(table[name].type)))
    }


def encode_columns(columns: Mapping[str, Any]) -> dict[str, pa.Array]:
    """Convert columns of Python objects to JSON, leaving out those that JSON cannot represent."""
    arrays = {}
    for name, values in columns.items():
        encoded = [None if is_missing(value) else encode_document(value) for value in values]
        if not any(isinstance(value, dict | list) for value in encoded):
            with suppress(Misfit):
                arrays[name] = array_as(encoded, JSON)
    return arrays


def _list_object_columns(frame: Any) -> list[str]:
    types = frame.dtypes.items()
    return [name for name, dtype in types if isinstance(name, str) and str(dtype) == "object"]
