"""Gives a job's functions access to the running task's metadata and to side results.

A side result is a value that a task stores under a key, apart from its output.
"""

import re
from hashlib import blake2b
from typing import Any

from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.spec.running_task import RUNNING, TaskFacts
from peerdisco.spec.shuffle.contributions import MARK
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import encode

KEY = re.compile(r"[A-Za-z0-9_\-@:]{1,256}")
ANY = "*"
"""Ends a request for the side results of earlier stages whose keys have a prefix."""
KEYS_MAX = 1000
"""The maximum number of side results per task."""
SIDE_BYTES_MAX = 32 << 20
"""The maximum total size of a task's side results."""
USED_BYTES = 16
PREFIXES_MAX = 256
"""For how many prefixes a process remembers the values."""


class RunningTask:
    """A proxy for the running task's metadata (`TaskFacts`) that tracks attribute reads."""

    @property
    def unasked(self) -> TaskFacts | None:
        """The running task's metadata, for internal reads that must not affect result caching."""
        return RUNNING.facts

    def __getattr__(self, name: str) -> Any:
        if RUNNING.facts is None:
            raise AttributeError(f"Task.{name} exists only while a task runs")
        RUNNING.facts.asked[name] = None
        return getattr(RUNNING.facts, name)

    def __reduce__(self) -> str:
        """Pickle this proxy as a reference to the global `Task`.

        After unpickling, it refers to the task that runs in the loading process.
        """
        return "Task"


Task = RunningTask()
_known_values: BoundedDict[object, tuple[bytes, ...]] = BoundedDict(PREFIXES_MAX)


def this_name() -> str:
    """Return the name of the job that the running task belongs to."""
    name: str = Task.jobname
    return name


def this_host() -> str:
    """Return the name of the node that runs this task."""
    host: str = Task.host
    return host


def this_partition() -> int:
    """Return the number of the partition that the running task processes."""
    label: int = Task.group_label
    return label


def this_inputs() -> list[str]:
    """Return the names of the running task's inputs. A file that was split is listed once."""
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
    """Return the key in the job's `inputs` dictionary that the current record came from.

    Raises:
        LookupError: No named input is being read. This happens after the first stage, when several
            inputs are sorted together, and after all records have been read.
    """
    name: str = Task.input_name()
    if not name:
        raise LookupError(
            "no named input is being read: call this_input_name() in a reader, or in an unsorted "
            "first stage of a job with inputs={name: ...}"
        )
    return name


def put(key: str, value: bytes) -> None:
    """Store a value apart from the task's output, for the client's `Job.oob_get(key)`.

    The value is published only if the task succeeds. If several tasks use the same key, the last
    task wins.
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
    """Return the value that was stored with `put(key, ...)`, or None if there is none.

    The running task's own value takes precedence. Otherwise, the value comes from a task that has
    succeeded, which includes all tasks of earlier stages.
    """
    kept: dict[str, bytes] = Task.side_results
    if str(key).endswith(ANY) or str(key).startswith(MARK):
        return None
    if key in kept:
        return kept[key]
    value = RUNNING.ask(key).get(key)
    note_use(key, b"" if value is None else blake2b(value).digest())
    return value


def hash_used(facts: TaskFacts) -> bytes:
    """Return a hash of all that `note_use` has recorded for a task, or b"" if there is nothing."""
    used = sorted(facts.used.items())
    return blake2b(encode(used), digest_size=USED_BYTES).digest() if used else b""


def note_use(name: str, version: bytes) -> None:
    """Record what the task has learnt from earlier stages, which may still be running."""
    if Task.unasked is not None:
        Task.unasked.used.setdefault(name, version)


def values_with(prefix: str) -> tuple[bytes, ...]:
    """Return the values that earlier stages stored with `put`, for keys starting with `prefix`.

    The values are sorted and distinct. All tasks of one process receive the same tuple object,
    until the earlier stages store different results.
    """
    facts = task_facts()
    version = facts.jobname, facts.stage, facts.put_version, prefix
    if facts.put_version is None or (values := _known_values.use(version)) is None:
        results = RUNNING.ask(prefix + ANY)
        values = tuple(sorted({results[key] for key in results if key.startswith(prefix)}))
        _known_values[version] = values
    return values


def task_facts() -> TaskFacts:
    """Return `Task.unasked`, for code that runs only within a task."""
    facts = Task.unasked
    assert facts is not None
    return facts


def forget_values() -> None:
    """Empty the cache of `values_with`, before this process serves another job."""
    _known_values.clear()
