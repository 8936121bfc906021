"""Saves a schedule as its program's tag, with the schedule's settings in an attribute."""

from collections.abc import Mapping
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from peerdisco.client.backup.manifests import SavedTag
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.opening import read_blob
from peerdisco.client.schedules import PATH, call_schedule
from peerdisco.client.warnings import warn
from peerdisco.jobpack import is_retired, parse, without_retired_interpreter
from peerdisco_common.rest.schedules import (
    KEEP_RUNS_DEFAULT,
    HoldView,
    NewSchedule,
    RunState,
    SchedulePage,
    ScheduleView,
)
from peerdisco_common.urls import SCHEDULE_TAG, blob_id, blob_url

ATTRIBUTE = "schedule"


def list_by_tag(cluster: Cluster) -> dict[str, ScheduleView]:
    """Return the cluster's schedules, keyed by the tag that stores each schedule's program.

    The result is empty if the node's release does not support schedules.
    """
    with suppress(NotFound):
        page = cluster.session.call("GET", PATH, SchedulePage)
        return {schedule.program_tag: schedule for schedule in page.schedules}
    return {}


def hold_if_run_overlaps(
    before: Mapping[str, ScheduleView], after: Mapping[str, ScheduleView]
) -> dict[str, ScheduleView]:
    """Put the saved schedules on hold if they may have appended rows during the backup.

    The result is a copy of `before`, the schedules as they were when the backup began.

    The saved tags of such a schedule may contain rows that are newer than its saved position.
    """
    current = {schedule.name: schedule for schedule in after.values()}
    saved = dict(before)
    for tag, old in before.items():
        new = current.get(old.name, old)
        newest = next((run for run in new.runs if not run.is_backfill), None)
        if newest is None or not (old.hold and new.may_append):
            continue
        was_idle = newest in old.runs and newest.state not in (RunState.STARTING, RunState.RUNNING)
        if not was_idle:
            held_run = HoldView(
                name=newest.name, since=old.since, time=newest.time, is_backfill=False, tables=()
            )
            saved[tag] = replace(old, held_run=held_run)
    return saved


def attach_settings(tag: SavedTag, schedule: ScheduleView) -> SavedTag:
    """Return a schedule's saved program tag, with the schedule's settings as an attribute.

    The settings are stored as the request that recreates the schedule.
    """
    request = NewSchedule(
        pack=blob_id(tag.urls[0][0]),
        cron=schedule.cron,
        timezone=schedule.timezone,
        when=schedule.when,
        since=schedule.since,
        hold=None if schedule.hold else False,
        repeat_failed=schedule.repeat_failed or None,
        repeat_delay=schedule.repeat_delay if schedule.repeat_failed else None,
        keep_runs=None if schedule.keep_runs == KEEP_RUNS_DEFAULT else schedule.keep_runs,
        held_run=schedule.held_run,
    )
    return replace(tag, attributes={ATTRIBUTE: msgspec.json.encode(request).decode()})


def is_schedule(tag: SavedTag) -> bool:
    """Return True if a saved tag stands for a schedule."""
    return tag.name.startswith(SCHEDULE_TAG) and ATTRIBUTE in tag.attributes


def restore_schedule(cluster: Cluster, tag: SavedTag, *, overwrite: bool) -> bool:
    """Recreate a saved schedule in a paused state, and return True if anything changed.

    The schedule's blobs must already be uploaded.

    Raises ValueError if the settings are damaged, or if a different schedule has the same name.
    """
    name = tag.name.removeprefix(SCHEDULE_TAG).partition(":")[0]
    request = msgspec.json.decode(tag.attributes[ATTRIBUTE], type=NewSchedule)
    if not overwrite:
        with suppress(NotFound):
            program = cluster.tag(cluster.schedules.show(name).program_tag)
            if blob_url(request.pack) not in program.urls[0]:
                raise ValueError(f"another schedule named {name} exists: pass --overwrite")
            return False
    request = replace(request, paused=True, replace=overwrite)
    call_schedule(cluster.session, "PUT", name, value=request)
    warn(f"the restored schedule {name} is paused. To start it: peerdisco schedule resume {name}")
    spec = without_retired_interpreter(parse(read_blob(cluster, request.pack), python=None).spec)
    if spec.environment and is_retired(spec.python):
        warn(
            f"the packages of {name} were resolved for Python {spec.python}. Before you resume the "
            f"schedule, run `peerdisco schedule relock {name}`"
        )
    return True
