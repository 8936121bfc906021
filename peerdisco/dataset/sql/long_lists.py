"""Finds long lists of constants in SQL text, and keeps most of their items away from the parser.

DuckDB takes about 20 microseconds to parse a constant, and planning parses each expression many
times. But only a few *examples* among the items decide the list's type and the planner's checks.
A syntax tree therefore contains the examples, and one string in place of the items between them.
`list_lookups.py` evaluates such lists.
"""

import re
import secrets
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

from peerdisco.dataset.sql.bare_dates import QUOTED_OR_COMMENT

ITEMS_MIN = 200
"""The length from which a list is long. Comparing this many values costs as much as a lookup."""
CACHED_LISTS_MAX = 8

_FLAGS = re.ASCII | re.IGNORECASE | re.DOTALL
_STRING = r"'(?:[^']++|'')*+'"
_NUMBER = r"(?:\d++\.?\d*+|\.\d++)(?:e[-+]?\d++)?"
_LITERAL = rf"(?:{_STRING}|-?{_NUMBER})"
_TYPE = r"\w++(?: with time zone)?(?:\(\d+(?:, ?\d+)?\))?"
_CAST = rf"cast\({_LITERAL} as {_TYPE}\)"
_ITEM = (
    rf"(?>{_LITERAL}(?:::{_TYPE})?|null|{_CAST}|\(-\({_CAST}\)\)|\({_LITERAL}\)::{_TYPE}"
    rf"|(?:date|time|timestamp|timestamptz|uuid) {_STRING})"
)
_ITEMS = re.compile(_ITEM, _FLAGS)
_LIST = re.compile(
    rf"{QUOTED_OR_COMMENT.pattern}|(?P<start>\[|\b(?:in\s*|list_value)\()\s*"
    rf"(?P<items>{_ITEM}(?:\s*,\s*{_ITEM}){{{ITEMS_MIN - 1},}}+)(?=\s*[])])",
    _FLAGS,
)
_PARTS = re.compile(rf"(.*?)({_STRING}|(?:-(?!{_NUMBER}::))?{_NUMBER}|$)(.*)", _FLAGS)
"""Splits an item around its literal. A minus sign applies after a cast with `::`."""
_CHECKED_STRING = re.compile(r"'[\s+-]*(\d*\.\d|\d{1,4}[-/:]\d)")
"""Matches the strings that may be fractions or times, whose digits the planner checks."""
_EXPONENT = re.compile(r"'[\s+-]*[\d.]+e[-+]?\d+\s*'", _FLAGS)
_AS_ZEROS = str.maketrans("123456789", "0" * 9)
_AS_ONES = str.maketrans("123456789", "1" * 9)

_MARK = f"peerdisco: items {secrets.token_hex(16)} "
"""The start of a string that contains folded items. No parameter can imitate it."""
_FOLDED = re.compile(rf"'{_MARK}\d+ ([0-9a-f]*)'")


class Form(NamedTuple):
    """What the items of one SQL type have in common.

    Attributes:
        before: The SQL before the literal, such as `CAST(`. For a null, it is the whole item.
        digits: A number with zeros for its digits, or "" for a string.
        after: The SQL after the literal.
    """

    before: str
    digits: str
    after: str


class LongList(NamedTuple):
    """A list of constants.

    Attributes:
        literals: The SQL of the items' literals, by the form of the items.
        examples: Some of the items, in their order. They have the type of the whole list.
        folded: All items, with a string in place of each run of items between the examples.
    """

    literals: Mapping[Form, list[str]]
    examples: str
    folded: str


def replace_long_lists(text: str, replacement: Callable[[str], str]) -> str:
    """Replace the text between the brackets of each long list."""

    def replace(match: re.Match[str]) -> str:
        return match["start"] + replacement(match["items"]) if match["items"] else match[0]

    return _LIST.sub(replace, text) if text.count(",") >= ITEMS_MIN - 1 else text


def shorten_lists(text: str) -> str:
    """Return SQL that has the same types, with only the examples of each long list."""
    return replace_long_lists(text, lambda items: parse_list(items).examples)


def fold_lists(text: str) -> str:
    """Return SQL that is quick to parse. It must pass `unfold_lists` before it is bound."""
    return replace_long_lists(text, lambda items: parse_list(items).folded)


def unfold_lists(text: str) -> str:
    """Restore the items that `fold_lists` has replaced."""
    return _FOLDED.sub(lambda match: bytes.fromhex(match[1]).decode(), text)


def count_items(constant: str) -> int:
    """Return the number of items for which the value of a constant in a syntax tree stands."""
    return int(constant.removeprefix(_MARK).split()[0]) if constant.startswith(_MARK) else 1


@lru_cache(CACHED_LISTS_MAX)
def parse_list(text: str) -> LongList:
    """Analyze the text between the brackets of a long list.

    The examples are its two ends, and the least and the greatest item of each form. Among numbers
    of equal length, those need the widest type. Strings count as different forms if the planner's
    checks of fractions and times could tell them apart.
    """
    items = _ITEMS.findall(text)
    literals: dict[Form, list[str]] = defaultdict(list)
    similar: dict[tuple[str, str, str], list[str]] = defaultdict(list)
    for item in items:
        ((before, literal, after), *_) = _PARTS.findall(item)
        is_string = literal.startswith("'")
        digits = "" if is_string else literal.translate(_AS_ZEROS)
        literals[Form(before, digits, after)].append(literal)
        similar[before, _find_shape(literal) if is_string else digits, after].append(item)
    chosen = {choose(group) for group in similar.values() for choose in (min, max)}
    places = {item: place for place, item in enumerate(items)}
    kept = sorted({0, len(items) - 1, *(places[item] for item in chosen)})
    folded = [items[0]]
    for previous, place in pairwise(kept):
        between = items[previous + 1 : place]
        folded += [_fold(between), items[place]] if between else [items[place]]
    return LongList(literals, ", ".join(items[place] for place in kept), ", ".join(folded))


def _find_shape(string: str) -> str:
    if _EXPONENT.fullmatch(string):
        return string
    return string.translate(_AS_ONES) if _CHECKED_STRING.match(string) else ""


def _fold(items: list[str]) -> str:
    return f"'{_MARK}{len(items)} {', '.join(items).encode().hex()}'"
