"""`Column`: how tasks read one column of CSV, and into what later rows may widen it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataset.sources.csv.spellings import (
    ADDRESS,
    BOOLEAN,
    COMMA,
    DIGITS,
    FLOATS,
    INTEGER,
    INTEGERS,
    ISO,
    PATTERNS,
    POINT,
    TEXT,
    Misfits,
    Spelling,
    lost,
    matching,
    trimmed,
)

EMPTY = matching("empty, as it is in the first rows", "(?!)")
ONLY_MISSING = matching("missing, as it is in the first rows", "(?!)")
"""Of columns without a sampled value. Read as text, later numbers would put 9 above 10."""
NO_ROWS = Spelling("empty, as the files were", pa.null(), EMPTY.parse)
NO_COMMA = replace(matching("no comma", "[^,]*"), plain="[^,]*")
"""No column has it. If it fits, numbers with points are read as the delimiter suggests."""
_CODES = r"\d+|\d{2,}[eE]\d+"
CODES = replace(matching("codes", _CODES), plain=_CODES)
"""No column has it either. If it fits, no value shows that `12E3` is meant as a float."""
SIGNS = (CODES, NO_COMMA)

_NUMBERS = tuple(family[mark] for mark in FLOATS for family in (INTEGERS, FLOATS))
GUESSED = (ADDRESS, INTEGER, BOOLEAN, *ISO, *_NUMBERS, *PATTERNS, *SIGNS)
"""The first that fits is taken, unless another would read the same texts differently."""
_WIDER = {
    EMPTY: GUESSED,
    ONLY_MISSING: GUESSED,
    INTEGER: (*_NUMBERS, NO_COMMA),
    INTEGERS[""]: (*_NUMBERS, NO_COMMA),
    INTEGERS[POINT]: (FLOATS[POINT],),
    INTEGERS[COMMA]: (FLOATS[COMMA],),
    FLOATS[""]: (FLOATS[POINT], FLOATS[COMMA], NO_COMMA),
    DIGITS[""]: (DIGITS[POINT], DIGITS[COMMA], NO_COMMA),
    **{micro: (nano,) for micro, nano in zip(ISO[1::2], ISO[2::2], strict=True)},
}


@dataclass(frozen=True)
class Column:
    """A column's spelling, and the type that `schema=` wants its values converted to.

    Attributes:
        is_watched: Whether tasks look for doubts, since the sample could not settle them.
        may_round: Whether they look for numbers with more digits than a float has.
        keeps_type: Whether it must not get a wider type, which would not hold its sample.
        cause: For messages, a value that has made it text or widened it.
    """

    name: str
    spelling: Spelling
    declared: pa.DataType | None = None
    is_watched: bool = False
    is_widened: bool = False
    may_round: bool = False
    keeps_type: bool = False
    cause: str = ""

    @property
    def kind(self) -> pa.DataType:
        return self.spelling.kind if self.declared is None else self.declared

    @property
    def is_unseen(self) -> bool:
        return self.spelling in (EMPTY, ONLY_MISSING)

    @property
    def wider(self) -> Sequence[Spelling]:
        wider = _WIDER.get(self.spelling, ())
        if self.keeps_type:
            return [one for one in wider if one.kind == self.spelling.kind or one in SIGNS]
        return wider

    def read(self, texts: pa.Array) -> tuple[pa.Array, Misfits]:
        """The values of some texts, with nulls for those that are missing or do not fit."""
        if self.spelling == ONLY_MISSING:  # even NA is text, unless a value follows somewhere
            values = pa.nulls(len(texts), self.kind)
            return values, lost(texts, values)
        if self.spelling in (TEXT, ADDRESS):
            if self.declared is None:
                return texts, ()
            texts = texts if types.is_binary(self.kind) else trimmed(texts)
            values = _converted(texts, self.kind)
            return values, lost(texts, values)
        values, misfits = self.spelling.read(texts)
        if self.declared is None:
            return values, misfits
        given, values = values, _converted(values, self.kind)
        if misfits and types.is_temporal(self.kind):  # a time in ISO's spelling has one reading
            others = compute.if_else(given.is_null(), trimmed(texts), None)
            values = compute.coalesce(values, _converted(others, self.kind))
        is_whole = values.null_count == texts.null_count
        return values, () if is_whole else lost(trimmed(texts), values)

    def problem(self, text: str) -> str:
        """The error for a text that does not fit."""
        kind = self.spelling.name if self.declared is None else self.declared
        if self.declared is not None and (self.spelling.mark or self.spelling in PATTERNS):
            kind = f"{kind}, spelled {self.spelling.name}"
        if self.is_widened and self.cause:
            kind = f"{kind} because of {self.cause!r}"
        return (
            f"{text.strip()!r:.100} does not fit the column {self.name!r}, which is read as "
            f"{kind}: correct it, or name another type in schema="
        )


def _converted(values: pa.Array, kind: pa.DataType) -> pa.Array:
    """Convert what fits, and give nulls for the rest."""
    if values.null_count == len(values):
        return pa.nulls(len(values), kind)
    try:
        return converted(values, kind)
    except Misfit:
        if not (half := len(values) // 2):
            return pa.nulls(1, kind)
    return pa.concat_arrays([_converted(values[:half], kind), _converted(values[half:], kind)])
