"""The function workloads on three Ray nodes, so that each node needs a copy of a shared value.

This matches peerdisco, whose three nodes also receive a copy each.
"""

from functools import partial

from common_parts.clusters import ray_nodes
from functions_parts.calls import SLOTS
from functions_parts.systems import ray

session = partial(ray.session, cluster=partial(ray_nodes, SLOTS))
