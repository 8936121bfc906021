"""Every limit and interval of coordination, in one frozen value. Times are in seconds."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field, fields

from msgspec.structs import replace

from peerdisco.coordination.scheduling.scheduler import SchedulerConfig
from peerdisco.coordination.state.forecasts import SizeConfig
from peerdisco.coordination.state.giving_up import RETRIES
from peerdisco.messages import WIRE, RunOptions
from peerdisco_common.backoff import Backoff


class Policy(enum.StrEnum):
    """Which job gets a free slot."""

    PRIORITY = "priority"
    """Jobs of the highest priority; those of the same priority share."""
    FAIR = "fair"
    """All jobs share."""
    FIRST_COME = "first-come"
    """The oldest job, as many as it can use."""

    def place(self, priority: int, submitted: float) -> float:
        """A job with a smaller number goes first; jobs with the same number share."""
        if self is Policy.PRIORITY:
            return -priority
        return submitted if self is Policy.FIRST_COME else 0.0


@dataclass(frozen=True, slots=True)
class JobDefaults:
    """Defaults for options that a job does not set; see `RunOptions`. 0 means no limit.

    Attributes:
        retries: Default of `retries`: how often a failed task is retried.
        timeout_s: Default of `timeout`: an attempt that takes longer is ended and counts as failed;
            0 for no limit.
        memory_bytes: Default of `memory`: the memory limit of a task's process; 0 for no limit.
            It reserves nothing.
        max_failed_inputs: Default of `max_failed_inputs`: the share of the inputs whose tasks may
            fail permanently.
    """

    retries: int = RETRIES
    timeout_s: float = 0.0
    memory_bytes: int = 0
    max_failed_inputs: float = 0.0

    def fill_in(self, options: RunOptions) -> RunOptions:
        """The options of a job, with these defaults for those that it does not set."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        missing = {name: value for name, value in values.items() if getattr(options, name) is None}
        is_default = bool(missing.get("memory_bytes"))
        return replace(options, **missing, has_default_memory=is_default)


@dataclass(frozen=True, slots=True)
class CoordinationConfig:
    """Timeouts, intervals and limits.

    Attributes:
        scheduler: Settings of each job's scheduler.
        policy: Which job gets a free slot of this node.
        job: Defaults for jobs that this node accepts.
        sizes: From which sizes on a job is warned.
        voters: Size of a job's group when the cluster is large enough; with 0, it survives as
            many lost nodes as tags do.
        call_timeout_s: Timeout of one call to another node.
        commit_timeout_s: Timeout of one proposal, barrier or change of voters.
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
        gather_s: How long successes that nothing depends on yet wait for a common commit.
        run_ahead_s: How long a job that its first coordinator runs alone may take, so that it is
            committed together with its end. The response to its submission waits that long at most.
            Keep it below `raft.first_entry_delay`, or an empty entry takes a sync before it.
        slot_work_s: How long several short attempts that share a slot may take together.
        queued_s_max: How long an attempt may wait on its node before it goes back to the
            coordinator, if it gets no backups or asks for resources.
        queued_backed_s_max: Replaces `queued_s_max` for attempts that get backups and ask for no
            resources.
        inputs_wait_s: How long an attempt that has read all its inputs waits for more, before it is
            checked whether others need its slot.
        settle_s: How long a call to a voter waits for an election to end, or for a majority to
            confirm the leader.
        pause_min_s: First pause between two rounds of finding a coordinator; it then doubles.
        pause_max_s: Longest pause between two rounds of finding a coordinator.
        rest_max_s: The longest time for which a node requests no work of a job that fails on it.
        all_failing_s: How long a job goes on while its attempts fail on every node that may run it.
        offer_interval_s: Interval of offers to a node that does not respond to them.
        silence_s: How long a node that runs attempts may be silent before it is asked for a
            heartbeat.
        keepalive_s: Interval of the heartbeats of a node that runs attempts.
        idle_check_s: Interval of the heartbeats of a node that knows a job but runs none of its
            attempts.
        give_up_s: How long a node keeps a job that has no coordinator.
        unseen_grace_s: How long a new coordinator waits for nodes that it has not seen alive yet,
            and any coordinator for a node of the job's release, before the job starts again.
        upkeep_interval_s: Interval of the checks of a group's voters.
        voter_missing_s: How long a voter may be absent before it is replaced.
        voters_lost_s: How long a job may lack most of its voters before waiting clients get an
            error, and it can be killed without them.
        holder_missing_s: How long readers wait for the node that holds temporary results if no
            other can recompute them, as during an upgrade.
        abandoned_s: How long a Raft group waits for its job before it ends.
        resolve_timeout_s: Timeout of reading the tags among a job's inputs.
        keep_inputs_after_s: Age at which a job's inputs get protected from garbage collection.
        sweep_interval_s: Interval of the checks of groups that have no leader.
        garbage_interval_s: Interval of the searches for files of ended jobs on the node.
        offers_max: Maximum number of offers that a coordinator sends in one turn.
        turn_attempts_max: Maximum number of attempts that the heartbeats of one turn report and
            request; it keeps a turn from blocking the event loop.
        answer_inputs_max: A response assigns tasks until they have this many inputs, which take at
            least 100 bytes each. The node is then offered the rest.
        unreached_max: How often a task may miss inputs that only one node cannot reach, until they
            are recomputed.
        sum_timeout_s: How long a node may take to sum the sizes of its outputs before they are
            recomputed.
        archive_pause_s: Pause between attempts to archive a job while DDFS is unavailable.
        records_cached_max: Archived jobs that a node caches.
        summaries_cached_max: Summaries and sizes of archived jobs that a node caches.
        listen_s: Interval of collecting the lines that a job's tasks print.
        wire: The highest wire version that this node uses; tests lower it to imitate older nodes.
    """

    scheduler: SchedulerConfig = field(default_factory=SchedulerConfig)
    policy: Policy = Policy.PRIORITY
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

    def backoff(self) -> Backoff:
        """The pauses between the retries of one operation."""
        return Backoff(self.pause_min_s, self.pause_max_s)
