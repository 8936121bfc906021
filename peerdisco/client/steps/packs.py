"""Prepares the job packs (serialized jobs) that a run submits.

The submission of a ready-made pack is also recorded as a step in the run's journal.
"""

from collections.abc import Callable

from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.client.steps.current import Attempt, JobCluster, Parts, Steps
from peerdisco.client.steps.pack_digests import hash_pack
from peerdisco.spec.variables import MASK_ONLY


def submit_in_run(
    attempt: Attempt,
    cluster: JobCluster,
    find_cluster_id: Callable[[], str],
    data: bytes,
    send: Callable[[bytes], str],
) -> str:
    """Submit a job pack by calling `send`, and return the name of the job."""
    steps = Steps.current
    pack = jobpack.parse(data, python=None)
    spec = pack.spec

    def describe() -> Parts:
        digest = hash_pack(spec, data[pack.payload_offset :])
        return {"the ready-made job pack": f"hash {digest}"}

    def perform() -> str:
        return send(_add_masks(attempt, find_cluster_id, data, pack))

    if steps.is_in_step or spec.is_open:  # The calls of an Executor are repeated after a restart.
        return perform()
    return steps.submit_job(spec.name, describe, perform, cluster)


def _add_masks(
    attempt: Attempt, find_cluster_id: Callable[[], str], data: bytes, pack: jobpack.Pack
) -> bytes:
    """Add the names of the run's secrets to a job pack.

    Nodes then mask the values of these secrets in the job's output.
    """
    options = pack.spec.options
    missing = sorted(set(attempt.secret_names) - {name for _, name in options.secrets})
    if not missing or find_cluster_id() != attempt.cluster:  # Another cluster has other secrets.
        return data
    masks = [(f"{MASK_ONLY}{n}", name) for n, name in enumerate(missing, len(options.secrets))]
    options = replace(options, secrets=(*options.secrets, *masks))
    return jobpack.replace_spec(data, pack, replace(pack.spec, options=options))
