"""Runs a task of a pipeline stage.

The stage's functions receive the inputs one by one, and may write to any output label (partition).
They are called in this order:

    state = init(interface, params)
    for label in input_hook(state, labels): process(interface, state, label, records)
    done(interface, state)

`process` is called for each input, or once for each label if the stage has `combine`. Inputs that
arrive while the task runs are processed then, but with `combine` or `input_hook` after the last.
`interface.output(label).add(key, value)` writes a record, and `add(columns)` a table. The other
tasks, map and reduce, are in `tasks.py`.
"""

from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from itertools import chain
from numbers import Integral
from operator import index
from typing import TYPE_CHECKING, Any

from peerdisco.dataflow.collect import (
    CHUNK_BYTES,
    CHUNK_RECORDS,
    LabelledRecords,
    columns,
    entry_bytes,
    is_long,
)
from peerdisco.dataflow.columns import ManyRecords, is_table
from peerdisco.dataflow.errors import BadRecord, shown
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.heavy_keys import HeavyKeys
from peerdisco.dataflow.keys import default_partition
from peerdisco.dataflow.segments import Segment
from peerdisco.dataflow.snapshot_records import PLAIN, snapshot
from peerdisco.functions import task as current
from peerdisco.spec.reports.timing import Phase
from peerdisco.spec.shuffle.sides import PARTITIONS_MAX, Side
from peerdisco.spec.writing.written_output import COMMIT
from peerdisco.worker.checking import CheckTask
from peerdisco.worker.loading import BadFunctions, Functions
from peerdisco.worker.messages import LocalInput, RunTask
from peerdisco.worker.output.commit import CommitTask
from peerdisco.worker.output.parts import TableParts
from peerdisco.worker.returned import check_has_run, check_no_records
from peerdisco.worker.sampling import SamplingTask
from peerdisco.worker.tasks import Task
from peerdisco_common.grouping import group_pairs

if TYPE_CHECKING:
    from peerdisco.dataflow.columns.collect import TableCollector

type TaskKind = Callable[[RunTask, Functions, Files], Task]

EITHER = "a task writes either Columns or pairs, since they are partitioned differently"


class _NoValue:
    """Marks that `add` was called without a `value`, so that its only argument is a table."""


def task_for(request: RunTask, functions: Functions, files: Files, foreign: TaskKind) -> Task:
    """Create the right kind of task for a request."""
    if request.check is not None:
        return CheckTask(request, functions, files)
    if functions.payload.disco_pack:
        return foreign(request, functions, files)
    if functions.options.output and request.assignment.stage_name == COMMIT:
        return CommitTask(request, functions, files)
    if request.assignment.sample_keys:
        return SamplingTask(request, functions, files)
    kind = Task if functions.options.stages is None else StageTask
    return kind(request, functions, files)


def no_foreign_task(request: RunTask, _functions: Functions, _files: Files) -> Task:
    """Raise BadFunctions, because this process cannot start workers in other languages.

    This is the `TaskKind` of a process that cannot start programs.
    """
    raise BadFunctions(
        f"job {request.assignment.job} uses an external worker program, which this process cannot "
        "start"
    )


class StageTask(Task):
    """One attempt at a task of a pipeline."""

    def __init__(self, request: RunTask, functions: Functions, files: Files) -> None:
        super().__init__(request, functions, files)
        memory = request.memory_bytes_max
        self._written = LabelledRecords(self._segments(), memory, "a record")
        self._added: defaultdict[int, list[tuple[Any, Any]]] = defaultdict(list)
        self._added_count = 0
        self._tables: TableCollector | TableParts | None = None
        self._keyed: HeavyKeys | None = None

    @property
    def heavy_keys(self) -> tuple[tuple[str, int], ...]:
        return self._keyed.heaviest() if self._keyed and not self._assignment.final else ()

    def run(self) -> Generator[None, None, list[Segment]]:
        interface = Interface(self._add, self._by_key, self._request, self._enter)
        state = self._call("init", interface, self._params)
        if self._assignment.is_warm_up:
            self._stage.process.peerdisco_warm_up(interface)  # type: ignore[union-attr]
        if self._stage.combine or self._stage.input_hook:
            yield from self._wait_for_all()
        while True:
            for label, inputs in self._calls(state):
                self.named.enter(inputs)
                records = partial(self._records, inputs)
                given = RepeatedInput(records) if self._stage.repeats_input else records()
                self._call("process", interface, state, label, given)
                yield
            if not self.lacks_inputs:
                break
            yield from self._wait_for_more()
        self.named.enter(self._request.inputs)
        self._call("done", interface, state)
        self._flush()
        if (facts := current.Task.unasked) is not None:
            self.records_out += sum(facts.contributed_records.values())
        with Phase.WRITING:
            return (self._tables or self._written).finish()

    def _call(self, name: str, *arguments: Any) -> Any:
        if (function := getattr(self._stage, name)) is None:
            return None
        result = function(*arguments)
        described = f"{name} of stage {self._assignment.stage_name!r}"
        remedy = "write them with interface.output(label).add(key, value)"
        if name == "init" or result is arguments[1]:  # the state
            check_has_run(described, result, remedy)
        else:
            has_written = bool(self.records_out or self._added_count or self._tables)
            check_no_records(described, result, remedy, has_written=has_written)
        return result

    def _calls(self, state: Any) -> Iterator[tuple[int, Sequence[LocalInput]]]:
        """Yield the partition label and the inputs for each call of the stage's `process`.

        `input_hook` determines their order.
        """
        ignores_labels = hasattr(type(self._stage.process), "peerdisco_ignores_labels")
        is_range = self._stage.reads_range or ignores_labels
        labelled = group_pairs(
            (self._assignment.label if is_range else label, local) for label, local in self.arrived
        )
        self.arrived = []
        hook = self._stage.input_hook
        for label in list(labelled) if hook is None else hook(state, list(labelled)):
            if label not in labelled:
                raise BadRecord(f"input_hook returned {shown(label)}, which is not an input label")
            if self._stage.combine:
                yield label, labelled[label]
            else:
                yield from ((label, [local]) for local in labelled[label])

    def _records(self, inputs: Sequence[LocalInput]) -> Iterator[Any]:
        """Open some inputs, make them the task's current entries, and return their records."""
        # An input that nothing has begun to read stays open, since it may be read later.
        if self.entries.url:
            self.entries.close()
        before = self.entries
        self.entries = self._read(inputs)
        self.entries.warnings, self.entries.bytes_in = before.warnings, before.bytes_in
        if not self._assignment.reads_job_inputs:  # only those may mix tables and pairs
            self.entries.shuffled = before.shuffled
        return self._grouped()

    def _add(self, label: int, key: Any, value: Any = _NoValue) -> None:
        if type(key) in PLAIN and type(value) in PLAIN:
            self._added[label].append((key, value))
        elif value is _NoValue:
            self._add_table(key, label=label)
            return
        elif is_long(value):  # pickling a long value at once saves copying it
            self._added[label].append((key, value))
            self._flush()
            self._written.encode(label)
            return
        else:
            self._added[label].append(snapshot((key, value), self.copier.value))
        self._added_count += 1
        if self._added_count >= self.chunk_records:
            self._flush()

    def _by_key(self, partitions: int, sparse: bool, side: Side | None) -> Callable[..., None]:
        """Return the `add` function of a `partitioned_output`, which partitions by key.

        Raises BadFunctions if `partitions` differs from the number that a resumed job has used.
        """
        if partitions != self.partitioned_into:
            if (before := self._assignment.partitioned_into) not in (0, partitions):
                raise BadFunctions(
                    f"the resumed job has called partitioned_output({before}), and this one got "
                    f"{partitions}, so equal keys would go to different partitions. Make them the "
                    f"same, or pass recompute_from={self._assignment.stage_name!r}"
                )
            self.partitioned_into = -1 if self.partitioned_into else partitions
        if side and side.label:
            partitions = min(partitions, PARTITIONS_MAX // len(self._assignment.sides))
        return partial(self._add_by_key, partitions, sparse, side)

    def _add_by_key(
        self, partitions: int, sparse: bool, side: Side | None, key: Any, value: Any = _NoValue
    ) -> None:
        if value is _NoValue:
            self._add_table(key, partitions, side.label if side else 0, sparse, side)
            self._keyed = self._keyed or HeavyKeys()
            self._keyed.add([key], 0)
        else:
            self._add(default_partition(key, partitions), key, value)

    def _add_table(
        self,
        table: Any,
        partitions: int = 0,
        label: int = 0,
        sparse: bool = False,
        side: Side | None = None,
    ) -> None:
        if not isinstance(table, ManyRecords):
            given = f"a {type(table).__qualname__}" if is_table(table) else shown(table)
            raise BadRecord(
                f"add takes a key and a value, or peerdisco.Columns(table, keys=[...]); got {given}"
            )
        from peerdisco.dataflow.columns.collect import RowTarget

        if self._tables is None:
            if self.records_out or self._added:
                raise BadRecord(f"{EITHER}; got {table!r} after pairs")
            self._tables = self._table_collector()
        self._tables.aim(RowTarget(partitions, label, is_sparse=sparse, side=side))
        with Phase.WRITING:
            self._tables.add(self.named.named([table]))
        self.records_out += len(table)

    def _enter(self, folder: str, note: bytes) -> None:
        assert self._direct is not None
        self._flush()
        self._direct.enter(folder, note)

    def _flush(self) -> None:
        if self._added:
            with Phase.WRITING:
                self._write_added()

    def _write_added(self) -> None:
        if self._tables is not None:
            raise BadRecord(f"{EITHER}; got a pair after Columns")
        added = self._added
        self._added = defaultdict(list)
        self._added_count = 0
        records = list(chain.from_iterable(added.values()))
        if self._direct is not None:
            self.collect(records, self._direct)
            return
        for label, pairs in added.items():
            self._written.add(label, pairs)
        try:
            size = entry_bytes(*columns(records))
        except BadRecord as error:
            raise self._written.with_record(error, records) from error
        self._written.account(size)
        self.records_out += len(records)
        self.chunk_records = max(1, min(2 * self.chunk_records, CHUNK_BYTES // size, CHUNK_RECORDS))


class RepeatedInput:
    """The input of a Disco stage, which restarts at the first record for each new loop."""

    def __init__(self, records: Callable[[], Iterator[Any]]) -> None:
        self._open = records
        self._records = records()
        self._is_begun = False

    def __iter__(self) -> Iterator[Any]:
        if self._is_begun:
            self._records = self._open()
        self._is_begun = True
        return iter(self._records)

    def __next__(self) -> Any:
        return next(self._records)

    def sorted_by_key(self) -> Iterator[Any]:
        iter(self)
        return self._records.sorted_by_key()  # type: ignore[attr-defined,no-any-return]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._records, name)


class Interface:
    """The outputs of a task, for the functions of its stage.

    Attributes:
        partitions: The number of labels that the job's option `partitions` stands for; else 0.
        memory_bytes: The task's `memory`; 0 without one.
        buffer_bytes: How much the task holds of its records before it spills them.
        share: Its number among the tasks that divide the same partition, and how many these are.
        is_alone: For datasets, whether this task receives all records of its stage.
        has_gpu: Whether the task has reserved a GPU, or a fraction of one.
        stage_tasks: For datasets, the number of tasks in this stage.
        sides: For datasets, the inputs of the next stage's joins, by name.
        grown_bytes: For datasets, the memory that the task has received automatically, or 0.
        is_retry: For datasets, whether an earlier attempt of the task has failed.
        threads: For a query that is one statement, the number of slots that its node has granted.
        may_give_up: For such a query, whether a client waits that can run its stages instead.
        enter: For datasets, begins a folder of the job's output; see `Parts.enter`.
    """

    def __init__(
        self,
        add: Callable[..., None],
        by_key: Callable[[int, bool, Side | None], Callable[..., None]],
        request: RunTask,
        enter: Callable[[str, bytes], None],
    ) -> None:
        self.enter = enter
        self.partitions = request.assignment.partitions
        self.memory_bytes = request.assignment.memory_bytes
        grown_bytes = request.assignment.grown_bytes
        self.grown_bytes = min(grown_bytes, request.node_bytes or grown_bytes)
        self.is_retry = request.assignment.is_retry
        self.threads = request.assignment.threads
        statement = request.assignment.statement
        self.may_give_up = statement is not None and statement.may_give_up
        self.buffer_bytes = request.memory_bytes_max
        self.share = request.assignment.share
        self.stage_tasks = request.assignment.stage_tasks
        self.has_gpu = bool(request.assignment.resources.gpus)
        self.is_alone = request.assignment.is_alone
        self.sides = {side.name: side for side in request.assignment.sides}
        self._add = add
        self._by_key = by_key
        self._outputs: dict[int, LabelOutput] = {}

    def output(self, label: int) -> LabelOutput:
        try:
            label = index(label)
        except TypeError:
            raise BadRecord(f"an output label must be an integer; got {shown(label)}") from None
        if (output := self._outputs.get(label)) is None:
            output = self._outputs[label] = LabelOutput(partial(self._add, label))
        return output

    def partitioned_output(
        self, partitions: int | None = None, *, sparse: bool = False
    ) -> LabelOutput:
        """Return an output that partitions records by key, by default into the job's `partitions`.

        Every partition receives each table's schema, even without rows. With `sparse`, only
        partition 0 does.
        """
        if partitions is None and not (partitions := self.partitions):
            raise BadRecord(
                "partitioned_output needs a number of partitions, or a job with partitions='auto'"
            )
        if not isinstance(partitions, Integral) or partitions < 1:
            raise BadRecord(f"partitions must be an integer of 1 or more; got {shown(partitions)}")
        return LabelOutput(self._by_key(int(partitions), sparse, None))

    def side_output(self, side: Side | None) -> LabelOutput:
        """For datasets, return a sparse `partitioned_output`, optionally for one of `sides`."""
        return LabelOutput(self._by_key(self.partitions, True, side))


class LabelOutput:
    """An output of a task.

    `add(key, value)` writes a record to it, and `add(columns)` writes a table.
    """

    def __init__(self, add: Callable[..., None]) -> None:
        self.add = add
