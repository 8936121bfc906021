"""Chooses the nodes that a fault hits, based on the cluster state that a client can see.

REST shows the coordinator of a job, the nodes with its state and its workers. It shows neither
recent elections nor the holders of copies: faults with these selectors are skipped.
"""

import random
import time
from collections.abc import Callable, Mapping

from peerdisco_common.rest.jobs import JobView
from peerdisco_sim.real.cluster import RealCluster

NEW_S = 15.0
ASKED_MAX = 3
"""The maximum number of nodes to ask about a job, so that timeouts do not stall the faults."""


class Skipped(Exception):
    """Raised when a fault cannot be injected on this machine or at this time."""


class NotNow(Skipped):
    """Raised when no node matches a fault's target yet, so that the fault is retried later."""


class RealTargetResolver:
    """Chooses the nodes of a real cluster that a fault will hit.

    `running_job` returns the name of a job that the clients wait for, or an empty string.
    """

    def __init__(
        self, cluster: RealCluster, running_job: Callable[[], str], draws: random.Random
    ) -> None:
        self._cluster = cluster
        self._running_job = running_job
        self._draws = draws
        self._selectors: Mapping[str, Callable[[str], list[str]]] = {
            "any": lambda argument: self._sample(self._running, int(argument or "1")),
            "all": lambda _: self._names,
            "half": lambda _: self._sample(self._names, max(1, len(self._names) // 2)),
            "minority": lambda _: self._minority(),
            "coordinator": lambda _: self._pick_one([self._job().coordinator]),
            "follower": lambda _: self._followers(),
            "worker": lambda _: self._pick_one([run.node for run in self._job().attempts]),
            "joined": lambda _: self._joined(),
        }

    def find(self, target: str) -> list[str]:
        """Return the names of the nodes that match a target.

        Raises NotNow if none matches, and Skipped if the REST API does not reveal the answer.
        """
        named = target.split(",")
        if all(name in self._cluster.daemons for name in named):
            return named
        kind, _, argument = target.partition(":")
        selector = self._selectors.get(kind)
        if selector is None:
            raise Skipped(
                f"the target {target!r} cannot be selected in a cluster of real processes"
            )
        victims = [name for name in selector(argument) if name in self._cluster.daemons]
        if not victims:
            raise NotNow(f"no node matches {target!r} at the moment")
        return victims

    @property
    def _names(self) -> list[str]:
        return list(self._cluster.daemons)

    @property
    def _running(self) -> list[str]:
        return [name for name, daemon in self._cluster.daemons.items() if daemon.is_running]

    def _minority(self) -> list[str]:
        most = max(1, (len(self._names) - 1) // 2)
        return self._sample(self._names, self._draws.randint(1, most))

    def _followers(self) -> list[str]:
        job = self._job()
        return self._pick_one([name for name in job.voters if name != job.coordinator])

    def _joined(self) -> list[str]:
        newest = list(self._cluster.daemons.values())[-1]
        return [newest.name] if time.monotonic() - newest.born < NEW_S else []

    def _job(self) -> JobView:
        """Return the running job's status from the first daemon that responds. Raises NotNow."""
        job = self._running_job()
        if not job:
            raise NotNow("no job is running")
        for name in self._sample(self._running, ASKED_MAX):
            try:
                return self._cluster.ask(
                    self._cluster.daemons[name], f"/api/v1/jobs/{job}", JobView
                )
            except OSError:
                continue
        raise NotNow("no daemon responds")

    def _pick_one(self, names: list[str]) -> list[str]:
        known = [name for name in names if name]
        return [self._draws.choice(known)] if known else []

    def _sample(self, names: list[str], number: int) -> list[str]:
        chosen = self._draws.sample(names, min(number, len(names)))
        return [name for name in names if name in chosen]
