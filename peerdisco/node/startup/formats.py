"""The formats of data directories, and the migrations between them.

Appending fields to stored messages does not change the format. A change that earlier code would
misunderstand does: raise `FORMAT`, add the migration from the previous format, and record a
directory of the new one for the tests (`tests/released/record.py`). A node whose directory was
migrated cannot be downgraded.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType

FORMAT = 2
"""The format of the data directories that this release writes."""
OLDEST = 2
"""The format of the first release."""

STEPS: Mapping[int, Callable[[Path], None]] = MappingProxyType({})
"""The migration from each format to the next, run in place before the node opens anything. An
interrupted one is run again from its beginning."""
