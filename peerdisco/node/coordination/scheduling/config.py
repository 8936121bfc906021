"""The limits and intervals of job coordination. Times are in seconds. This module is pure."""

import enum
from dataclasses import dataclass, field, fields

from msgspec.structs import replace

from peerdisco.messages import WIRE, RunOptions
from peerdisco.node.coordination.state.forecasts import SizeConfig
from peerdisco.node.coordination.state.giving_up import RETRIES
from peerdisco_common.backoff import Backoff

RUNS_MAX = 8


class Policy(enum.StrEnum):
    """The rule that decides which job receives a free slot."""

    PRIORITY = "priority"
    """Jobs of the highest priority; those of the same priority share."""
    FAIR = "fair"
    """All jobs share."""
    FIRST_COME = "first-come"
    """The oldest job, as many as it can use."""

    def place(self, priority: int, submitted: float) -> float:
        """Return a job's rank. Lower ranks go first, and jobs of equal rank share the slots."""
        if self is Policy.PRIORITY:
            return -priority
        return submitted if self is Policy.FIRST_COME else 0.0


class ExtraSlotsLevel(enum.IntEnum):
    """Which jobs may start a task on a node whose slots are all taken."""

    NONE = 0
    SMALL_QUERIES = 1
    SHORT_JOBS = 2


@dataclass(frozen=True, slots=True)
class JobDefaults:
    """Defaults for options that a job does not set; see `RunOptions`. 0 means no limit.

    Attributes:
        retries: The default number of times that a failed task is retried.
        timeout_s: The default time limit of a task. A task that takes longer is stopped and counts
            as failed. 0 means no limit.
        memory_bytes: The default memory limit of a task's process. Unlike a job's `memory` option,
            this default does not reserve memory. 0 means no limit.
        max_failed_inputs: The default fraction of a job's inputs that may fail permanently.
    """

    retries: int = RETRIES
    timeout_s: float = 0.0
    memory_bytes: int = 0
    max_failed_inputs: float = 0.0

    def fill_in(self, options: RunOptions) -> RunOptions:
        """Return a copy of `options` in which unset options have these defaults."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        missing = {name: value for name, value in values.items() if getattr(options, name) is None}
        return replace(options, **missing, has_default_memory=bool(missing.get("memory_bytes")))


@dataclass(frozen=True, slots=True)
class SchedulerConfig:
    """Settings for data locality, retries and speculative execution. Times are in seconds.

    Attributes:
        locality_delay_s: How long a task may wait for a node that has its inputs.
        retry_elsewhere_s: How long a failed task waits for a different node. The wait grows
            eightfold with each further failure on a node, so that one node with a full disk cannot
            fail a job while the other nodes are busy.
        retry_elsewhere_max_s: Longest wait of a failed task for another node.
        user_pause_s: Pause before the first retry after the user's code failed; it triples with
            each retry.
        user_pause_max_s: Longest pause before a retry of a failure of the user's code.
        retry_pause_s: The delay before retrying a task after a system failure, or after its inputs
            were unreachable twice. The delay doubles with each retry.
        retry_pause_max_s: The maximum retry delay after a system failure.
        starved_pause_max_s: The maximum retry delay after a task's inputs were unreachable. The
            delay is short, because inputs may be reachable only briefly while nodes keep failing.
        made_again_pause_max_s: The maximum retry delay while another job recomputes a task's lost
            inputs, which may take hours.
        backup_after_s: How long a task must have run before a speculative copy is started.
        backup_factor: A speculative copy is started once a task has run this many times the stage's
            median duration. The threshold is scaled up for larger inputs.
        backup_lag_s: Extra time before a speculative copy of a task that reads the job's inputs.
            The time allows for the delay with which heartbeats report the task's progress.
        backup_blind_s: How long a task must have run before a speculative copy is started, if the
            current coordinator has not yet seen any task of the stage finish.
        hung_factor: When a task is already running on every node, an attempt counts as hung after
            this many times the median duration, but not before `backup_blind_s`. The same node may
            then start another attempt.
        copies_max: How many attempts of a task may run at a time, including the first one.
        scan_max: The maximum number of tasks or attempts that one scheduling decision examines.
    """

    locality_delay_s: float = 0.2
    retry_elsewhere_s: float = 5.0
    retry_elsewhere_max_s: float = 3600.0
    user_pause_s: float = 1.0
    user_pause_max_s: float = 300.0
    retry_pause_s: float = 0.1
    retry_pause_max_s: float = 8.0
    starved_pause_max_s: float = 1.0
    made_again_pause_max_s: float = 60.0
    backup_after_s: float = 2.0
    backup_factor: float = 2.0
    backup_lag_s: float = 2.5
    backup_blind_s: float = 30.0
    hung_factor: float = 100.0
    copies_max: int = 4
    scan_max: int = 128


@dataclass(frozen=True, slots=True)
class CoordinationConfig:
    """The timeouts, intervals and limits for coordinating and running jobs.

    Attributes:
        scheduler: Settings of each job's scheduler.
        policy: Which job gets a free slot of this node.
        extra_slots_level: Which jobs may start a task in one of two extra slots while this node is
            full: 0 for none, 1 for small queries that run only SQL, and 2 for all short jobs.
        runs_max: How many runs, which are whole programs, this node executes at a time. Runs take
            no task slot. Further runs start on other nodes, or wait.
        job_turn_s: How long a job goes first among jobs that have the same priority and the same
            number of slots on this node. Running tasks are not interrupted when a turn ends.
        job_turn_max_s: The maximum length to which a turn is extended for a job that uses GPUs or
            reserves memory, so that loading its model pays off.
        stage_gap_s: How long this node keeps a slot free for a job's next stage during the job's
            turn. A slot is kept only if another job with longer tasks than this would take it.
        job: Defaults for jobs that this node accepts.
        sizes: The sizes above which a job receives a warning.
        voters: The number of nodes in a job's Raft group. With 0, jobs tolerate as many node
            failures as tags do.
        call_timeout_s: Timeout of one call to another node.
        commit_timeout_s: The timeout of one Raft proposal, barrier or change of voters.
        submissions_max: Submissions that a node handles at a time; further ones wait.
        submit_timeout_s: Timeout of a whole submission.
        ask_timeout_s: Timeout of finding and calling a coordinator.
        status_timeout_s: Timeout of a status request, in addition to its wait for changes. Clients
            time out after ten seconds, and need the reason before that.
        list_timeout_s: Timeout of reading archived jobs for a list, which is marked as incomplete
            if some take longer.
        status_wait_max_s: The longest that a status request may wait for changes.
        status_pace_s: How long a status request waits for further changes, unless the job has
            ended.
        gather_s: How long the coordinator may delay recording finished tasks that nothing depends
            on yet, in order to commit several at once.
        run_ahead_s: How long a new job may run on its coordinator before the submission is
            committed. A job that finishes in this time needs only one commit. Keep the value below
            `raft.first_entry_delay` to avoid an extra disk sync.
        slot_work_s: The maximum total duration of the short tasks that are queued for one slot.
        queued_s_max: How long a task may be queued on a node before it is returned to the
            coordinator. This applies to tasks that request resources or have no speculative
            execution.
        queued_backed_s_max: The same limit as `queued_s_max`, for tasks that have speculative
            execution and request no resources.
        inputs_wait_s: How long a task of a concurrent stage waits for more input before the node
            checks whether other tasks need its slot.
        settle_s: How long a call to a voter waits for an election to end, or for a majority to
            confirm the leader.
        pause_min_s: First pause between two rounds of finding a coordinator; it then doubles.
        pause_max_s: Longest pause between two rounds of finding a coordinator.
        rest_max_s: The maximum time for which a node stops requesting tasks of a job that keeps
            failing on that node.
        all_failing_s: How long a job goes on while its attempts fail on every node that may run it.
        offer_interval_s: How often a coordinator repeats an offer of work to a node that has not
            responded.
        silence_s: How long a node that runs attempts may be silent before it is asked for a
            heartbeat.
        keepalive_s: Interval of the heartbeats of a node that runs attempts.
        idle_check_s: Interval of the heartbeats of a node that knows a job but runs none of its
            attempts.
        give_up_s: How long a node keeps a job that has no coordinator.
        unseen_grace_s: How long a new coordinator waits for nodes that it has not yet seen alive.
            This is also how long a job waits for a node of its own release before it restarts on a
            newer release.
        upkeep_interval_s: Interval of the checks of a group's voters.
        voter_missing_s: How long a voter may be absent before it is replaced.
        voters_lost_s: How long a job's Raft group may be without a majority before waiting clients
            receive an error and the job can be killed.
        holder_missing_s: How long readers wait for an absent node that stores temporary results.
            This applies if no other node can recompute the results, as during an upgrade.
        abandoned_s: How long a new Raft group waits for its job to be submitted before the group is
            dissolved.
        resolve_timeout_s: Timeout of reading the tags among a job's inputs.
        keep_inputs_after_s: How long a job must have run before its inputs are protected from
            garbage collection.
        sweep_interval_s: Interval of the checks of groups that have no leader.
        garbage_interval_s: Interval of the searches for files of ended jobs on the node.
        offers_max: The maximum number of work offers that a coordinator sends in one scheduling
            step.
        turn_attempts_max: The maximum number of task reports and requests that a coordinator
            handles in one scheduling step, so that the event loop is not blocked.
        answer_inputs_max: The maximum total number of inputs of the tasks in one assignment
            message. Each input takes at least 100 bytes. The remaining tasks are offered
            separately.
        unreached_max: How many times one node may fail to reach a task's inputs before those inputs
            are recomputed.
        sum_timeout_s: How long a node may take to sum the sizes of its outputs before they are
            recomputed.
        archive_pause_s: Pause between attempts to archive a job while DDFS is unavailable.
        records_cached_max: Archived jobs that a node caches.
        summaries_cached_max: Summaries and sizes of archived jobs that a node caches.
        listen_s: Interval of collecting the lines that a job's tasks print.
        wire: The highest node-to-node protocol version that this node uses. Tests lower it to
            imitate the last release.
    """

    scheduler: SchedulerConfig = field(default_factory=SchedulerConfig)
    policy: Policy = Policy.PRIORITY
    extra_slots_level: int = ExtraSlotsLevel.SMALL_QUERIES.value
    runs_max: int = RUNS_MAX
    job_turn_s: float = 10.0
    job_turn_max_s: float = 600.0
    stage_gap_s: float = 1.0
    job: JobDefaults = field(default_factory=JobDefaults)
    sizes: SizeConfig = field(default_factory=SizeConfig)
    voters: int = 0
    call_timeout_s: float = 2.0
    commit_timeout_s: float = 5.0
    submissions_max: int = 8
    submit_timeout_s: float = 20.0
    ask_timeout_s: float = 10.0
    status_timeout_s: float = 5.0
    list_timeout_s: float = 5.0
    status_wait_max_s: float = 30.0
    status_pace_s: float = 0.1
    gather_s: float = 0.25
    run_ahead_s: float = 0.1
    slot_work_s: float = 0.25
    queued_s_max: float = 1.0
    queued_backed_s_max: float = 10.0
    inputs_wait_s: float = 2.0
    settle_s: float = 1.0
    pause_min_s: float = 0.05
    pause_max_s: float = 0.5
    rest_max_s: float = 10.0
    all_failing_s: float = 40.0
    offer_interval_s: float = 1.0
    silence_s: float = 3.0
    keepalive_s: float = 2.0
    idle_check_s: float = 60.0
    give_up_s: float = 3600.0
    unseen_grace_s: float = 5.0
    upkeep_interval_s: float = 1.0
    voter_missing_s: float = 2.0
    voters_lost_s: float = 600.0
    holder_missing_s: float = 600.0
    abandoned_s: float = 60.0
    resolve_timeout_s: float = 60.0
    keep_inputs_after_s: float = 60.0
    sweep_interval_s: float = 10.0
    garbage_interval_s: float = 600.0
    offers_max: int = 64
    turn_attempts_max: int = 500
    answer_inputs_max: int = 50_000
    unreached_max: int = 4
    sum_timeout_s: float = 30.0
    archive_pause_s: float = 0.5
    records_cached_max: int = 128
    summaries_cached_max: int = 20_000
    listen_s: float = 1.0
    wire: int = WIRE

    def __post_init__(self) -> None:
        if self.extra_slots_level > max(ExtraSlotsLevel):
            raise ValueError("coordination.extra_slots_level must be 0, 1 or 2")

    def backoff(self) -> Backoff:
        """Return a new backoff sequence for the retries of one operation."""
        return Backoff(self.pause_min_s, self.pause_max_s)
