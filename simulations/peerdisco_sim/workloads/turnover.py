"""A workload that creates unreferenced blobs, to test garbage collection.

It is meant for runs in which blob leases last seconds instead of a day.

Blobs are added to a tag late or never. An append-only tag keeps some of them, and those must always
be readable. A second tag references only its newest blob. Its earlier blobs become garbage, unless
the first tag adds them after all, possibly just after they were marked for deletion.
"""

from collections.abc import Mapping
from contextlib import suppress

from peerdisco_common.rest.messages import Replace, TagView
from peerdisco_common.urls import blob_id, blob_url
from peerdisco_sim.run.client import Client, ClientError
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.blobs import RETRY_FOR_S, BlobsWork
from peerdisco_sim.workloads.work import API

SHORT_LEASES: Mapping[str, Value] = {
    "storage.lease_s": 12.0,
    "storage.trash_s": 3.0,
    "storage.collection_interval_s": 4.0,
    "storage.mark_timeout_s": 3.0,
}
"""Settings under which leases expire and garbage is collected within seconds."""

NEWEST = "sim:newest"
NAMING_DELAY_S = 2.0
KEPT, AGAIN = 0.3, 0.6
"""The chances that the growing tag gets a new blob at once, and an older blob later."""


class TurnoverWork(BlobsWork):
    """Uploads blobs of which many become garbage, and checks that tagged blobs survive."""

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._short_lived: list[str] = []

    def lasting(self) -> list[str]:
        """List the blobs whose append to the append-only tag was acknowledged."""
        return [blob_id(url) for url in self._named]

    async def _put(self, client: Client, draws: Stream) -> None:
        blob = await self._upload(client, self._content(draws))
        if blob is None:
            return
        await self.pause(draws, NAMING_DELAY_S)
        if draws.random() < KEPT:
            await self._name(client, blob)
            return
        body = Replace(urls=((blob_url(blob),),))
        with suppress(ClientError):
            await client.call(
                "PUT", f"{API}/tags/{NEWEST}", TagView, value=body, retry_for_s=RETRY_FOR_S
            )
            await client.request("DELETE", f"{API}/tags/{NEWEST}/versions")
        self._short_lived.append(blob)
        if draws.random() < AGAIN:
            await self._name(client, draws.choice(self._short_lived))
