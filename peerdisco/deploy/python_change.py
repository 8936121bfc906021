"""Protects schedules and running jobs while an upgrade changes the nodes' Python version.

The nodes may still run the last release, so this module uses only that release's REST API.
"""

from contextlib import suppress
from functools import partial
from itertools import chain

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound, Unavailable
from peerdisco.client.packages.relocking import Changes, Outcome, find_lock_problems, relock
from peerdisco.deploy.target import TargetHost
from peerdisco.jobpack import OLDEST_PYTHON, is_retired, parse
from peerdisco_common.display import few
from peerdisco_common.rest.messages import MemberState

SEARCH_S = 5.0
"""How long a node may search for one page of running jobs."""


class PythonChange:
    """The effects of giving the nodes on `targets` the Python of their new builds.

    Attributes:
        old_pythons: The current version of each target whose version will change.
    """

    def __init__(self, cluster: Cluster, targets: list[TargetHost]) -> None:
        self._cluster = cluster
        self._job_pythons: dict[str, str] = {}
        current = {member.id: member.python for member in cluster.members() if member.python}
        self.old_pythons = {
            target: current[target.node]
            for target in targets
            if current.get(target.node, target.python) != target.python
        }

    def list_schedule_problems(self) -> list[str]:
        """Explain each schedule whose packages cannot be installed for a new Python."""
        pythons = sorted({target.python for target in self.old_pythons})
        outcomes = (find_lock_problems(self._cluster, python) for python in pythons)
        return [outcome.describe() for outcome in chain.from_iterable(outcomes)]

    def move_schedules(self) -> list[Outcome]:
        """Resolve the schedules' packages for the new Python, once all nodes have left the old."""
        pythons = self._cluster.status().facts.pythons
        if any(python in self.old_pythons.values() or is_retired(python) for python in pythons):
            return []
        # An earlier command may have been interrupted, or may have found the nodes stopped.
        find_stranded = partial(relock, self._cluster, None, OLDEST_PYTHON, is_trial=True)
        if not self.old_pythons and not find_stranded(Changes()):
            return []
        return relock(self._cluster, None, None, Changes())

    def why_needed(self, target: TargetHost) -> str:
        """Name the running jobs that only this node's old Python can finish, or return ""."""
        python = self.old_pythons.get(target)
        others = (member for member in self._cluster.members() if member.id != target.node)
        if not python or any(
            member.python == python and member.slots and member.state is MemberState.ALIVE
            for member in others
        ):
            return ""
        names = [name for name in self._list_active_jobs() if self._find_python(name) == python]
        if not names:
            return ""
        return (
            f"this is the last node with Python {python}, which {few(names)} still need. Let those "
            "jobs end or kill them, and submit no more from that Python"
        )

    def _list_active_jobs(self) -> list[str]:
        list_page = partial(self._cluster.jobs, state="active", wait_s=SEARCH_S)
        pages = [list_page()]
        while pages[-1].next:
            pages.append(list_page(after=pages[-1].next))
        if any(page.incomplete for page in pages):
            raise Unavailable("not all nodes have reported their running jobs")
        return [job.name for page in pages for job in page.jobs]

    def _find_python(self, job: str) -> str:
        if job not in self._job_pythons:
            with suppress(NotFound):  # The job has been purged meanwhile.
                self._job_pythons[job] = parse(self._cluster.job_pack(job), python=None).spec.python
        return self._job_pythons.get(job, "")
