"""Schedules as files: what is written is read, and nonsense is refused by name."""

import msgspec
import pytest

from peerdisco_sim.campaign.execute import check
from peerdisco_sim.run.schedule import BadSchedule, Fault, Schedule, WorkloadSpec, decode_schedule

pytestmark = pytest.mark.quick


def schedule(**changes):
    usual = Schedule(faults=(Fault(1.0, "kill", "n1"),))
    return msgspec.structs.replace(usual, **changes)


def test_schedule_survives_encoding_and_decoding():
    written = schedule(
        knobs={"raft.append_entries_max": 1},
        workloads=(WorkloadSpec("tags", {"clients": 2}),),
        why="because",
    )
    again = decode_schedule(written.encode())
    assert msgspec.structs.replace(written, code=again.code) == again
    assert "Python" in again.code


@pytest.mark.parametrize(
    ("data", "complaint"),
    [
        (b"{", "not a schedule"),
        (b'{"format": 99}', "format 99"),
        (b'{"nodes": 0}', "nodes"),
        (b'{"faults": [{"kind": "kill"}]}', "at"),
        (b'{"duration_s": -5}', "-5"),
        (b'{"fualts": []}', "fualts"),
        (b'{"faults": [{"at": 1, "kind": "kill", "victim": "n1"}]}', "victim"),
        (b'{"workloads": [{"name": "tags"}]}', "name"),
        (b'{"places": [{"capacity": 0}]}', "capacity"),
        (b'{"nodes": 1, "places": [{"stores": false}, {}]}', "no place"),
    ],
)
def test_invalid_schedule_json_is_rejected(data, complaint):
    with pytest.raises(BadSchedule, match=complaint):
        decode_schedule(data)


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [
        ({"faults": (Fault(1.0, "earthquake", "n1"),)}, "earthquake"),
        ({"faults": (Fault(1.0, "kill", "n1", {"depth": 1}),)}, "depth"),
        ({"faults": (Fault(1.0, "kill", "n1", {"back_s": "soon"}),)}, "a number, not 'soon'"),
        ({"faults": (Fault(1.0, "crash_at_step", "n1", {"power": 1}),)}, "true or false"),
        ({"faults": (Fault(1.0, "disk_error", "n1", {"what": "seek"}),)}, "read, write, sync"),
        ({"faults": (Fault(1.0, "kill"),)}, "target"),
        ({"faults": (Fault(1.0, "kill", "coordinater"),)}, "coordinater"),
        ({"faults": (Fault(1.0, "kill", "leader:old"),)}, "leader:old"),
        ({"faults": (Fault(-1.0, "kill", "n1"),)}, "beginning"),
        ({"knobs": {"raft.colour": 1}}, "raft.colour"),
        ({"knobs": {"raft.snapshot_entries": "many"}}, "many"),
        ({"workloads": (WorkloadSpec("chess"),)}, "chess"),
        ({"workloads": (WorkloadSpec("tags", {"players": 2}),)}, "players"),
        ({"workloads": (WorkloadSpec("tags", {"clients": "two"}),)}, "two"),
        ({"checkers": ("taste",)}, "taste"),
        ({"network": {"mood": 1.0}}, "mood"),
        ({"network": {"loss": 7.0}}, "loss of the network cannot be 7.0"),
        ({"network": {"latency_s_min": -7.0}}, "latency_s_min"),
        ({"knobs": {"raft.snapshot_entries": -1}}, "cannot be -1"),
        ({"faults": (Fault(1.0, "bit_rot", "n1", {"files": -1}),)}, "files of bit_rot"),
    ],
)
def test_unknown_names_and_invalid_values_are_reported(changes, complaint):
    with pytest.raises(BadSchedule, match=complaint):
        check(schedule(**changes))
