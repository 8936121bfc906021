"""Notices when `kvgroup` meets a key again after other keys, which shows that a sort is missing.

Pure: it does no I/O and reads no clock.

Only a sample of the keys is kept, so a large input can hide a key that returns. The sample holds
the keys themselves instead of their hashes, so that a warning is never false.
"""

from __future__ import annotations

import warnings
from sys import getsizeof
from typing import Any

from peerdisco.spec.reports.warning_texts import KEY_RETURNS
from peerdisco.spec.running_task import RUNNING

DENSE_KEYS = 2048
SPARSENESS = 256
"""The first `DENSE_KEYS` keys are all sampled. After n keys, the gap is n / `SPARSENESS`."""
SAMPLE_BYTES_MAX = 4 << 20
RETURN_WARNING = (
    f"{KEY_RETURNS}, so that key's values are split into several groups. Write "
    "kvgroup(sorted(records)), or run the job with sort=True. To group only adjacent records on "
    "purpose, use itertools.groupby"
)


class KeySample:
    """A sample of the keys of earlier groups, spread over the whole input."""

    def __init__(self) -> None:
        self._keys: set[Any] = set()
        self._position = 0
        self._room = SAMPLE_BYTES_MAX

    def add(self, key: Any) -> int:
        """Keep a key if there is room, and return the number of groups until the next sample."""
        try:
            size = getsizeof(key) + (sum(map(getsizeof, key)) if isinstance(key, tuple) else 0)
            if size <= self._room:
                self._keys.add(key)
                self._room -= size
        except Exception:  # noqa: S110 - keys need not be hashable
            pass
        gap = 1 if self._position < DENSE_KEYS else self._position // SPARSENESS
        self._position += gap
        return gap

    def check(self, key: Any) -> None:
        """Warn if the key is in the sample. The sample then stays empty, so it warns only once."""
        try:
            if not self._keys or key not in self._keys:
                return
        except Exception:
            return
        self._keys.clear()
        self._room = 0
        if report := RUNNING.warn:
            report(RETURN_WARNING)
        else:
            warnings.warn(RETURN_WARNING, stacklevel=3)
