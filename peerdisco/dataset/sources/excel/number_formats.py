"""Finds out whether a number format shows a date, a time, a duration or a zero-padded code.

A format has up to four sections, which are separated by semicolons. A section may begin with a
condition, as in `[<=99999]00000;00000-0000`.
"""

import operator
import re
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

FORMATS_MAX = 1024
"""The number of parsed number formats that each process caches."""

_SECTION = re.compile(r'(?:^|;)((?:"[^"]*"|[\\_*].|[^;])*)')
_CONDITION = re.compile(r"\[(<=|>=|<>|<|>|=) *(-?\d*\.?\d+(?:e[+-]?\d+)?) *\]")
_COMPARISONS = {
    "<": operator.lt,
    "<=": operator.le,
    "=": operator.eq,
    "<>": operator.ne,
    ">=": operator.ge,
    ">": operator.gt,
}
_GENERAL = re.compile("general|standard")
_DECORATION = re.compile(r'"([^"]*)"|\\(.)|[_*].|\[(?!(?:h+|m+|s+)\])[^\]]*\]')
"""Matches literal text, padding, colours, conditions and locales in a lowercase number format."""
_PREFIX = re.compile(rf"(?:{_DECORATION.pattern}|[ (+-])*")
_LITERAL_ZEROS = re.compile(r"[ (]*0[\d ()/-]*")
_DIGIT_PLACE = re.compile(r"[#?]|(?<![.,0])0")
_DATE_PART = re.compile(r"yy|dd|h\]?:|:mm|^g+e")
"""Matches codes that prove a date or a time, even beside literal zeros as in `hh:00`."""
_QUANTITY = re.compile(r"^[^.]*\.[^.]*$|[,%]|e[+-]|^[#0 ]*(?:\?+| #+|(?<![#0])0)/[#?\d]+$")
"""Matches a decimal point, a thousands separator, a percentage, an exponent or a fraction."""


class Display(NamedTuple):
    """How one section of a number format shows a number.

    Attributes:
        digits: The length to which a code is padded with zeros, or 0 if the number is not a code.
        prefix: Literal digits that precede a code and begin with a zero, as in `"0"#`.
    """

    has_date: bool = False
    has_time: bool = False
    is_duration: bool = False
    digits: int = 0
    prefix: str = ""


class _Section(NamedTuple):
    display: Display
    compare: Callable[[float, float], bool] | None = None
    limit: float = 0.0


def find_display(number_format: str, value: float) -> Display:
    """Return how a number format shows a value."""
    sections = _parse(number_format)
    if sections[0].compare is None:  # The later sections only restyle negative numbers and zero.
        return sections[0].display
    for section in sections:
        if section.compare and section.compare(value, section.limit):
            return section.display
    return Display() if sections[-1].compare else sections[-1].display


@lru_cache(FORMATS_MAX)
def _parse(number_format: str) -> list[_Section]:
    sections: list[_Section] = []
    for text in _SECTION.findall(number_format.lower())[:3]:  # The fourth section is for strings.
        if condition := _CONDITION.search(text):
            compare = _COMPARISONS[condition[1]]
            sections.append(_Section(_classify(text), compare, float(condition[2])))
        elif not sections or text not in ("", "@"):
            sections.append(_Section(_classify(text)))
    return sections


def _classify(section: str) -> Display:
    codes = _GENERAL.sub("#", _DECORATION.sub("", section)).strip()
    if _DATE_PART.search(codes) or not _DIGIT_PLACE.search(codes):
        has_time = "h" in codes or "s" in codes
        has_date = bool(re.search("[yd]|^g+e", codes)) or ("m" in codes and not has_time)
        return Display(has_date, has_time, is_duration="[" in codes)
    if _QUANTITY.search(codes):
        return Display()
    digits = len(re.sub("[^0#?]", "", codes).lstrip("#?"))
    prefix = _find_literal_zeros(section)
    return Display(digits=max(digits, 1), prefix=prefix) if digits > 1 or prefix else Display()


def _find_literal_zeros(section: str) -> str:
    """Return the literal digits before a section's number, if the first of them is a zero."""
    start = _PREFIX.match(section)
    text = _DECORATION.sub(r"\1\2", start[0]) if start else ""
    return re.sub(r"\D", "", text) if _LITERAL_ZEROS.fullmatch(text) else ""
