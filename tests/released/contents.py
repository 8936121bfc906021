"""One of everything that people store, and what it must still be when a later release opens it.

`fill` runs with the release that writes (see `record.py`), so it names nothing that is newer than
the first one; the tests compare what today's code reads with the values here.
"""

import io
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

from peerdisco import DDFS, Job, result_iterator
from peerdisco.client import Cluster

LINES = [f"line {number} ünï {number % 7}" for number in range(3000)]
WORDS = Counter(word for line in LINES for word in line.split())
FORMATS = ("zstd", "plain", "disco")
FILES = {"large.bin": bytes(range(256)) * 4000, "empty": b"", "näme, spaced.txt": b"a\r\nb"}
ENTRIES = [[f"raw://{number}"] for number in range(300)]
NOTE = 'häns "quoted" 50%'
READ_TOKEN, WRITE_TOKEN = "may-read", "may-write"
QUOTA = {"kind": "prefix", "name": "data:", "bytes": 1 << 40, "tags": 1000}
SLOW = [f"raw://slow {number}" for number in range(8)]


def count(line: str, params: Any) -> Iterator[tuple[str, int]]:
    """Map: the words of a line, after a pause."""
    time.sleep(params)
    for word in line.split():
        yield word, 1


def add(pairs: Any, params: Any) -> Iterator[tuple[str, int]]:
    """Reduce: how often each word came."""
    del params
    from peerdisco.util import kvgroup

    for word, counts in kvgroup(sorted(pairs)):
        yield word, sum(counts)


def fill(cluster: Cluster) -> None:
    """Store everything; the last job is still running when this returns."""
    ddfs = DDFS(cluster)
    text = "".join(f"{line}\n" for line in LINES).encode()
    for form in FORMATS:
        ddfs.chunk(f"data:{form}", [io.BytesIO(text)], chunk_size=20_000, format=form)
    ddfs.push("data:files", [(io.BytesIO(content), name) for name, content in FILES.items()])
    ddfs.push("data:secret", [(io.BytesIO(b"secret"), "secret")])
    ddfs.setattr("data:secret", "ddfs:read-token", READ_TOKEN)
    ddfs.setattr("data:secret", "ddfs:write-token", WRITE_TOKEN)
    ddfs.put("data:entries", ENTRIES)
    ddfs.put("data:tree", [["tag://data:zstd"], ["tag://data:entries"]])
    ddfs.setattr("data:entries", "note", NOTE)
    ddfs.put("data:gone", ENTRIES[:1])
    ddfs.delete("data:gone")
    cluster.session.command("PUT", "/api/v1/quotas", value=QUOTA)
    ended = Job("ended", cluster).run(
        input=["tag://data:zstd"], map=count, reduce=add, params=0, partitions=3, save_results=True
    )
    assert WORDS == Counter(dict(result_iterator(ended.wait(timeout=60))))
    Job("running", cluster).run(input=SLOW, map=count, reduce=add, params=2, partitions=2)
