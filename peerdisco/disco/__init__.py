"""Disco's modules, classes and functions, for programs that were written for Disco.

    python -m peerdisco.disco program.py

runs a program whose imports say `disco`. The modules have Disco's names and are thin adapters over
`peerdisco.client` and `peerdisco.functions`; `docs/from-disco.md` lists what differs. `imports.py`
makes the old names work, `nodes.py` on the nodes, too.
"""

JOBPACK_VERSION1 = 1
"""Of jobs with a map and a reduce."""
JOBPACK_VERSION2 = 2
"""Of pipelines."""
