"""The JSON messages of the REST API: every body under `/api/v1` is one of these Structs.

Pure: it does no I/O and reads no clock.

The web UI is rendered from the same values, so the API offers everything that it shows. Clients
ignore unknown fields: append fields with a default, and never rename or remove one.
Times are seconds since the epoch, sizes are bytes, and -1 means unknown.
"""

import enum

import msgspec

from peerdisco_common.terminal import escape_line
from peerdisco_common.urls import blob_url

PROOF_HEADER = "X-Peerdisco-Tag-Token"
"""A token of the tag that a request is about, percent-encoded; it may be empty."""
RUN_HEADER = "X-Peerdisco-Run"
"""The header that identifies the run which sent a request, as `CLUSTER/ATTEMPT/RUN`."""
FAILOVER_HEADER = "X-Peerdisco-Failover"
"""Says that the client can try other nodes, so that a faulty node may refuse the request."""
USER_HEADER = "X-Peerdisco-User"
"""The caller as `user@host`, percent-encoded: the owner of a new tag, and the author of changes."""
OPERATION_HEADER = "X-Peerdisco-Operation"
"""`<session>/<number>` of a change of a tag, so that a retry is not applied twice."""
UPLOAD_HEADER = "X-Peerdisco-Upload"
"""The client's id for an upload, with which it resumes after a broken connection."""
RELAY_HEADER = "X-Peerdisco-Relay"
"""Asks for a new TLS handshake after a 101 response; see `peerdisco/node/api/storage/relays.py`."""
RELAY_PATH = "/api/v1/relay"


class View(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of the REST API's request and response bodies."""


class Liveness(View, frozen=True, kw_only=True):
    """The response of a node whose process is alive.

    Attributes:
        peerdisco: The node's version.
    """

    peerdisco: str


class Readiness(View, frozen=True, kw_only=True):
    """The response of a node that accepts requests."""

    ready: bool


class MemberState(enum.StrEnum):
    """The state of a node in the cluster's membership list."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"


class MemberView(View, frozen=True, kw_only=True):
    """One node of the cluster.

    Attributes:
        address: Where peers reach the node, `host:port`.
        state: The node's state as the responding node sees it.
        http: Where clients reach its REST API, `host:port`; empty when unknown.
        slots: How many tasks it may run at once; a task with `cpus` takes one slot for each.
        free_bytes: Free space under its data directory.
        total_bytes: The size of the file system with the data directory.
        storage: Whether the node is assigned data to store.
        me: Whether it is the responding node.
        space: `ok`, `low` (takes no new replicas) or `read-only` (refuses clients' puts too).
        rebuild_bytes: How many bytes the node must still send to other nodes to restore missing
            copies of blobs.
        rebuild_s: Seconds to send `rebuild_bytes` at the present speed; -1 while unknown.
        paused: Why the node gets no new tasks; empty if it is not paused.
        ended: Three counts of attempts since the node started: succeeded, failed transiently, and
            failed permanently.
        memory_bytes: The memory that tasks may reserve on the node; 0 if it is unknown.
        gpus_taken: The fraction of each GPU that tasks have reserved, from 0 to 1. It is empty if
            unknown.
        python: The `major.minor` of its Python; this and `platform` are empty when unknown.
        platform: The platform that wheels must match, such as `linux x86_64 glibc 2.36`.
        ephemeral: Whether the node only runs tasks and may disappear at any time. Such a node is no
            longer listed once it is gone.
        drain: `draining` while the node is being emptied, and `drained` once it can be stopped.
            Otherwise it is empty.
        removed: Whether the node is still running after it was removed from the list of storage
            nodes.
        since: When the responding node learned of this node's current `state`. It is 0 if the state
            began before the responding node joined.
        url: The URL of its web UI, without a path; empty when unknown.
        zone: The failure domain of the node; empty if it has none.
        build: A hash of its code, as `peerdisco version` prints it.
        memory_used_bytes: The resident memory of the node and its tasks at its last sample; 0 if
            it is unknown.
        fault: Why the node cannot do its work, such as a disk that refuses writes. It is empty if
            no fault is known. A node with a fault does not count towards the fault tolerance.
    """

    id: str
    name: str
    address: str
    state: MemberState
    http: str = ""
    slots: int = 0
    slots_busy: int = 0
    free_bytes: int = -1
    total_bytes: int = -1
    version: str = ""
    storage: bool = False
    me: bool = False
    space: str = "ok"
    rebuild_bytes: int = 0
    rebuild_s: int = 0
    paused: str = ""
    ended: tuple[int, int, int] = (0, 0, 0)
    memory_bytes: int = 0
    memory_taken_bytes: int = 0
    gpus: int = 0
    gpus_taken: tuple[float, ...] = ()
    labels: tuple[str, ...] = ()
    python: str = ""
    platform: str = ""
    ephemeral: bool = False
    drain: str = ""
    removed: bool = False
    since: float = 0.0
    url: str = ""
    zone: str = ""
    build: str = ""
    memory_used_bytes: int = 0
    fault: str = ""


class PauseRequest(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/nodes/{name}/pause`, which may also be empty.

    Attributes:
        reason: Why the node gets no tasks; shown to operators.
    """

    reason: str = ""


class SlotsRequest(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/nodes/{name}/slots`: how many tasks the node may run at once."""

    slots: int


class Lack(View, frozen=True, kw_only=True):
    """Work, such as copying data, that must finish before the cluster can safely lose a node.

    Attributes:
        can_lose: How many nodes can fail without any loss of data until the work is done.
        seconds: The estimated time until the work is done, or -1 if that is unknown.
    """

    what: str
    can_lose: int = 0
    seconds: int = -1


class ZoneFacts(View, frozen=True, kw_only=True):
    """How the cluster's data is spread over its zones.

    Attributes:
        obstacle: Why losing one of the zones would make some data unavailable. Pending work and
            absent nodes are not reported here.
        survives_outage: Whether every tag has a majority of its replicas without the nodes that are
            down now.
        survives_deaths: Like `survives_outage`, but assuming that the nodes which are only
            suspected of being down are alive.
    """

    count: int
    obstacle: str = ""
    survives_outage: bool = False
    survives_deaths: bool = False


class ClusterFacts(View, frozen=True, kw_only=True):
    """What one node knows of itself and of the cluster.

    Attributes:
        cluster: The cluster's id. Clients use it to detect a node of a different cluster.
        node: Identity of the responding node.
        replicas: The number of copies that the cluster is configured to keep.
        epoch: The version number of the layout (the list of storage nodes), or 0 while there is
            none.
        ready: Whether the node has received the layout, and does not send its clients to other
            nodes because it is faulty.
        reason: Why the node is not ready; empty if it is.
        stuck: The Raft groups that have lost their majority, according to any living node.
        awaited: Names of unresponsive nodes without which some tags are unavailable.
        python: The `major.minor` Python version of the jobs that the node takes; empty if unknown.
        lacking: The work that must finish before the cluster can safely lose a node, the most
            urgent first.
        copies: The lowest number of copies among the under-replicated files, or -1 if there are no
            such files.
        notices: Messages for the operator.
        single_copies: The first few tags that asked for one copy, by `ddfs:replicas` or
            `ddfs:durability`; no guarantee covers their data.
        pythons: The different Python versions of the living nodes with slots.
        platforms: The different platforms of the living nodes with slots.
        joining: Names of the living nodes that will store data soon.
        joining_s: The maximum seconds until the `joining` nodes store data, provided that they are
            reachable.
        build: The hash of the responding node's code, as `peerdisco version` prints it.
        register_replicas: The number of replicas of each tag and job record.
        double_copies: The first few tags that asked for several copies, but fewer than the default.
        scarce_blobs: A few of the blobs that have too few copies at the moment.
        lost_blobs: A few blobs that no responding node has, each as `BLOB in TAG`.
        zones: None unless the nodes that store data name several zones.
        failed_schedules: The number of active schedules whose latest finished run has failed.
        overdue_schedules: The number of active schedules that are late or blocked.
        lost_zones: The zones in which all storage nodes are down, with the names of those nodes.
        wire: The highest node-to-node protocol version that all living nodes support.
        max_failed_inputs: The responding node's default for the job option of that name.
        held_schedules: The number of schedules that wait for a person's decision.
        undelivered_notifications: How many webhook messages could not be delivered so far, or were
            dropped.
        hazards: Which of `cluster_split`, `disk_low`, `secret_unreadable` and `program_unrunnable`
            apply.
        can_store: Whether enough disks have space for an upload.
        former_address: The node's old address, until it meets another node at its new address.
        lacking_files: The number of blobs that are known to have fewer copies than they should.
            While a node is down, the blobs that only lack that node's copy may not be included.
        is_counting: Whether the nodes are still looking for further blobs that lack copies.
        lost_files: The number of blobs that no responding node has. A blob counts once for each
            tag that references it.
        lost_tags: The number of tags that reference such blobs.
        is_searching: Whether the search for such blobs is unfinished.
        other_side: The names of the running nodes that continue as a separate cluster, because
            each side of an outage has given the other side up.
        task_timeout_s: The responding node's default for the job option `timeout`, or 0.
        task_memory_bytes: The responding node's default memory limit of a task, or 0.
        file_view: A hash of the responding node's machine, mounts and user. A client with the same
            hash need not upload its files.
    """

    cluster: str
    node: str
    name: str
    version: str
    replicas: int = 3
    epoch: int = 0
    ready: bool = True
    reason: str = ""
    stuck: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()
    python: str = ""
    lacking: tuple[Lack, ...] = ()
    copies: int = -1
    notices: tuple[str, ...] = ()
    single_copies: tuple[str, ...] = ()
    pythons: tuple[str, ...] = ()
    platforms: tuple[str, ...] = ()
    joining: tuple[str, ...] = ()
    joining_s: int = 0
    build: str = ""
    register_replicas: int = 0
    double_copies: tuple[str, ...] = ()
    scarce_blobs: tuple[str, ...] = ()
    lost_blobs: tuple[str, ...] = ()
    zones: ZoneFacts | None = None
    failed_schedules: int = 0
    overdue_schedules: int = 0
    lost_zones: dict[str, tuple[str, ...]] = {}
    wire: int = 0
    max_failed_inputs: float = 0.0
    held_schedules: int = 0
    undelivered_notifications: int = 0
    hazards: tuple[str, ...] = ()
    can_store: bool = True
    former_address: str = ""
    lacking_files: int = 0
    is_counting: bool = False
    lost_files: int = 0
    lost_tags: int = 0
    is_searching: bool = False
    other_side: tuple[str, ...] = ()
    task_timeout_s: float = 0.0
    task_memory_bytes: int = 0
    file_view: str = ""


class Level(enum.StrEnum):
    """The severity of an assessment of the cluster's fault tolerance."""

    GOOD = "good"
    WARNING = "warning"
    DANGER = "danger"


class Verdict(View, frozen=True, kw_only=True):
    """An assessment of which failures the cluster can survive.

    Attributes:
        detail: What to expect or to do; may be empty.
        can_lose: How many more nodes can fail without any loss. This does not cover the tags in
            `ClusterFacts.single_copies` and `double_copies`.
        copies: The minimum number of copies of every file on responding nodes.
        caution: A warning that the network may be split; empty if this node sees a majority.
        can_lose_zone: Whether the cluster can survive losing all nodes of any one zone, as an
            alternative to `can_lose` nodes.
    """

    level: Level
    headline: str
    detail: str = ""
    can_lose: int = 0
    copies: int = 0
    caution: str = ""
    can_lose_zone: bool = False


class ClusterView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/status`.

    Attributes:
        slots: The slots of the live nodes that are not faulty.
        faulty: How many of the `alive` nodes cannot do their work, except for ephemeral nodes.
    """

    facts: ClusterFacts
    verdict: Verdict
    alive: int
    suspect: int
    dead: int
    slots: int
    slots_busy: int
    faulty: int = 0

    def __repr__(self) -> str:
        verdict = self.verdict
        counts = (
            f"Nodes: {self.alive} alive, {self.suspect} suspected, {self.dead} dead. "
            f"Slots: {self.slots_busy} of {self.slots} busy."
        )
        lines = (verdict.headline, verdict.detail, verdict.caution, *self.facts.notices, counts)
        return "\n".join(escape_line(line) for line in lines if line)


class MemberList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/members`."""

    members: tuple[MemberView, ...]


class JoinCommand(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/join-command`: the command that joins another machine.

    Attributes:
        command: The command, which ends with the join token.
        options: Further arguments for the command, which open the new node's client port.
    """

    command: str
    options: tuple[str, ...] = ()
    id: str = ""
    notices: tuple[str, ...] = ()


class ClientString(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/tokens`: a connection string for the PEERDISCO variable.

    The format is `pdc1.<fingerprint>.<token>@host:port`. On a loopback address without TLS, it is
    `http://:<token>@host:port`.

    Attributes:
        id: The token's id; empty if there is no token.
        notices: Warnings for the token's creator.
    """

    client: str
    id: str = ""
    notices: tuple[str, ...] = ()


class LoginLink(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/login-links`: a single-use link for a browser."""

    link: str
    id: str = ""


class BlobView(View, frozen=True, kw_only=True):
    """A blob's id, its size, and the number of verified copies that are known."""

    id: str
    size: int
    copies: int = 0

    @property
    def url(self) -> str:
        return blob_url(self.id)


LISTED_BLOBS_MAX = 100
"""The maximum number of blobs in one request for `GET /api/v1/blobs`, or for BATCH_PATH."""
BATCH_PATH = "/api/v1/blob-batches"
SMALL_BLOB_BYTES_MAX = 64 << 10
"""A larger blob is not transferred in a batch."""


class BlobList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/blobs` and `POST /api/v1/blob-batches`."""

    blobs: tuple[BlobView, ...]


class BlobBatch(View, frozen=True, kw_only=True):
    """The request of `POST /api/v1/blob-batches`.

    Attributes:
        contents: The bytes of each blob, in Base64.
    """

    contents: tuple[bytes, ...]


class FoundBlobs(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/blob-batches`.

    Attributes:
        contents: The bytes of each blob in Base64, by the blob's ID.
    """

    contents: dict[str, bytes]


PINNED_BLOBS_MAX = 1000
"""The maximum number of ids in one request for `POST /api/v1/pins`."""


class BlobIds(View, frozen=True, kw_only=True):
    """The request and the response of `POST /api/v1/pins`."""

    ids: tuple[str, ...]


class UploadView(View, frozen=True, kw_only=True):
    """How many bytes of an upload have arrived."""

    size: int


class TagView(View, frozen=True, kw_only=True):
    """A tag (a named, versioned list of blobs and other tags) with its metadata.

    Attributes:
        version: A number that grows with every change. The response to a change contains the
            version that the change created.
        urls: The tag's entries, newest first. Each entry lists the URLs of one blob's copies. The
            response to a change omits the entries if the tag is long.
        stale: Whether only a minority of the tag's replicas responded, so that newer changes may
            exist.
        owner: The creator of the tag, as the client stated.
        read_protected: Whether reading the tag takes a token.
        write_protected: Whether changing the tag takes a token.
        entries: The number of entries in the tag.
    """

    name: str
    version: int
    urls: tuple[tuple[str, ...], ...] = ()
    attributes: dict[str, str] = {}
    stale: bool = False
    owner: str = ""
    modified: float = 0.0
    read_protected: bool = False
    write_protected: bool = False
    entries: int = 0


class TagEvent(View, frozen=True, kw_only=True):
    """One change of a tag.

    Attributes:
        version: The tag's version after the change.
        by: The author, as the client stated.
        what: `append`, `replace`, `revert`, `attribute`, `token`, `delete` or `undelete`.
        entries: For an append, the number of added entries. For a replace or a revert, the number
            of entries afterwards.
        detail: The name of the attribute or token that was set, or `-` and the name if it was
            removed. For a revert, the restored version.
        job: The job whose output has changed the entries; empty for other changes.
        removed: How many entries a replace or a revert removed.
        readable: Whether this version can still be read and restored.
        summary: For a write of a dataset, what happened to the rows, such as `upserted 3 rows`.
        kind: For a write of a table, `replace`, `replace_partitions`, `replace_where`, `append` or
            `upsert`. A replacement that has read the table is a `rewrite`.
    """

    version: int
    at: float
    by: str = ""
    what: str
    entries: int = 0
    detail: str = ""
    job: str = ""
    removed: int = 0
    readable: bool = False
    summary: str = ""
    kind: str = ""


class TagHistory(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tags/{name}/history`: the last changes, newest first.

    Attributes:
        next: Pass as `before` to list the older versions that are kept; 0 at the end.
    """

    name: str
    owner: str = ""
    events: tuple[TagEvent, ...] = ()
    next: int = 0


class Durability(enum.StrEnum):
    """How safely a blob must be stored before its upload returns.

    The remaining copies are always made afterwards.
    """

    LOCAL = "local"
    """One node has the blob on disk: enough for what can be recreated."""
    QUORUM = "quorum"
    """Two nodes have the blob on disk, or three if the cluster tolerates two failures."""
    ALL = "all"
    """Every replica has the blob on disk; puts fail while one of them is down."""


class TagTokenKind(enum.StrEnum):
    """Selects the read token or the write token of a tag."""

    READ = "read"
    WRITE = "write"


class TokenValue(View, frozen=True, kw_only=True):
    """Body of `PUT /api/v1/tags/{name}/tokens/{kind}`."""

    token: str


class TagToken(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tags/{name}/tokens/{kind}`. An unset token is null."""

    token: str | None


class TagPage(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tags`.

    Attributes:
        names: Tag names, sorted.
        next: Pass as `after` for the next page; empty at the end.
        missing: How many of the 4096 partitions of the tag name space could not be read. If this is
            not 0, names may be missing.
        partitions: The numbers of the partitions that did not respond, ascending.
    """

    names: tuple[str, ...]
    next: str = ""
    missing: int = 0
    partitions: tuple[int, ...] = ()


class Append(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/tags/{name}`, which adds entries to a tag.

    Attributes:
        urls: The entries to add at the front of the tag. Each entry lists the URLs of one blob's
            copies.
        unique: Whether to skip entries that the tag already contains.
        session: An id that the client chooses for its session. Together with `sequence`, it makes
            retries idempotent.
        sequence: The number of the operation within `session`.
        owner: The owner to record for the added blobs. Blobs that a job owns are deleted when the
            job is purged.
        brief: Whether to respond with only the tag's name and version, which avoids reading the
            tag.
        delayed: Ignored, because appends to one tag are always batched.
        if_version: If set, the request is refused unless the tag has this version. 0 requires that
            the tag does not exist.
        replicas: The minimum number of copies to keep of each of the tag's blobs from now on.
    """

    urls: tuple[tuple[str, ...], ...]
    unique: bool = False
    session: str = ""
    sequence: int = 0
    owner: str = ""
    brief: bool = False
    delayed: bool = False
    if_version: int | None = None
    replicas: int = 0


class Replace(View, frozen=True, kw_only=True):
    """Body of `PUT /api/v1/tags/{name}`, which replaces a tag's entries.

    If `if_version` is set, the request fails unless the tag still has that version.

    Attributes:
        as_append: Whether the tag's history records the change as an append, provided that no entry
            is removed. The default is true if `if_version` names an existing version.
        summary: A short description of the change, for the tag's history.
        kind: The kind of the write, if the tag is a table; see `TagEvent`.
    """

    urls: tuple[tuple[str, ...], ...]
    if_version: int | None = None
    as_append: bool | None = None
    summary: str = ""
    kind: str = ""


class Revert(View, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /api/v1/tags/{name}/revert`.

    Attributes:
        version: The version to restore. The default undoes the last change to the tag's entries.
        if_version: If set, the request is refused unless this is the newest version in the tag's
            history.
    """

    version: int | None = None
    if_version: int | None = None


class AttributeValue(View, frozen=True, kw_only=True):
    """Body and response of `/api/v1/tags/{name}/attributes/{key}`."""

    value: str


class Attributes(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/tags/{name}/attributes`."""

    attributes: dict[str, str]


class Chunked(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/tags/{name}/chunks`: the tag and its new blobs."""

    tag: TagView
    blobs: tuple[BlobView, ...]


PROTECTED_TAG = "peerdisco:protected-tag"
"""The `type` of the problem that is returned when a request lacks a tag's token."""
UNCONFIRMED = "peerdisco:unconfirmed"
"""The `type` of the problem about a request that may lose data, and that needs `force=1`."""
FAULTY_NODE = "peerdisco:faulty-node"
"""The `type` of the problem with which a faulty node sends a client to the other nodes."""


class Problem(View, frozen=True, kw_only=True):
    """An error (RFC 9457): a short title, and a detail that says what to do."""

    type: str = "about:blank"
    title: str
    status: int
    detail: str = ""
