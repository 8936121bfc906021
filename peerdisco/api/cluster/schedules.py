"""REST: add, list, pause, resume, trigger and remove schedules. No route returns their code."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from aiohttp import web
from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.access.client_access import ClientAccess
from peerdisco.api.failures import translated
from peerdisco.api.masking import masked
from peerdisco.messages import JobSpec
from peerdisco.schedules import core
from peerdisco.schedules.core import Definition, Now, Schedule
from peerdisco.schedules.cron import load_zone, next_due
from peerdisco.schedules.scheduler import Scheduler
from peerdisco.spec.variables import MissingSecret
from peerdisco.spec.wire_versions import Feature, common_wire, supports
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound
from peerdisco_common.rest.schedules import (
    SCHEDULE_NAME,
    SCHEDULE_NAME_RULE,
    NewSchedule,
    SchedulePage,
    ScheduleView,
)
from peerdisco_common.urls import SCHEDULE_TAG, blob_url, split_token, tag_name
from peerdisco_dht.errors import Denied, Limit
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, token_of
from peerdisco_webui.http.wire import caller_of, json_response, read_json

logger = logging.getLogger(__name__)

ID_CHARACTERS_MAX = 64
COMMAND_CHARACTERS_MAX = 200
TAG_SUFFIX_BYTES = 6
_PROTECTED = "a schedule cannot watch a tag that has a read token"


class SchedulesApi:
    """The routes of the cluster's schedules."""

    def __init__(
        self, scheduler: Scheduler, access: ClientAccess, entropy: Callable[[int], bytes]
    ) -> None:
        self._scheduler = scheduler
        self._store = scheduler.store
        self._ports = scheduler.ports
        self._access = access
        self._entropy = entropy

    def routes(self) -> tuple[Route, ...]:
        schedule = "/api/v1/schedules/{name}"
        return (
            Route("GET", "/api/v1/schedules", self._list, Access.READ),
            Route("GET", schedule, self._show, Access.READ),
            Route("PUT", schedule, self._add, Access.WRITE),
            Route("DELETE", schedule, self._remove, Access.WRITE),
            Route("POST", f"{schedule}/pause", self._pause, Access.WRITE),
            Route("POST", f"{schedule}/resume", self._resume, Access.WRITE),
            Route("POST", f"{schedule}/trigger", self._trigger, Access.WRITE),
        )

    async def list(self) -> SchedulePage:
        """Return all schedules. Raises ApiError."""
        with translated("the schedules"):
            schedules = await self._store.read()
            if not schedules:
                return SchedulePage(schedules=())
            now = await self._scheduler.now()
        views = (
            _describe(name, schedule, now)
            for name, schedule in schedules.items()
            if not schedule.is_removed
        )
        return SchedulePage(schedules=tuple(views))

    async def _list(self, _request: web.Request) -> web.Response:
        return json_response(await self.list())

    async def _show(self, request: web.Request) -> web.Response:
        name = _name_in(request)
        with translated("the schedules"):
            schedule = _require(name, (await self._store.read()).get(name))
            return json_response(_describe(name, schedule, await self._scheduler.now()))

    async def _pause(self, request: web.Request) -> web.Response:
        reason = f"by {caller_of(request).user}"
        return await self._change(request, "paused", lambda old, _: core.pause(old, reason))

    async def _resume(self, request: web.Request) -> web.Response:
        return await self._change(request, "resumed", lambda old, _: replace(old, paused=""))

    async def _trigger(self, request: web.Request) -> web.Response:
        """Request a run. A retry with the same `id` in its query requests no second run."""
        request_id = ascii(request.query.get("id", ""))[1:-1][:ID_CHARACTERS_MAX]
        return await self._change(
            request, "triggered", lambda old, now: core.trigger(old, request_id, now)
        )

    async def _remove(self, request: web.Request) -> web.Response:
        return await self._change(
            request, "removed", lambda old, _: replace(core.pause(old, "removed"), is_removed=True)
        )

    async def _change(
        self, request: web.Request, action: str, change: Callable[[Schedule, Now], Schedule]
    ) -> web.Response:
        name, user = _name_in(request), caller_of(request).user
        with translated("the schedules"):
            now = await self._scheduler.now()
            schedule = await self._store.change(name, lambda old: change(_require(name, old), now))
        assert schedule is not None
        logger.info("schedule_%s name=%s by=%r", action, name, user)
        await self._scheduler.wake()
        return json_response(_describe(name, schedule, now))

    async def _add(self, request: web.Request) -> web.Response:
        """Add or replace a schedule. Repeating a request is harmless."""
        name, user = _name_in(request), caller_of(request).user
        wanted = await read_json(request, NewSchedule)
        token = self._access.identify(token_of(request))
        with translated("the schedules"):
            now = await self._scheduler.now()
            wanted = _complete_timing(wanted, (await self._store.read()).get(name), now)
            spec = await self._check_program(wanted)
            new = await self._prepare(name, wanted, spec, now)
            paused = f"by {user}" if wanted.paused else ""
            new = replace(new, token=token.id if token else "", paused=paused)
            try:
                schedule = await self._store.change(name, partial(_merge, name, wanted, new))
            except (Conflict, Limit):
                await self._ports.tags.delete(new.definition.program_tag, now=True)
                raise
        assert schedule is not None
        logger.info("schedule_added name=%s by=%r", name, user)
        await self._scheduler.wake()
        return json_response(_describe(name, schedule, now))

    async def _check_program(self, wanted: NewSchedule) -> JobSpec:
        ports = self._ports
        if not supports(common_wire(ports.members.wires()), Feature.RUNS):
            raise Conflict("schedules need peerdisco 0.6.0 on all nodes. Finish the upgrade")
        data = await ports.blobs.read(wanted.pack, limit_bytes=jobpack.PACK_BYTES_MAX)
        try:
            spec = await ports.read_spec(data)
            # A restored schedule is paused, and backups do not contain its secrets.
            if ports.admit is not None and not wanted.paused:
                await ports.admit(spec)
        except (ValueError, MissingSecret) as error:
            raise BadRequest(str(error)) from None
        if spec.run is None:
            raise BadRequest("a schedule needs the pack of a run, not that of another job")
        return spec

    async def _prepare(self, name: str, wanted: NewSchedule, spec: JobSpec, now: Now) -> Schedule:
        """Store the program under a new tag, and return a schedule that has never run."""
        assert spec.run is not None
        try:
            seen = await self._scheduler.watched.read(wanted.when)
        except Denied:
            raise BadRequest(_PROTECTED) from None
        definition = Definition(
            pack=wanted.pack,
            program_tag=f"{SCHEDULE_TAG}{name}:{self._entropy(TAG_SUFFIX_BYTES).hex()}",
            command=spec.run.command[:COMMAND_CHARACTERS_MAX],
            owner=spec.owner,
            cron=wanted.cron,
            timezone=wanted.timezone,
            when=wanted.when,
        )
        wheels = spec.environment.wheels if spec.environment else ()
        entries = [(blob_url(wanted.pack),), *((wheel.url,) for wheel in wheels)]
        await self._ports.tags.replace(definition.program_tag, entries)
        return Schedule(definition, now.earliest, wanted.since or 0.0, seen=seen)


def _complete_timing(wanted: NewSchedule, old: Schedule | None, now: Now) -> NewSchedule:
    """Check when a schedule is to run. A replacement inherits what the request leaves out."""
    url, tag_token = split_token(wanted.when)
    if tag_token is not None:
        raise BadRequest(_PROTECTED)
    cron, timezone, when = " ".join(wanted.cron.split()), wanted.timezone, tag_name(url)
    if wanted.replace and old is not None and not old.is_removed:
        timezone = timezone or old.definition.timezone
        cron = cron or old.definition.cron
        when = when or old.definition.when
    timezone = timezone or "UTC"
    if not (cron or when):
        raise BadRequest("a schedule needs a cron expression (--cron) or a tag to watch (--when)")
    if wanted.since and wanted.since > now.latest + core.FUTURE_S_MAX:
        raise BadRequest("the start of the first interval (--since) must not be in the future")
    try:
        load_zone(timezone)
        if cron:
            next_due(cron, timezone, now.earliest)
    except ValueError as error:
        raise BadRequest(str(error)) from None
    return replace(wanted, cron=cron, timezone=timezone, when=when)


def _merge(name: str, wanted: NewSchedule, new: Schedule, old: Schedule | None) -> Schedule:
    """Return the result of adding `new` where `old` exists. Raises Conflict."""
    if old is None:
        return new
    if not (wanted.replace or old.is_removed):
        unused_tag = new.definition.program_tag
        if replace(old.definition, program_tag=unused_tag) != new.definition:
            raise Conflict(f"the schedule {name} already exists. To change it, use --replace")
        return replace(old, old_tags=(*old.old_tags, unused_tag))
    if old.active and wanted.since is not None:
        raise Conflict(f"cannot reset the interval while the run {old.runs[0].name} is active")
    keeps_place = bool(old.active) or (wanted.since is None and not old.is_removed)
    return core.redefine(old, new, keeps_place=keeps_place)


def _describe(name: str, schedule: Schedule, now: Now) -> ScheduleView:
    view = core.describe(name, schedule, now)
    return replace(view, command=masked(view.command), error=masked(view.error))


def _require(name: str, schedule: Schedule | None) -> Schedule:
    if schedule is None or schedule.is_removed:
        raise NotFound(f"the cluster has no schedule {name}: see `peerdisco schedule list`")
    return schedule


def _name_in(request: web.Request) -> str:
    name = request.match_info["name"]
    if not SCHEDULE_NAME.fullmatch(name):
        raise BadRequest(SCHEDULE_NAME_RULE)
    return name
