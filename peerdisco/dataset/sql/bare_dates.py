"""Detects unquoted dates in SQL. DuckDB would evaluate `2026-03-05` as a subtraction."""

import re

from peerdisco.errors import BadQuery

QUOTED_OR_COMMENT = re.compile(
    r"""\b[eE]'(?:\\.|''|[^'\\])*'|'[^']*'|"[^"]*"|(\$\w*\$).*?\1|--[^\n]*|/\*.*?\*/""", re.DOTALL
)
_JOINED_NUMBERS = re.compile(r"(?<![\w.$/-])\d++(?:[-/.]\d++)++(?![eE_])")

_YEAR = r"(19|20)\d\d"
_MONTH = r"(0?[1-9]|1[0-2])"
_DAY = r"(0?[1-9]|[12]\d|3[01])"
_DAY_AND_MONTH = rf"({_DAY}-{_MONTH}|{_MONTH}-{_DAY})"
_FULL_DATE = re.compile(rf"({_YEAR}|9999)-{_MONTH}-{_DAY}|{_DAY_AND_MONTH}-{_YEAR}")
_SHORT_DATE = re.compile(rf"{_YEAR}-1[0-2]|1[0-2]-{_YEAR}|{_DAY_AND_MONTH}-\d\d")
_LEADING_ZERO = re.compile(r"\b0\d")
_MULTIPLICATIONS = ("*", "/", "%")


def check_dates_are_quoted(text: str) -> None:
    """Raise BadQuery if SQL contains a date without quotes."""
    for match in _JOINED_NUMBERS.finditer(remove_quoted_text(text)):
        if _is_date(match):
            raise BadQuery(
                f"cannot use {text!r}: {match[0]} looks like a date or a code, but without quotes "
                f"SQL reads it as arithmetic. Write '{match[0]}' in single quotes for a string, or "
                'pass a datetime.date, as in day=value or sql("day = $d", d=value). For a column '
                f'of that name, write "{match[0]}" in double quotes. For arithmetic, put spaces '
                "around the operators"
            )


def remove_quoted_text(text: str) -> str:
    """Replace the strings, quoted names and comments in SQL with spaces."""
    return QUOTED_OR_COMMENT.sub(" ", text)


def _is_date(match: re.Match[str]) -> bool:
    """Return True if numbers joined by `-`, `/` or `.` without spaces are probably a date."""
    separators = set(re.findall(r"\D", match[0]))
    if len(separators) > 1 or match[0].count(".") == 1:
        return False
    numbers = match[0].replace(separators.pop(), "-")
    if _LEADING_ZERO.search(numbers):
        return True
    before = match.string[: match.start()].rstrip()
    after = match.string[match.end() :].lstrip()
    if _FULL_DATE.fullmatch(numbers):
        return not (before.endswith(_MULTIPLICATIONS) or after.startswith(_MULTIPLICATIONS))
    # Short forms are also ordinary arithmetic, as in `rate < 10/2000`.
    is_alone = not before and not after
    is_compared = before.endswith(("=", "<", ">")) and "-" in match[0]
    return bool(_SHORT_DATE.fullmatch(numbers)) and (is_alone or is_compared)
