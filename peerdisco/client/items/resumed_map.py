"""Finds the earlier map that `peerdisco.map(resume=...)` names, and checks that it is resumable."""

import sys
from functools import partial

from peerdisco import jobpack
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, NotFound
from peerdisco.client.items.resumption import Resumption
from peerdisco.client.jobs.plain_names import explain_shorthand
from peerdisco.client.opening import read_blob
from peerdisco_common.rest.jobs import DoneBatch

POLL_S = 5.0


def load_resumption(cluster: Cluster, name: str, ignored: int) -> Resumption:
    """Load the results of the map with this full name for reuse.

    Raises BadJob or request errors.
    """
    try:
        pack = cluster.job_pack(name)
        _check_resumable(name, pack)
        return Resumption(
            pack, _wait_for_batches(cluster, name), partial(read_blob, cluster), ignored
        )
    except NotFound as error:
        if advice := explain_shorthand(cluster, name):
            raise BadJob(f"cannot resume {name}: {advice}") from None
        raise BadJob(
            f"cannot resume {name}: it was purged, or this cluster never had it or has lost its "
            f"items ({error}). Remove `resume` to run all items"
        ) from None


def _check_resumable(name: str, pack: bytes) -> None:
    spec = jobpack.parse(pack, python=None).spec
    if spec.blocks is None:
        reason = "it is a MapReduce job, not a map. Pass it as `resume` to Job.run"
    elif spec.is_open:
        reason = "its calls came from an Executor, and only a map can be resumed"
    elif spec.python != jobpack.PYTHON:
        reason = (
            f"its items and results were pickled by Python {spec.python}, and this is Python "
            f"{jobpack.PYTHON}. Run this program with Python {spec.python}, or leave out `resume`"
        )
    else:
        return
    raise BadJob(f"cannot resume {name}: {reason}")


def _wait_for_batches(cluster: Cluster, name: str) -> list[DoneBatch]:
    """Wait for a map to end, and return its finished batches.

    A map keeps running after one of its items has failed.
    """
    done: list[DoneBatch] = []
    count = 0
    wait_s = 0.0
    while True:
        page = cluster.done_batches(name, after=len(done), wait_s=wait_s)
        done += page.batches
        count += sum(batch.count for batch in page.batches)
        if page.is_last or count >= page.items:  # a job ends a moment after its last item
            return done
        if not (page.batches or wait_s):
            wait_s = POLL_S
            sys.stderr.write(
                f"peerdisco: waiting for the end of {name} to resume it; {count:,} of "
                f"{page.items:,} items are done. `peerdisco job kill {name}` ends it now\n"
            )
