"""Disco's modules, classes and functions, for programs that were written for Disco.

    python -m peerdisco.disco program.py

runs a program whose imports say `disco`. The modules have Disco's names and are thin adapters over
`peerdisco.client` and `peerdisco.functions`; `docs/from-disco.md` lists what differs. `imports.py`
makes `import disco` work, and `nodes.py` prepares task processes.

Imports run one way, from `core` and `job` over `worker/`, `task` and `util/` down to `opening`,
`oob`, `settings` and `error`. The one exception, `Job.disco`, is forced by Disco's interface.
"""

JOBPACK_VERSION1 = 1
"""The pack version of jobs with a map and a reduce."""
JOBPACK_VERSION2 = 2
"""The pack version of pipelines."""
