"""The format versions of the data directory, and the migrations between them.

Appending fields to stored messages does not change the format. For any change that earlier releases
would misinterpret, increase `FORMAT`, add a migration from the previous format, and record a
directory in the new format for the tests (`tests/released/record.py`). A node whose directory was
migrated cannot be downgraded.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from types import MappingProxyType

FORMAT = 2
"""The format of the data directories that this release writes."""
OLDEST = 2
"""The oldest format that this release can read, which the first release wrote."""

STEPS: Mapping[int, Callable[[Path], None]] = MappingProxyType({})
"""Maps each format to the function that migrates a directory in place to the next format.

Migrations run before the node opens any file. An interrupted migration is repeated from its start.
"""
