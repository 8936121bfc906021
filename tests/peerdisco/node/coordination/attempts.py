"""A scripted `Runner`: tests hold, delay and fail its attempts through attributes of the world."""

import asyncio
import zlib
from collections import Counter

import msgspec

from peerdisco.messages import Capacity, Input
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.memory import MemoryWatch
from peerdisco.node.runner.shuffle.messages import Summed
from peerdisco.spec.messages.bundle_messages import Bundle, Sums
from peerdisco.spec.messages.task_messages import (
    YIELDED,
    Assignment,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    Output,
    TaskError,
)
from peerdisco_common.codec import decode, encode
from peerdisco_dht import StorageError


class Attempts:
    """Counts words: stage 0 splits texts into two labels, later stages join what they read."""

    def __init__(self, world, me, slots=2):
        self.world, self.me, self.slots = world, me, slots
        self.segments: dict[tuple[str, str], dict[str, int]] = {}
        self.memory = MemoryWatch(me, tuple, ExecutionConfig())
        self.forgotten: list[str] = []
        self.ran: list[Assignment] = []
        self.refusals = 0
        """How many deletions of a job's files fail."""
        self.lines: dict[str, dict[int, tuple[str, ...]]] = {}
        """What attempts of a job have printed and nobody has asked for yet."""
        self.files = self  # The same fake stands in for the runner's `JobFiles`.

    @property
    def capacity(self):
        return Capacity(self.slots, **self.world.equipment.get(self.me, {}))

    @property
    def shuffle(self):
        return self

    async def sum(self, node, members):
        return encode(Summed(Sums.of(dict.fromkeys(range(2), (10 * len(members), 1)))))

    async def _unbundled(self, assignment):
        inputs, bundled = [], assignment.bundled
        for bundle in decode(bundled.bundles, tuple[Bundle, ...]) if bundled else ():
            outputs = self.world.nodes[self.me].coordination.outputs
            contents = await outputs.bundle(assignment.job, assignment.stage, bundle.id)
            inputs += (
                Input((f"segment://{bundle.node}/{one.directory}/{label}",), producer=one.task)
                for one in contents.members
                for label in dict.fromkeys(bundled.labels or range(2))
            )
        return inputs

    def running(self):
        return []

    def printed(self, job):
        return self.lines.pop(job, {})

    async def jobs(self):
        return list(dict.fromkeys(job for job, _ in self.segments))

    def has_persistent(self, job):
        return False

    def end_stages(self, job, stages, *, has_ended):
        pass

    def release(self, job, stage, last, spared=()):
        for one in self.ran:
            if (one.job, one.stage) == (job, stage) and last >= one.attempt not in spared:
                for label in range(2):
                    self.segments.pop((job, f"{job}/{one.attempt}/{label}"), None)

    async def forget(self, job, *, keeps_segments=False):
        if keeps_segments and job in await self.jobs():
            return
        if self.refusals:
            self.refusals -= 1
            raise OSError("too many open files")
        self.forgotten.append(job)
        self.segments = {key: data for key, data in self.segments.items() if key[0] != job}

    async def run(self, assignment, devices=()):
        self.ran.append(assignment)
        gates, stage = self.world.gates, assignment.stage_name
        gate = gates.get(f"{stage}:{assignment.task}", gates.get(stage, self.world.open_gate))
        if not gate.is_set():
            await self.world.loop.on(self.world.loop, gate.wait())
        if self.world.is_chatty:
            lines = tuple(f"{assignment.attempt}.{number}" for number in range(3))
            self.lines.setdefault(assignment.job, {})[assignment.attempt] = lines
        if self.world.effort is not None:
            await asyncio.sleep(self.world.effort())
        if self.world.misbehave is not None:
            outcome = self.world.misbehave(self.me, assignment)
            if outcome is not None:
                return outcome
        while assignment.missing:
            more = await self.world.nodes[self.me].coordination.agent.more_inputs(assignment)
            if more.must_yield:
                return YIELDED
            inputs = (*assignment.inputs, *more.inputs)
            assignment = msgspec.structs.replace(assignment, inputs=inputs, missing=more.missing)
        counts: Counter[str] = Counter()
        lost: list[int] = []
        for item in (*assignment.inputs, *await self._unbundled(assignment)):
            found = await self._read(item.urls[0], assignment.job)
            if found is None:
                lost.append(item.producer)
            else:
                counts.update(found)
        if lost:
            return InputsLost(tuple(lost))
        try:
            return await self._publish(assignment, counts)
        except StorageError as error:
            return Failed(TaskError(ErrorKind.NODE, str(error), is_transient=True))

    @property
    def _blobs(self):
        return self.world.nodes[self.me].storage.blobs

    async def _read(self, url, job):
        if not url.startswith("blob:"):
            return self.world.fetch(url, job)
        data = await self._blobs.read(url.removeprefix("blob:"), limit_bytes=1 << 20)
        return decode(data, dict[str, int])

    async def _publish(self, assignment, counts):
        if assignment.final:
            content = encode(dict(sorted(counts.items())))
            blob = await self._blobs.admit(content)
            outputs = (Output(assignment.label, f"blob:{blob}", 1, len(counts)),)
            if len(content) < assignment.logged_bytes_max:
                return Finished(outputs, 1, 1, logged_results=(content,))
            await self._blobs.put_bytes(content, owner=assignment.job)
            return Finished(outputs, 1, 1)
        outputs = []
        for label in range(2):
            part = {word: n for word, n in counts.items() if zlib.crc32(word.encode()) % 2 == label}
            path = f"{assignment.job}/{assignment.attempt}/{label}"
            self.segments[assignment.job, path] = part
            outputs.append(Output(label, f"segment://{self.me}/{path}", 10, len(part)))
        digest = f"{zlib.crc32(encode(sorted(counts.items()))):08x}" if assignment.indexed else ""
        return Finished(tuple(outputs), sum(counts.values()), len(counts), digest=digest)
