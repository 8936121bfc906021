"""Programs whose outputs vary between attempts, but which must never lose or duplicate records.

Every record has a unique number, and each stage passes it on under a label that the attempt
draws. Whatever ran twice, each number must be in the results once. Some stages write plain text,
in which only the index of the outputs can show damage.
"""

import random
from collections import Counter
from collections.abc import Iterable
from typing import Any, BinaryIO

from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.submitting.stages import Stage
from peerdisco.functions import Task
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.programs import SampleProgram

INPUTS = 6
WIDE_SHARE, WIDE_INPUTS, WIDE_LABELS = 0.3, 36, 22
"""A wide job has so many outputs that the log lists few of them, and nodes merge them."""
WIDE_GROUPINGS = (Grouping.GROUP_LABEL, Grouping.GROUP_LABEL, Grouping.GROUP_ALL)
FLAKY = 9
"""One attempt in this many fails, so that stages stay half done for a while. Wide jobs are
exempt: their many retries would make the pauses outlast the fault phase.
"""


def scatter(interface: Any, labels: int, _label: int, entries: Iterable[Any]) -> None:
    """Write each input number to a random partition.

    All attempts with an even number choose the same partitions.
    """
    if Task.attempt % FLAKY == 0 and labels < WIDE_LABELS:
        raise ConnectionResetError("the server has restarted")
    seed = Task.attempt % 2 * Task.attempt
    for entry in entries:
        for number in map(int, entry.split()) if isinstance(entry, str) else entry[:1]:
            interface.output(random.Random(f"{seed} {number}").randrange(labels)).add(number, 1)


def label_count(_interface: Any, params: int) -> int:
    """Return the job's parameter, the number of partitions, as a task's initial state."""
    return params


class _Lines:
    """An output stream with a line for each key."""

    def __init__(self, stream: BinaryIO, _label: int, _url: str) -> None:
        self._stream = stream

    def add(self, key: int, _value: int) -> None:
        self._stream.write(b"%d\n" % key)

    def close(self) -> None:
        """Do nothing, because the stream has no buffer of its own."""


def as_lines(stream: BinaryIO, label: int, url: str) -> _Lines:
    """Wrap an output stream so that it writes each key as a line of plain text."""
    return _Lines(stream, label, url)


def scattered(draws: Stream, output: str | None = None) -> SampleProgram:
    """Generate a pipeline of two to four nondeterministic stages with random groupings."""
    per_input = draws.choice((1, 3, 40))
    is_wide = draws.random() < WIDE_SHARE
    inputs = WIDE_INPUTS if is_wide else INPUTS
    numbers = range(inputs * (draws.choice((20, 40)) if is_wide else per_input))
    texts = tuple(" ".join(map(str, numbers[first::inputs])) for first in range(inputs))
    count = draws.randint(2, 3 if is_wide else 4)
    groupings = WIDE_GROUPINGS if is_wide else list(Grouping)
    pipeline = [
        (
            draws.choice(groupings).value if number else "split",
            Stage(
                f"s{number}",
                init=label_count,
                process=scatter,
                output_chain=[as_lines] if number < count - 1 and draws.random() < 0.4 else [],
            ),
            number > 0 and not is_wide and draws.random() < 0.3,
        )
        for number in range(count)
    ]
    written = {"output": output, "output_format": "csv"} if output else {}
    labels = WIDE_LABELS if is_wide else 2 if count > 2 else 5
    plan = plan_job({"pipeline": pipeline, "params": labels, "retries": 20} | written)
    truth: Counter[Any] = Counter((number, 1) for number in numbers)
    return SampleProgram(
        plan.functions,
        texts,
        truth=truth,
        stages=plan.stages,
        options=plan.options,
        temporary=draws.random() < 0.3,
    )
