"""Job-wide limits on the calls of a function, and the messages that enforce them.

Pure: it does no I/O and reads no clock.

A task that makes limited calls sends a request to its coordinator several times a second. Each
request contains the task's whole state, so duplicates are harmless and a new coordinator needs no
earlier requests. The two sides are in `worker/calls/` and `coordination/limits/`.
"""

import enum

from peerdisco_common.codec import Message

ASK_S = 0.25
"""The longest pause between two requests of a task."""
HORIZON_S = 0.5
"""How many seconds in advance the start times of rate-limited calls are assigned to tasks."""
SLACK_S = 0.5
"""A call starts at most this many seconds after its assigned time, which limits bursts."""
LEASE_S = 1.5
"""A task stops starting calls this many seconds after it received its last grant."""
STORE_S = 1.0
"""How often results are stored."""
UNSTORED_S_MAX = 2.0
"""A task stops starting calls while it has an unsaved result older than this many seconds."""

PAUSED_TASKS_FACTOR = 4
"""While tasks wait for a paused host, a map may have this many for each call in flight."""
SERVER_WARNING = "calls of "
"""The prefix of warnings that quote a server. Waiting clients show these immediately."""

RESULT_BYTES_MAX = 32 << 20
MESSAGE_BYTES_MAX = 8 << 20
"""No further result is added to a message that already has this many bytes of results."""


class CallLimits(Message, frozen=True, array_like=True):
    """The job-wide limits on the calls of one function. A limit of 0 means unlimited.

    Attributes:
        step: The number that identifies the function within its job.
        function: The function's name, for display.
        concurrency: With 0, each task makes one call at a time.
        rate: Calls per second.
        spent: How much of `max_calls` the jobs that this one continues have used.
        remember: The tag with the results; empty if they are not remembered.
        code: A hash of the function, which the results in that tag must share.
        accepts_old: Whether results that were computed by different code may be reused.
        rows: About how many rows a dataset's function gets, for display; 0 if that is unknown.
        batch_size: The most items in one call; with 0 the function takes an item, not a list.
        max_failures: No call begins once this many items have failed.
        implies_max_cores: Whether a map's `max_cores` only follows from its `concurrency`.
        waits: Whether the job waits for earlier jobs with the same `remember`.
        parent: The job whose task has submitted this one, if any.
        description: The function's files and libraries, as a note of `spec/calls/remembered.py`.
        pays_again: Whether calls may start although their results may be stored under old keys.
        needs_new_keys: Whether the stored keys have a format that nodes of 0.11.0 do not compute.
    """

    step: int = 0
    function: str = ""
    concurrency: int = 0
    rate: float = 0.0
    max_calls: int = 0
    spent: int = 0
    remember: str = ""
    code: str = ""
    accepts_old: bool = False
    rows: int = 0
    batch_size: int = 0
    max_failures: int = 0
    implies_max_cores: bool = False
    waits: bool = True
    parent: str = ""
    description: str = ""
    pays_again: bool = False
    needs_new_keys: bool = False


class Tally(Message, frozen=True, array_like=True):
    """Cumulative counts of the calls of a function, and of the outcomes of its items.

    Attributes:
        made: Calls that have begun, retries included.
        returned: Items whose call has returned a value.
        remembered: Items that got their value without a call of their own.
        failed: Items that have ended with an exception.
        refused: Items that a server has throttled at least once.
        equal: The `remembered` items that are known to be duplicates of another item of this job.
    """

    made: int = 0
    returned: int = 0
    remembered: int = 0
    failed: int = 0
    refused: int = 0
    equal: int = 0

    @property
    def finished(self) -> int:
        """The number of items that have finished, with either a value or an exception."""
        return self.returned + self.remembered + self.failed

    def plus(self, other: Tally, sign: int = 1) -> Tally:
        fields = self.__struct_fields__
        return Tally(*(getattr(self, name) + sign * getattr(other, name) for name in fields))


class CallCounts(Message, frozen=True, array_like=True):
    """The call statistics of one function, as recorded in the job's log.

    Attributes:
        spent: An upper bound on the calls granted so far. It is tracked only with `max_calls`.
        rate, finishing: The recent number of calls started, and of items finished, per second.
        slowed_to: The rate to which throttling has slowed the job, or 0 if it has not.
        server_message: The status and the message of a recent throttled response.
        paused_s: How much longer a server has paused all calls.
        has_paused_hosts: Whether a host of a crawl has paused the items that name it.
    """

    step: int
    tally: Tally = Tally()
    spent: int = 0
    in_flight: int = 0
    rate: float = 0.0
    finishing: float = 0.0
    slowed_to: float = 0.0
    server_message: str = ""
    paused_s: float = 0.0
    has_paused_hosts: bool = False


class Result(Message, frozen=True, array_like=True, gc=False):
    """A memoized result of a call. Only workers decode `value` and `arguments`."""

    key: bytes
    value: bytes
    arguments: bytes


class CallRequest(Message, frozen=True, array_like=True, tag="calls"):
    """A task's report on its calls of one function, which also requests permission for more.

    Attributes:
        number: A sequence number that increases with each request.
        share: How many calls the task may have in flight until it receives the response.
        permits: How many more calls the task may start until it receives the response.
        waiting: The calls that have not begun. With `remember`, `keys` has one for each.
        call_s: How long a call has taken lately; 0 while that is unknown.
        pause_s: How much longer a server has asked for a pause.
        held: The keys that the task has called for, and whose results are not stored yet.
        is_draining: Whether the task only waits for calls in flight, and so does not need its slot.
        is_stuck: Whether the task needs further calls to proceed, but `max_calls` forbids them.
        is_last: Whether the task has ended.
        host_pauses: The remaining pause in seconds for each host that the items refer to.
        server_message: The status and the message of a recent throttled response.
        warning: The reason why the user should see `server_message` immediately.
        success_age_s, working_hosts, suspects: See `worker/calls/suspects.py`.
        versions: The entries of the task's arguments for `remembered.VERSIONS_NOTE`.
        changed_files: Unused since 0.11.0, whose tasks refuse such results themselves.
    """

    step: int
    number: int
    tally: Tally = Tally()
    in_flight: int = 0
    share: int = 0
    permits: int = 0
    waiting: int = 0
    call_s: float = 0.0
    pause_s: float = 0.0
    keys: tuple[bytes, ...] = ()
    held: tuple[bytes, ...] = ()
    results: tuple[Result, ...] = ()
    is_draining: bool = False
    is_stuck: bool = False
    is_last: bool = False
    host_pauses: tuple[tuple[str, float], ...] = ()
    server_message: str = ""
    warning: str = ""
    success_age_s: float | None = None
    working_hosts: tuple[str, ...] = ()
    suspects: tuple[tuple[int, str], ...] = ()
    versions: tuple[tuple[str, str], ...] = ()
    changed_files: tuple[str, ...] = ()


class Claim(enum.IntEnum):
    """How a task must obtain the result for a memoization key, as the coordinator decides.

    The task must wait for another task, call the function itself, or use a known result.
    """

    WAIT = 0
    CALL = 1
    KNOWN = 2


class CallGrant(Message, frozen=True, array_like=True):
    """The coordinator's response to a `CallRequest`, sent after storing the request's results.

    All times are relative to the creation of the grant.

    Attributes:
        share: How many calls the task may have in flight.
        permits: How many further calls it may begin: from `first_s` on, one every `interval_s`.
        is_paused: Whether the task's existing permits are revoked.
        is_spent: Whether `max_calls` or `max_failures` is reached.
        is_lost: Whether the job has given the attempt up.
        claims: A `Claim` for each of the request's `keys`.
        values: The stored value for each key whose claim is KNOWN.
        store_in_s: When all tasks send their next results, which then share a write.
        age_s: How long the coordinator has had the request.
        host_pauses: How much longer each host has asked any task for a pause.
        success_age_s: How long ago the job's most recent successful call began.
        suspects: How many items or hosts have failed since then, perhaps in an outage.
        has_values: Whether any item of the job has a value.
        repeated: The positions of the KNOWN keys whose results this job has stored itself.
        is_busy: Whether any task has calls in flight or ready to begin.
        superseded: The key and the stored value for each result that another task stored first.
    """

    share: int = 0
    permits: int = 0
    first_s: float = 0.0
    interval_s: float = 0.0
    is_paused: bool = False
    is_spent: bool = False
    is_lost: bool = False
    claims: bytes = b""
    values: tuple[bytes, ...] = ()
    store_in_s: float = 0.0
    age_s: float = 0.0
    host_pauses: tuple[tuple[str, float], ...] = ()
    success_age_s: float | None = None
    suspects: int = 0
    has_values: bool = False
    is_busy: bool = False
    repeated: tuple[int, ...] = ()
    superseded: tuple[tuple[bytes, bytes], ...] = ()


class CallResponse(Message, frozen=True, array_like=True):
    """The coordinator's reply to a `CallRequest`. If `grant` is None, the task must ask again."""

    grant: CallGrant | None = None
