"""`run_program` submits a whole Python program as a job, and `Run` follows it."""

from __future__ import annotations

import math
import os
import re
import shlex
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from peerdisco import jobpack
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.future import Outages
from peerdisco.client.jobs.packing import PICKLING
from peerdisco.client.jobs.planning import planned
from peerdisco.client.names import default_owner, unique_job_name
from peerdisco.client.packages.submitting import Packages
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.runs.bundle import Bundle
from peerdisco.client.runs.current import current_run
from peerdisco.client.runs.fenced_log import Interrupted
from peerdisco.client.runs.launcher import launch
from peerdisco.client.submitting.stages import Stage
from peerdisco.messages import Need, RunInfo
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco.spec.job_options import RUN_OPTIONS
from peerdisco.spec.option_checks import SCRIPT
from peerdisco.spec.wire_versions import Feature
from peerdisco_common.rest.runs import OutputPage, RunView

COMMAND_CHARACTERS_MAX = 200
"""How much of a run's command line is shown in its status."""
OUTPUT_WAIT_S = 10.0


class Run(Job):
    """A program that runs on the cluster. A run is a job, so it has all methods of `Job`.

    Args:
        name: The full name of an existing run. Use `run_program` to start a new run.
        peer: The `host:port` of any node, or a client string. See `connect` for the default.
    """

    def details(self) -> RunView:
        """Return the run's `exit_status`, the number of its `attempts` and its `jobs`."""
        return self.cluster.session.call("GET", f"{self._path}/run", RunView)

    def printed(self, *, follow: bool = True) -> Iterator[tuple[str, bytes]]:
        """Yield what the program has printed, as pairs of `"stdout"` or `"stderr"` and bytes.

        Args:
            follow: Whether to wait for more output until the run ends.
        """
        outages = Outages(self.name)
        query = {"after": 0, "wait_s": OUTPUT_WAIT_S if follow else 0}
        request = partial(self.cluster.session.call, "GET", f"{self._path}/output", OutputPage)
        while True:
            page = outages.retry(partial(request, query=query))
            outages.is_known = True
            for chunk in page.chunks:
                yield chunk.stream, chunk.data
            if page.is_last or (page.next == query["after"] and not follow):
                return
            query["after"] = page.next

    @property
    def _path(self) -> str:
        return f"/api/v1/jobs/{quote(self.name, safe='')}"


def run_program(
    program: str | Path,
    arguments: Sequence[str] = (),
    *,
    name: str | None = None,
    files: Iterable[str | Path] = (),
    peer: Peer = None,
    **options: Any,
) -> Run:
    """Start a Python program on the cluster, and return without waiting for it.

    If the program's node fails, the program starts again on another node. It then reattaches to
    the jobs that it has already submitted, and does not repeat its changes to tags. All other side
    effects of the program are repeated.

    Args:
        program: The path of the program. Your own modules that it imports are sent with it.
        arguments: The command-line arguments of the program.
        name: The prefix of the run's name. The default is the name of the program's file.
        files: Files and folders to copy into the program's working directory.
        peer: The `host:port` of any node, or a client string. See `connect` for the default.
        options: The job options `packages`, `wheels`, `secrets`, `env`, `cpus`, `memory`, `gpus`,
            `labels`, `priority`, `timeout`, `retries` and `owner`.

    Raises:
        BadJob: A file is missing, the program has a syntax error, or an option is invalid.

    Example:
        >>> import pathlib, peerdisco
        >>> size = pathlib.Path("hello.py").write_text("import sys; print('hello', sys.argv[1])")
        >>> run = peerdisco.run_program("hello.py", ["world"])
        >>> b"".join(data for stream, data in run.printed()).split()
        [b'hello', b'world']
        >>> run.details().exit_status
        0
    """
    if run := current_run():
        raise BadJob(f"the run {run} cannot start another run. Import the program and call it")
    cluster = connect(peer)
    prefix = name or re.sub(r"[^A-Za-z0-9_-]", "_", Path(program).stem)[:PREFIX_CHARACTERS_MAX]
    name = unique_job_name(prefix or "run")
    pack, packages = pack_program(cluster, name, Path(program), arguments, files, options)
    packages.submit(pack)
    return Run(name, cluster)


def pack_program(
    cluster: Cluster,
    name: str,
    program: Path,
    arguments: Sequence[str],
    files: Iterable[str | Path],
    options: Mapping[str, Any],
) -> tuple[bytes, Packages]:
    """Build the serialized job that runs a program on the cluster.

    Returns the job pack, and the `Packages` object that adds the required packages. Raises BadJob.
    """
    for unknown in sorted(options.keys() - RUN_OPTIONS):
        raise TypeError(f"a run has no option {unknown!r}: use one of {', '.join(RUN_OPTIONS)}")
    if isinstance(arguments, str) or isinstance(files, str | Path):
        raise TypeError("the arguments and the files of a run must be lists")
    given = {key: value for key, value in options.items() if value is not None}
    if given.get("packages") == SCRIPT:
        given["packages"] = os.fspath(program)
    command = [program.name, *map(str, arguments)]
    job_options = {
        "owner": default_owner(),
        "timeout": math.inf,  # The cluster's default is meant for tasks, not for whole programs.
        **given,
        "input": ["raw://program"],
        "pipeline": [("split", Stage("program", process=partial(launch, command)))],
        "retry_on": [Interrupted],
        "backups": False,
        "max_failed_inputs": 0,
    }
    packages = Packages(cluster, planned(job_options).values)
    bundle = Bundle(program, files, packages.provided)
    plan = planned({**job_options, "required_files": bundle.files})
    shown = shlex.join(command).encode(errors="backslashreplace").decode()
    spec = jobpack.new_spec(
        name,
        plan.stages,
        plan.values,
        inputs=(("raw://program",),),
        submitted_at=time.time_ns() / 1e9,
        wire=Feature.RUNS.since,
        run=RunInfo(shown[:COMMAND_CHARACTERS_MAX]),
    )
    imports = dict.fromkeys(sorted(bundle.libraries), Need.RUN)
    try:
        with PICKLING:
            return jobpack.build(spec, plan.functions, imports=imports), packages
    except jobpack.BadPack as error:
        raise BadJob(str(error)) from None
