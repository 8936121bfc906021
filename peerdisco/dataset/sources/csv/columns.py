"""How tasks parse one CSV column, and which wider types the column may change to."""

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
    TIME,
    UNITS,
    InvalidIndexes,
    Spelling,
    find_invalid,
    format_from_regex,
    trim_values,
)

EMPTY = format_from_regex("empty, as it is in the first rows", "(?!)")
ONLY_MISSING = format_from_regex("missing, as it is in the first rows", "(?!)")
"""Formats for columns with no sampled value.

They match nothing, so any value triggers inference. Simply reading such a column as strings would
sort the number 9 after 10.
"""
NO_ROWS = Spelling("empty, as the files were", pa.null(), EMPTY.parse)
NO_COMMA = replace(format_from_regex("no comma", "[^,]*"), plain="[^,]*")
"""A marker format that matches values without commas, used to choose the decimal separator."""
_CODES = r"\d+|\d{2,}[eE]\d+"
CODES = replace(format_from_regex("codes", _CODES), plain=_CODES)
"""A marker format for values like `12E3`, which may be identifiers instead of floats."""
SIGNS = (CODES, NO_COMMA)

_NUMBERS = tuple(family[mark] for mark in FLOATS for family in (INTEGERS, FLOATS))
GUESSED = (ADDRESS, INTEGER, BOOLEAN, *ISO, *_NUMBERS, *PATTERNS, TIME, *SIGNS)
"""The formats that type inference tries. The first match wins, unless it is ambiguous."""
_WIDER = {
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
    """The parsing rules for one CSV column.

    Attributes:
        spelling: The format in which the values are written.
        declared: The type from `schema=`, to which the parsed values are converted.
        is_watched: Whether tasks check for ambiguous values, because the sample was inconclusive.
        is_widened: Whether rows outside the sample have changed the column's format.
        may_round: Whether tasks check for numbers with more digits than a float can hold.
        keeps_type: Whether widening is forbidden, because the wider type cannot hold the sample.
        cause: A value that made the column a string or widened it, for use in messages.
        currency: A currency sign that the numbers may have, or `%` if they are percentages.
    """

    name: str
    spelling: Spelling
    declared: pa.DataType | None = None
    is_watched: bool = False
    is_widened: bool = False
    may_round: bool = False
    keeps_type: bool = False
    cause: str = ""
    currency: str = ""

    @property
    def kind(self) -> pa.DataType:
        return self.spelling.kind if self.declared is None else self.declared

    @property
    def is_unseen(self) -> bool:
        return self.spelling.name in (EMPTY.name, ONLY_MISSING.name)

    @property
    def wider(self) -> Sequence[Spelling]:
        wider = GUESSED if self.is_unseen else _WIDER.get(self.spelling, ())
        if self.keeps_type:
            return [
                spelling
                for spelling in wider
                if spelling.kind == self.spelling.kind or spelling in SIGNS
            ]
        return wider

    def read(self, strings: pa.Array) -> tuple[pa.Array, InvalidIndexes]:
        """Parse strings, and return the values and the indexes of the invalid strings.

        Missing and invalid values become null.
        """
        # Even "NA" is a string, unless a typed value appears later.
        if self.spelling == ONLY_MISSING:
            values = pa.nulls(len(strings), self.kind)
            return values, find_invalid(strings, values)
        if self.spelling in (TEXT, ADDRESS):
            if self.declared is None:
                return strings, ()
            strings = strings if types.is_binary(self.kind) else trim_values(strings)
            values = _convert_or_null(strings, self.kind)
            return values, find_invalid(strings, values)
        values, invalid = self.spelling.read(self.without_currency(strings))
        if self.declared is None:
            return values, invalid
        parsed = values
        values = _convert_or_null(values, self.kind)
        # An ISO timestamp is unambiguous, so accept it too.
        if invalid and types.is_temporal(self.kind):
            others = compute.if_else(parsed.is_null(), trim_values(strings), None)
            values = compute.coalesce(values, _convert_or_null(others, self.kind))
        is_whole = values.null_count == strings.null_count
        return values, () if is_whole else find_invalid(trim_values(strings), values)

    def without_currency(self, strings: pa.Array) -> pa.Array:
        """Return the numbers without their sign. A percentage becomes a fraction."""
        if not self.currency:
            return strings
        if self.currency == "%":  # Dividing floats would round. A bare number becomes invalid.
            marked = compute.binary_join_element_wise(trim_values(strings), "?", "")
            return compute.replace_substring_regex(marked, r"\s?%\?$", "e-2")
        symbol = f"[{self.currency}]"
        return compute.replace_substring_regex(
            strings, rf"^( *[-+]?){symbol}\pZ?|\pZ?{symbol} *$", r"\1"
        )

    def problem(self, text: str) -> str:
        """Return the error message for a value that does not fit this column's type."""
        kind = self.spelling.name if self.declared is None else self.declared
        if self.declared is not None and (self.spelling.mark or self.spelling in PATTERNS):
            kind = f"{kind}, spelled {self.spelling.name}"
        if types.is_timestamp(self.kind) and not self.kind.tz:
            kind = f"{kind} without a time zone"
        if self.is_widened and self.cause:
            kind = f"{kind} because of {self.cause!r}"
        return (
            f"{text.strip()!r:.100} does not fit the column {self.name!r}, which is read as "
            f"{kind}: correct it, or name another type in schema="
            + ("" if any(map(str.isdigit, text)) else ". For a missing value, pass null_values=")
        )


def find_unit(values: pa.Array) -> str:
    """Return the first currency or percent sign of some numbers. Any other will be invalid."""
    pattern = rf"^[-+]?(?P<before>[{UNITS}])\pZ?[-.\d]|\d\pZ?(?P<after>[{UNITS}])$"
    found = compute.extract_regex(values, pattern).drop_null()
    return "".join(found[0].as_py().values()) if len(found) else ""


def _convert_or_null(values: pa.Array, kind: pa.DataType) -> pa.Array:
    """Convert an array to another type, replacing values that do not fit with nulls."""
    if values.null_count == len(values):
        return pa.nulls(len(values), kind)
    try:
        return converted(values, kind)
    except Misfit:
        half = len(values) // 2
        if not half:
            return pa.nulls(1, kind)
    return pa.concat_arrays(
        [_convert_or_null(values[:half], kind), _convert_or_null(values[half:], kind)]
    )
