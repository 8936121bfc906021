"""Measures listing 100,000 tags on three daemons.

Creating that many tags takes minutes. A listing reads only their names, so the names are written
directly to the stores of the stopped daemons, in the form that appends would have left.
"""

import asyncio
import statistics
import time
from pathlib import Path

from ddfs_parts.common import connect
from scale_parts._cluster import cpu_s, three_nodes

from peerdisco.host.storage.store import SqliteStore
from peerdisco_common.codec import encode
from peerdisco_dht.registers.messages import ZERO, NameEntry
from peerdisco_dht.registers.rows import NAMES
from peerdisco_dht.tags.tags import PREFIX

TAGS = 100_000
PAGE = 10_000
ROUNDS = 5


async def add_names(root: Path) -> None:
    """Write the names of many tags directly into the database of a stopped node."""
    store = SqliteStore(root / "metadata" / "log.sqlite")
    entry = encode(NameEntry(ZERO, listed=True))
    names = (f"{PREFIX}many:{number:06}" for number in range(TAGS))
    await store.commit([(NAMES + name.encode(), entry) for name in names])
    await store.close()


def measure() -> dict[str, object]:
    """List all tags page by page several times, and return the wall time and the CPU time."""
    times = []
    with three_nodes() as nodes:
        for node in nodes:
            node.stop()
            asyncio.run(add_names(node.root))
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready(len(nodes))
        cluster = connect(nodes[0].http)
        cpu_before = cpu_s(nodes)
        for _ in range(ROUNDS):
            began = time.perf_counter()
            listed = 0
            after = ""
            while True:
                page = cluster.tags(prefix="many:", after=after, limit=PAGE)
                listed += len(page.names)
                if not (after := page.next):
                    break
            times.append(time.perf_counter() - began)
            assert listed == TAGS
        used_s = cpu_s(nodes) - cpu_before
    return {
        "tags_100k_list_s": round(statistics.median(times), 2),
        "tags_100k_list_cpu_s": round(used_s / ROUNDS, 2),
    }
