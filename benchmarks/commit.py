"""Measures the commit of a job's output on a real MinIO, behind a proxy that delays responses.

The output is committed twice: to an empty location, and then in place of the first output. The
access key is limited to one prefix of a versioned bucket. For comparison, s3fs then moves a few
parts one by one. `make bench NAME=commit` installs MinIO with micromamba.
"""

import argparse
import asyncio
import json
import os
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))

from peerdisco.spec.writing.written_output import TEMPORARY, mark_of, part_names
from peerdisco.worker.output.folder import Folder
from tests.minio import BUCKET, PREFIX, SECRET, TEAM, minio, variables

OUTPUT = f"{BUCKET}/{PREFIX}/out"
MOVED_PARTS = 20


def start_delaying_proxy(endpoint: str, delay_s: float) -> str:
    """Start a proxy that delays each response, and return its URL.

    It runs until the program ends.
    """
    loop = asyncio.new_event_loop()

    async def relay(reader, writer, delay):
        while data := await reader.read(1 << 16):
            loop.call_later(delay, writer.write, data)
        loop.call_later(delay, writer.close)

    async def serve(reader, writer):
        host, port = endpoint.removeprefix("http://").split(":")
        answers, requests = await asyncio.open_connection(host, port)
        relays = relay(reader, requests, 0), relay(answers, writer, delay_s)
        await asyncio.gather(*relays, return_exceptions=True)

    server = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"


def time_commit(direct, job: str, count: int) -> float:
    """Return the seconds needed to commit `count` output files in the object store.

    The files are first written under temporary names, which is not timed.
    """
    parts = {name: str(number) for number, name in enumerate(part_names(job, "csv", count))}
    direct.pipe(
        {f"{OUTPUT}/{TEMPORARY}/{mark_of(job)}/{part}": b"a,1\n" for part in parts.values()}
    )
    began = time.monotonic()
    list(Folder(f"s3://{OUTPUT}", job).commit(parts, str, 1))
    took = time.monotonic() - began
    direct.invalidate_cache()
    assert direct.find(OUTPUT) == [f"{OUTPUT}/{name}" for name in ("_SUCCESS", *parts)]
    return round(took, 2)


def main() -> None:
    from s3fs import S3FileSystem

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", type=int, default=1000, help="number of files in the output")
    parser.add_argument("--delay-ms", type=float, default=50, help="delay of each response")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, minio(Path(folder)) as endpoint:
        os.environ.update(variables(start_delaying_proxy(endpoint, options.delay_ms / 1000), TEAM))
        direct = S3FileSystem(key=TEAM, secret=SECRET, endpoint_url=endpoint)
        figures = {
            f"{job}_s": time_commit(direct, job, options.parts) for job in ("new", "replacing")
        }
        sample_paths = direct.find(OUTPUT)[:MOVED_PARTS]
        delayed = S3FileSystem()
        began = time.monotonic()
        for path in sample_paths:
            delayed.mv(path, f"{path}.moved")
        figures["s3fs_mv_per_part_s"] = round((time.monotonic() - began) / len(sample_paths), 3)
    print(json.dumps({**vars(options), **figures}))


if __name__ == "__main__":
    main()
