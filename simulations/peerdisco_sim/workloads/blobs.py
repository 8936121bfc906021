"""A workload whose concurrent clients upload and read blobs of all sizes, and add them to a tag.

Contents are random, and sometimes shared by two clients. Every byte that a read returns is compared
with what was put (B2), whole and in ranges. An acknowledged blob is appended to a tag afterwards;
in the end, the core must be able to read all blobs that the tag names, and all acknowledged ones.
"""

import asyncio
import hashlib
from collections.abc import Mapping
from contextlib import suppress

from peerdisco_common.rest.messages import Append, AttributeValue, BlobView, TagView
from peerdisco_common.urls import blob_id, blob_url
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.replica_sets import ATTRIBUTE
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.run.stored import has_intact
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

TAG = "sim:blobs"
RETRY_FOR_S = 20.0
ATTEMPT_TIMEOUT_S = 5.0
"""The timeout for a request to one node. It is short, because other nodes may be reachable."""

SIZES = (0, 1, 700, 5_000, 65_536, 65_537, 150_000, 400_000)
"""The sizes of blobs in bytes; up to 64 KiB they are stored in the index, above that in files."""

BIG_CHANCE, BIG_BYTES = 0.04, (1 << 20) + 77
"""The chance and the size of a blob that is large enough to have two chunks."""

SHARED_CHANCE = 0.15
REPLICAS_CHANCE, REPLICAS = 0.05, ("1", "2", "4", "5")
"""The probability of changing the tag's replication factor, and the factors to choose from."""

READ_AT_REST_MAX = 40


class BlobsWork(Work):
    """Uploads and reads blobs from several clients, and checks every byte that is read."""

    defaults: Mapping[str, Value] = {"clients": 3, "pause_s": 0.8, "sets_replicas": True}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self.contents: dict[str, bytes] = {}
        """The content of each acknowledged blob, by id."""
        self._named: dict[str, None] = {}

    async def work(self) -> None:
        """Run all clients, then read the blobs and the tag again after the recovery."""
        await self.in_parallel("clients", self._program)
        await self.recovered()
        await self._read_all()

    def lasting(self) -> list[str]:
        """List the blobs that must never be deleted."""
        return list(self.contents)

    async def _program(self, number: int) -> None:
        client = self.client()
        draws = self.draws(number)
        while not self.stopping:
            there = self.lasting()
            if not there or draws.random() < 0.5:
                await self._put(client, draws)
            else:
                await self._get(client, draws, draws.choice(there))
            self.operations += 1
            await self.pause(draws, self.seconds("pause_s"))

    async def _put(self, client: Client, draws: Stream) -> None:
        blob = await self._upload(client, self._content(draws))
        chance = REPLICAS_CHANCE * self.number("sets_replicas")
        if blob and await self._name(client, blob) and draws.random() < chance:
            await self._set_replicas(client, draws.choice(REPLICAS))

    async def _upload(self, client: Client, data: bytes) -> str | None:
        """Upload a blob and return its ID, or None if the upload was not acknowledged."""
        try:
            view = await client.call(
                "POST",
                f"{API}/blobs",
                BlobView,
                body=data,
                retry_for_s=RETRY_FOR_S,
                repeatable=True,
            )
        except ClientError:
            return None
        if view.id != chunk_list_of(data).id or view.size != len(data):
            self.wrong("B2 wrong name", f"{len(data)} bytes became {view.id} of {view.size}")
        self.contents[view.id] = data
        return view.id

    async def _name(self, client: Client, blob: str) -> bool:
        """Append a blob to the tag, and return True if the append was acknowledged."""
        url = blob_url(blob)
        body = Append(urls=((url,),), session=f"{self.name}-{blob[3:13]}", sequence=1)
        try:
            await client.call(
                "POST",
                f"{API}/tags/{TAG}",
                TagView,
                value=body,
                retry_for_s=RETRY_FOR_S,
                repeatable=True,
            )
        except ClientError:
            return False
        self._named[url] = None
        return True

    async def _set_replicas(self, client: Client, replicas: str) -> None:
        path = f"{API}/tags/{TAG}/attributes/{ATTRIBUTE}"
        value = AttributeValue(value=replicas)
        with suppress(ClientError):
            await client.call("PUT", path, TagView, value=value, retry_for_s=RETRY_FOR_S)

    def _content(self, draws: Stream) -> bytes:
        if self.contents and draws.random() < SHARED_CHANCE:
            return draws.choice(list(self.contents.values()))
        size = BIG_BYTES if draws.random() < BIG_CHANCE else draws.choice(SIZES)
        seed = draws.randbytes(16)
        return (seed + hashlib.shake_128(seed).digest(max(size, 16)))[:size]

    async def _get(self, client: Client, draws: Stream, blob: str) -> None:
        data = self.contents[blob]
        headers: dict[str, str] = {}
        if data and draws.random() < 0.4:
            start = draws.randrange(len(data))
            end = draws.randrange(start, len(data))
            headers = {"Range": f"bytes={start}-{end}"}
            data = data[start : end + 1]
        await self._compare(client, blob, data, headers, RETRY_FOR_S)

    async def _compare(
        self, client: Client, blob: str, data: bytes, headers: Mapping[str, str], retry_for_s: float
    ) -> ClientError | None:
        try:
            response = await client.request(
                "GET",
                f"{API}/blobs/{blob}",
                headers=headers,
                timeout_s=ATTEMPT_TIMEOUT_S,
                retry_for_s=retry_for_s,
            )
        except ClientError as error:
            return error
        if response.body != data:
            detail = f"{blob[:15]} {headers}: {len(response.body)} bytes, expected {len(data)}"
            self.wrong("B2 wrong bytes", detail, response.node)
        return None

    # -- at rest -----------------------------------------------------------------------------

    async def _read_all(self) -> None:
        client = self.client()
        draws = self.draws("rest")
        blobs = [blob for blob in self.lasting() if self._is_in_core(blob)]
        for blob in draws.sample(blobs, min(len(blobs), READ_AT_REST_MAX)):
            # A node may respond 404 while the nodes with copies are down: repeat until the time
            # limit.
            error: ClientError | None = None
            end = self.now + RECOVERY_TIMEOUT_S
            while self.now < end:
                error = await self._compare(client, blob, self.contents[blob], {}, RETRY_FOR_S)
                if error is None:
                    break
                await asyncio.sleep(0.5)
            if error is not None:
                self.wrong("B1 blob unreadable", f"{blob[:15]}: {error}")
        await self._read_tag(client)

    def _is_in_core(self, blob: str) -> bool:
        """Return True if a repaired node has the blob.

        Corruption plus a lost machine can destroy it.
        """
        machines = (self.arena.cluster.node(name) for name in self.arena.core)
        return any(has_intact(machine, blob) for machine in machines)

    async def _read_tag(self, client: Client) -> None:
        try:
            view = await client.call(
                "GET", f"{API}/tags/{TAG}", TagView, retry_for_s=RECOVERY_TIMEOUT_S
            )
        except Refused:
            view = TagView(name=TAG, version=0)
        except ClientError as error:
            self.timed_out(f"reading {TAG}", error)
            return
        there = dict.fromkeys(urls[0] for urls in view.urls)
        lost = [url for url in self._named if url not in there]
        if lost:
            self.wrong("B5 append lost", f"{len(lost)} of {len(self._named)}: {lost[0][:20]}")
        dangling = [url for url in there if blob_id(url) not in self.contents]
        if dangling:
            self.wrong("B3 phantom entry", f"{dangling[0][:20]} was never acknowledged")
