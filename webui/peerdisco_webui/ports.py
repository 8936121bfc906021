"""The Protocols through which the web UI gets its data from a node.

A node provides one implementation of each Protocol. A method that fails raises an `ApiError`, or
OSError if the failure is transient. `Cluster.status` and `Cluster.members` return local snapshots
and send no messages. Any other method may call other nodes, and has its own timeout.
"""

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
    """Provides this node's status and its view of the other cluster members."""

    def status(self) -> ClusterFacts:
        """Return what this node knows about the cluster, without asking other nodes."""

    def members(self) -> Sequence[MemberView]:
        """Return all members and storage nodes, including this node, in a stable order."""

    async def refresh(self) -> None:
        """Fetch the members' current load, which later calls of `members` then include."""


class Activity(Protocol):
    """Reports the current and past activity of nodes. Calls wait up to `wait_s` for other nodes."""

    def find(self, name: str) -> MemberView:
        """Return the member with this ID or name. Raises NotFound if there is none."""

    def events(self, node: str = "") -> Sequence[ClusterEvent]:
        """Return the events of the cluster, or of the node with the given ID, newest first."""

    async def node(self, member: MemberView, wait_s: float) -> NodeView:
        """Return a member's current activity."""

    async def log(self, member: MemberView, wait_s: float) -> NodeLog | str:
        """Return a member's latest log lines, or a string that explains why they are missing."""

    async def history(self, node: str, wait_s: float) -> History:
        """Return the last hour's metrics of the node with this ID, or of the cluster for "".

        The same object is returned until the metrics change, so callers can cache by identity.
        """

    async def agreement(self, wait_s: float) -> Agreement:
        """Report whether a few other nodes have the same view of the cluster as this node."""


class Jobs(Protocol):
    """Provides access to all jobs of the cluster. An unknown job name raises NotFound."""

    async def list(
        self,
        *,
        prefix: str = ...,
        after: str = ...,
        limit: int,
        state: str = ...,
        owner: str = ...,
        name: str = ...,
        text: str = ...,
        wait_s: float = ...,
        with_stages: bool = ...,
        is_periodic: bool = ...,
    ) -> JobPage:
        """List the jobs that follow the job `after`, newest first.

        The filters have the same meaning as in `GET /api/v1/jobs`.
        """

    async def status(self, name: str) -> JobView:
        """Return the current status of a job."""

    async def can_resume(self, job: JobView) -> bool:
        """Return True if a program of this release could reuse any of the job's finished tasks."""

    async def events(self, name: str, *, after: int, limit: int) -> Sequence[EventView]:
        """Return up to `limit` of a job's events with numbers above `after`, oldest first."""


class JobDetails(Protocol):
    """Provides the errors, inputs and options of jobs."""

    async def errors(self, job: JobView) -> ErrorGroups:
        """Return a job's errors, grouped by traceback."""

    async def description(self, job: JobView, *, first: int, limit: int) -> JobDescription:
        """Return a job's options, and up to `limit` of its inputs, starting at index `first`."""


class BadRecords(Protocol):
    """Provides the bad records that jobs have skipped."""

    async def first(self, name: str, limit: int) -> BadRecordList:
        """Return the first `limit` bad records that a job has skipped."""


class Tasks(Protocol):
    """Provides access to the tasks of all jobs. An unknown job name raises NotFound."""

    async def tasks(self, name: str, stage: int, *, only: str, first: int, limit: int) -> TaskList:
        """List a stage's tasks that match the filter `only`, starting at index `first`."""

    async def stacks(self, name: str, stage: int, task: int) -> StackList:
        """Return the current stack trace of each running attempt of a task."""

    async def timeline(self, name: str) -> JobTimeline:
        """Return when and on which node the attempts of a job's tasks ran."""


class Exports(Protocol):
    """Provides previews of results and files, and lists the files and replicas of tags."""

    async def results_preview(self, job: JobView, *, wait_s: float = ...) -> Preview:
        """Return the first rows of the results of a job that has succeeded."""

    async def file_preview(self, tag: str, file: str = ..., *, wait_s: float = ...) -> Preview:
        """Return the beginning of one file in a tag, or of the whole tag if no file is given."""

    async def files(self, tag: str, *, first: int, limit: int) -> FilePage:
        """List up to `limit` files of a tag, starting at index `first`."""

    async def copies(self, tag: str) -> TagCopies:
        """Count the current replicas of a tag's newest blobs."""


class Tags(Protocol):
    """Reads tags, which are named lists of blobs, tags and URLs.

    An unknown name raises NotFound.
    """

    async def tag(self, name: str, *, stale_ok: bool, brief: bool = False) -> TagView:
        """Return a tag. Raises Unavailable if no majority of its replicas responds.

        With `stale_ok`, a possibly outdated version is returned instead. With `brief`, a long tag
        is returned without its URLs, which is as fast as reading a short tag.
        """

    async def list(self, prefix: str, *, after: str, limit: int, deleted: bool = False) -> TagPage:
        """List the tag names with a prefix, in order, starting after the name `after`."""

    async def history(self, name: str, *, before: int = 0) -> TagHistory:
        """Return the latest changes of a tag, even if the tag was deleted.

        With `before`, return the retained versions that are older than that version.
        """


class Space(Protocol):
    """Reports the sizes of tags, and how long finished jobs are kept."""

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
        """List the tags and folders directly below a prefix, with sizes from the latest count."""

    async def retention(self) -> RetentionView:
        """Return the policy for purging finished jobs, and the outcome of the latest purge."""


class Storage(Protocol):
    """Reports on the storage of the whole cluster."""

    async def plan(self, change: LayoutRequest) -> LayoutPlan:
        """Report how much data a change of the storage layout would move, without applying it."""

    async def holdings(self) -> StorageView:
        """Report how much data each node stores. This makes every node count its blobs."""

    async def collection(self) -> CollectionView:
        """Return the progress of the latest garbage collection."""

    async def scrubs(self) -> ScrubView:
        """Return each node's progress in verifying the checksums of its blobs."""

    async def quotas(self, *, count: bool = True) -> QuotaList:
        """List all quotas. With `count`, also compute their usage, which reads their tags."""


class Deployments(Protocol):
    """Reports on this node's installations of peerdisco on other machines."""

    def deployments(self) -> DeploymentList:
        """Report whether and where this node can deploy new nodes, and its latest deployments."""


class Settings(Protocol):
    """Provides the options and settings that this node was started with."""

    def list(self) -> SettingList:
        """Return all of this node's options and settings."""


class Tokens(Protocol):
    """Provides the cluster's access tokens."""

    async def tokens(self) -> TokenPage:
        """List the valid tokens, without their secrets."""


class Schedules(Protocol):
    """Provides the schedules, which start programs automatically at set times."""

    async def list(self) -> SchedulePage:
        """Return all schedules."""

    async def show(self, name: str) -> ScheduleView:
        """Return one schedule, including the options of its program."""


class Runs(Protocol):
    """Provides the details and the output of runs, which are whole programs that run as jobs."""

    async def details(self, name: str) -> RunView:
        """Return the jobs, the number of attempts and the exit status of a run."""

    async def output_tail(self, name: str, size: int) -> str:
        """Return up to `size` bytes from the end of a run's output."""


class Views(Protocol):
    """Gives the pages access to all of a node's data."""

    def restrict(self) -> Views:
        """Return views that contain only what a read-only session may see."""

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
        """The sizes of tags, and the retention of jobs."""

    @property
    def storage(self) -> Storage:
        """The storage layout, garbage collection, scrubs and quotas."""

    @property
    def deployments(self) -> Deployments:
        """This node's installations of peerdisco on other machines."""

    @property
    def settings(self) -> Settings:
        """The options of this node."""

    @property
    def tokens(self) -> Tokens:
        """The tokens of the cluster."""
