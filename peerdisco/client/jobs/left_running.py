"""Warns the user when a job keeps running, and may cost money, after the program stops waiting."""

import atexit
import sys
from collections import deque
from contextlib import suppress
from functools import partial

from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs.progress import is_at_prompt
from peerdisco.client.steps.current import peeking
from peerdisco.errors import PeerdiscoError

WATCHED_MAX = 16
"""How many recent jobs with paid calls are checked when the program exits with an exception."""
STATUS_TIMEOUT_S = 2.0

_watched: deque[tuple[Cluster, str]] = deque(maxlen=WATCHED_MAX)


def how_to_stop(job: str, *, is_embedded: bool) -> str:
    """Return a sentence, without its full stop, that says how to stop a running job."""
    if is_embedded:
        return f'The job continues until this program exits; peerdisco.Job("{job}").kill() stops it'
    return f"The job continues in the cluster; `peerdisco job kill {job}` stops it"


def try_to_kill(cluster: Cluster, job: str) -> bool:
    """Kill a job unless the cluster is slow to answer, and return True if that has succeeded."""
    try:
        cluster.job(job, patience_s=STATUS_TIMEOUT_S)
        cluster.kill(job)
    except PeerdiscoError:
        return False
    return True


def announce_interrupt(interrupt: KeyboardInterrupt) -> None:
    """Print the notes of a KeyboardInterrupt, and suppress its traceback in IPython.

    This has an effect only at an interactive prompt or in a notebook.
    """
    if not is_at_prompt():
        return
    sys.stderr.write("".join(f"{note}\n" for note in interrupt.__notes__))
    sys.stderr.flush()
    interrupt.__dict__["_render_traceback_"] = partial(list, ["KeyboardInterrupt"])


def report_if_running(cluster: Cluster, job: str) -> None:
    """Print how to stop a job that makes paid calls, if the job is still running."""
    with suppress(ValueError):
        _watched.remove((cluster, job))
    with suppress(PeerdiscoError), peeking():
        if not cluster.job(job, patience_s=STATUS_TIMEOUT_S).state.is_final:
            advice = how_to_stop(job, is_embedded=cluster.ends_with_us)
            sys.stderr.write(f"peerdisco: job {job} is still making calls. {advice}.\n")


def watch(cluster: Cluster, job: str) -> None:
    """Remember a job whose calls cost money, in case the program exits with an exception.

    The user is then told if the job is still running.
    """
    if not cluster.ends_with_us:
        _watched.append((cluster, job))


@atexit.register
def _report_after_exception() -> None:
    if (error := getattr(sys, "last_value", None)) is None:
        return
    notes = str(getattr(error, "__notes__", ""))
    for cluster, job in list(_watched):
        if how_to_stop(job, is_embedded=False) not in notes:
            report_if_running(cluster, job)
