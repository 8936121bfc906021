"""One table of the common SQL functions: whether each can fail, and whether it returns a string.

The optimizer moves a dataset's filter before other steps only if the filter can never fail. SQL
promises no order of evaluation, so a whole query also moves conditions that rarely fail.
"""

import enum
import re
from functools import lru_cache
from typing import NamedTuple

from peerdisco.dataset.sql.expressions import Tree

CACHED_NAMES_MAX = 1024


class Fails(enum.Enum):
    """When a function raises an error, if its arguments have valid types."""

    NEVER = enum.auto()
    RARELY = enum.auto()  # only for unusual arguments, such as an unknown date part
    ON_OVERFLOW = enum.auto()
    ON_ZERO_DIVISOR = enum.auto()
    POSSIBLY = enum.auto()  # even for ordinary values, as parsing does


class Properties(NamedTuple):
    """What the planners know about a function. `returns_string` is None if that is not known."""

    fails: Fails
    returns_string: bool | None = None


_LIKE = r"!?~~\*?"
_TAKES_PATTERN = re.compile(rf"{_LIKE}|regexp_\w+")
_FUNCTIONS = {
    Properties(Fails.NEVER): (
        rf"{_LIKE}|starts_with|ends_with|contains|prefix|suffix|length|year|month|day"
    ),
    Properties(Fails.NEVER, returns_string=True): r"lower|upper|typeof",
    Properties(Fails.RARELY): (
        r"len|strlen|strpos|instr|position|regexp_(matches|full_match)|(string|str)_split"
        r"|hash|create_sort_key|nullif|ifnull|if|greatest|least|try_\w+|json_valid"
        r"|floor|ceil(ing)?|trunc|sign|isnan|isfinite"
        r"|date_?(part|trunc|diff)|epoch(_[mu]s)?|quarter|week|dayof[a-z]+|hour|minute|second"
        r"|last_day|row|struct_(pack|extract)|unnest|range|generate_series"
        r"|(list|array)_(value|contains|has(_any|_all)?|length|extract|filter|transform)"
    ),
    Properties(Fails.RARELY, returns_string=True): (
        r"[lr]?trim|substr(ing)?|left|right|replace|reverse|split_part|concat(_ws)?|\|\|"
        r"|regexp_(extract|replace)|strip_accents|strftime|md5|sha\d+"
    ),
    Properties(Fails.RARELY, returns_string=False): r"/",
    Properties(Fails.ON_OVERFLOW, returns_string=False): (
        r"[-+*]|abs|round|sum|avg|count(_star)?|to_[a-z]+s"
    ),
    Properties(Fails.ON_ZERO_DIVISOR, returns_string=False): r"//|%",
}
"""For each set of properties, a regular expression for the names of its functions."""
_UNKNOWN = Properties(Fails.POSSIBLY)


def find_properties(node: Tree) -> Properties:
    """Return the properties of a call. Any other kind of node counts as an unknown function."""
    if node["class"] != "FUNCTION":
        return _UNKNOWN
    name = node["function_name"].lower()
    properties = _look_up(name)
    if _TAKES_PATTERN.fullmatch(name) and _has_computed_pattern(node):
        return properties._replace(fails=Fails.POSSIBLY)  # Any row's pattern can be malformed.
    return properties


@lru_cache(CACHED_NAMES_MAX)
def _look_up(name: str) -> Properties:
    matches = (properties for properties, names in _FUNCTIONS.items() if re.fullmatch(names, name))
    return next(matches, _UNKNOWN)


def _has_computed_pattern(call: Tree) -> bool:
    patterns = (argument["expression"] for argument in call["arguments"][1:2])
    return any(pattern["class"] not in ("CONSTANT", "PARAMETER") for pattern in patterns)
