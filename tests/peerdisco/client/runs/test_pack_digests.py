"""A restarted run recognizes the ready-made job packs that earlier releases have recorded."""

import msgspec
import pytest
from msgspec.structs import replace

from peerdisco.client.runs.run import pack_program
from peerdisco.client.steps.pack_digests import hash_pack
from peerdisco.messages import JobSpec, Recipe, Reuse, RunInfo
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec

pytestmark = pytest.mark.ci

SPEC = JobSpec(
    "job@1",
    "me",
    (StageSpec("map", Grouping.SPLIT),),
    (("raw://a",),),
    1,
    "3.11",
    reuse=Reuse((Recipe("key", ()),)),
    run=RunInfo("load.py"),
)


def test_the_digest_is_the_one_that_0_10_0_has_recorded():
    assert hash_pack(SPEC, b"payload") == "507374e3e4c460a0059c"


def test_a_field_of_a_later_release_counts_only_if_it_is_set():
    fields = [("later", int, 0)]
    later = msgspec.defstruct("JobSpec", fields, bases=(JobSpec,), frozen=True)
    spec = later(*msgspec.structs.astuple(SPEC))
    assert hash_pack(spec, b"") == hash_pack(SPEC, b"")
    assert hash_pack(replace(spec, later=1), b"") != hash_pack(SPEC, b"")


def test_a_restarted_run_finds_the_job_of_its_ready_made_pack(start, finish):
    run = finish(
        start("""
        from peerdisco.client.jobs.packing import build_pack
        from peerdisco.client.jobs.planning import plan_job
        from peerdisco.client.names import unique_job_name
        from peerdisco.functions import nop_map

        cluster = peerdisco.connect()
        plan = plan_job({"input": ["raw://a"], "map": nop_map, "cache": True})
        print(cluster.submit(build_pack(cluster, unique_job_name("own"), plan)[0]))
        crash_once()
        """)
    )
    assert (run.status, run.attempts, len(run.jobs)) == (0, 2, 1), run.stderr


def test_the_pack_of_a_run_contains_no_bytecode(cluster, tmp_path):
    """Otherwise, a stored schedule could not run on a later Python."""
    (program := tmp_path / "load.py").write_text("import helper")
    (tmp_path / "helper.py").write_text("def load(): pass")
    options = {"env": {"A": "1"}, "retries": 1, "timeout": 5}
    pack, _ = pack_program(cluster, "load@1", program, ["now"], [], options)
    assert b"def load" in pack
    assert b"CodeType" not in pack
