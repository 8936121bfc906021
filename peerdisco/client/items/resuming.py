"""Finds the map that `peerdisco.map(resume=)` names, and refuses what cannot be resumed."""

from __future__ import annotations

from functools import partial

from peerdisco import jobpack
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, NotFound
from peerdisco.items.resuming import Resumption
from peerdisco_common.urls import blob_id
from peerdisco_webui.rest.jobs import DoneBatch


def resumption_of(cluster: Cluster, name: str, ignored: int) -> Resumption:
    """What a map has done, by its full name. Raises BadJob, and the errors of requests."""
    try:
        pack = cluster.job_pack(name)
        _check(name, pack)
        return Resumption(pack, _done(cluster, name), partial(_read, cluster), ignored)
    except NotFound as error:
        raise BadJob(
            f"cannot resume {name}: it was purged, or this cluster never had it or has lost its "
            f"items ({error}). Leave out `resume` to run all items"
        ) from None


def _check(name: str, pack: bytes) -> None:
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


def _done(cluster: Cluster, name: str) -> list[DoneBatch]:
    done: list[DoneBatch] = []
    while True:
        page = cluster.done_batches(name, after=len(done))
        done += page.batches
        if page.is_last or not page.batches:
            break
    count = sum(batch.count for batch in done)
    if count < page.items and not page.is_last:  # a job ends a moment after its last item
        raise BadJob(
            f"cannot resume {name}: it still runs, with {count:,} of {page.items:,} items done. "
            f"Wait for its end, or stop it with cancel() or `peerdisco job kill {name}`"
        )
    return done


def _read(cluster: Cluster, url: str) -> bytes:
    with cluster.open_blob(blob_id(url)) as blob:
        return blob.read()
