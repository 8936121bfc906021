"""Simulates a worker in another language, by speaking its protocol without a real process.

It counts words. The first stage gets texts, and writes the counts of each to labels; all others add
up what they get, label by label. Between stages the counts are plain text. The real task is in
`peerdisco/worker/foreign/task.py`.
"""

from collections import Counter, defaultdict
from collections.abc import Generator
from typing import BinaryIO

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.segments import Segment
from peerdisco.foreign.frames import FrameReader, encode_frame, payload_of
from peerdisco.foreign.protocol import (
    VERSION,
    Conversation,
    ForeignInput,
    ForeignOutput,
    WorkerInputs,
)
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.worker.inputs.opening import open_input
from peerdisco.worker.loading import Functions
from peerdisco.worker.messages import LocalInput, RunTask
from peerdisco.worker.tasks import Task

STAGES = (
    StageSpec("map", Grouping.SPLIT),
    StageSpec("map_shuffle", Grouping.GROUP_NODE),
    StageSpec("reduce", Grouping.GROUP_LABEL, concurrent=True),
)
LABELS = 3


class SimForeignTask(Task):
    """One attempt of the simulated word counter that speaks the foreign worker protocol."""

    def __init__(self, request: RunTask, functions: Functions, files: Files) -> None:
        super().__init__(request, functions, files)
        self._given: list[LocalInput] = []

    def run(self) -> Generator[None, None, list[Segment]]:
        segments = list[Segment]()

        def take(output: ForeignOutput) -> None:
            segments.append(Segment(output.label, output.location, output.size, 0, opaque=True))

        facts = {"stage": self._assignment.stage_name}
        inputs = WorkerInputs()
        self._give(inputs)
        conversation = Conversation(facts, inputs, print, take)
        frames = FrameReader()
        worker = self._worker()
        written = next(worker)
        while True:
            frames.feed(written)
            frame = frames.next()
            assert frame is not None
            response = conversation.respond(frame)
            if conversation.done:
                return segments
            while conversation.is_waiting:
                yield from self._wait_for_more()
                self._give(inputs)
                response = conversation.release()
            frames.feed(response)
            received = frames.next()
            assert received is not None
            yield
            written = worker.send(payload_of(received))

    def _give(self, inputs: WorkerInputs) -> None:
        """Pass the inputs that have arrived to the worker."""
        for label, local in self.arrived:
            inputs.known.append(ForeignInput(label, (str(len(self._given)),)))
            self._given.append(local)
        self.arrived = []
        inputs.complete = not self.lacks_inputs

    def _worker(self) -> Generator[bytes, object]:
        """Act as the worker: yield the frames that it writes, and receive the response payloads."""
        yield encode_frame("WORKER", {"version": VERSION, "pid": 1})
        task = yield encode_frame("TASK")
        assert isinstance(task, dict)
        counts: dict[int, Counter[str]] = defaultdict(Counter)
        flag = "more"
        seen = list[int]()
        while flag == "more":
            inputs = yield encode_frame("INPUT", ["exclude", seen])
            assert isinstance(inputs, list)
            flag = inputs[0]
            for id_, _, label, [[_, url]] in inputs[1]:
                seen.append(id_)
                with open_input(self._files, self._given[int(url)]) as file:
                    if task["stage"] == STAGES[0].name:
                        for word in file.read().decode().split():
                            counts[len(word) % LABELS][word] += 1
                    else:
                        for word, number in map(str.split, file.read().decode().splitlines()):
                            counts[label][word] += int(number)
        for label, words in sorted(counts.items()):
            path = f"{self._request.output_directory}/{label}"
            with self._files.open_write(path) as copy:
                size = _write(copy, words, is_result=task["stage"] == STAGES[-1].name)
            yield encode_frame("OUTPUT", [label, path, size])
        yield encode_frame("DONE")


def _write(file: BinaryIO, words: Counter[str], *, is_result: bool) -> int:
    """Write word counts to a file, and return the number of bytes written.

    Job results are written as records, because all workloads read them in that format. Other
    outputs are plain text.
    """
    if not is_result:
        return file.write("".join(f"{word} {number}\n" for word, number in words.items()).encode())
    writer = RecordWriter(file)
    writer.write(Batch(list(words), list(words.values()), None))
    writer.finish()
    return writer.size
