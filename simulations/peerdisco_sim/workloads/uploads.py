"""A workload that pushes small files over links that are slow, but lose nothing.

See rule B11 in `simulations/RULES.md`, and `with_slow_links` in `campaign/swarm.py`.
"""

import asyncio
from collections.abc import Mapping

from peerdisco_common.background import each
from peerdisco_common.rest.messages import BATCH_PATH, BlobBatch, BlobList
from peerdisco_sim.run.client import ClientError
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.work import Work

START_S = 8.0
"""The uploads begin at this time, when all nodes store data and the links are slow."""
REQUESTS, AT_ONCE = 8, 4
TIMEOUT_S = 120.0


class UploadsWork(Work):
    """Uploads several batches at once through one node, as `DDFS.push` does, and never retries."""

    defaults: Mapping[str, Value] = {"files": 17, "size": 60_000}

    async def work(self) -> None:
        await asyncio.sleep(START_S)
        await each(range(REQUESTS), self._upload, AT_ONCE)

    async def _upload(self, number: int) -> None:
        client, draws = self.client(), self.draws(number)
        client.prefer(self.arena.permanent[0])
        files = (draws.randbytes(self.number("size")) for _ in range(self.number("files")))
        batch = BlobBatch(contents=tuple(files))
        try:
            await client.call(
                "POST", BATCH_PATH, BlobList, value=batch, timeout_s=TIMEOUT_S, retry_for_s=0
            )
        except ClientError as error:
            self.wrong("B11 upload failed on a slow link", str(error))
        self.operations += 1
