"""Generates a random schedule from a seed: cluster size, settings, workloads and faults.

This is swarm testing: each seed omits most kinds of faults and most settings, because enabling
everything always tests just one mix, and faults mask each other. Everything is drawn in advance;
only the selectors of `run/targets.py` are resolved when a fault fires.
"""

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from peerdisco.spec.wire_versions import OLDEST_WIRE
from peerdisco_sim.run.faults import FAULTS, NODE_FAULTS
from peerdisco_sim.run.schedule import Fault, Place, Schedule, Value, WorkloadSpec
from peerdisco_sim.run.settings import draw_settings
from peerdisco_sim.streams import Stream, stream
from peerdisco_sim.workloads.duties import PROGRESS_S, SETTLED_S
from peerdisco_sim.workloads.resources import equipped_places
from peerdisco_sim.workloads.tombstones import SHORT_TOMBSTONES
from peerdisco_sim.workloads.turnover import SHORT_LEASES

DURATION_S = 60.0
FAULTS_PER_S = (0.3, 2.0)
SIZES = (3, 3, 4, 5, 5, 5, 7)
SETTING_SHARES = (0.0, 0.15, 0.4)
KINDS_SHARE = 0.4
KINDS_MIN = 3
QUIET_START_S = 1.0
ACCEPTABLE_LOSS = 0.02
UNIFORM_SHARE = 0.6
TRUSTING_SHARE = 0.65
"""The fraction of seeds that destroy as many machines as `status` says the cluster can lose."""
FOREIGN_SHARE = 0.5
"""The fraction of pipeline workloads that use a worker written in another language."""
SCATTER_SHARE = 0.4
"""The fraction of seeds whose `PLAIN_JOBS` are replaced by nondeterministic jobs."""
WRITTEN_SHARE = 0.3
"""The fraction of seeds whose nondeterministic jobs write their output to a tag."""
FILLED_EVERY_S = 15.0
"""The mean seconds between the extra `disk_full` faults in seeds whose jobs write a tag."""
PLAIN_JOBS = ("wordcount", "sort", "join")
TOTAL_ORDER_SHARE = 0.4
"""The fraction of seeds whose remaining `PLAIN_JOBS` are replaced by total-order sorts."""
RESOURCES_SHARE = 0.05
"""The fraction of seeds whose workloads are replaced by jobs that request resources."""
ITEMS_SHARE = 0.12
"""The fraction of seeds whose first workload is replaced by one of `ITEM_JOBS`."""
ITEM_JOBS = ("map", "executor")
COLLECTED_SHARE = 0.3
"""The probability that a substituted workload runs alone, with leases short enough to expire."""
REUSE_SHARE = 0.12
"""The fraction of seeds without item jobs whose first workload becomes `reuse`."""
LIBRARIES_SHARE = 0.05
"""The fraction of seeds without item or reuse jobs whose first workload becomes `libraries`."""
DIRTY_SHARE = 0.16
"""The probability that `dirty` replaces the first workload, if no earlier substitute did."""
SOURCE_LOST_EVERY_S = 6.0
"""The mean seconds between extra faults that destroy the inputs of `dirty`'s running reduces."""
SCANS_SHARE = 0.12
"""The probability that `scans` replaces the first workload, if no earlier substitute did."""
DECISION_HIT_EVERY_S = 5.0
"""The mean seconds between extra faults that strike just after a `scans` job makes a decision."""
APPENDS_SHARE = 0.08
"""The probability that `appends` replaces the first workload, if no earlier substitute did."""
COMMIT_HIT_EVERY_S = 4.0
"""The mean seconds between extra faults that strike while an `appends` job commits its output."""
LIMITED_SHARE = 0.12
"""The probability that `limited` replaces the first workload, if no earlier substitute did."""
TOMBSTONES_SHARE = 0.08
"""The probability that `tombstones` replaces all workloads, if no earlier substitute was chosen."""
ABSENT_SHARES = (0.45, 0.65)
"""The minimum and maximum fraction of a `tombstones` run for which one node is absent."""
CALM_FAULTS_EVERY = 5
"""A `tombstones` run keeps one in this many faults, because removing tombstones needs all nodes."""
UPGRADED_SHARE = 0.1
"""The probability of running jobs during a fast upgrade, if no earlier substitute was chosen."""
SCHEDULES_SHARE = 0.12
"""The probability that `schedules` replaces all workloads, if no earlier substitute was chosen."""
SCHEDULER_HIT_EVERY_S = 6.0
"""The mean seconds between the extra clock jumps, partitions and power cuts of `schedules` runs."""
SHARING_SHARE = 0.06
"""The probability that `sharing` replaces the first workload, if no earlier substitute did."""
STATEMENTS_SHARE = 0.15
"""The same for `statements`, which is drawn after `sharing`."""
OVERLAP_SHARE = 0.25
"""The same for `overlap`, which is drawn last."""
SLOW_LINKS_SHARE = 0.01
"""The fraction of seeds that run `uploads` on slow links, without any other fault."""
SUBSTITUTES = (
    *("foreign", "libraries", "total_order", "written", "resources", "reuse", "dirty", "scans"),
    *("appends", "limited", "tombstones", "versions", "schedules"),
    *ITEM_JOBS,
    *("holds", "notifications", "repeats", "sharing", "statements", "duties", "overlap"),
    "uploads",
)
"""Workloads that the generator never picks directly, and only substitutes for other workloads."""
EPHEMERAL_SHARE = 0.15
"""The fraction of seeds that add ephemeral nodes to the cluster."""
RECLAIMED_EVERY_S = 12.0
MOVER_FAULTS = ("mover_crash", "mover_hang")
MOVER_FAULTS_SHARE = 0.3
"""The fraction of seeds with `MOVER_FAULTS`.

These stop no node, so they are added to the others.
"""
MOVER_FAULT_EVERY_S = 10.0
DRAWN_FAULTS = tuple(
    kind
    for kind in FAULTS
    if kind not in ("reclaim", "disk_restore", "file_loss", *MOVER_FAULTS, *NODE_FAULTS)
)
FAULTY_NODE_SHARE = 0.12
"""The fraction of seeds with `NODE_FAULTS`."""
FAULTY_NODE_S = 36.0
"""How long the first of these faults lasts. Other faults wait, so that rule V5 applies."""
FAULTY_NODE_EVERY_S = 8.0
LASTING_FAULT_SHARE = 0.08
"""The fraction of seeds that test rule V6, on three nodes or on nine."""
BRIEF_FAULT_S = 6.0
SLOWDOWNS = (30.0, 60.0, 120.0)
"""Slow workers ensure that a job has tasks and outputs on the node that becomes faulty."""
AFTERMATH_S = 10.0
"""The time for a selector to find its node, and for that node to store data again at the end."""
LASTING_FAULT_TARGETS = ("performer", "coordinator", "leader:layout", "worker", "any")
COUNTED_WORK = ("blobs", "tags", "ingest", "pagerank", "small_jobs", *PLAIN_JOBS)
COUNTED_SHARE = 0.7
"""The fraction of seeds with `COUNTED_WORK` that also test the counts of copies."""
FILES_LOST_EVERY_S = 12.0
ARCHIVE_HIT_EVERY_S = 20.0
RARE_SCANS: Mapping[str, Value] = {
    "storage.repair_interval_s": 200.0,
    "storage.scrub_period_s": 14 * 86400.0,
}
"""No periodic scan may correct a wrong count, but a late scan must move the stand-ins' copies."""
RESTORE_SHARE = 0.08
RESTORE_UNTIL_S = 14.0
"""Other faults wait until a restore is over, because only a reachable node can detect a restore."""
LARGE_SHARE = 0.4
"""The fraction of seven-node clusters that are replaced by nine nodes in zones."""
LARGE_ZONES = ("aaabbbccc", "abcabcabc", "aaaabbbcc", "aaaaabbcc", "aaaabbbcd")
NODES_TO_SPARE = 5
"""The minimum size of a cluster in which one node may store no data."""

type Draw = Callable[[Stream], Value]

TARGETS: Mapping[str, Sequence[str]] = {
    "partition": ("half", "minority", "leader:new", "coordinator", "any", "holder:last", "writer"),
    "swizzle": ("half", "minority", "all"),
    "disk_loss": ("any", "follower", "worker"),
    "bit_rot": ("any", "holder:last", "all"),
    "worker_kill": ("worker",),
    "pause": ("any", "any:2", "coordinator", "leader:layout", "leader:new", "worker", "follower"),
    "clog": ("any", "half", "coordinator", "leader:layout", "writer"),
    "clock_jump": ("any", "all", "coordinator"),
}
"""The possible targets of each kind of fault, chosen uniformly. Others use `_DEFAULT_TARGETS`."""

_DEFAULT_TARGETS = (
    "any",
    "any",
    "coordinator",
    "leader:new",
    "leader:layout",
    "follower",
    "worker",
    "holder:last",
    "writer",
    "joined:new",
)
_WEIGHTS = {"join": 0.15, "disk_loss": 0.1, "clock_jump": 0.3, "disk_full": 0.5}
"""The relative frequency of a kind of fault; 1 if it is not listed."""

_PARAMS: Mapping[str, Mapping[str, Draw]] = {
    "kill": {"back_s": lambda d: _draw_seconds(d, 0.2, 15.0)},
    "power_cut": {"back_s": lambda d: _draw_seconds(d, 0.5, 15.0)},
    "crash_at_step": {
        "steps": lambda d: d.choice((1, 2, 3, 5, 8, 13, 21, 34, 55)),
        "power": lambda d: d.random() < 0.7,
        "back_s": lambda d: _draw_seconds(d, 0.5, 10.0),
    },
    "stop": {"back_s": lambda d: _draw_seconds(d, 0.2, 10.0)},
    "pause": {"for_s": lambda d: _draw_seconds(d, 0.2, 10.0)},
    "slow": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 10.0),
        "step_s": lambda d: _draw_seconds(d, 0.0005, 0.01),
    },
    "clock_jump": {"by_s": lambda d: d.choice((-3600.0, -5.0, -0.5, 0.5, 5.0, 3600.0, 1e6))},
    "partition": {
        "for_s": lambda d: _draw_seconds(d, 0.5, 15.0),
        "clients": lambda d: d.random() < 0.3,
    },
    "one_way": {"for_s": lambda d: _draw_seconds(d, 0.5, 12.0), "mute": lambda d: d.random() < 0.5},
    "cut_link": {"for_s": lambda d: _draw_seconds(d, 0.5, 20.0)},
    "clog": {"for_s": lambda d: _draw_seconds(d, 0.2, 5.0)},
    "swizzle": {"for_s": lambda d: _draw_seconds(d, 3.0, 15.0)},
    "degrade": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 15.0),
        "latency_s_max": lambda d: _draw_seconds(d, 0.002, 0.3),
        "loss": lambda d: d.choice((0.0, 0.02, 0.1, 0.3)),
        "duplicate": lambda d: d.choice((0.0, 0.1, 0.5)),
        "reorder": lambda d: d.choice((0.0, 0.1, 0.5)),
        "bytes_per_s": lambda d: d.choice((0.0, 0.0, 1e6)),
    },
    "bad_link": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 15.0),
        "latency_s_max": lambda d: _draw_seconds(d, 0.01, 0.5),
        "loss": lambda d: d.choice((0.0, 0.1, 0.5)),
    },
    "disk_error": {
        "for_s": lambda d: _draw_seconds(d, 0.2, 6.0),
        "what": lambda d: d.choice(("read", "write", "sync")),
    },
    "disk_full": {"for_s": lambda d: _draw_seconds(d, 0.5, 8.0)},
    "disk_low": {
        "for_s": lambda d: _draw_seconds(d, 2.0, 20.0),
        "free_share": lambda d: d.choice((0.05, 0.01)),
    },
    "disk_slow": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 10.0),
        "factor": lambda d: d.choice((3.0, 30.0, 200.0)),
    },
    "bit_rot": {"files": lambda d: d.randint(1, 3)},
    "disk_loss": {"back_s": lambda d: _draw_seconds(d, 1.0, 10.0)},
    "worker_crash": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 8.0),
        "chance": lambda d: d.choice((0.05, 0.3, 1.0)),
    },
    "worker_hang": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 8.0),
        "chance": lambda d: d.choice((0.05, 0.3)),
    },
    "worker_leak": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 10.0),
        "responses": lambda d: d.choice((3, 8, 20)),
    },
    "worker_lie": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 10.0),
        "chance": lambda d: d.choice((0.3, 1.0)),
    },
    "worker_slow": {
        "for_s": lambda d: _draw_seconds(d, 1.0, 10.0),
        "factor": lambda d: d.choice((5.0, 20.0, 100.0)),
    },
}


def generate(
    seed: int,
    workloads: Mapping[str, object],
    *,
    duration_s: float = DURATION_S,
    nodes: int | None = None,
) -> Schedule:
    """Generate the random schedule for a seed.

    The schedule runs some of `workloads`, and its fault phase lasts `duration_s`. The cluster size
    is random too, unless `nodes` is given.
    """
    may_last = nodes is None and duration_s >= DURATION_S and "duties" in workloads
    if may_last and _is_chosen(seed, "lasting", LASTING_FAULT_SHARE):
        return with_lasting_fault(seed)
    if may_last and _is_chosen(seed, "uploads", SLOW_LINKS_SHARE):
        return with_slow_links(seed, megabits=stream(seed, "swarm", "rate").choice((2, 5, 10)))
    schedule = _draw_base_schedule(seed, workloads, duration_s, nodes)
    is_restored = nodes is None and _is_chosen(seed, "restored", RESTORE_SHARE)
    # Some workloads stop nodes by themselves, or expect that no version of a tag is lost.
    if is_restored and not {"upgrade", "versions"} & {spec.kind for spec in schedule.workloads}:
        return with_restored_disk(schedule)
    if nodes is None and _is_chosen(seed, "faulty", FAULTY_NODE_SHARE):
        return with_faulty_node(schedule)
    kinds = {spec.kind for spec in schedule.workloads}
    is_counted = _is_chosen(seed, "counted", COUNTED_SHARE) and "repeats" in workloads
    if is_counted and kinds.intersection(COUNTED_WORK) and not kinds & {"upgrade", "turnover"}:
        schedule = with_uncertain_copies(schedule)
    if _is_chosen(seed, "movers", MOVER_FAULTS_SHARE):
        schedule = _with_mover_faults(schedule)
    if nodes is None and _is_chosen(seed, "ephemeral", EPHEMERAL_SHARE):
        return with_ephemeral(schedule)
    is_largest = nodes is None and schedule.nodes == max(SIZES)
    if is_largest and _is_chosen(seed, "large", LARGE_SHARE):
        return with_zones(schedule)
    return schedule


def with_uncertain_copies(schedule: Schedule) -> Schedule:
    """Add files that vanish, and jobs whose equal results are purged and stored again."""

    def fault(at: float, draws: Stream) -> Fault:
        back_s = _draw_seconds(draws, 0.2, 8.0)
        return Fault(at, "file_loss", "any", {"back_s": back_s, "share": draws.choice((0.2, 1.0))})

    work = [spec for spec in schedule.workloads if spec.kind != "blobs"]
    schedule = replace(
        schedule,
        workloads=(WorkloadSpec("blobs"), WorkloadSpec("repeats"), *work),
        knobs={**schedule.knobs, **RARE_SCANS},
    )
    return with_late_archives(_with_recurring(schedule, "lost files", FILES_LOST_EVERY_S, fault))


def with_late_archives(schedule: Schedule, every_s: float = ARCHIVE_HIT_EVERY_S) -> Schedule:
    """Add faults that hold back a coordinator's traffic while it archives a job."""

    def fault(at: float, draws: Stream) -> Fault:
        for_s = _draw_seconds(draws, 2.0, 9.0)
        return Fault(at, "clog", "coordinator:archiving", {"for_s": for_s})

    return _with_recurring(schedule, "late archives", every_s, fault)


def with_restored_disk(schedule: Schedule) -> Schedule:
    """Begin a schedule by restoring a snapshot of one node, instead of by its first faults."""
    age_s = _draw_seconds(stream(schedule.seed, "swarm", "restore"), 0.1, 3.0)
    restore = Fault(QUIET_START_S, "disk_restore", "any", {"age_s": age_s})
    later = (fault for fault in schedule.faults if fault.at > RESTORE_UNTIL_S)
    return replace(schedule, faults=(restore, *later), trusting=False)


def with_faulty_node(schedule: Schedule) -> Schedule:
    """Begin a schedule with one long fault that gossip cannot see, and add short ones later."""

    def fault(at: float, draws: Stream, for_s: float | None = None) -> Fault:
        params: dict[str, Value] = {"for_s": for_s or _draw_seconds(draws, 1.0, 20.0)}
        kind = draws.choice(NODE_FAULTS)
        for name, choices in FAULTS[kind].choices.items():
            params[name] = draws.choice(choices)
        return Fault(at, kind, "any", params)

    first = fault(QUIET_START_S, stream(schedule.seed, "swarm", "faulty node"), FAULTY_NODE_S)
    schedule = _with_recurring(schedule, "faulty nodes", FAULTY_NODE_EVERY_S, fault)
    delayed = (replace(fault, at=fault.at + FAULTY_NODE_S) for fault in schedule.faults)
    later = (fault for fault in delayed if fault.at < schedule.duration_s)
    return replace(schedule, faults=(first, *later))


def with_lasting_fault(
    seed: int, *, nodes: int = 0, kind: str = "", target: str = "", **params: Value
) -> Schedule:
    """Return a schedule in which one or two nodes are faulty until the `duties` workload is due.

    Before that, the first node is blocked briefly, so that some blobs lack a copy. Arguments that
    are omitted are drawn at random.
    """
    draws = stream(seed, "swarm", "lasting fault")
    nodes = nodes or draws.choice((3, 9))
    kind = kind or draws.choice(NODE_FAULTS)
    target = target or draws.choice((*LASTING_FAULT_TARGETS, *["any:2"] * (nodes >= max(SIZES))))
    drawn = {name: draws.choice(choices) for name, choices in FAULTS[kind].choices.items()}
    for_s = PROGRESS_S + 1
    brief = Fault(SETTLED_S, "tcp_blocked", "n1", {"for_s": BRIEF_FAULT_S})
    slow = Fault(
        SETTLED_S,
        "worker_slow",
        "all",
        {"for_s": 2 * BRIEF_FAULT_S, "factor": draws.choice(SLOWDOWNS)},
    )
    lasting = Fault(SETTLED_S + BRIEF_FAULT_S, kind, target, {**drawn, **params, "for_s": for_s})
    return Schedule(
        seed=seed,
        nodes=nodes,
        duration_s=lasting.at + for_s + AFTERMATH_S,
        knobs={**RARE_SCANS},
        workloads=(WorkloadSpec("duties"),),
        faults=(slow, brief, lasting),
    )


def with_slow_links(seed: int, *, megabits: float, nodes: int = 3, **params: Value) -> Schedule:
    """Return a schedule in which each machine sends at this rate, while `uploads` runs."""
    lossless = dict.fromkeys(("loss", "duplicate", "reorder"), 0.0)
    for_s = 20.0 + 200.0 / megabits
    slow = {**lossless, "latency_s_max": 0.005, "bytes_per_s": megabits * 125_000}
    return Schedule(
        seed=seed,
        nodes=nodes,
        duration_s=SETTLED_S + for_s,
        workloads=(WorkloadSpec("uploads", params),),
        faults=(Fault(SETTLED_S, "degrade", "", {**slow, "for_s": for_s}),),
    )


def with_zones(schedule: Schedule) -> Schedule:
    """Change a schedule to use nine nodes in failure zones, and to cut off one zone.

    The new schedule also destroys machines whenever `status` says that this is safe.
    """
    draws = stream(schedule.seed, "swarm", "zones")
    zones = draws.choice(LARGE_ZONES)
    places = zip((*schedule.places, *[Place()] * len(zones)), zones, strict=False)
    cut = draws.choice(zones)
    victims = ",".join(f"n{number}" for number, zone in enumerate(zones, 1) if zone == cut)
    at = round(draws.uniform(QUIET_START_S, schedule.duration_s), 3)
    outage = Fault(at, "partition", victims, {"for_s": _draw_seconds(draws, 5.0, 20.0)})
    return replace(
        schedule,
        nodes=len(zones),
        places=tuple(replace(place, zone=zone) for place, zone in places),
        faults=tuple(sorted([*schedule.faults, outage], key=lambda fault: fault.at)),
        trusting=True,
    )


def with_ephemeral(schedule: Schedule) -> Schedule:
    """Add ephemeral nodes to a schedule, with faults that periodically destroy all of them."""
    draws = stream(schedule.seed, "swarm", "reclaims")
    permanent = (*schedule.places, *[Place()] * schedule.nodes)[: schedule.nodes]
    places = (*permanent, *[Place(stores=False, ephemeral=True)] * draws.randint(2, 4))
    faults = list(schedule.faults)
    at = QUIET_START_S
    while (at := at + draws.uniform(0.0, 2 * RECLAIMED_EVERY_S)) < schedule.duration_s:
        faults.append(
            Fault(round(at, 3), "reclaim", params={"back_s": _draw_seconds(draws, 0.5, 10.0)})
        )
    faults.sort(key=lambda fault: fault.at)
    return replace(schedule, nodes=len(places), places=places, faults=tuple(faults))


def _draw_base_schedule(
    seed: int, workloads: Mapping[str, object], duration_s: float, nodes: int | None
) -> Schedule:
    """Generate the basic random schedule for a seed.

    It has no ephemeral nodes, no large zones, and no faults of data transfer processes.
    """
    draws = stream(seed, "swarm")
    count = nodes or draws.choice(SIZES)
    knobs = draw_settings(stream(seed, "swarm", "knobs"), draws.choice(SETTING_SHARES))
    names = [name for name in workloads if name not in SUBSTITUTES]
    work = _draw_workloads(stream(seed, "swarm", "work"), names)
    if any(spec.kind == "turnover" for spec in work):
        # Workloads other than `versions` expect that untagged blobs are kept for a day.
        knobs = {**knobs, **SHORT_LEASES}
        versions = [WorkloadSpec("versions")] if "versions" in workloads else []
        work = (WorkloadSpec("turnover"), *versions)
    if any(spec.kind == "upgrade" for spec in work):
        knobs["coordination.wire"] = OLDEST_WIRE
    for kind, share in (("scatter", SCATTER_SHARE), ("total_order", TOTAL_ORDER_SHARE)):
        if _is_chosen(seed, kind, share) and kind in workloads:
            work = tuple(WorkloadSpec(kind) if spec.kind in PLAIN_JOBS else spec for spec in work)
            work = tuple({spec.kind: spec for spec in work}.values())
    if any(spec.kind in ("pipeline", "scatter", "total_order") for spec in work):
        # These workloads need the newest wire version.
        knobs.pop("coordination.wire", None)
        work = tuple(spec for spec in work if spec.kind != "upgrade")
        if _is_chosen(seed, "foreign", FOREIGN_SHARE):
            work = tuple(
                WorkloadSpec("foreign") if spec.kind == "pipeline" else spec for spec in work
            )
    if "written" in workloads and _is_chosen(seed, "written", WRITTEN_SHARE):
        work = tuple(WorkloadSpec("written") if spec.kind == "scatter" else spec for spec in work)
    if [spec.kind for spec in work] == ["operator"]:
        # The operator needs data that a drained node could lose.
        work = (WorkloadSpec("blobs"), *work)
    schedule = Schedule(
        seed=seed,
        nodes=count,
        places=_draw_places(stream(seed, "swarm", "places"), count),
        duration_s=duration_s,
        knobs=knobs,
        network=_draw_network(draws),
        workloads=work,
        faults=draw_faults(stream(seed, "swarm", "faults"), duration_s),
        trusting=_is_chosen(seed, "trust", TRUSTING_SHARE),
    )
    if any(spec.kind == "written" for spec in work):
        schedule = _with_full_disks(schedule)
    if _is_chosen(seed, "resources", RESOURCES_SHARE) and "resources" in workloads:
        return with_resources(schedule)
    for name, share, kinds in (
        ("has items", ITEMS_SHARE, ITEM_JOBS),
        ("reuses", REUSE_SHARE, ("reuse",)),
        ("libraries", LIBRARIES_SHARE, ("libraries",)),
        ("dirty", DIRTY_SHARE, ("dirty",)),
        ("scans", SCANS_SHARE, ("scans",)),
        ("appends", APPENDS_SHARE, ("appends",)),
        ("limited", LIMITED_SHARE, ("limited",)),
    ):
        if _is_chosen(seed, name, share) and all(needed in workloads for needed in kinds):
            schedule = _with_first(schedule, kinds)
            with_faults = {
                "dirty": with_lost_sources,
                "scans": with_hit_decisions,
                "appends": with_hit_commits,
            }.get(name)
            return with_faults(schedule) if with_faults else schedule
    return _draw_special_work(schedule, workloads)


def _draw_special_work(schedule: Schedule, workloads: Mapping[str, object]) -> Schedule:
    """For some seeds, replace the workloads with one that needs special faults or settings."""
    seed = schedule.seed
    if _is_chosen(seed, "tombstones", TOMBSTONES_SHARE) and "tombstones" in workloads:
        return with_tombstones(schedule)
    if _is_chosen(seed, "upgraded", UPGRADED_SHARE) and "upgrade" in workloads:
        return _with_upgrade(schedule)
    if _is_chosen(seed, "schedules", SCHEDULES_SHARE) and "schedules" in workloads:
        return with_schedules(schedule)
    for name, share in (("sharing", SHARING_SHARE), ("statements", STATEMENTS_SHARE)):
        if _is_chosen(seed, name, share) and name in workloads:
            return _with_first(schedule, (name,))
    if _is_chosen(seed, "overlap", OVERLAP_SHARE) and "overlap" in workloads:
        return with_overlaps(_with_first(schedule, ("overlap",)))
    return schedule


def with_schedules(schedule: Schedule) -> Schedule:
    """Change a fault schedule to test peerdisco's job scheduling feature.

    It gets the workloads for scheduled jobs, with clock jumps, partitions and power cuts.

    Only one clock jumps far back, because runs may repeat if most clocks do that.
    """

    def fault(at: float, draws: Stream) -> Fault:
        far_s = draws.choice((-1e6, -7200.0, 7200.0, 1e6)) if schedule.nodes >= 3 else 1e6
        target = draws.choice(("any", "coordinator", "all"))
        faults = (
            Fault(at, "clock_jump", "n1", {"by_s": far_s}),
            Fault(at, "clock_jump", "all", {"by_s": draws.choice((-5.0, 300.0))}),
            Fault(at, "partition", "coordinator", {"for_s": _draw_seconds(draws, 0.5, 15.0)}),
            Fault(at, "power_cut", target, {"back_s": _draw_seconds(draws, 0.2, 8.0)}),
        )
        return draws.choice(faults)

    schedule = _with_first(schedule, ("schedules",))
    kept = tuple(drawn for drawn in schedule.faults[::2] if drawn.kind != "clock_jump")
    workloads = (*schedule.workloads[:1], WorkloadSpec("holds"), WorkloadSpec("notifications"))
    knobs = {**schedule.knobs, "notifications.tolerance_after_s": 5.0}
    schedule = replace(schedule, workloads=workloads, faults=kept, knobs=knobs)
    return _with_recurring(schedule, "scheduler hits", SCHEDULER_HIT_EVERY_S, fault)


def _with_upgrade(schedule: Schedule) -> Schedule:
    """Change a schedule to test a fast rolling upgrade.

    The upgrade is so fast that a job is still running when the last node of its release is gone.
    """
    knobs = {name: value for name, value in schedule.knobs.items() if name not in SHORT_LEASES}
    work = (WorkloadSpec("wordcount"), WorkloadSpec("upgrade", {"pause_s": 0.5}))
    return replace(schedule, knobs={**knobs, "coordination.wire": OLDEST_WIRE}, workloads=work)


def with_tombstones(schedule: Schedule) -> Schedule:
    """Change a schedule to test permanent deletion while one node is absent for a long time.

    The new schedule uses the `tombstones` workload.

    The other nodes remove deleted registers while the absent node is outside the layout.
    """
    draws = stream(schedule.seed, "swarm", "absence")
    kind, key = draws.choice((("kill", "back_s"), ("pause", "for_s"), ("partition", "for_s")))
    at = draws.uniform(0.1, 0.2) * schedule.duration_s
    absent_s = draws.uniform(*ABSENT_SHARES) * schedule.duration_s
    absence = Fault(round(at, 3), kind, "any", {key: round(absent_s, 3)})
    faults = sorted([*schedule.faults[::CALM_FAULTS_EVERY], absence], key=lambda fault: fault.at)
    fixed = ("coordination.wire", *SHORT_LEASES)
    knobs = {name: value for name, value in schedule.knobs.items() if name not in fixed}
    return replace(
        schedule,
        knobs={**knobs, **SHORT_TOMBSTONES},
        workloads=(WorkloadSpec("tombstones"),),
        faults=tuple(faults),
    )


def with_lost_sources(schedule: Schedule) -> Schedule:
    """Add power cuts that destroy a node's task outputs just after reduce tasks read them."""

    def fault(at: float, draws: Stream) -> Fault:
        back_s = _draw_seconds(draws, 0.2, 5.0)
        after_s = _draw_seconds(draws, 0.1, 0.5)
        return Fault(at, "power_cut", "source", {"back_s": back_s, "after_s": after_s})

    return _with_recurring(schedule, "lost sources", SOURCE_LOST_EVERY_S, fault)


def with_hit_decisions(schedule: Schedule) -> Schedule:
    """Add power cuts that strike just after a job has chosen a query plan at run time.

    They hit either the job's coordinator, or a node whose task outputs contributed to that
    decision.
    """

    def fault(at: float, draws: Stream) -> Fault:
        target = draws.choice(("source:decided", "source:decided", "coordinator:decided"))
        back_s = _draw_seconds(draws, 0.2, 3.0)
        after_s = draws.choice((0.0, 0.0, 0.1, 0.4))
        return Fault(at, "power_cut", target, {"back_s": back_s, "after_s": after_s})

    return _with_recurring(schedule, "hit decisions", DECISION_HIT_EVERY_S, fault)


def with_hit_commits(schedule: Schedule, every_s: float = COMMIT_HIT_EVERY_S) -> Schedule:
    """Add faults that kill a job's coordinator while it commits the job's output."""

    def fault(at: float, draws: Stream) -> Fault:
        back_s = _draw_seconds(draws, 0.2, 2.0)
        after_s = _draw_seconds(draws, 0.001, 0.1)
        return Fault(at, "kill", "coordinator:committing", {"back_s": back_s, "after_s": after_s})

    return _with_recurring(schedule, "hit commits", every_s, fault)


def with_overlaps(schedule: Schedule) -> Schedule:
    """Add low disks, on which overlapping stages release outputs. Half of the seeds have GPUs."""

    def fault(at: float, draws: Stream) -> Fault:
        return Fault(at, "disk_low", "worker", {"for_s": _draw_seconds(draws, 2.0, 10.0)})

    if _is_chosen(schedule.seed, "overlap on GPUs", 0.5):
        schedule = replace(with_resources(schedule), workloads=schedule.workloads[:1])
    return _with_recurring(schedule, "low disks", FILLED_EVERY_S, fault)


def _with_full_disks(schedule: Schedule) -> Schedule:
    def fault(at: float, draws: Stream) -> Fault:
        return Fault(at, "disk_full", "worker", {"for_s": _draw_seconds(draws, 0.5, 8.0)})

    return _with_recurring(schedule, "full disks", FILLED_EVERY_S, fault)


def _with_mover_faults(schedule: Schedule) -> Schedule:
    def fault(at: float, draws: Stream) -> Fault:
        params: dict[str, Value] = {
            "for_s": _draw_seconds(draws, 1.0, 10.0),
            "chance": draws.choice((0.1, 0.5, 1.0)),
        }
        return Fault(at, draws.choice(MOVER_FAULTS), draws.choice(("any", "all")), params)

    return _with_recurring(schedule, "mover faults", MOVER_FAULT_EVERY_S, fault)


def _with_recurring(
    schedule: Schedule, name: str, every_s: float, fault: Callable[[float, Stream], Fault]
) -> Schedule:
    draws = stream(schedule.seed, "swarm", name)
    faults = list(schedule.faults)
    at = QUIET_START_S
    while (at := at + draws.uniform(0.0, 2 * every_s)) < schedule.duration_s:
        faults.append(fault(round(at, 3), draws))
    return replace(schedule, faults=tuple(sorted(faults, key=lambda added: added.at)))


def _with_first(schedule: Schedule, kinds: Sequence[str]) -> Schedule:
    """Replace a schedule's first workload with a random one of `kinds`.

    The new schedule uses the newest protocol version.
    """
    draws = stream(schedule.seed, "swarm", "items")
    work = [WorkloadSpec(draws.choice(kinds))]
    knobs = {name: value for name, value in schedule.knobs.items() if name != "coordination.wire"}
    if draws.random() < COLLECTED_SHARE:
        knobs |= SHORT_LEASES
    else:
        changing_releases = ("upgrade", "versions")
        work += [spec for spec in schedule.workloads[1:] if spec.kind not in changing_releases]
    return replace(schedule, knobs=knobs, workloads=tuple(work))


def with_resources(schedule: Schedule) -> Schedule:
    """Give the machines different resources, and run only jobs that request resources."""
    fixed = ("coordination.wire", "execution.slots", *SHORT_LEASES)
    return replace(
        schedule,
        places=equipped_places(stream(schedule.seed, "swarm", "equipment"), schedule.nodes),
        knobs={name: value for name, value in schedule.knobs.items() if name not in fixed},
        workloads=(WorkloadSpec("resources"),),
    )


def _is_chosen(seed: int, feature: str, share: float) -> bool:
    """Return True for about `share` of all seeds, independently for each feature."""
    return stream(seed, "swarm", feature).random() < share


def _draw_network(draws: Stream) -> dict[str, float]:
    """Choose the network conditions between faults: quiet, lossy, or with high latency."""
    kind = draws.choice(("quiet", "lossy", "far"))
    if kind == "quiet":
        return {}
    if kind == "lossy":
        return {
            "loss": round(draws.uniform(0.001, ACCEPTABLE_LOSS), 4),
            "duplicate": 0.02,
            "reorder": 0.05,
        }
    return {"latency_s_min": 0.005, "latency_s_max": 0.03}


def _draw_places(draws: Stream, count: int) -> tuple[Place, ...]:
    """Choose random zones, capacities and roles for the nodes.

    For most seeds, all nodes are identical.
    """
    if draws.random() < UNIFORM_SHARE:
        return ()
    zones = draws.choice((("",), ("a", "b"), ("a", "b", "c")))
    places = [Place(draws.choice(zones), draws.choice((1, 1, 2, 4))) for _ in range(count)]
    if count >= NODES_TO_SPARE and draws.random() < 0.5:
        places[-1] = Place(stores=False)
    return tuple(places)


def _draw_workloads(draws: Stream, names: list[str]) -> tuple[WorkloadSpec, ...]:
    number = draws.choice((1, 1, 1, 2))
    chosen = draws.sample(names, min(number, len(names)))
    return tuple(WorkloadSpec(name) for name in names if name in chosen)


def draw_faults(
    draws: Stream, duration_s: float, *, rate: float | None = None
) -> tuple[Fault, ...]:
    """Generate random faults of a few kinds, at `rate` per second (a random rate if None)."""
    kinds = [kind for kind in DRAWN_FAULTS if draws.random() < KINDS_SHARE]
    while len(kinds) < KINDS_MIN:
        kinds.append(draws.choice(DRAWN_FAULTS))
    weights = [_WEIGHTS.get(kind, 1.0) for kind in kinds]
    rate = draws.uniform(*FAULTS_PER_S) if rate is None else rate
    faults = []
    at = QUIET_START_S
    while (at := at + draws.expovariate(rate)) < duration_s:
        kind = draws.choices(kinds, weights)[0]
        faults.append(_draw_fault(draws, kind, round(at, 3)))
    return tuple(faults)


def _draw_fault(draws: Stream, kind: str, at: float) -> Fault:
    target = ""
    if FAULTS[kind].needs_target:
        target = draws.choice(TARGETS.get(kind, _DEFAULT_TARGETS))
    params: dict[str, Value] = {name: draw(draws) for name, draw in _PARAMS.get(kind, {}).items()}
    if target == "leader:new":
        # The first moments of a leader are the dangerous ones (Raft, figure 8).
        params["after_s"] = round(draws.uniform(0.0, 0.1), 4)
    return Fault(at, kind, target, params)


def _draw_seconds(draws: Stream, least: float, most: float) -> float:
    """Return a random duration between `least` and `most`, log-uniformly distributed."""
    value: float = least * (most / least) ** draws.random()
    return round(value, 4)
