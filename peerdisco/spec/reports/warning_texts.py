"""The phrases by which nodes and clients recognize a job's warnings. This module is pure."""

import re

KEYS_APART = "rows that a join should match may never meet"
"""The start of the warning from `worker/inputs/key_kinds.py`."""
COLUMNS_MIXED = "tables with different columns are read as pairs, so their values may be mixed up"
"""The start of the warning from `worker/inputs/value_columns.py`."""
NOT_REUSED = "some tasks ran again although their outputs were stored, since "
NOT_CACHED = "the outputs of some tasks are not cached, since "
"""The starts of the warnings about a cache miss and about a failure to cache."""
FILES_LEFT = "items have left files in their working directory"
"""The start of the warning about those of the files that are not kept."""
COLUMN_LEFT_OUT = "a wanted column is left out"
"""The start of the warning from `dataflow/columns/parquet.py`."""
NOT_ENFORCED = (
    "the memory limit is not enforced, because the node does not run on Linux: `memory=` only "
    "decides how many tasks run at once"
)
"""The warning from `worker/process/task.py` on macOS."""
FIRST_ITEMS = 100
FIRST_FAILED = f"the first {FIRST_ITEMS} items have all failed in the same way"
"""The start of the warning from `coordination/state/announcements.py`."""
SLOW_STEP = "slots are idle while one task is busy with the step "
SLOW_STEP_ADVICE = (
    SLOW_STEP + "'{step}'. If its calls may run in any process and any order, pass parallel=True "
    "to that step. Otherwise, pass parallel=False to silence this warning"
)
"""The warning about the steps that `coordination/details/progress.py` finds."""
ALWAYS_SHOWN = tuple(
    f"WARNING: {one}"
    for one in (
        KEYS_APART,
        COLUMNS_MIXED,
        NOT_REUSED,
        NOT_CACHED,
        COLUMN_LEFT_OUT,
        FIRST_FAILED,
        SLOW_STEP,
        NOT_ENFORCED,
    )
)
"""Clients always show the warnings that start with one of these strings."""
TASK_WARNING = re.compile(r"WARNING: (?!\[|node lost)")
"""Matches a node's events that are a task's warnings, and not reports of failed attempts."""
NO_SLOT = "has had no slot for a minute"
"""A phrase in the warning from `coordination/scheduling/starvation.py`."""
