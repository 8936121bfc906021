"""The formats of data directories, and how one becomes the next.

Fields appended to stored messages change no format. What earlier code would misunderstand does:
raise `FORMAT` then, add the step that turns the format before into it, and record a directory of
the new one for the tests (`tests/released/record.py`). A node whose directory has gone a step
cannot be put back to the release before.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType

FORMAT = 2
"""What this release writes."""
OLDEST = 2
"""That of the first release."""

STEPS: Mapping[int, Callable[[Path], None]] = MappingProxyType({})
"""From each format since the oldest to the next one, in place, before the node opens anything. A
step that was broken off is taken again from its beginning."""
