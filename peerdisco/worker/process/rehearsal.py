"""Warms up the parent process by running a tiny job in memory before it forks any task.

Otherwise, each task process would repeat Python's one-time work, such as importing modules,
compiling patterns and specializing bytecode, and copy the parent's memory pages in doing so.
"""

import io
import time
from pathlib import Path
from typing import BinaryIO

from peerdisco import jobpack
from peerdisco.items.parcels import Trailer
from peerdisco.messages import WIRE, Input, JobSpec
from peerdisco.program.per_process import Objects
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Assignment, Finished
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.loading import MAP, REDUCE, FunctionCache
from peerdisco.worker.messages import (
    Completed,
    InputKind,
    LocalInput,
    RunTask,
    decode_response,
    encode,
)
from peerdisco.worker.process.settings import process_settings
from peerdisco.worker.process.usage import usage
from peerdisco.worker.program.definitions import Definitions
from peerdisco.worker.service import Service
from peerdisco_common.codec import decode

ROUNDS = 10
"""Python specialises a function after eight calls at most."""
PACK = "pack"


def rehearse() -> None:
    """Run a tiny map and reduce several times, and then reset the process's task state."""
    stages = StageSpec(MAP, Grouping.SPLIT), StageSpec(REDUCE, Grouping.GROUP_ALL)
    functions = {
        MAP: lambda line, _: [(word, 1) for word in line.split()],
        REDUCE: lambda pairs, _: [("", sum(count for _, count in pairs))],
    }
    pack = jobpack.build(JobSpec("rehearsal", "", stages, (), 1, jobpack.PYTHON), functions)
    for _ in range(ROUNDS):
        files = _Files({PACK: pack})
        cache = FunctionCache(files, lambda _: Definitions(lambda _: Path()))
        service = Service(files, cache, clock=time.monotonic, usage=usage)
        _run(service, 0, LocalInput("", InputKind.TEXT, text="a b"))
        data = files.contents[f"{MAP}/data"]
        _run(service, 1, LocalInput("", InputKind.RECORDS, data=data, size=len(data)))
        process_settings()
    decode(encode(Trailer()), Trailer)  # as each process does for the function of a `map`
    RUNNING.enter(None)
    RUNNING.stopwatch = Objects.current = None


def _run(service: Service, stage: int, given: LocalInput) -> None:
    name = (MAP, REDUCE)[stage]
    is_map = not stage
    task = Assignment(
        "", PACK, stage, name, 0, 1, 0, (Input(()),), 1, not is_map, WIRE, indexed=is_map
    )
    *_, last = service.handle(encode(RunTask(task, PACK, (given,), name, 1 << 20)))
    response = decode_response(last)
    assert isinstance(response, Completed)
    assert isinstance(response.outcome, Finished), response


class _Files:
    """`Files` in memory."""

    def __init__(self, contents: dict[str, bytes]) -> None:
        self.contents = contents

    def open_read(self, path: str) -> BinaryIO:
        return io.BytesIO(self.contents[path])

    def open_write(self, path: str) -> BinaryIO:
        contents = self.contents

        class Written(io.BytesIO):
            def close(self) -> None:
                if not self.closed:
                    contents[path] = self.getvalue()
                super().close()

        return Written()

    def remove(self, path: str) -> None:
        self.contents.pop(path, None)
