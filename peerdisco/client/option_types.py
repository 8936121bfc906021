"""The options of each interface, for type checkers and editors.

Do not edit: `docs/reference/generate.py` derives this file from `Job.run` and `job_options.py`.
"""

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Literal, TypedDict

from peerdisco.client.job import Job
from peerdisco.client.jobs.progress import Show
from peerdisco.client.resolve import Peer


class ProgramOptions(TypedDict, total=False):
    """The options of a whole program on the cluster."""

    cpus: int | None
    env: Mapping[str, str] | None
    gpus: float | None
    labels: str | Collection[str] | None
    memory: int | str | None
    owner: str | None
    packages: Collection[str | Path] | str | Path | None
    priority: int | None
    retries: int | None
    secrets: Collection[str] | Mapping[str, str] | None
    timeout: float | None
    wheels: bool | str | Path | None


class MapOptions(ProgramOptions, total=False):
    """The options that `peerdisco.map` shares with `Job.run`."""

    backups: bool | None
    isolated: bool | None
    max_cores: int | None
    required_files: Iterable[str] | Mapping[str, bytes] | None
    required_modules: Iterable[str] | None
    retry_on: Iterable[type[Exception]] | None


class ExecutorOptions(MapOptions, total=False):
    """The options of an `Executor`."""

    scratch_files: bool | None


class _Submission(TypedDict, total=False):
    name: str | None
    peer: Peer
    show: Show


class ActionOptions(ExecutorOptions, _Submission, total=False):
    """The options of a dataset's actions."""

    single_task: bool | None
    cache: bool | str | None
    cache_for: float | None
    max_bad_records: float | None
    max_failed_inputs: float | None
    partitions: int | Literal["auto"] | None
    profile: bool | None
    recompute_from: str | None
    resumable_for: float | None
    resume: Job | str | None
    runner: Literal["inline"] | None
    split_size: int | str | None


class DatabaseOptions(_Submission, total=False):
    """The options of `read_sql`."""

    env: Mapping[str, str] | None
    labels: str | Collection[str] | None
    memory: int | str | None
    owner: str | None
    packages: Collection[str | Path] | str | Path | None
    priority: int | None
    profile: bool | None
    required_files: Iterable[str] | Mapping[str, bytes] | None
    required_modules: Iterable[str] | None
    retries: int | None
    retry_on: Iterable[type[Exception]] | None
    runner: Literal["inline"] | None
    secrets: Collection[str] | Mapping[str, str] | None
    timeout: float | None
    wheels: bool | str | Path | None
