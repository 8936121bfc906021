"""Builds the short description that identifies a query in a list of jobs.

Pure: it does no I/O and reads no clock.
"""

import textwrap
from collections.abc import Sequence

from peerdisco.spec.messages.stage_messages import PlanStep

LABEL_CHARACTERS_MAX = 120
STEPS_MAX = 3

_WRAPPER = textwrap.TextWrapper(
    LABEL_CHARACTERS_MAX, max_lines=1, placeholder=" ...", break_on_hyphens=False
)


def label_query(plan: Sequence[PlanStep]) -> str:
    """Return the beginning of a query's SQL, or else the last steps of its plan.

    Words are never cut, so that credentials can still be recognized and masked.
    """
    if plan and plan[-1].sql:
        parts = [line for line in plan[-1].sql.splitlines() if not line.lstrip().startswith("--")]
        text = " ".join(parts)[: LABEL_CHARACTERS_MAX * 10]
    else:
        # Queries on the same sources tend to differ in their last steps.
        parts = [step.text for step in plan if step.inputs and not step.text.endswith("each task")]
        text = "; ".join(parts[-STEPS_MAX:])
    return _WRAPPER.fill(" ".join(text.split()))
