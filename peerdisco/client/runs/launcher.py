"""The only task of a run, which starts the program in a child process and stores its output.

The job packs of schedules are stored for years and refer to `launch` and `Interrupted` by name, so
both names must remain importable.
"""

from __future__ import annotations

import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from peerdisco import jobpack
from peerdisco.client.errors import NoCluster, Refused, Unavailable
from peerdisco.client.resolve import connect
from peerdisco.client.runs.current import RUN_VARIABLE, Attempt
from peerdisco.client.runs.fenced_log import FencedLog, Interrupted
from peerdisco.client.runs.output import FLUSH_S, OutputWriter
from peerdisco.spec import run_logs
from peerdisco.spec.masking import Mask
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.process.main_shim import PACK_VARIABLE

PIPE_BYTES = 1 << 16
DRAIN_S_MAX = 2.0
"""How long output is read after the program's exit, if one of its children keeps printing."""
SIGNALLED = 128
"""Shells report death by a signal as this status plus the signal's number."""
INTERRUPTING_SIGNALS = (signal.SIGKILL, signal.SIGTERM)
"""A machine that shuts down may send these to the program before it stops the node."""
REASON_CHARACTERS_MAX = 1000
_START = "from peerdisco.client.runs.main import main; main()"


class ProgramFailed(Exception):
    """The program of a run has exited with a status other than 0."""


def launch(command: Sequence[str], *_stage_arguments: object) -> None:
    """Run a program from the task's working directory. Raises ProgramFailed and Interrupted."""
    assert RUNNING.facts is not None
    attempt = _describe_attempt(RUNNING.facts.attempt)
    os.environ[RUN_VARIABLE] = msgspec.json.encode(attempt).decode()
    # Read-only users can see the output, so a printed environment must not reveal the access token.
    token = connect().session.target.token
    Mask.current = Mask([token, *(os.environ[name] for name in attempt.secrets)])
    log = FencedLog(run_logs.output_tag(attempt.run), attempt)
    output = OutputWriter(log)
    if statuses := run_logs.find_markers(log.earlier, run_logs.EXIT):
        status = int(statuses[0])  # The node was lost just after the program had ended.
    else:
        if log.earlier:
            output.note(f"the run was interrupted, and restarts on node {RUNNING.facts.host}")
        status = _run_process(command, output)
        output.close(status)
    if status:
        reason = _find_reason(output.error_tail.decode(errors="replace"))
        raise ProgramFailed(f"{command[0]} exited with status {status}{reason and ': '}{reason}")


def _describe_attempt(number: int) -> Attempt:
    pack = os.environ[PACK_VARIABLE]
    spec = jobpack.parse(Path(pack).read_bytes()).spec
    assert spec.run is not None
    cluster = connect()
    try:
        job = cluster.job(spec.name)
    except (NoCluster, Unavailable, Refused) as error:
        raise Interrupted(f"cannot read the status of the run: {error}") from None
    return Attempt(
        run=spec.name,
        number=number,
        cluster=cluster.session.cluster_id,
        owner=spec.rerun_by or spec.owner,
        pack=pack,
        folder=os.getcwd(),
        secrets=tuple(variable for variable, _ in spec.options.secrets),
        time=spec.run.time or job.submitted_at,
        since=spec.run.since,
        timezone=spec.run.timezone,
        schedule=spec.run.schedule,
    )


def _run_process(command: Sequence[str], output: OutputWriter) -> int:
    """Run the program to its end, and return its exit status."""
    # The program is an ordinary client, so its jobs must not count as the nested jobs of a task.
    environment = {name: value for name, value in os.environ.items() if name != PACK_VARIABLE}
    environment.setdefault("PYTHONIOENCODING", "utf-8")
    with subprocess.Popen(  # noqa: S603 - running the program is the purpose
        [sys.executable, "-u", "-P", "-c", _START, *command],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment,
    ) as process:
        try:
            _copy_output(process, output)
        finally:
            process.kill()
    status = process.returncode
    if -status in INTERRUPTING_SIGNALS:
        output.flush()
        raise Interrupted(f"the program was stopped by {signal.Signals(-status).name}")
    return status if status >= 0 else SIGNALLED - status


def _copy_output(process: subprocess.Popen[bytes], output: OutputWriter) -> None:
    assert process.stdout is not None
    assert process.stderr is not None
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        selector.register(process.stderr, selectors.EVENT_READ)

        def copy_available(wait_s: float) -> bool:
            ready = selector.select(wait_s)
            for pipe, _ in ready:
                if data := os.read(pipe.fd, PIPE_BYTES):
                    output.write(data, is_stderr=pipe.fileobj is process.stderr)
                else:
                    selector.unregister(pipe.fileobj)
            return bool(ready)

        while selector.get_map() and process.poll() is None:
            copy_available(FLUSH_S)
            output.flush_if_due()
        process.wait()
        deadline = time.monotonic() + DRAIN_S_MAX
        while copy_available(0) and time.monotonic() < deadline:
            pass


def _find_reason(errors: str) -> str:
    """Extract the error message from a failed program's standard error output.

    This is the text after the last traceback, or the last line if there is no traceback.
    """
    lines = errors.strip().splitlines()
    frames = [number for number, line in enumerate(lines) if line.startswith('  File "')]
    after = lines[frames[-1] :] if frames else lines[-1:]
    start = next((number for number, line in enumerate(after) if not line.startswith(" ")), 0)
    return "\n".join(after[start:])[:REASON_CHARACTERS_MAX]
