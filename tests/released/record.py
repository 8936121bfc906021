"""Record what a release promises, for the tests of all later ones.

    python -m tests.released.record VERSION

writes `interface.json`, what programs can name in that release, and `format-N.tar.xz`, the
data directories of three of its daemons: one of everything was stored by its own client
(`contents.py`), and a job was running when they stopped. An existing archive is kept.
"""

import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.released.nodes import RELEASES, Node, environment, run_three, take_out

HERE = Path(__file__).parent
LEFT_OUT = ("lock", "cache", "spool")
FILL = """
import sys
import contents
from peerdisco.client.resolve import connect
contents.fill(connect(sys.argv[1]))
"""
DESCRIBE = """
import json
from contextlib import closing
import interface
from tests.whole_node import WholeNode
with closing(WholeNode()) as node:
    print(json.dumps(interface.describe(node.app()), indent=0))
"""


def main(version: str) -> None:
    """Write both."""
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        source = take_out(RELEASES[version].commit, work / "source")
        known = {**os.environ, **environment(source)}
        known["PYTHONPATH"] += os.pathsep + str(HERE)
        with (HERE / "interface.json").open("w") as file:
            subprocess.run([sys.executable, "-c", DESCRIBE], env=known, stdout=file, check=True)
        nodes = [Node(work, f"n{number}", ("--slots", "2")) for number in (1, 2, 3)]
        try:
            run_three(nodes, source)
            subprocess.run([sys.executable, "-c", FILL, nodes[0].http], env=known, check=True)
        finally:
            for node in nodes:
                node.stop()
        number = (nodes[0].root / "format").read_text().split()[1]
        target = HERE / f"format-{number}.tar.xz"
        if target.exists():
            return
        with tarfile.open(target, "w:xz") as archive:
            for node in nodes:
                archive.add(node.root, node.name, filter=_kept)


def _kept(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    parts = Path(entry.name).parts
    if len(parts) > 1 and parts[1] in LEFT_OUT:
        return None
    entry.uid = entry.gid = entry.mtime = 0
    entry.uname = entry.gname = ""
    return entry


if __name__ == "__main__":
    main(sys.argv[1])
