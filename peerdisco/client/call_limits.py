"""Builds a function's `CallLimits` from the options of `peerdisco.map` or a dataset step."""

import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, NotFound
from peerdisco.client.items.function_names import function_name
from peerdisco.client.transport.forking import PICKLING
from peerdisco.program.modules import own_modules_by_value
from peerdisco.program.pickling import CLIENT_HINT
from peerdisco.spec.calls.asynchrony import is_async
from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco.spec.calls.call_options import CONCURRENCY, checked_limits
from peerdisco.spec.calls.remembered import FILE, VERSION, encode_note, objection
from peerdisco.spec.job_options import BadOption, checked
from peerdisco.spec.running_task import RUNNING

CODE_BYTES = 16


def limits_of(function: Any, options: Mapping[str, Any]) -> CallLimits | None:
    """Build a function's `CallLimits` from options, or return None if no limit applies.

    Raises BadJob if an option is invalid.
    """
    try:
        fields = checked_limits(options)
    except BadOption as error:
        raise BadJob(str(error)) from None
    if is_async(function):
        fields.setdefault("concurrency", CONCURRENCY)
    return (
        CallLimits(function=function_name(function) or "the function", **fields) if fields else None
    )


def with_code(
    limits: CallLimits, function: Any, cluster: Cluster, files: object, *, trusted: bool = False
) -> CallLimits:
    """Return the call limits with a hash of the function's code added, for memoization.

    The hash also covers `files`. If results are not memoized, the limits are returned unchanged.
    Outdated keys of the stored results are converted. `trusted` says whether the caller unpickles
    its results with trust, and then applies to the stored arguments too.

    Raises BadJob if the function cannot be pickled, or may not use the results stored under its
    `remember` name.
    """
    if not limits.remember:
        return limits
    from peerdisco.client.remembered_keys import listing_of, update_keys
    from peerdisco.program.fingerprint import LastingFingerprint, Unkeyable  # few jobs need it
    from peerdisco.program.named_files import file_hashes

    if hasattr(type(function), "peerdisco_code"):
        function = function.peerdisco_code
    try:
        with PICKLING, own_modules_by_value():
            fingerprint = LastingFingerprint((function, files or None))
    except Unkeyable as error:
        raise BadJob(
            f"{limits.function} cannot be sent to the nodes: {error}. {CLIENT_HINT}; or "
            "build it in a class for peerdisco.per_process"
        ) from None
    note = {FILE + name: digest for name, digest in file_hashes(fingerprint.paths).items()}
    note |= {VERSION + name: version for name, version in fingerprint.versions().items()}
    limits = replace(
        limits, code=fingerprint.digest[:CODE_BYTES].hex(), description=encode_note(note)
    )
    if RUNNING.facts is not None:
        limits = replace(limits, parent=RUNNING.facts.jobname)
    stored = listing_of(cluster, limits.remember)
    if problem := objection(stored, limits):
        raise BadJob(problem)
    if not (stored.runs or cluster.ends_with_us):
        _warn_of_local_results(limits.remember)
    if not stored.runs:
        return limits
    return replace(limits, needs_new_keys=update_keys(cluster, limits, stored, trusted=trusted))


def _warn_of_local_results(name: str) -> None:
    # This module imports asyncio, which most programs do not need.
    from peerdisco.host.storage.folder_memo_store import FolderMemoStore, folder_of

    with suppress(OSError):
        if FolderMemoStore(name).listing().runs:
            sys.stderr.write(
                f"peerdisco: WARNING: this job pays again for the results in {folder_of(name)}, "
                "which were stored without a cluster. To use them, even while the job runs, call "
                f"peerdisco.Remembered({name!r}).upload()\n"
            )


def with_env(files: object, env: object) -> object:
    """Combine a job's files and `env` into the value that is hashed along with its function.

    Without `env`, the hash is the same as in release 0.5.0.
    """
    return (files or None, env) if env else files


def files_sent(required_files: object, env: object = None) -> object:
    """Validate the options `required_files` and `env`, and combine them for hashing.

    The result is that of `with_env`. Raises BadJob if an option is invalid.
    """
    try:
        values = checked({"required_files": required_files, "env": env})
        return with_env(values.get("required_files"), values.get("env"))
    except BadOption as error:
        raise BadJob(str(error)) from error.__cause__


def spent_by(cluster: Cluster, job: str) -> dict[int, int]:
    """Return how many calls each step of a job has already counted against `max_calls`.

    This includes the calls of the earlier jobs that the job has resumed.
    """
    with suppress(NotFound):  # resuming says so better
        return {calls.step: max(calls.spent, calls.made) for calls in cluster.job(job).calls}
    return {}
