"""The interface that the pages need from a node.

A node passes in one value of each Protocol. Everything that can fail raises an `ApiError`, or
OSError for a transient failure. `status` and `members` are local snapshots and send no message;
everything else may call other nodes and has its own timeout.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from peerdisco_common.rest.activity import Agreement, ClusterEvent, History, NodeLog, NodeView
from peerdisco_common.rest.bad_records import BadRecordList
from peerdisco_common.rest.deployments import DeploymentList
from peerdisco_common.rest.exports import FilePage, Preview, TagCopies
from peerdisco_common.rest.job_details import ErrorGroups, JobDescription
from peerdisco_common.rest.jobs import EventView, JobPage, JobView
from peerdisco_common.rest.messages import (
    ClusterFacts,
    MemberView,
    TagHistory,
    TagPage,
    TagView,
)
from peerdisco_common.rest.runs import RunView
from peerdisco_common.rest.schedules import SchedulePage, ScheduleView
from peerdisco_common.rest.settings import SettingList
from peerdisco_common.rest.space import RetentionView, TreeOrder, TreePage
from peerdisco_common.rest.tasks import JobTimeline, StackList, TaskList
from peerdisco_common.rest.tokens import TokenPage
from peerdisco_common.rest.upkeep import (
    CollectionView,
    LayoutPlan,
    LayoutRequest,
    QuotaList,
    ScrubView,
    StorageView,
)


class Cluster(Protocol):
    """The node itself and its view of the others."""

    def status(self) -> ClusterFacts:
        """What this node knows, without asking others."""

    def members(self) -> Sequence[MemberView]:
        """All members and all nodes that store data, this one included, in a stable order."""

    async def refresh(self) -> None:
        """Ask the members how busy they are, for the next `members`."""


class Activity(Protocol):
    """The current and past activity of nodes. Calls wait at most `wait_s` for other nodes."""

    def find(self, name: str) -> MemberView:
        """A member by its id or name; raises NotFound."""

    def events(self, node: str = "") -> Sequence[ClusterEvent]:
        """What has happened to the cluster, or to the node with this id; newest first."""

    async def node(self, member: MemberView, wait_s: float) -> NodeView:
        """What a member does now."""

    async def log(self, member: MemberView, wait_s: float) -> NodeLog | str:
        """A member's latest log lines, or why there are none."""

    async def history(self, node: str, wait_s: float) -> History:
        """The last hour of the node with this id, or of all; the same object until it changes."""

    async def agreement(self, wait_s: float) -> Agreement:
        """Whether a few other nodes see the cluster as this one does."""


class Jobs(Protocol):
    """All jobs of the cluster. Unknown names raise NotFound."""

    async def list(
        self,
        *,
        prefix: str = ...,
        after: str = ...,
        limit: int,
        state: str = ...,
        owner: str = ...,
        name: str = ...,
        wait_s: float = ...,
        with_stages: bool = ...,
        is_periodic: bool = ...,
    ) -> JobPage:
        """Jobs as `GET /api/v1/jobs` selects them, newest first, after the job `after`."""

    async def status(self, name: str) -> JobView:
        """The current status of the job."""

    async def can_resume(self, job: JobView) -> bool:
        """Whether a program of this release could take over any of a job's finished tasks."""

    async def events(self, name: str, *, after: int, limit: int) -> Sequence[EventView]:
        """The events of a job with a number above `after`, oldest first."""


class JobDetails(Protocol):
    """The errors, inputs and options of jobs."""

    async def errors(self, job: JobView) -> ErrorGroups:
        """A job's errors, grouped by traceback."""

    async def description(self, job: JobView, *, first: int, limit: int) -> JobDescription:
        """A job's options, and its inputs from number `first` on."""


class BadRecords(Protocol):
    """The records that jobs have skipped."""

    async def first(self, name: str, limit: int) -> BadRecordList:
        """The first bad records of a job."""


class Tasks(Protocol):
    """The tasks of all jobs. Unknown names raise NotFound."""

    async def tasks(self, name: str, stage: int, *, only: str, first: int, limit: int) -> TaskList:
        """The tasks of a stage that `only` selects, starting at index `first`."""

    async def stacks(self, name: str, stage: int, task: int) -> StackList:
        """Where each running attempt of a task is now."""

    async def timeline(self, name: str) -> JobTimeline:
        """An overview of all attempts of a job."""


class Exports(Protocol):
    """Previews of results and files, and the files and copies of tags."""

    async def results_preview(self, job: JobView, *, wait_s: float = ...) -> Preview:
        """The first rows of a ready job's results."""

    async def file_preview(self, tag: str, file: str = ..., *, wait_s: float = ...) -> Preview:
        """The beginning of a file, or of a whole tag."""

    async def files(self, tag: str, *, first: int, limit: int) -> FilePage:
        """Files of a tag, from number `first` on."""

    async def copies(self, tag: str) -> TagCopies:
        """How many copies the newest blobs of a tag have now."""


class Tags(Protocol):
    """Tags list blobs, other tags and URLs. Unknown names raise NotFound."""

    async def tag(self, name: str, *, stale_ok: bool, brief: bool = False) -> TagView:
        """The tag; Unavailable without a majority, unless a stale one is acceptable.

        With `brief` a long tag is returned without its URLs, as quickly as a short one.
        """

    async def list(self, prefix: str, *, after: str, limit: int, deleted: bool = False) -> TagPage:
        """List the tag names with a prefix, in order, starting after the name `after`."""

    async def history(self, name: str, *, before: int = 0) -> TagHistory:
        """The last changes of a tag, even a deleted one; with `before`, older kept versions."""


class Space(Protocol):
    """The sizes of tags, and the retention of jobs."""

    async def tree(
        self,
        prefix: str = "",
        *,
        sort: TreeOrder = TreeOrder.SIZE,
        after: str = "",
        first: int = 0,
        limit: int = 100,
        wait_s: float = 0.0,
        refresh: bool = False,
        fresh_factor: float = 1.0,
    ) -> TreePage:
        """The tags and folders directly below a prefix, as of the latest count."""

    async def retention(self) -> RetentionView:
        """When ended jobs are purged, and what the latest sweep did."""


class Storage(Protocol):
    """The storage of the whole cluster."""

    async def plan(self, change: LayoutRequest) -> LayoutPlan:
        """What a change of the layout would move."""

    async def holdings(self) -> StorageView:
        """What each node holds; every node counts its blobs for this."""

    async def collection(self) -> CollectionView:
        """The newest garbage collection and its progress."""

    async def scrubs(self) -> ScrubView:
        """The progress of the scrub on each node."""

    async def quotas(self, *, count: bool = True) -> QuotaList:
        """All quotas; with `count` also what is used of them, which reads their tags."""


class Deployments(Protocol):
    """The machines that this node installs."""

    def deployments(self) -> DeploymentList:
        """Whether and where this node deploys, and its latest deployments."""


class Settings(Protocol):
    """What this node was started with."""

    def list(self) -> SettingList:
        """All options and settings."""


class Tokens(Protocol):
    """The tokens of the cluster."""

    async def tokens(self) -> TokenPage:
        """The valid tokens, without their secrets."""


class Schedules(Protocol):
    """Programs that the cluster starts by itself."""

    async def list(self) -> SchedulePage:
        """Return all schedules."""

    async def show(self, name: str) -> ScheduleView:
        """Return one schedule, including the options of its program."""


class Runs(Protocol):
    """Whole programs that run as jobs."""

    async def details(self, name: str) -> RunView:
        """Return the jobs, the number of attempts and the exit status of a run."""

    async def output_tail(self, name: str, size: int) -> str:
        """Return up to `size` bytes from the end of a run's output."""


class Views(Protocol):
    """Gives the pages access to all of a node's data."""

    @property
    def cluster(self) -> Cluster:
        """The cluster and its nodes."""

    @property
    def activity(self) -> Activity:
        """The activity and history of the nodes."""

    @property
    def jobs(self) -> Jobs:
        """Running and finished jobs."""

    @property
    def schedules(self) -> Schedules:
        """The schedules and their recent runs."""

    @property
    def runs(self) -> Runs:
        """The output and the jobs of runs."""

    @property
    def bad_records(self) -> BadRecords:
        """The records that jobs have skipped."""

    @property
    def job_details(self) -> JobDetails:
        """The errors, inputs and options of jobs."""

    @property
    def tasks(self) -> Tasks:
        """The tasks of jobs."""

    @property
    def exports(self) -> Exports:
        """Previews of results and files."""

    @property
    def tags(self) -> Tags:
        """The tags of DDFS."""

    @property
    def space(self) -> Space:
        """The tree of tags."""

    @property
    def storage(self) -> Storage:
        """The layout and its upkeep."""

    @property
    def deployments(self) -> Deployments:
        """The machines that this node installs."""

    @property
    def settings(self) -> Settings:
        """The options of this node."""

    @property
    def tokens(self) -> Tokens:
        """The tokens of the cluster."""
