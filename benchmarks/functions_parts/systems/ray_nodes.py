"""Ray as three nodes on this machine, which get a shared value as peerdisco's do: each its copy."""

from functools import partial

from common_parts.clusters import ray_nodes
from functions_parts.calls import SLOTS
from functions_parts.systems import ray

session = partial(ray.session, cluster=partial(ray_nodes, SLOTS))
