"""The routes for monitoring: `/metrics` for Prometheus, and `/api/v1/health` for simple probes.

Both routes use what this node already knows, so they keep working during an outage. Only the
schedules are fetched, and only while some of them need attention. Each label except `zone` and
`schedule` has a fixed set of values. `docs/reference/metrics.md` lists the metrics.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from aiohttp import hdrs, web

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.status.usage import Usage, UsageReader
from peerdisco_common.fault_tolerance import judge
from peerdisco_common.rest.errors import ApiError
from peerdisco_common.rest.messages import ClusterFacts, Level, MemberState, MemberView, Verdict
from peerdisco_common.rest.schedules import SchedulePage, ScheduleView
from peerdisco_dht.capacity.space import SpaceState
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response

if TYPE_CHECKING:
    from prometheus_client.core import Metric

TEXT_FORMAT = "text/plain; version=0.0.4; charset=utf-8"
SCHEDULES_TIMEOUT_S = 2.0


class MetricsApi:
    """Serves the metrics and the health check that monitoring systems poll.

    Attributes:
        usage: Returns a snapshot of this node's counters and gauges.
    """

    def __init__(
        self,
        cluster: ClusterApi,
        usage: UsageReader,
        list_schedules: Callable[[], Awaitable[SchedulePage]],
    ) -> None:
        self._list_schedules = list_schedules
        self._cluster = cluster
        self.usage = usage.snapshot

    async def exposition(self) -> bytes:
        """Return all metrics in Prometheus's text format."""
        # The import is deferred, because a node that is never scraped does not need it.
        from prometheus_client import generate_latest

        usage = await self.usage()
        facts = self._cluster.status()
        schedules = await self._find_schedules(facts)
        # The global registry cannot be used, because one process may run several nodes.
        return generate_latest(_Collector(usage, facts, self._cluster.members(), schedules))

    async def _find_schedules(self, facts: ClusterFacts) -> Sequence[ScheduleView]:
        """Read all job schedules, but only if gossip reports a problem with one of them.

        A schedule has a problem if it has failed, is overdue or is stopped.

        Otherwise, or if they cannot be read, return (). Gossip alone is not enough for the metrics,
        because it carries only a few schedule names.
        """
        if facts.failed_schedules or facts.overdue_schedules or facts.held_schedules:
            with suppress(ApiError, OSError):
                async with asyncio.timeout(SCHEDULES_TIMEOUT_S):
                    return (await self._list_schedules()).schedules
        return ()

    @Operation("get_metrics", "GET /metrics", Access.READ, returns="text/plain")
    async def _handle_metrics(self, _request: web.Request) -> web.Response:
        """Read this node's Prometheus metrics."""
        return web.Response(
            body=await self.exposition(),
            headers={hdrs.CONTENT_TYPE: TEXT_FORMAT, hdrs.CACHE_CONTROL: "no-store"},
        )

    @Operation(
        "get_health", "GET /api/v1/health", Access.READ, returns={200: Verdict, 503: Verdict}
    )
    async def _handle_health(self, _request: web.Request) -> web.Response:
        """Return the cluster's health, with status 503 if any jobs or data are unavailable."""
        verdict = judge(self._cluster.status(), self._cluster.members())
        return json_response(verdict, status=503 if verdict.level is Level.DANGER else 200)


@dataclass(frozen=True)
class _Collector:
    """A Prometheus collector that yields the metrics for one scrape."""

    usage: Usage
    facts: ClusterFacts
    members: Sequence[MemberView]
    schedules: Sequence[ScheduleView]

    def collect(self) -> Iterator[Metric]:
        yield from _collect_cluster(self.facts, self.members)
        yield from _collect_schedules(self.facts, self.schedules)
        yield from _collect_work(self.usage)
        yield from _collect_storage(self.usage)
        yield from _collect_machine(self.usage)


def _collect_cluster(facts: ClusterFacts, members: Sequence[MemberView]) -> Iterator[Metric]:
    verdict = judge(facts, members)
    states = Counter(member.state for member in members)
    info = _create_family("node_info", "Always 1; the labels describe this node.")
    labels = {"node": facts.name, "cluster_id": facts.cluster, "version": facts.version}
    info.add_sample(info.name, labels, 1)
    yield info
    yield _build_labelled_metric(
        "state",
        "members",
        "Nodes of the cluster, as this node sees them.",
        {state.value: states[state] for state in MemberState},
    )
    permanent = sum(
        not member.ephemeral and member.state is not MemberState.LEFT for member in members
    )
    yield _build_metric("lasting_members", "Permanent nodes that have not left.", permanent)
    faulty = sum(member.state is MemberState.ALIVE and bool(member.fault) for member in members)
    yield _build_metric("faulty_members", "Live nodes whose disk or network does not work.", faulty)
    yield _build_labelled_metric(
        "level",
        "verdict",
        "1 for the level of this node's verdict on the cluster, else 0.",
        {level.value: level is verdict.level for level in Level},
    )
    yield _build_metric("can_lose_nodes", "Nodes that may fail without a loss.", verdict.can_lose)
    yield _build_metric(
        "fewest_copies", "Copies of the rarest file on responding nodes.", verdict.copies
    )
    yield _build_metric("files_lacking_copies", "Files with too few copies.", facts.lacking_files)
    yield _build_metric("files_lost", "Files that no responding node has.", facts.lost_files)
    yield _build_metric(
        "raft_groups_unavailable", "Groups known to lack a majority.", len(facts.stuck)
    )
    zones = sorted({*(member.zone for member in members), *facts.lost_zones})
    yield _build_labelled_metric(
        "zone",
        "zone_lost",
        "1 if all storage nodes of the zone are down, else 0.",
        {zone: zone in facts.lost_zones for zone in zones},
    )
    yield _build_metric(
        "notifications_undelivered",
        "Messages for the webhook that have failed or were given up.",
        facts.undelivered_notifications,
    )


def _collect_schedules(facts: ClusterFacts, schedules: Sequence[ScheduleView]) -> Iterator[Metric]:
    yield _build_metric(
        "schedules_failed", "Schedules whose latest run failed.", facts.failed_schedules
    )
    yield _build_metric(
        "schedules_overdue", "Schedules that are late or blocked.", facts.overdue_schedules
    )
    yield _build_metric(
        "schedules_held", "Schedules that wait for a decision.", facts.held_schedules
    )
    problems = _create_family(
        "schedule_problem", "1 for each schedule that is failed, overdue or held."
    )
    for view in schedules:
        states = {
            "failed": view.error and not view.paused,
            "overdue": view.state == "overdue",
            "held": view.held,
        }
        for state in filter(states.get, states):
            problems.add_sample(problems.name, {"schedule": view.name, "state": state}, 1)
    yield problems


def _collect_work(usage: Usage) -> Iterator[Metric]:
    yield _build_metric("slots", "Slots for tasks.", usage.slots)
    yield _build_metric("slots_busy", "Slots that tasks have now.", usage.slots_busy)
    yield _build_labelled_metric(
        "outcome",
        "task_attempts_total",
        "Attempts of tasks that have ended here.",
        {
            "succeeded": usage.attempts_succeeded,
            "failed_transiently": usage.attempts_failed_transiently,
            "failed_permanently": usage.attempts_failed_permanently,
        },
    )
    yield _build_metric("task_read_bytes_total", "Input of successful attempts.", usage.read_bytes)
    yield _build_metric(
        "shuffle_bytes_total", "Output of tasks for later stages.", usage.shuffled_bytes
    )
    yield _build_metric(
        "result_bytes_total", "Output of the last stages of jobs.", usage.result_bytes
    )
    yield _build_metric(
        "jobs_active", "Unfinished jobs that this node coordinates.", usage.jobs_active
    )
    yield _build_metric(
        "tasks_waiting",
        "Tasks that wait for a slot, in the jobs that this node coordinates.",
        usage.tasks_waiting,
    )
    yield _build_labelled_metric(
        "outcome",
        "jobs_ended_total",
        "Jobs that have ended while this node coordinated them.",
        {"succeeded": usage.jobs_ready, "failed": usage.jobs_dead, "killed": usage.jobs_killed},
    )
    yield _build_metric(
        "raft_elections_won_total", "Times that this node replaced a leader.", usage.elections_won
    )


def _collect_storage(usage: Usage) -> Iterator[Metric]:
    yield _build_metric("disk_size_bytes", "Size of the data's file system.", usage.disk_bytes)
    yield _build_metric(
        "disk_free_bytes", "Disk space that is left for data.", usage.disk_free_bytes
    )
    yield _build_labelled_metric(
        "state",
        "disk_state",
        "1 for the state of this node's disk space, else 0.",
        {state.value: state == usage.disk_state for state in SpaceState},
    )
    yield _build_metric("stored_bytes_total", "Copies of blobs written here.", usage.stored_bytes)
    yield _build_metric(
        "repair_pending_blobs", "Copies that repair has yet to send.", usage.repair_blobs
    )
    yield _build_metric(
        "repair_pending_bytes", "Bytes that repair has yet to send.", usage.repair_bytes
    )
    yield _build_metric(
        "repair_sent_bytes_total", "Copies that repair has sent.", usage.repaired_bytes
    )
    yield _build_metric(
        "corrupt_blobs", "Corrupt copies that are not replaced yet.", usage.corrupt_blobs
    )


def _collect_machine(usage: Usage) -> Iterator[Metric]:
    yield _build_metric(
        "start_time_seconds", "When this node started, since the epoch.", usage.started_at
    )
    yield _build_labelled_metric(
        "of",
        "cpu_seconds_total",
        "CPU time of the daemon, and of the processes of its tasks, ended ones included.",
        {"node": usage.node_cpu_s, "tasks": usage.tasks_cpu_s},
    )
    yield _build_labelled_metric(
        "of",
        "resident_memory_bytes",
        "Memory of the daemon, and the sum over the processes of its tasks.",
        {"node": usage.node_memory_bytes, "tasks": usage.tasks_memory_bytes},
    )
    yield _build_metric("machine_cpus", "Logical CPUs of the machine.", usage.cpus)
    yield _build_metric("machine_memory_bytes", "Memory of the machine.", usage.memory_bytes)
    yield _build_metric(
        "machine_memory_available_bytes",
        "Memory of the machine that programs can still get.",
        usage.memory_available_bytes,
    )
    yield _build_metric(
        "event_loop_lag_seconds", "Longest delay of a timer in the last minute.", usage.loop_lag_s
    )
    yield _build_metric(
        "log_lines_dropped_total",
        "Log lines that standard error did not take.",
        usage.log_lines_dropped,
    )


def _build_metric(name: str, help_text: str, value: float) -> Metric:
    family = _create_family(name, help_text)
    family.add_sample(f"peerdisco_{name}", {}, value)
    return family


def _build_labelled_metric(
    label: str, name: str, help_text: str, values: Mapping[str, float]
) -> Metric:
    family = _create_family(name, help_text)
    for key, value in values.items():
        family.add_sample(f"peerdisco_{name}", {label: key}, value)
    return family


def _create_family(name: str, help_text: str) -> Metric:
    """Create a metric family: a counter if the name ends in `_total`, else a gauge."""
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    return kind(f"peerdisco_{name}", help_text)
