"""What a node makes of Disco's job packs."""

import struct

import pytest

from peerdisco.foreign.packs import ITEMS_MAX, BadDiscoPack, PackInput, parse_disco
from tests.peerdisco.foreign.packs import MAPREDUCE, PIPELINE, disco_pack

pytestmark = pytest.mark.quick


def stages(jobdict, version=1):
    parsed = parse_disco(disco_pack(jobdict, version=version))
    return [(stage.name, stage.grouping.value) for stage in parsed.stages]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, "map split, map_shuffle group_node, reduce group_all"),
        ({"nr_reduces": "3"}, "map split, map_shuffle group_node, reduce group_label"),
        ({"reduce?": False}, "map split, map_shuffle group_node"),
        ({"map?": False}, "reduce group_all"),
        (
            {"map?": False, "nr_reduces": 2, "reduce_shuffle?": True},
            "reduce group_label, reduce_shuffle group_node",
        ),
    ],
)
def test_a_map_and_a_reduce_become_discos_stages(changes, expected):
    assert expected == ", ".join(map(" ".join, stages({**MAPREDUCE, **changes})))


def test_a_pipeline_has_stages_of_two_or_three_parts_and_labelled_inputs():
    jobdict = {
        **PIPELINE,
        "pipeline": [["a", "split"], ["b", "split", True], ["c", "group_label", True]],
        "inputs": [[7, 0, ["u:a", "u:b"]], "u:c", [0, 5, "u:d"]],
    }
    pack = parse_disco(disco_pack(jobdict, version=2, jobenvs={"A": "b"}))
    assert [("a", False), ("b", True), ("c", True)] == [(s.name, s.concurrent) for s in pack.stages]
    expected = [PackInput(7, ("u:a", "u:b")), PackInput(0, ("u:c",)), PackInput(0, ("u:d",))]
    assert expected == list(pack.inputs)
    assert {"A": "b"} == pack.environment


@pytest.mark.parametrize(
    ("pack", "reason"),
    [
        (b"\xd5\xc0", "invalid header"),
        (disco_pack(MAPREDUCE, magic=1), "invalid header"),
        (struct.pack(">HHIIII", 0xD5C0, 1, 128, 128, 200, 200).ljust(300), "invalid header"),
        (disco_pack(MAPREDUCE)[:-9], "invalid header"),
        (disco_pack(MAPREDUCE, version=3), "unsupported version '3'"),
        (disco_pack({"owner": "ada"}), "jobpack missing key 'prefix'"),
        (disco_pack({**MAPREDUCE, "prefix": "a.b"}), "invalid prefix"),
        (disco_pack({**MAPREDUCE, "input": [3]}), "invalid_job_inputs"),
        (
            disco_pack({**PIPELINE, "pipeline": [], "inputs": [[True, 0, "u:a"]]}, version=2),
            "invalid_job_inputs",
        ),
        (disco_pack(MAPREDUCE, jobenvs={"A=": "b"}), "jobenvs: 'A=' has = in its name"),
        (disco_pack({**MAPREDUCE, "save_results": 1}), "invalid_job_save_results"),
        (disco_pack({**MAPREDUCE, "save_info": "hdfs,x"}), "invalid_job_save_info"),
        (disco_pack({**PIPELINE, "pipeline": [["a", "b"]]}, version=2), "invalid grouping 'b'"),
        (disco_pack({**PIPELINE, "pipeline": ["a"]}, version=2), "Invalid job pipeline"),
        (disco_pack({**PIPELINE, "pipeline": 5}, version=2), "Invalid job pipeline: 5"),
        (disco_pack({**PIPELINE, "pipeline": [["a\n", "split"]]}, version=2), "Invalid job pip"),
        (disco_pack({**MAPREDUCE, "input": [[]] * ITEMS_MAX}), "more than 2000000 lists and"),
        (disco_pack({**MAPREDUCE, "input": ["a"] * 100_001}), "can name at most 100000"),
        (disco_pack({**PIPELINE, "pipeline": [0] * 10_001}, version=2), "at most 10000 stages"),
        (
            disco_pack({**PIPELINE, "pipeline": [["a", "split"]] * 2}, version=2),
            "repeated_pipeline_stages",
        ),
    ],
)
def test_a_bad_pack_is_refused_in_discos_words(pack, reason):
    with pytest.raises(BadDiscoPack, match=reason):
        parse_disco(pack)
