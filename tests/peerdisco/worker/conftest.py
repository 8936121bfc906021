"""A worker's Service on a directory, and jobs to run in it."""

import pytest

from peerdisco import jobpack
from peerdisco.dataflow import read_records
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Assignment, Failed, Finished
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import (
    Completed,
    InputKind,
    InputsWanted,
    LocalInput,
    Progress,
    RunTask,
    decode_response,
    encode,
)
from peerdisco.worker.service import Service

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


class Bench:
    """Runs tasks of one job after another, each in its own output directory."""

    def __init__(self, root):
        self.root = root
        self.service = Service(LocalFiles(root), name="worker under test")
        self.progress: list[Progress] = []
        self._runs = 0

    def text(self, content, name="text"):
        data = content.encode() if isinstance(content, str) else content
        (self.root / name).write_bytes(data)
        return LocalInput(f"blob:{name}", InputKind.LINES, name, size=len(data))

    def pack(self, functions):
        spec = JobSpec("job", "ada@home", STAGES, (), 1, jobpack.PYTHON)
        self._runs += 1
        (self.root / f"pack-{self._runs}").write_bytes(jobpack.build(spec, functions))
        return f"pack-{self._runs}"

    def request(
        self,
        pack,
        stage,
        inputs,
        *,
        partitions=1,
        memory=1 << 26,
        final=False,
        label=0,
    ):
        self._runs += 1
        assignment = Assignment("job", pack, 0, stage, 3, 7, label, (), partitions, final)
        return RunTask(assignment, pack, tuple(inputs), f"out-{self._runs}", memory)

    def run(self, request, later=()):
        """The outcome of a task; `later` has the inputs that arrive each time that it waits."""
        frames, later = self.service.handle(encode(request)), list(later)
        response = decode_response(next(frames))
        while not isinstance(response, Completed):
            if isinstance(response, InputsWanted):
                response = decode_response(frames.send(encode(later.pop(0))))
                continue
            assert isinstance(response, Progress)
            self.progress.append(response)
            response = decode_response(next(frames))
        assert not later
        assert next(frames, None) is None
        return response.outcome

    def map(self, functions, *inputs, **options):
        outcome = self.run(self.request(self.pack(functions), "map", inputs, **options))
        assert isinstance(outcome, Finished), outcome
        return outcome

    def reduce(self, functions, *inputs, **options):
        outcome = self.run(self.request(self.pack(functions), "reduce", inputs, **options))
        assert isinstance(outcome, Finished), outcome
        return outcome

    def fail(self, stage, functions, *inputs):
        outcome = self.run(self.request(self.pack(functions), stage, inputs))
        assert isinstance(outcome, Failed), outcome
        return outcome

    def records(self, outcome):
        return [record for output in outcome.outputs for record in self.read(output)]

    def read(self, output):
        with (self.root / output.url).open("rb") as file:
            return list(read_records(file, trusted=True))

    def segments(self, outcome, label):
        return [
            LocalInput(
                f"segment://node/{output.url}", InputKind.RECORDS, output.url, size=output.size
            )
            for output in outcome.outputs
            if output.label == label
        ]


@pytest.fixture
def bench(tmp_path):
    return Bench(tmp_path)
