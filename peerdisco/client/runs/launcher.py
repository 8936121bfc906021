"""The only task of a run, which starts the program in a child process and stores its output.

The job packs of schedules are stored for years and refer to `launch` and `Interrupted` by name, so
both names must remain importable.
"""

import os
import re
import shutil
import time
from collections.abc import Sequence
from itertools import islice
from pathlib import Path
from urllib.parse import quote, unquote

import msgspec

from peerdisco import jobpack
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NoCluster, Refused, Unavailable
from peerdisco.client.resolve import connect
from peerdisco.client.runs.fenced_log import FencedLog, Interrupted
from peerdisco.client.runs.kept_files import keep_files
from peerdisco.client.runs.output import OutputWriter
from peerdisco.client.runs.process import ProgramProcess
from peerdisco.client.runs.replay import ADVICE, DIVERGED
from peerdisco.client.steps.current import INTERVAL_FILE, RUN_VARIABLE, Attempt
from peerdisco.spec.reports import run_logs
from peerdisco.spec.reports.masking import Mask
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.failure import blame_program
from peerdisco.worker.left_files import FolderWatch
from peerdisco.worker.process.main_shim import PACK_VARIABLE

REASON_CHARACTERS_MAX = 1000
FILES_LISTED_MAX = 100
"""How many of a run's files the web UI names, and offers one by one."""
FRAMES_MAX = 10
"""How many of the program's innermost frames the error of a run shows."""
CHECK_DELAY_S = 1.0
"""The pause before a restart is checked, so that a clock with whole seconds has moved on."""


class ProgramFailed(Exception):
    """The program of a run has exited with a status other than 0, or has left too many files."""


class Settings(msgspec.Struct, frozen=True):
    """The settings for starting a run's program, other than its command line.

    Attributes:
        modes: The permission bits of the program's files, by their paths.
        check_restart: Whether to replay the program after it has succeeded.
    """

    modes: dict[str, int] = {}
    check_restart: bool = False


def launch(command: Sequence[str], *arguments: object) -> None:
    """Run a run's program in the task's working directory.

    Raises ProgramFailed, or Interrupted if the attempt must stop.

    The first of the `arguments` contains the `Settings` as JSON, except in packs of 0.6.0. The
    others belong to the stage.
    """
    assert RUNNING.facts is not None
    encoded = arguments[0] if isinstance(arguments[0], bytes) else b"{}"
    settings = msgspec.json.decode(encoded, type=Settings)
    for name, mode in settings.modes.items():
        os.chmod(name, mode)
    attempt = _describe_attempt(RUNNING.facts.attempt)
    os.environ[RUN_VARIABLE] = msgspec.json.encode(attempt).decode()
    # The output is stored, so a printed environment must not reveal the access token.
    token = connect().session.target.token
    secrets = [token, *(os.environ[name] for name in attempt.secrets)]
    Mask.current = Mask(secrets)
    log = FencedLog(run_logs.output_tag(attempt.run), attempt)
    output = OutputWriter(log)
    if statuses := run_logs.find_markers(log.earlier, run_logs.EXIT):
        status = int(statuses[0])  # The node was lost just after the program had ended.
        markers = log.earlier
    else:
        if log.earlier:
            output.note(f"the run was interrupted, and restarts on node {RUNNING.facts.host}")
        watch = FolderWatch(attempt.folder, INTERVAL_FILE)
        if settings.check_restart:
            status, output = _run_twice(command, attempt, output)
        else:
            status = ProgramProcess(attempt, output).run(command)
        markers = _keep_files(log.cluster, attempt, watch, secrets, output)
        output.close(status, *markers)
    program = command[1] if command[0] == "-m" else command[0]
    if status:
        errors = output.error_tail.decode(errors="replace")
        reason = _find_reason(errors)
        message = f"{program} exited with status {status}{reason and ': '}{reason}"
        raise blame_program(ProgramFailed(message), _find_frames(errors, attempt.folder))
    for error in run_logs.find_markers(markers, run_logs.FILES_LOST):
        raise ProgramFailed(f"{program} has finished its work, but {unquote(error)}")


def _keep_files(
    cluster: Cluster, attempt: Attempt, watch: FolderWatch, secrets: list[str], output: OutputWriter
) -> list[str]:
    """Store the files that the program has left, and return the markers for its output log."""
    if not (written := watch.take_written_files()):
        return []
    output.end_lines()
    output.flush()  # The upload may take a while.
    kept = keep_files(cluster, attempt, watch, written, secrets)
    for note in kept.list_notes():
        output.note(note)
    listed = islice(zip(kept.names, kept.spans, strict=True), FILES_LISTED_MAX)
    markers = [
        f"{run_logs.FILES}{len(kept.names)}",
        *(f"{run_logs.FILES}{at}:{size}:{quote(os.fsencode(name))}" for name, (at, size) in listed),
    ]
    if kept.error:
        error = f"its {kept.error}. {run_logs.FILES_ADVICE}"
        output.note(f"the program has ended, but {error}")
        markers.append(run_logs.FILES_LOST + quote(Mask.current.apply(error)))
    return markers


def _run_twice(
    command: Sequence[str], attempt: Attempt, output: OutputWriter
) -> tuple[int, OutputWriter]:
    """Run the program, and if it succeeds, run it again to check that it can be restarted.

    Returns the exit status and the output writer of the last execution.
    """
    # As after a real restart, the replay starts with the original files, in another folder.
    replay = msgspec.structs.replace(attempt, folder=f"{attempt.folder}.replay", is_check=True)
    shutil.copytree(attempt.folder, replay.folder)
    if status := ProgramProcess(attempt, output).run(command):
        return status, output
    output.end_lines()
    output.note(
        "the program has succeeded, and now runs again to check a restart. Its side effects "
        "outside the cluster happen twice, unless it uses peerdisco.once."
    )
    output.flush()
    time.sleep(CHECK_DELAY_S)  # noqa: TID251 - a task's own process
    output = OutputWriter(FencedLog(run_logs.output_tag(attempt.run), attempt))
    status = ProgramProcess(replay, output).run(command)
    if not status:
        output.end_lines()
        output.note("the restart check has passed: the program made the same requests again.")
    return status, output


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
        owner=spec.owner,
        pack=pack,
        folder=os.getcwd(),
        secrets=tuple(variable for variable, _ in spec.options.secrets),
        time=spec.run.time or job.submitted_at,
        since=spec.run.since,
        timezone=spec.run.timezone,
        schedule=spec.run.schedule,
        secret_names=tuple(name for _, name in spec.options.secrets),
        stop_file=f"{os.getcwd()}.stopped",
        allow_shrink=spec.run.allow_shrink,
    )


def _find_frames(errors: str, folder: str) -> str:
    """Extract the frames in the program's own files from the last traceback that it has printed."""
    last = errors.rpartition("Traceback (most recent call last):")[2]
    frame = (
        rf'File "{re.escape(folder)}(?:\.replay)?/(.*", line \d+.*)\n(?:(?:[ |]*\|)? {{4,}}(.*)\n)?'
    )
    return "".join(
        f'  File "{place}\n' + (code and f"    {code}\n")
        for place, code in re.findall(frame, last)[-FRAMES_MAX:]
    )


def _find_reason(errors: str) -> str:
    """Extract the error message from a failed program's standard error output.

    This is the text after the last traceback, or the last line if there is no traceback.
    """
    lines = errors.strip().splitlines()
    if lines and lines[-1].endswith(ADVICE):
        # A job's error is shown as one line, and must still name the value that differs.
        report = errors.rpartition(f"peerdisco: {DIVERGED}")[2].removesuffix(f"{ADVICE}\n")
        return " ".join(f"{DIVERGED} {report}".split())[:REASON_CHARACTERS_MAX]
    frames = [number for number, line in enumerate(lines) if line.startswith('  File "')]
    after = lines[frames[-1] :] if frames else lines[-1:]
    start = next((number for number, line in enumerate(after) if not line.startswith(" ")), 0)
    return "\n".join(after[start:])[:REASON_CHARACTERS_MAX]
