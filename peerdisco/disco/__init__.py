"""A Disco-compatible API, for programs that were written for Disco.

    python -m peerdisco.disco program.py

runs a program that imports `disco`. The modules have Disco's names, and are thin adapters over
`peerdisco.client` and `peerdisco.functions`. `docs/from-disco.md` lists the differences.
`program/disco_imports.py` makes `import disco` work, and `nodes.py` prepares task processes.

Imports go in one direction: from `core` and `job`, through `worker/`, `task` and `util/`, down to
`opening`, `oob`, `settings` and `error`. Disco's interface forces one exception, `Job.disco`.
"""

JOBPACK_VERSION1 = 1
"""The pack version of jobs with a map and a reduce."""
JOBPACK_VERSION2 = 2
"""The pack version of pipelines."""
