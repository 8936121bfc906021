"""What the functions of a job may ask about the task that runs them, and its side results."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from peerdisco.dataflow.row_watcher import RowWatcher
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.functions.counters import count_into
from peerdisco.spec.contributions import MARK, Contributed
from peerdisco.spec.findings import Findings
from peerdisco_common.bounded import BoundedDict

KEY = re.compile(r"[A-Za-z0-9_\-@:]{1,256}")
ANY = "*"
"""Ends a request for the side results of earlier stages whose keys have a prefix."""
KEYS_MAX = 1000
"""The maximum number of side results per task."""
SIDE_BYTES_MAX = 32 << 20
"""The maximum total size of a task's side results."""
PREFIXES_MAX = 256
"""For how many prefixes a process remembers the values."""


@dataclass(frozen=True, slots=True)
class TaskFacts:
    """A task as its functions see it.

    Attributes:
        jobname: The name of the job.
        host: The name of the node.
        stage: The name of the stage.
        taskid: Number of the task within its stage.
        attempt: Number of the attempt within the job.
        group_label: The label that a grouped task works on, else 0.
        inputs: The display name of each input, which for a chunk says which lines it has.
        urls: The URL of each input, for clients.
        side_results: What `put` has kept so far.
        input_name: Returns the name of the input being read; empty if there is none.
        asked: Which of these attributes the functions have used, so that outputs are reused only
            where the answers are the same.
        programs: The command lines of the programs that were told about the task.
        counts: The counters so far. peerdisco adds its own here (`INTERNAL` in `spec/counters.py`).
    """

    jobname: str
    host: str
    stage: str
    taskid: int
    attempt: int
    group_label: int
    inputs: tuple[str, ...]
    urls: tuple[str, ...] = ()
    side_results: dict[str, bytes] = field(default_factory=dict)
    input_name: Callable[[], str] = str
    asked: dict[str, None] = field(default_factory=dict)
    programs: dict[str, None] = field(default_factory=dict)
    warn: Callable[[str], None] = print  # for peerdisco's own readers
    counts: dict[str, int] = field(default_factory=dict)
    watcher: RowWatcher | None = None  # for `bad_records.py`
    findings: Findings = ()  # for `findings.py`, like the next
    reported: dict[tuple[str, bytes], None] | None = None  # None if the task may not report
    exact_formats: set[str] = field(default_factory=set)  # see `dataflow/texts/csv_exact.py`
    put_version: int | None = None  # for `values_with`
    is_repeated: bool = False  # for `findings.py`
    contributed: tuple[Contributed, ...] = ()  # for `contributions.py`, like the next
    sizes: dict[str, int] = field(default_factory=dict)  # of the task's own contributions
    contributed_records: dict[str, int] = field(default_factory=dict)


Ask = Callable[[str], Mapping[str, bytes]]
"""Returns the side results that a request names, and perhaps others."""
Pipe = Callable[[str, Iterator[bytes], Sequence[int], Mapping[str, str]], Iterator[bytes]]


def _no_programs(line: str, *_: object) -> Iterator[bytes]:
    raise OSError(f"{line!r} cannot run here: only task processes start programs")


class RunningTask:
    """Has the attributes of the TaskFacts of the task that runs in this process now."""

    def __init__(self) -> None:
        self._facts: TaskFacts | None = None
        self.ask: Ask = lambda _: {}
        """Gets side results of other tasks."""
        self.pipe: Pipe = _no_programs
        """Runs a shell command; see `peerdisco/worker/process/subprocesses.py`."""

    def enter(self, facts: TaskFacts) -> None:
        """Make this the running task."""
        self._facts = facts
        count_into(facts.counts)

    @contextmanager
    def lent(self, ask: Ask, pipe: Pipe) -> Iterator[None]:
        """Set `ask` and `pipe` for an inline job's task, and restore the outer task afterwards."""
        before = self._facts, self.ask, self.pipe
        self.ask, self.pipe = ask, pipe
        try:
            yield
        finally:
            self._facts, self.ask, self.pipe = before
            count_into(self._facts.counts if self._facts else None)

    @property
    def unasked(self) -> TaskFacts | None:
        """The task's facts for peerdisco's own use; reading them does not affect the cache."""
        return self._facts

    def __getattr__(self, name: str) -> Any:
        if self._facts is None:
            raise AttributeError(f"Task.{name} exists only while a task runs")
        self._facts.asked[name] = None
        return getattr(self._facts, name)

    def __reduce__(self) -> str:
        """Pickled by name, so that it is the running task wherever it is loaded."""
        return "Task"


Task = RunningTask()
_known_values: BoundedDict[object, tuple[bytes, ...]] = BoundedDict(PREFIXES_MAX)


def this_name() -> str:
    """The name of the job."""
    name: str = Task.jobname
    return name


def this_host() -> str:
    """The name of the node that runs this task."""
    host: str = Task.host
    return host


def this_partition() -> int:
    """The label that this task works on."""
    label: int = Task.group_label
    return label


def this_inputs() -> list[str]:
    """The names of what this task reads. A file has one name, however it was split."""
    names: list[str] = []
    split: set[str] = set()
    for shown in Task.inputs:
        name, _ = origin_of(shown)
        if name == shown or name not in split:
            names.append(name)
        if name != shown:
            split.add(name)
    return names


def this_input_name() -> str:
    """The name, in the job's `inputs`, of the input that the current entry comes from.

    Raises LookupError if there is none: after the first stage, or if the entries of several inputs
    have been sorted or all been read.
    """
    name: str = Task.input_name()
    if not name:
        raise LookupError(
            "no named input is being read: call this_input_name() in a reader, or in the first "
            "stage of a job with inputs={name: ...} while it reads them unsorted"
        )
    return name


def put(key: str, value: bytes) -> None:
    """Keep a side result, which `Job.oob_get(key)` returns.

    It counts when the task succeeds. Of several tasks that use a key, the last one wins.
    """
    kept: dict[str, bytes] = Task.side_results
    if not isinstance(key, str) or KEY.fullmatch(key) is None:
        raise ValueError(f"invalid key {key!r:.100}: use 1-256 characters from A-Z a-z 0-9 _ - @ :")
    if not isinstance(value, bytes):
        raise TypeError(f"a side result must be bytes; got {value!r:.100}")
    if len(kept) == KEYS_MAX and key not in kept:
        raise ValueError(f"too many side results: a task can have at most {KEYS_MAX}")
    if sum(map(len, (kept | {key: value}).values())) > SIDE_BYTES_MAX:
        raise ValueError(f"the side results of a task can take at most {SIDE_BYTES_MAX >> 20} MiB")
    kept[key] = value


def get(key: str) -> bytes | None:
    """The side result under a key: of this task, or else of one that has succeeded; or None.

    All tasks of earlier stages have succeeded.
    """
    kept: dict[str, bytes] = Task.side_results
    if str(key).endswith(ANY) or str(key).startswith(MARK):
        return None
    return kept[key] if key in kept else Task.ask(key).get(key)


def values_with(prefix: str) -> tuple[bytes, ...]:
    """The sorted, distinct side results of earlier stages whose keys have a prefix.

    The tasks of one process get the identical tuple, until these stages put something else.
    """
    facts = Task.unasked
    assert facts is not None
    version = facts.jobname, facts.stage, facts.put_version, prefix
    if facts.put_version is None or (values := _known_values.use(version)) is None:
        found = Task.ask(prefix + ANY)
        values = tuple(sorted({found[key] for key in found if key.startswith(prefix)}))
        _known_values[version] = values
    return values
