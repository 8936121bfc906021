"""Measures whether a large cluster of real daemons survives two failures, and what that costs.

    make bench NAME=large                       both parts
    make bench NAME=large ARGS="--only cost"    one part

The part `failures` needs root. It starts 24 daemons in network namespaces, with a delay of 10 ms in
each direction. One daemon has 64 slots. While a sort runs and clients append to tags, it kills the
job's coordinator and another node. The part fails if a record or an append is lost, or if the
cluster does not heal by itself.

The part `cost` measures the CPU time of small jobs and of appends, on three and on nine daemons on
loopback. The last line of output is a JSON object.
"""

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
