"""Prints the output of a run's program, or the lines that a job's tasks have printed."""

import codecs
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from peerdisco_common.urls import mask_web_logins

if TYPE_CHECKING:
    from peerdisco.cli.output import Printer
    from peerdisco.client.cluster import Cluster
    from peerdisco.client.runs.run import Run
    from peerdisco_common.rest.jobs import JobView

POLL_S = 1.0
PRINTED = "MSG: "
PRINTED_MAX = 200
"""How many printed lines a job's history keeps."""


def print_job_output(
    cluster: Cluster, job: JobView, output: Printer, *, follow: bool, timestamps: bool
) -> None:
    """Print the lines that a job's tasks have printed, each after the name of its task."""
    from peerdisco.client.jobs import future

    outages = future.Outages(job.name, is_known=True)
    after = 0
    # The events are read after each status, so that the last lines of an ended job are included.
    for _ in future.follow(cluster, outages, each_change=False, poll_s=POLL_S) if follow else [job]:
        events = outages.retry(partial(cluster.events, job.name, after=after))
        printed = [event for event in events if event.text.startswith(PRINTED)]
        if len(printed) >= PRINTED_MAX:
            notice = f"Lines may be missing here, because a job keeps only its last {PRINTED_MAX}."
            click.echo(notice, err=True)
        for event in printed:
            text = mask_web_logins(event.text.removeprefix(PRINTED))
            time = {"time": int(event.at)} if timestamps else {}
            line = f"{_format_time(event.at)} {text}" if timestamps else text
            output.value({"node": event.node, "text": f"{text}\n", **time}, line)
        after = events[-1].number if events else after


def print_run_output(run: Run, output: Printer, *, follow: bool, timestamps: bool) -> None:
    """Print a program's standard output and standard error to the same streams of this process."""
    new_decoder = codecs.getincrementaldecoder("utf-8")
    decoders = {"stdout": new_decoder("replace"), "stderr": new_decoder("replace")}
    is_at_line_start = {"stdout": True, "stderr": True}
    for chunk in run.output(follow=follow):
        stream = chunk.stream
        data = chunk.data
        if output.json:
            time = {"time": chunk.time or None} if timestamps else {}
            output.value({"stream": stream, "text": decoders[stream].decode(data), **time})
            continue
        if timestamps:
            data = _add_times(data, chunk.time, is_at_line_start=is_at_line_start[stream])
            is_at_line_start[stream] = data.endswith((b"\n", b"\r"))
        click.echo(data, nl=False, err=stream == "stderr")


def _add_times(data: bytes, time: int, *, is_at_line_start: bool) -> bytes:
    """Prefix each line that begins in `data` with a timestamp.

    A dash is shown for output that nodes of 0.6.0 have stored, which has no times.
    """
    prefix = f"{_format_time(time)} ".encode()
    return (prefix if is_at_line_start else b"") + prefix.join(data.splitlines(keepends=True))


def _format_time(time: float) -> str:
    return f"{datetime.fromtimestamp(time, UTC):%Y-%m-%dT%H:%M:%SZ}" if time else "-"
