"""Locates the rows in a block of CSV with NumPy, if its quotes leave no doubt."""

from collections.abc import Sequence

import numpy as np

_QUOTE, _FEED, _RETURN = b'"\n\r'


def find_row_starts(
    data: bytes, delimiter: str, has_quotes: bool
) -> tuple[Sequence[int], int, int] | None:
    """Locate the complete CSV rows in `data`, which must end with a line feed.

    Returns the zero-based starting line of each row, and the rows' total line and byte counts.
    Returns None if a quote is inside a field, or a line ends in a lone carriage return.
    """
    codes = np.frombuffer(data, np.uint8)
    if b"\r" in data and (codes[np.flatnonzero(codes == _RETURN) + 1] != _FEED).any():
        return None
    if not has_quotes:
        count = int(np.count_nonzero(codes == _FEED))
        return range(count), count, len(data)
    quotes = np.flatnonzero(codes == _QUOTE)
    feeds = np.flatnonzero(codes == _FEED)
    # A line feed ends a row if an even number of quotes precedes it.
    ends = np.flatnonzero(np.searchsorted(quotes, feeds) & 1 == 0)
    is_edge = np.zeros(256, bool)
    is_edge[[_QUOTE, _FEED, _RETURN, ord(delimiter)]] = True
    # For a quote in the first byte, index -1 wraps around to the final line feed.
    outside = np.concatenate([codes[quotes[::2] - 1], codes[quotes[1::2] + 1]])
    if not len(ends) or not is_edge[outside].all():
        return None
    count = int(ends[-1]) + 1
    starts = range(count) if len(ends) == count else [0, *(ends[:-1] + 1).tolist()]
    return starts, count, int(feeds[count - 1]) + 1
