"""A restarted run recognizes the ready-made job packs that earlier releases have recorded."""

import msgspec
import pytest
from msgspec.structs import replace

from peerdisco.client.runs.pack_digests import list_digests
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


def test_the_digests_of_all_releases_stay_the_same():
    # The last two digests were computed by the code of 0.9.0 and 0.8.0.
    assert list_digests(SPEC, b"payload") == [
        "507374e3e4c460a0059c",
        "2153cbc4388e0a0b7ff2",
        "94133aa3435d22c50998",
    ]


def test_a_field_of_a_later_release_counts_only_if_it_is_set():
    fields = [("later", int, 0)]
    later = msgspec.defstruct("JobSpec", fields, bases=(JobSpec,), frozen=True)
    spec = later(*msgspec.structs.astuple(SPEC))
    digests = list_digests(SPEC, b"")
    assert list_digests(spec, b"") == digests
    current, *released = list_digests(replace(spec, later=1), b"")
    assert (current != digests[0], released) == (True, digests[1:])


@pytest.mark.parametrize("release", [1, 2], ids=["0.9.0", "0.8.0"])
def test_a_run_that_restarts_after_an_upgrade_finds_its_job(start, finish, release):
    run = finish(
        start(f"""
        from peerdisco.client.jobs.packing import build_pack
        from peerdisco.client.jobs.planning import plan_job
        from peerdisco.client.names import unique_job_name
        from peerdisco.client.runs import pack_digests, packs
        from peerdisco.functions import nop_map

        if not is_restarted:
            packs.list_digests = lambda *pack: [pack_digests.list_digests(*pack)[{release}]]
        cluster = peerdisco.connect()
        plan = plan_job({{"input": ["raw://a"], "map": nop_map, "cache": True}})
        print(cluster.submit(build_pack(cluster, unique_job_name("own"), plan)[0]))
        crash_once()
        """)
    )
    assert (run.status, run.attempts, len(run.jobs)) == (0, 2, 1), run.stderr
