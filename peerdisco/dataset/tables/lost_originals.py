"""Warns if JSON values come back from pandas without their original text.

See `data_frames.py`.

`merge` and `concat` drop a frame's `attrs`, but keep its Python objects. So this process remembers
the columns that it has handed out with values that only their JSON text can restore.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Any

import pyarrow as pa

from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataset.tables.json_originals import has_long_decimal, is_document
from peerdisco_common.bounded import BoundedDict

COLUMNS_MAX = 64
DOCUMENTS_MAX = 1 << 14
"""A column with more documents than this is also recognized by its name alone."""

_handed_out: BoundedDict[str, set[int]] = BoundedDict(COLUMNS_MAX)
"""The fingerprints of the documents in each column that needs its originals."""


def remember_lossy_columns(table: pa.Table, frame: Any) -> None:
    """Record the JSON columns of a new frame that cannot be restored from Python values."""
    for name, column in zip(table.column_names, table.columns, strict=True):
        if column.type == JSON and any(map(_is_lossy, column.cast(pa.string()).to_pylist())):
            known = _handed_out.use(name) or set()
            known.update(islice(_fingerprint(frame[name]), DOCUMENTS_MAX - len(known)))
            _handed_out.put(name, known)


def warn_of_lost_originals(frame: Any, names: Iterable[str]) -> None:
    """Warn about columns that seem to come from JSON, but have lost their original text.

    `names` lists the frame's columns for which no original values are known.
    """
    for name in names if _handed_out else ():
        # `merge` adds these suffixes to the names that both frames have.
        namesake = _handed_out.get(
            name, _handed_out.get(name.removesuffix("_x").removesuffix("_y"))
        )
        is_object = str(frame[name].dtype) == "object"
        documents = set(_fingerprint(frame[name])) if is_object else set()
        is_named = namesake is not None and (not documents or len(namesake) >= DOCUMENTS_MAX)
        if is_named or any(not known.isdisjoint(documents) for known in _handed_out.values()):
            warn(
                f"the column {name!r} seems to come from a JSON column, whose original text pandas "
                "drops in operations such as merge and concat. Long decimals are then rounded, "
                "JSON's null becomes a missing value, and JSON strings become text. Call "
                "from_items on each frame before you join or unite them, or cast the column to "
                "varchar before you convert it to pandas"
            )


def _is_lossy(text: str | None) -> bool:
    return text is not None and (text.lstrip().startswith(("null", '"')) or has_long_decimal(text))


def _fingerprint(values: Iterable[Any]) -> Iterable[int]:
    """Return a hash that identifies each JSON document, without keeping a reference to it.

    The hash covers the content as well as the object's ID, because Python reuses IDs.
    """
    return (hash((id(value), repr(value))) for value in values if is_document(value))
