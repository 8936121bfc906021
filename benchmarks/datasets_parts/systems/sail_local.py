"""The dataset workloads on Sail in its `local` mode, which has no stages and is faster."""

from functools import partial

from datasets_parts.systems import sail

session = partial(sail.session, mode="local")
