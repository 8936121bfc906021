"""Large clusters of real daemons: whether they survive two deaths, and what that ability costs.

    make bench NAME=large                       both parts
    make bench NAME=large ARGS="--only cost"    one of them

`failures` needs root. It starts 24 daemons in network namespaces, 10 ms apart each way, one of them
with 64 slots. During a sort and appends to tags it kills the job's coordinator and another node. It
fails if a record or an append is lost, or if the cluster does not heal by itself.

`cost` measures the CPU time of small jobs and of appends, on three and on nine daemons on loopback.
The last line is one JSON object.
"""

from __future__ import annotations

import argparse
import json

from common_parts.reference import print_machine, reference_s
from large_parts import cost, failures

PARTS = {"failures": failures.measure, "cost": cost.measure}


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=list(PARTS), help="run one part")
    only = parser.parse_args().only
    before = print_machine()
    figures: dict[str, object] = {}
    for part in [only] if only else PARTS:
        figures |= PARTS[part]()
    print(json.dumps({**figures, "reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
