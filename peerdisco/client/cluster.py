"""The REST API as methods: `Job`, `DDFS` and the command line are built on it."""

from __future__ import annotations

import functools
import math
import secrets
import threading
import time
from collections.abc import Iterator, Sequence
from numbers import Integral
from types import NoneType
from urllib.parse import quote

from peerdisco.client.earlier_nodes import filtered, newer_release, newer_route
from peerdisco.client.errors import BadInput, BadJob, NotFound, Refused, Unavailable
from peerdisco.client.names import owner, unique_job_name
from peerdisco.client.secrets import Secrets
from peerdisco.client.storage.chunks import size_for
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tokens import Tokens
from peerdisco.client.transport.connection import Body
from peerdisco.client.transport.forking import renew_in_children
from peerdisco.client.transport.remote_file import RemoteFile, open_kept
from peerdisco.client.transport.session import RESPONSE_TIMEOUT_S, Session
from peerdisco.messages import Block
from peerdisco.worker.process.waits import WAITS
from peerdisco_common.rest.bad_records import BadRecordList
from peerdisco_common.rest.cache import CacheList, Dropped
from peerdisco_common.rest.jobs import (
    DoneBatches,
    EventList,
    EventView,
    JobPage,
    JobSummary,
    JobView,
    NewBlock,
    NewItems,
    OutputList,
    ResumableStages,
    Submitted,
)
from peerdisco_common.rest.messages import (
    OPERATION_HEADER,
    PROOF_HEADER,
    USER_HEADER,
    Append,
    Attributes,
    AttributeValue,
    BlobView,
    ClusterView,
    Durability,
    MemberList,
    MemberView,
    PauseRequest,
    Replace,
    Revert,
    TagHistory,
    TagPage,
    TagToken,
    TagTokenKind,
    TagView,
    TokenValue,
)
from peerdisco_common.rest.raft import GroupDetail, GroupList, GroupView, Recover, Recovery
from peerdisco_common.rest.space import (
    PURGES_MAX,
    JobNames,
    NeededJobs,
    RetentionPolicy,
    RetentionView,
    TreePage,
)
from peerdisco_common.rest.tasks import JobTimeline, StackList, StackView, TaskList
from peerdisco_common.rest.upkeep import (
    CollectionAction,
    CollectionRequest,
    CollectionView,
    FoundView,
    LayoutPlan,
    LayoutRequest,
    LayoutView,
    QuotaList,
    QuotaView,
    ScrubView,
    StorageView,
    UsageView,
)

NO_NODE_FITS = 422
"""The status with which a job is refused for the resources that it asks for."""
SUBMIT_TIMEOUT_S = 60.0
COUNT_TIMEOUT_S = 120.0
"""The timeout of requests that make the nodes count their data."""
FIND_TIMEOUT_S = 2.0
"""Limits the search for a blob: while a node is down, no other can confirm that it is missing."""
CACHE = "/api/v1/cache"
PAGE_SIZE = 1000
LIST_PAUSES_S = (0.1, 1.0, 3.0, 6.0)
"""Pauses before retrying an incomplete page of jobs; a dead node is detected within their sum."""


class Cluster:
    """A cluster, reached through any of its nodes. Threads may share it.

    Every method may raise NoCluster, Unavailable or Refused, and NotFound for an unknown name.

    Attributes:
        ends_with_us: Whether the cluster stops when this program does.
        tokens: Creates, lists and revokes tokens.
    """

    def __init__(self, session: Session) -> None:
        self.session = session
        self.ends_with_us = False
        self.tokens = Tokens(session)
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Take a new client identity for changes, as a forked process must."""
        self._client_id = secrets.token_hex(8)
        self._sequence = 0
        self._lock = threading.Lock()

    def status(self) -> ClusterView:
        """A summary of the cluster's state and health."""
        return self.session.call("GET", "/api/v1/status", ClusterView)

    def python(self) -> str:
        """The Python version (`major.minor`) of the jobs that the cluster accepts, or empty."""
        return self.status().facts.python

    def slots(self) -> int:
        """The maximum number of tasks that run at the same time."""
        return self.status().slots

    def chunk_bytes(self, total: int) -> int:
        """The recommended chunk size for a job whose files have `total` bytes."""
        return size_for(total, self.slots())

    @property
    def real(self) -> Cluster:
        """The cluster itself; kept for programs of earlier releases."""
        return self

    def certificate(self) -> str:
        """The certificate of the cluster's authority in PEM, from a node that serves TLS."""
        with self.session.stream("GET", "/ca.pem") as response:
            return response.read().decode("ascii")

    def members(self) -> tuple[MemberView, ...]:
        """All members that the responding node remembers."""
        return self.session.call("GET", "/api/v1/members", MemberList).members

    def pause_node(self, node: str, reason: str = "") -> MemberView:
        """Give a node, named by name or id, no new tasks."""
        body = PauseRequest(reason=reason)
        return self.session.call("POST", f"{_node_path(node)}/pause", MemberView, value=body)

    def resume_node(self, node: str) -> MemberView:
        """Give a paused node tasks again."""
        return self.session.call("POST", f"{_node_path(node)}/resume", MemberView)

    @property
    def secrets(self) -> Secrets:
        """Set, list and remove the secrets that jobs receive by `secrets=`."""
        return Secrets(self.session)

    def join_command(self) -> str:
        """The command that joins another machine to the cluster."""
        return self.tokens.join().command

    def client_string(self) -> str:
        """A fresh value for PEERDISCO."""
        return self.tokens.create().client

    def login_link(self) -> str:
        """A single-use link that logs a browser in."""
        return self.tokens.login().link

    def raft_groups(self) -> tuple[GroupView, ...]:
        """All Raft groups that a responding node is a member of."""
        return self.session.call("GET", "/api/v1/raft", GroupList).groups

    def raft_group(self, name: str) -> GroupDetail:
        """One Raft group and its members."""
        return self.session.call("GET", _raft_path(name), GroupDetail)

    def recover(self, name: str, keep: str, *, confirmed: bool) -> Recovery:
        """Plan to make one node the only member of a Raft group; with `confirmed`, do it."""
        body = Recover(keep=keep, confirmed=confirmed)
        return self.session.call("POST", f"{_raft_path(name)}/recover", Recovery, value=body)

    def submit(self, pack: bytes) -> str:
        """Submit a job pack and return the job's name. A retry never creates a second job.

        Raises BadJob if no node has the resources that it asks for.
        """
        try:
            response = self.session.call(
                "POST", "/api/v1/jobs", Submitted, body=pack, timeout_s=SUBMIT_TIMEOUT_S
            )
        except Refused as error:
            if error.status == NO_NODE_FITS:
                raise BadJob(str(error)) from None
            raise
        return response.name

    def jobs(
        self,
        *,
        prefix: str = "",
        after: str = "",
        limit: int = 100,
        state: str = "",
        owner: str = "",
        name: str = "",
        wait_s: float = 0.0,
    ) -> JobPage:
        """One page of jobs, newest first. With a filter it may be short although `next` is set.

        Args:
            prefix: The beginning of the name.
            after: The `next` of the page before.
            limit: Maximum number of jobs.
            state: `active`, `ready`, `failed`, `killed` or `dead`, or several with commas between.
            owner: A user, or `user@host`.
            name: A part of the name, in any case.
            wait_s: How long the node may take to search, and again to count sizes; with 0 it
                searches the jobs that it has read before, and leaves sizes out.
        """
        query = {"prefix": prefix, "after": after, "limit": limit, "wait_s": wait_s}
        query |= {"state": state, "owner": owner, "name": name}
        timeout_s = RESPONSE_TIMEOUT_S + 2 * wait_s
        page = self.session.call("GET", "/api/v1/jobs", JobPage, query=query, timeout_s=timeout_s)
        return filtered(page, state, owner, name)

    def all_jobs(self, prefix: str = "") -> Iterator[JobSummary]:
        """All jobs, newest first. Raises Unavailable if some may be missing; see `job_pages`."""
        after, pauses = "", iter(LIST_PAUSES_S)
        while True:
            page = self.jobs(prefix=prefix, after=after, limit=PAGE_SIZE)
            if page.incomplete:
                if (pause := next(pauses, None)) is None:
                    raise Unavailable(
                        "cannot list all jobs, since not all nodes respond: try again, or get "
                        "those that are known from job_pages(), as all_jobs() did before 0.3.0"
                    )
                time.sleep(pause)  # noqa: TID251 - a client, not a node
                continue
            yield from page.jobs
            after, pauses = page.next, iter(LIST_PAUSES_S)
            if not after:
                return

    def job_pages(self, prefix: str = "") -> Iterator[JobPage]:
        """Jobs in pages, each of which says whether jobs may be missing."""
        after = ""
        while True:
            page = self.jobs(prefix=prefix, after=after, limit=PAGE_SIZE)
            yield page
            if not (after := page.next):
                return

    def job(
        self, name: str, *, since: int = 0, wait_s: float = 0.0, patience_s: float = math.inf
    ) -> JobView:
        """The status of a job; it waits up to `wait_s` for a version above `since`.

        Raises Unavailable after `patience_s` at the latest, also while the job has no majority.
        """
        query = {"since": since, "wait_s": wait_s} if wait_s > 0 else None
        with WAITS.waiting_for(name, wait_s):
            return self.session.call(
                "GET",
                _job_path(name),
                JobView,
                query=query,
                timeout_s=wait_s + 10,
                total_timeout_s=patience_s,
            )

    def events(self, name: str, *, after: int = 0, limit: int = 1000) -> tuple[EventView, ...]:
        """The events of a job with a number above `after`, oldest first."""
        query = {"after": after, "limit": limit}
        return self.session.call("GET", f"{_job_path(name)}/events", EventList, query=query).events

    def add_items(
        self, name: str, first: int, blocks: Sequence[Block], *, close: bool = False
    ) -> None:
        """Add items to an open job, numbered from `first` on. A retry never adds them twice.

        Raises Refused with the status 409 if the job is closed and has not taken them.
        """
        new = (NewBlock(count=b.count, url=b.url, data=b.data, values=b.values) for b in blocks)
        body = NewItems(first=first, blocks=tuple(new), close=close)
        self.session.command("POST", f"{_job_path(name)}/items", value=body)

    def done_batches(
        self,
        name: str,
        *,
        after: int = 0,
        wait_s: float = 0.0,
        said_after: int | None = None,
        lines: bool = False,
    ) -> DoneBatches:
        """The done batches of a map, skipping `after` of them; it waits up to `wait_s` for one.

        With `said_after` it has the warnings of calls after the event of that number, and with
        `lines` also what they have printed.
        """
        path, query = f"{_job_path(name)}/batches", {"after": after, "wait_s": wait_s}
        if said_after is not None:
            query |= {"said_after": said_after, "lines": int(lines)}
        with WAITS.waiting_for(name, wait_s):
            return self.session.call("GET", path, DoneBatches, query=query, timeout_s=wait_s + 10)

    def job_pack(self, name: str) -> bytes:
        """The job pack of a job, as it was submitted."""
        with RemoteFile(self.session, f"{_job_path(name)}/pack", name) as file:
            return file.read()

    def resumable_stages(self, name: str) -> tuple[str, ...]:
        """The stages of a failed or killed job of which another one can take over tasks."""
        path = f"{_job_path(name)}/resumable"
        return self.session.call("GET", path, ResumableStages, timeout_s=SUBMIT_TIMEOUT_S).stages

    def stage_outputs(self, name: str, stage: int) -> tuple[str, ...]:
        """The URLs of the outputs that a finished stage keeps on the nodes. Raises NotFound."""
        return self.session.call("GET", f"{_job_path(name)}/stages/{stage}", OutputList).outputs

    def ready_outputs(self, name: str, stage: int) -> tuple[str, ...]:
        """The URLs of the outputs of a stage that exist so far."""
        query = {"partial": 1}
        try:
            path = f"{_job_path(name)}/stages/{stage}"
            return self.session.call("GET", path, OutputList, query=query).outputs
        except NotFound:  # the job has just ended, or the node reports only finished stages
            return ()

    def open_output(self, url: str) -> RemoteFile:
        """An output that a job keeps, as a binary file."""
        return open_kept(self.session, url)

    def bad_records(self, name: str) -> BadRecordList:
        """The first 1,000 records that a job has skipped, and the number of all."""
        return self.session.call("GET", f"{_job_path(name)}/bad-records", BadRecordList)

    def tasks(
        self, name: str, stage: int = 0, *, only: str = "all", first: int = 0, limit: int = 100
    ) -> TaskList:
        """Tasks of a stage: `all`, those `running`, those with `failed` attempts, or the `slowest`.

        `first` and `limit` choose a page of them.
        """
        query = {"only": only, "first": first, "limit": limit}
        path = f"{_job_path(name)}/stages/{stage}/tasks"
        return self.session.call("GET", path, TaskList, query=query)

    def cache(self, job: str | None = None, *, owner: str | None = None) -> CacheList:
        """The stages whose outputs are cached or kept for resuming, of all jobs or of one name."""
        query = _given(job=job, owner=owner)
        return self.session.call("GET", CACHE, CacheList, query=query, timeout_s=COUNT_TIMEOUT_S)

    def drop_cache(
        self,
        job: str | None = None,
        *,
        stage: str | None = None,
        task: int | None = None,
        input: str | None = None,  # noqa: A002 - as in `Job.run`
        owner: str | None = None,
        everything: bool = False,
    ) -> Dropped:
        """Drop the stored outputs of the jobs with a name, or with `everything` of all jobs.

        `task` selects one by its number, and `input` those with this text in their input, as
        `tasks` shows them. Both need the full name of a job, and mean its first stage by default.
        """
        query = _given(job=job, stage=stage, task=task, input=input, owner=owner)
        query |= {"all": 1} if everything else {}
        return self.session.call("DELETE", CACHE, Dropped, query=query, timeout_s=COUNT_TIMEOUT_S)

    def timeline(self, name: str) -> JobTimeline:
        """The tasks of a job that each node ran, and which of them are slow."""
        return self.session.call("GET", f"{_job_path(name)}/timeline", JobTimeline)

    def stacks(self, name: str, stage: int, task: int) -> tuple[StackView, ...]:
        """Where each running attempt of a task is now. The task is not disturbed."""
        path = f"{_job_path(name)}/stages/{stage}/tasks/{task}/stack"
        return self.session.call("GET", path, StackList, timeout_s=COUNT_TIMEOUT_S).stacks

    def rerun(self, name: str, *, token: str | None = None) -> str:
        """Submit a job again as a new one, whose name is returned.

        `token` is that of the protected tags that the job has read, by default DDFS_READ_TOKEN.
        """
        headers = _token_header(default_token(write=False) if token is None else token)
        query = {"name": unique_job_name(name.partition("@")[0].replace(":", "-")[:100])}
        path = f"{_job_path(name)}/rerun"
        return self.session.call(
            "POST", path, Submitted, query=query, headers=headers, timeout_s=SUBMIT_TIMEOUT_S
        ).name

    def kill(self, name: str) -> None:
        """Stop a job."""
        self.session.command("POST", f"{_job_path(name)}/kill")

    def purge(self, name: str) -> None:
        """Stop a job, and delete it and its results."""
        self.session.command("DELETE", _job_path(name))

    def purge_all(self, names: Sequence[str]) -> None:
        """Purge jobs, much faster than one by one. After an error, any of them may be left."""
        if isinstance(names, str):
            raise TypeError("purge_all takes a list of names; for one job, call purge")
        for start in range(0, len(names), PURGES_MAX):
            some = JobNames(jobs=tuple(names[start : start + PURGES_MAX]))
            try:
                path = "/api/v1/purges"
                self.session.call("POST", path, NoneType, value=some, timeout_s=COUNT_TIMEOUT_S)
            except NotFound:  # a node of an earlier release
                for name in some.jobs:
                    self.purge(name)

    def needed_jobs(self, names: Sequence[str]) -> dict[str, str]:
        """Which of these jobs are needed by tags or other jobs, each with the reason."""
        path, jobs = "/api/v1/retention/needed", JobNames(jobs=tuple(names))
        needed = self.session.call("POST", path, NeededJobs, value=jobs, timeout_s=COUNT_TIMEOUT_S)
        return needed.reasons

    def retention(self) -> RetentionView:
        """When ended jobs are purged automatically, and what the latest check did."""
        with newer_release("retention"):
            return self.session.call("GET", "/api/v1/retention", RetentionView)

    def set_retention(
        self, *, max_age_s: float | None = None, max_jobs: int | None = None
    ) -> RetentionView:
        """Have ended jobs purged when they exceed either limit; without limits, never."""
        policy = RetentionPolicy(max_age_s=max_age_s, max_jobs=max_jobs)
        with newer_release("retention"):
            return self.session.call("PUT", "/api/v1/retention", RetentionView, value=policy)

    def collection(self) -> CollectionView:
        """The newest garbage collection."""
        return self.session.call("GET", "/api/v1/gc", CollectionView)

    def collect(self, action: CollectionAction) -> CollectionView:
        """Start a garbage collection or a dry run, hold them, or release them."""
        request = CollectionRequest(action=action)
        return self.session.call("POST", "/api/v1/gc", CollectionView, value=request)

    def layout(self) -> LayoutView:
        """The layout of the storage, and what each node holds."""
        return self.session.call("GET", "/api/v1/layout", LayoutView, timeout_s=COUNT_TIMEOUT_S)

    def plan_layout(self, change: LayoutRequest) -> LayoutPlan:
        """What a change of the layout would move."""
        path = "/api/v1/layout/plan"
        return self.session.call("POST", path, LayoutPlan, value=change, timeout_s=COUNT_TIMEOUT_S)

    def change_layout(self, change: LayoutRequest) -> LayoutView:
        """Change the layout."""
        path = "/api/v1/layout"
        return self.session.call("POST", path, LayoutView, value=change, timeout_s=COUNT_TIMEOUT_S)

    def storage(self) -> StorageView:
        """What each node holds, and what its storage is busy with."""
        return self.session.call("GET", "/api/v1/storage", StorageView, timeout_s=COUNT_TIMEOUT_S)

    def scrubs(self) -> ScrubView:
        """The progress of the scrub on each node."""
        return self.session.call("GET", "/api/v1/scrub", ScrubView)

    def scrub(self) -> ScrubView:
        """Start a scrub: every node verifies all its copies."""
        return self.session.call("POST", "/api/v1/scrub", ScrubView)

    def usage(self, prefix: str = "", owner: str = "") -> UsageView:
        """The storage used by the tags of a prefix or an owner."""
        query = {"prefix": prefix, "owner": owner}
        path = "/api/v1/usage"
        return self.session.call("GET", path, UsageView, query=query, timeout_s=COUNT_TIMEOUT_S)

    def tag_tree(
        self,
        prefix: str = "",
        *,
        sort: str = "size",
        first: int = 0,
        limit: int = 100,
        wait_s: float = 5.0,
        refresh: bool = False,
    ) -> TreePage:
        """The tags and longer prefixes below a prefix, by `size` or `name`, from a cached count.

        It waits for a new count up to `wait_s`; `tags_read` is None unless that is still running.
        """
        query = {"prefix": prefix, "sort": sort, "first": first, "limit": limit}
        query |= {"wait_s": wait_s, "refresh": int(refresh)}
        path, timeout_s = "/api/v1/usage/tree", RESPONSE_TIMEOUT_S + wait_s
        with newer_release("sizes by prefix"):
            return self.session.call("GET", path, TreePage, query=query, timeout_s=timeout_s)

    def quotas(self) -> tuple[QuotaView, ...]:
        """All quotas and their current use."""
        path = "/api/v1/quotas"
        return self.session.call("GET", path, QuotaList, timeout_s=COUNT_TIMEOUT_S).quotas

    def set_quota(self, quota: QuotaView) -> None:
        """Set a quota, replacing any of the same kind and name."""
        self.session.command("PUT", "/api/v1/quotas", value=quota)

    def remove_quota(self, kind: str, name: str) -> None:
        """Remove a quota; a missing one is not an error."""
        query = {"kind": kind, "name": name}
        self.session.command("DELETE", "/api/v1/quotas", query=query)

    def find_key(self, key: str) -> FoundView:
        """The nodes that store a key: a blob, `tag://NAME`, or 40 hexadecimal digits."""
        return self.session.call("GET", "/api/v1/dht", FoundView, query={"key": key})

    def put_blob(
        self,
        body: Body,
        *,
        replicas: int | None = None,
        durability: str | None = None,
        owner: str = "",
        tag: str = "",
        user: str = "",
    ) -> BlobView:
        """Store a blob. With a job as its owner, purging the job deletes it.

        With `tag`, the tag that will refer to the blob, quotas can refuse it before it is sent. A
        body that is not bytes is reopened for every attempt; after a broken connection, the upload
        resumes. `durability` is explained at `DDFS.push`; `user` at `replace`.
        """
        check_durability(durability)
        given = {"replicas": replicas, "durability": durability, "owner": owner, "tag": tag}
        return self.session.call(
            "POST",
            "/api/v1/blobs",
            BlobView,
            query={name: value for name, value in given.items() if value},
            headers=_as_user(user) or _user_header(),
            body=body,
            resumable=True,
        )

    def open_blob(self, blob: str, *, start: int = 0, stop: int | None = None) -> RemoteFile:
        """A blob as a binary file that survives the death of the node it is read from.

        `start` and `stop` select a range of bytes, which must lie within the blob.
        """
        return RemoteFile(self.session, _blob_path(blob), start=start, stop=stop)

    def blob_size(self, blob: str) -> int:
        """The size of a blob in bytes."""
        with self.session.stream("HEAD", _blob_path(blob)) as response:
            response.read()  # empty; reading it lets the connection be reused
            return int(response.headers.get("Content-Length", "0"))

    def has_blob(self, blob: str) -> bool:
        """Whether a node that responds has a blob."""
        try:
            self.session.call("HEAD", _blob_path(blob), type(None), total_timeout_s=FIND_TIMEOUT_S)
        except (NotFound, Unavailable):
            return False
        return True

    def tag(self, name: str, *, token: str | None = None, version: int | None = None) -> TagView:
        """Read a tag, or a `version` of it; raises NotFound if that is not kept.

        All methods for tags raise TokenNeeded if a protected one gets no token.
        """
        path, headers = _tag_path(name), _token_header(token)
        if version is None:
            return self.session.call("GET", path, TagView, headers=headers)
        path += f"/versions/{_check_version(version)}"
        with newer_route("versions of tags"):
            return self.session.call("GET", path, TagView, headers=headers)

    def attributes(self, name: str, *, token: str | None = None) -> dict[str, str]:
        """All attributes of a tag, without fetching its entries."""
        path = f"{_tag_path(name)}/attributes"
        return self.session.call("GET", path, Attributes, headers=_token_header(token)).attributes

    def tags(
        self, *, prefix: str = "", after: str = "", limit: int = PAGE_SIZE, deleted: bool = False
    ) -> TagPage:
        """One page of the names of tags, sorted; with `deleted`, of those that can be restored."""
        query = {"prefix": prefix, "after": after, "limit": limit, "deleted": int(deleted)}
        return self.session.call("GET", "/api/v1/tags", TagPage, query=query)

    def tag_history(
        self, name: str, *, token: str | None = None, complete: bool = False
    ) -> TagHistory:
        """The latest changes of a tag since it was created, newest first.

        With `complete`, all older versions that are kept follow, including those of deleted tags of
        the same name.
        """
        path, headers = f"{_tag_path(name)}/history", _token_header(token)
        page = self.session.call("GET", path, TagHistory, headers=headers)
        events = list(page.events)
        while complete and (before := page.next):
            query = {"before": before}
            page = self.session.call("GET", path, TagHistory, query=query, headers=headers)
            # After a failover, a node of an earlier release may repeat the latest changes.
            events += [event for event in page.events if event.version < before]
        return TagHistory(name=page.name, owner=page.owner, events=tuple(events), next=page.next)

    def revert_tag(
        self,
        name: str,
        version: int | None = None,
        *,
        if_version: int | None = None,
        token: str | None = None,
    ) -> TagView:
        """Restore a version of a tag as a new change; by default undo its last change."""
        if version is not None:
            version = _check_version(version)
        elif if_version is None:
            # A request that is delayed or repeated must not undo somebody's later change.
            events = self.tag_history(name, token=token).events
            if_version = events[0].version if events else None
        change = Revert(version=version, if_version=if_version)
        path, headers = f"{_tag_path(name)}/revert", self._change_headers(token)
        with newer_route("versions of tags"):
            return self.session.call("POST", path, TagView, value=change, headers=headers)

    def drop_tag_versions(self, name: str, *, token: str | None = None) -> None:
        """Release the earlier versions of a tag permanently."""
        path, headers = f"{_tag_path(name)}/versions", self._change_headers(token)
        with newer_route("versions of tags"):
            self.session.command("DELETE", path, headers=headers)

    def append(
        self,
        name: str,
        urls: Sequence[Sequence[str]],
        *,
        unique: bool = False,
        delayed: bool = False,
        if_version: int | None = None,
        owner: str = "",
        brief: bool = False,
        replicas: int | None = None,
        token: str | None = None,
    ) -> TagView:
        """Prepend URLs to a tag, exactly once, even if the request is retried.

        With `brief` the result has the tag's name and version only, which is quicker. `delayed` has
        no effect: appends are always batched. `replicas` is explained at `DDFS.push`.
        """
        del delayed
        sequence = self._next_sequence()
        change = Append(
            urls=tuple(map(tuple, urls)),
            unique=unique,
            if_version=if_version,
            owner=owner,
            brief=brief,
            replicas=replicas or 0,
            session=self._client_id,
            sequence=sequence,
        )
        headers = self._change_headers(token, sequence)
        return self.session.call("POST", _tag_path(name), TagView, value=change, headers=headers)

    def replace(
        self,
        name: str,
        urls: Sequence[Sequence[str]],
        *,
        if_version: int | None = None,
        token: str | None = None,
        user: str = "",
        as_append: bool | None = None,
    ) -> TagView:
        """Replace all URLs of a tag. A new one belongs to `user`, by default to this one.

        With `as_append` the history calls the change an append if it removes nothing. That is the
        default if `if_version` names an existing version.
        """
        change = Replace(urls=tuple(map(tuple, urls)), if_version=if_version, as_append=as_append)
        headers = self._change_headers(token) | _as_user(user)
        return self.session.call("PUT", _tag_path(name), TagView, value=change, headers=headers)

    def delete_tag(self, name: str, *, now: bool = False, token: str | None = None) -> None:
        """Delete a tag, with `now` permanently; a missing one is not an error."""
        query = {"now": int(now)}
        self.session.command(
            "DELETE", _tag_path(name), query=query, headers=self._change_headers(token)
        )

    def undelete_tag(self, name: str, *, token: str | None = None) -> TagView:
        """Restore a deleted tag."""
        path, headers = f"{_tag_path(name)}/undelete", self._change_headers(token)
        return self.session.call("POST", path, TagView, headers=headers)

    def set_attribute(self, name: str, key: str, value: str, *, token: str | None = None) -> None:
        """Set an attribute of a tag."""
        body = AttributeValue(value=value)
        self.session.command(
            "PUT", _attribute_path(name, key), value=body, headers=self._change_headers(token)
        )

    def delete_attribute(self, name: str, key: str, *, token: str | None = None) -> None:
        """Delete an attribute of a tag."""
        self.session.command(
            "DELETE", _attribute_path(name, key), headers=self._change_headers(token)
        )

    def token(self, name: str, kind: TagTokenKind, *, token: str | None = None) -> str | None:
        """The read or the write token of a tag, None if it is not set."""
        path = f"{_tag_path(name)}/tokens/{kind.value}"
        return self.session.call("GET", path, TagToken, headers=_token_header(token)).token

    def set_token(
        self, name: str, kind: TagTokenKind, value: str | None, *, token: str | None = None
    ) -> None:
        """Set the read or the write token of a tag, or remove it with None."""
        path, headers = f"{_tag_path(name)}/tokens/{kind.value}", self._change_headers(token)
        if value is None:
            self.session.command("DELETE", path, headers=headers)
        else:
            self.session.command("PUT", path, value=TokenValue(token=value), headers=headers)

    def _next_sequence(self) -> int:
        with self._lock:
            self._sequence += 1
            return self._sequence

    def _change_headers(self, token: str | None, sequence: int | None = None) -> dict[str, str]:
        """Return the headers of a tag change, whose operation id makes retries idempotent."""
        return {
            **_token_header(token),
            **_user_header(),
            OPERATION_HEADER: f"{self._client_id}/{sequence or self._next_sequence()}",
        }


def check_durability(durability: str | None) -> None:
    """Raises BadInput for an unknown level of durability."""
    if durability is not None and durability not in list(Durability):
        raise BadInput(f"invalid durability {durability!r}: use {', '.join(Durability)}")


@functools.cache
def _user_header() -> dict[str, str]:
    """Return the header that names this process's user and host; cached to save system calls."""
    return {USER_HEADER: quote(owner(), safe="@")}


def _as_user(user: str) -> dict[str, str]:
    return {USER_HEADER: quote(user, safe="@")} if user else {}


def _token_header(token: str | None) -> dict[str, str]:
    return {} if token is None else {PROOF_HEADER: quote(token, safe="", errors="surrogatepass")}


def _node_path(name: str) -> str:
    return f"/api/v1/nodes/{quote(name, safe='')}"


def _given(**values: object) -> dict[str, object]:
    return {name: value for name, value in values.items() if value is not None}


def _job_path(name: str) -> str:
    return f"/api/v1/jobs/{quote(name, safe='')}"


def _blob_path(blob: str) -> str:
    return f"/api/v1/blobs/{quote(blob, safe='')}"


def _raft_path(name: str) -> str:
    return f"/api/v1/raft/{quote(name, safe='')}"


def _check_version(version: object) -> int:
    if isinstance(version, bool) or not isinstance(version, Integral) or int(version) < 1:
        raise BadInput(f"invalid version {version!r}: use a number from the tag's history")
    return int(version)


def _tag_path(name: str) -> str:
    return f"/api/v1/tags/{quote(name, safe='')}"


def _attribute_path(name: str, key: str) -> str:
    return f"{_tag_path(name)}/attributes/{quote(key, safe='')}"
