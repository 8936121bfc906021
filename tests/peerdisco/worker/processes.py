"""Real task processes for tests, which begin with the node's side of them."""

import asyncio
from io import BytesIO
from pathlib import Path

from peerdisco import jobpack
from peerdisco.dataflow import read_records
from peerdisco.host.processes.task_processes import HostProcess, HostProcesses
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Assignment, Finished
from peerdisco.worker.messages import (
    Completed,
    InputKind,
    LocalInput,
    RunTask,
    decode_response,
    encode,
)


class Tasks:
    """Runs map tasks over a word in processes of their own."""

    def __init__(self, root):
        self.root = root
        self.processes = HostProcesses(root)
        self.printed = b""
        self.all: list[HostProcess] = []
        self._packs = self._tasks = 0

    def pack(self, function, **functions):
        self._packs += 1
        spec = JobSpec("job", "ada", (StageSpec("map", Grouping.SPLIT),), (), 1, jobpack.PYTHON)
        name = f"pack-{self._packs}"
        (self.root / name).write_bytes(jobpack.build(spec, {"map": function, **functions}))
        return name

    def request(self, pack):
        self._tasks += 1
        assignment = Assignment("job", pack, 0, "map", 0, self._tasks, 0, (), 1, True)
        text = LocalInput("raw://word", InputKind.TEXT, text="word")
        number = self._tasks
        return RunTask(assignment, pack, (text,), f"out/{number}", 1 << 20, f"work/{number}")

    async def start(self, pack):
        self.all.append(await self.processes.start_worker(pack, pack))
        return self.all[-1]

    async def answer(self, process, request):
        """Give a process a task; None when it ends without an answer."""
        output = BytesIO()
        try:
            await process.send(encode(request), output)
            while (frame := await process.receive()) is not None:
                if isinstance(response := decode_response(frame), Completed):
                    return response
            return None
        except ConnectionError:
            return None
        finally:
            self.printed = output.getvalue()

    async def complete(self, pack):
        """Run a task of the pack in a process of its own, which ends."""
        completed = None
        while completed is None:  # one that must be a fresh interpreter is asked for again
            process = await self.start(pack)
            completed = await self.answer(process, self.request(pack))
            process.kill()
            await process.wait()
        return completed

    async def values(self, function, **functions):
        """What the function yields as values in a task of its own."""
        completed = await self.complete(self.pack(function, **functions))
        return self.read(completed)

    def read(self, completed):
        outcome = completed.outcome
        assert isinstance(outcome, Finished), outcome
        return [
            value
            for output in outcome.outputs
            for _, value in read_records(
                BytesIO((self.root / output.url).read_bytes()), trusted=True
            )
        ]

    async def close(self):
        for process in self.all:
            process.kill()
            await process.wait()
        await self.processes.close()


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - processes send no event
            await asyncio.sleep(0.01)


def is_gone(pid):
    try:
        return ") Z" in Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True
