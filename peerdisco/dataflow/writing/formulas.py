"""Detects the cells of a CSV file that a spreadsheet would run as formulas.

Results may hold untrusted text, and a formula can send the rest of its sheet elsewhere.
"""

import re
from collections.abc import Sequence

_FORMULA = re.compile(
    r"""\s* (?! [+-] (?: (?:\d+(?:\.\d*)? | \.\d+) (?:e[+-]?\d+)? | inf | infinity | nan ) \s*\Z )
    [=+@-] \s*\S""",
    re.VERBOSE | re.IGNORECASE,
)
"""Matches the start of a formula, but neither a signed number nor a sign alone."""


class Formulas:
    """Counts the cells that a spreadsheet would run as formulas.

    If `as_text` is set, it escapes these cells instead, so that they are shown as text.
    """

    def __init__(self, *, as_text: bool) -> None:
        self._as_text = as_text
        self._count = 0
        self._first = ""

    def checked(self, cells: Sequence[str]) -> Sequence[str]:
        return list(map(self._checked, cells)) if any(map(_FORMULA.match, cells)) else cells

    def _checked(self, cell: str) -> str:
        if not _FORMULA.match(cell):
            return cell
        if self._as_text:
            return f"'{cell}"
        self._count += 1
        self._first = self._first or cell
        return cell

    def warning(self) -> str:
        """A warning about the formula cells that were not escaped, or an empty string."""
        if not self._count:
            return ""
        return (
            f"a spreadsheet would run {self._count} of its cells as formulas, such as "
            f"{self._first!r:.60}; if the file is meant for a spreadsheet, pass spreadsheet=True "
            "to make them text"
        )
