"""Defines `Schedule`, the data that describes everything that happens in a simulated run.

One JSON file holds the size of the cluster, its workloads, and its faults with their times.
Schedules are written by hand or by `campaign/swarm.py`, and reduced by `campaign/shrink.py`.
`campaign/execute.py` runs one in the simulator, and `real/` runs what it can of one on real
processes. `faults.py` defines a fault's `kind`, and `targets.py` its `target`.
"""

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated

import msgspec

from peerdisco.spec.resources import GPUS_MAX
from peerdisco_dht.layout.layout import CAPACITY_MAX
from peerdisco_sim.version import code_version

FORMAT = 1
NODES_MAX = 10_000
FAULTS_MAX = 100_000
DURATION_S_MAX = 7 * 86400.0
Value = float | int | str | bool
TYPE_NAMES = {int: "a number", float: "a number", str: "a string", bool: "true or false"}
SIGNED = frozenset(("back_s", "by_s"))
"""The parameters that may be negative: `back_s` for "never", and `by_s` for "backwards"."""
SHARES = frozenset(("loss", "duplicate", "reorder", "chance", "free_share"))
"""The parameters that are fractions or probabilities, and so cannot exceed 1."""


class BadSchedule(ValueError):
    """Raised for an invalid schedule, before anything runs. The message names the field."""


class Fault(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One fault in a schedule.

    Attributes:
        at: Seconds after the fault phase began.
        kind: A key of `faults.FAULTS`.
        target: A node's name ("n3") or a selector that reads the cluster's state when the fault
            fires ("coordinator", "leader:new", "holder:last", ...; see `targets.py`). Empty for
            faults that concern the whole network.
        params: The parameters; each kind has defaults.
    """

    at: float
    kind: str
    target: str = ""
    params: dict[str, Value] = {}


class WorkloadSpec(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A workload that runs during the fault phase.

    Attributes:
        kind: A key of `workloads.WORKLOADS`.
        params: The parameters; each kind has defaults.
    """

    kind: str
    params: dict[str, Value] = {}


class Place(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The zone and capacity of a node.

    Attributes:
        zone: The configured failure domain; if empty, the node is its own zone.
        capacity: The node's share of the data, relative to others.
        stores: Whether the node stores data at all.
        memory_bytes: The memory that tasks may reserve; 0 if it is unknown.
        ephemeral: Whether it only runs tasks; then `stores` must be false.
    """

    zone: str = ""
    capacity: Annotated[int, msgspec.Meta(ge=1, le=CAPACITY_MAX)] = 1
    stores: bool = True
    slots: Annotated[int, msgspec.Meta(ge=1)] = 2
    memory_bytes: Annotated[int, msgspec.Meta(ge=0)] = 0
    gpus: Annotated[int, msgspec.Meta(ge=0, le=GPUS_MAX)] = 0
    labels: tuple[str, ...] = ()
    ephemeral: bool = False


class Schedule(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """Everything that determines a simulated run.

    Attributes:
        format: The version of the file format.
        seed: Seeds everything that is not listed here: delays, torn writes, draws.
        nodes: The initial number of daemons.
        places: The zones and resources of the first nodes; all others have the defaults.
        duration_s: Length of the fault phase, in virtual seconds.
        knobs: Settings of the product that differ from their defaults, by name.
        network: Fields of `network.Conditions` that hold while no fault changes them.
        faults: The faults, in order of time.
        checkers: Names of the checkers; empty for all.
        trusting: Whether a machine is destroyed whenever the cluster reports that it can lose
            one; see `trust.py`.
        heal: Whether a core of machines is healed after the fault phase, and must then settle.
        script: A function of `scenarios/` that runs this instead of workloads and faults.
        why: Why this schedule is kept: the failure that it found.
        code: The version that wrote it; only a hint, since any change of the code changes the run.
    """

    format: int = FORMAT
    seed: int = 1
    nodes: int = 5
    places: tuple[Place, ...] = ()
    duration_s: float = 60.0
    knobs: dict[str, Value] = {}
    network: dict[str, float] = {}
    workloads: tuple[WorkloadSpec, ...] = ()
    faults: tuple[Fault, ...] = ()
    checkers: tuple[str, ...] = ()
    trusting: bool = False
    heal: bool = True
    script: str = ""
    why: str = ""
    code: str = ""

    def encode(self) -> bytes:
        """Encode the schedule as indented JSON, stamped with the code's version."""
        stamped = msgspec.structs.replace(self, code=self.code or code_version())
        return msgspec.json.format(msgspec.json.encode(stamped), indent=1) + b"\n"


def check_params(owner: str, params: Mapping[str, Value], defaults: Mapping[str, Value]) -> None:
    """Validate the parameters of a fault or a workload.

    Raises BadSchedule if a value is invalid, or if a parameter is not among `defaults`.
    """
    for name, value in params.items():
        if name not in defaults:
            raise BadSchedule(
                f"{owner} has no parameter {name!r}; choose from {', '.join(defaults)}"
            )
        expected = TYPE_NAMES[type(defaults[name])]
        if TYPE_NAMES[type(value)] != expected:
            raise BadSchedule(f"{name} of {owner} must be {expected}, not {value!r}")
        if isinstance(value, str | bool):
            continue
        least = -math.inf if name in SIGNED else 0
        most = 1 if name in SHARES else math.inf
        if not (least <= value <= most and math.isfinite(value)):
            raise BadSchedule(f"{name} of {owner} cannot be {value}")


def decode_schedule(data: bytes) -> Schedule:
    """Decode and validate a schedule from JSON. Raises BadSchedule."""
    try:
        schedule = msgspec.json.decode(data, type=Schedule)
    except msgspec.MsgspecError as error:
        raise BadSchedule(f"this is not a schedule: {error}") from None
    if schedule.format != FORMAT:
        raise BadSchedule(f"format {schedule.format} is not supported; expected {FORMAT}")
    if not 1 <= schedule.nodes <= NODES_MAX:
        raise BadSchedule(f"nodes must be between 1 and {NODES_MAX}, not {schedule.nodes}")
    if not 0 < schedule.duration_s <= DURATION_S_MAX:
        raise BadSchedule(
            f"duration_s must be above 0 and at most {DURATION_S_MAX:g}, not {schedule.duration_s}"
        )
    if len(schedule.faults) > FAULTS_MAX:
        raise BadSchedule(f"a schedule can have at most {FAULTS_MAX} faults")
    if sum(not place.stores for place in schedule.places[: schedule.nodes]) == schedule.nodes:
        raise BadSchedule("no place stores data; at least one node needs `stores: true`")
    if any(
        listed.ephemeral and (listed.stores or not n) for n, listed in enumerate(schedule.places)
    ):
        raise BadSchedule("an ephemeral node needs `stores: false`, and cannot be the first node")
    return schedule


def read_schedule(path: Path) -> Schedule:
    """Read and validate a schedule file. Raises BadSchedule or OSError."""
    return decode_schedule(path.read_bytes())
