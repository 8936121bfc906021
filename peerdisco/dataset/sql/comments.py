"""Block comments in SQL, which can be nested in both DuckDB and PostgreSQL."""

import re

_DELIMITER = re.compile(r"/\*|\*/")


def find_comment_end(text: str, start: int) -> int:
    """Return the position after a block comment, which may contain other block comments."""
    depth = 0
    for delimiter in _DELIMITER.finditer(text, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if depth == 0:
            return delimiter.end()
    return len(text)
