"""Loads a job and its input, so that a simulated cluster or the reference run can run it.

The job is what `peerdisco job submit FILE` would accept: functions `map` and `reduce` with their
options, or a `Job` subclass. Its input is read once, here, and split into pieces as a client would,
because the simulated world cannot read this machine's files.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import Any

from peerdisco.cli.program import load
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.jobs.planning import JobPlan, collect_arguments, plan_job
from peerdisco.client.simulating import without_clusters
from peerdisco.client.target import LOCAL, Target
from peerdisco.client.transport.session import Session
from peerdisco_common.urls import FILE, RAW

INPUT_BYTES_MAX = 64 << 20
"""The limit on a job's input, since a simulated cluster holds every copy in memory."""

USE_PROGRAM = (
    "To test datasets, peerdisco.map or a whole program, use `peerdisco simulate program FILE`, or "
    "the pytest fixture simulate_program."
)

PIECES_PER_NODE = 4
PIECE_BYTES_MIN = 1 << 10

type Source = type[Job] | Job | Callable[..., Any] | str | Path | Mapping[str, Any]
"""The ways to specify a job: a file, a `Job` class or instance, or a mapping of its functions."""


@dataclass(frozen=True, slots=True)
class Piece:
    """A piece of a job's input data, which one task reads.

    Attributes:
        name: The file's name, for messages, or the `raw://` URL.
        is_raw: Whether it is a `raw://` URL, which needs no storage.
    """

    name: str
    data: bytes
    is_raw: bool = False


@dataclass(frozen=True, slots=True)
class Program:
    """A user's job and its input data, ready to run in one process or on a simulated cluster.

    Attributes:
        name: The prefix of the job's name on a cluster.
        pieces: The job's input.
    """

    name: str
    plan: JobPlan
    pieces: tuple[Piece, ...]


@without_clusters()
def load_program(
    source: Source, inputs: Iterable[Input] | None = None, *, nodes: int = 1
) -> Program:
    """Load a job and read its input. Raises BadJob and BadInput.

    `inputs` replace the job's own `input`. They are split so that `nodes` nodes get tasks.
    """
    arguments = _arguments(source)
    given = arguments.get("input") if inputs is None else inputs
    listed = [given] if isinstance(given, str | Path) else list(given or ())
    if not listed:
        raise BadInput(
            "the job has no input: set its `input` attribute, or pass files with `--input`. "
            + USE_PROGRAM
        )
    # Drop the output options: the records are compared, and a real output must not be touched.
    output_options = ("output", "output_format", "output_columns", "row_group_rows")
    plan = plan_job(arguments | dict.fromkeys(output_options))
    pieces = _pieces(listed, nodes, splits=plan.splits and not plan.rows)
    return Program(arguments["name"], plan, tuple(pieces))


def _arguments(source: Source) -> dict[str, Any]:
    """Return a job's name and the arguments with which `Job.run` would run it."""
    if isinstance(source, Mapping):
        arguments = {} if "pipeline" in source else {"partitions": 1}
        return {"name": "job", **arguments, **source}
    job: Any
    given: dict[str, Any] = {}
    if isinstance(source, str | Path):
        unused = Cluster(Session(Target((LOCAL,))))  # never contacted
        try:
            job, given = load(str(source), None, unused)
        except BadJob as error:
            raise BadJob(f"{error}\n{USE_PROGRAM}") from error
    else:
        job = source() if isinstance(source, type) else source
        if not isinstance(job, Job):
            raise BadJob(f"a {type(job).__name__} is not a MapReduce job. {USE_PROGRAM}")
    return {**collect_arguments(job, given), "name": job.name}


def _pieces(inputs: Sequence[Input], nodes: int, *, splits: bool) -> list[Piece]:
    files = [_read(entry) for entry in inputs]
    total = sum(len(file.data) for file in files if not file.is_raw)
    if total > INPUT_BYTES_MAX:
        raise BadInput(
            f"the input has {total >> 20} MiB; a simulation keeps every copy in memory and takes "
            f"at most {INPUT_BYTES_MAX >> 20} MiB. Use a sample of the input instead"
        )
    size = max(PIECE_BYTES_MIN, total // (PIECES_PER_NODE * nodes))
    pieces: list[Piece] = []
    for file in files:
        if splits and not file.is_raw:
            pieces += [Piece(file.name, part) for part in _cut(file.data, size)]
        else:
            pieces.append(file)
    return pieces


def _read(entry: Input) -> Piece:
    """Read a whole input, or the first of its replicas."""
    text = str(entry if isinstance(entry, str | Path) else next(iter(entry), ""))
    if text.startswith(RAW):
        return Piece(text, text.encode(), is_raw=True)
    path = Path(text.removeprefix(FILE))
    try:
        return Piece(path.name, path.read_bytes())
    except OSError as error:
        raise BadInput(
            f"the input {text!r} cannot be read here: {error.strerror}. A simulated cluster can "
            "read only local files and raw:// URLs"
        ) from None


def _cut(data: bytes, size: int) -> list[bytes]:
    """Split data at line ends into parts of at least `size` bytes, except for the last."""
    file = BytesIO(data)
    parts = []
    while part := file.read(size - 1) + file.readline():
        parts.append(part)
    return parts
