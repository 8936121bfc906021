"""A workload that replaces, deletes and reverts tags, to test their retained versions.

It is meant for runs in which blob leases last only seconds.

Each tag has one writer, which remembers the entries of every version that it has seen. In the end,
each version that the history calls readable must have these entries, and their blobs must exist
(B10).
"""

from collections.abc import Mapping
from contextlib import suppress

from peerdisco_common.rest.messages import Append, BlobView, Replace, Revert, TagHistory, TagView
from peerdisco_common.urls import blob_id
from peerdisco_sim.run.client import Client, ClientError, Refused
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.run.stored import has_intact
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.tags import RETRY_FOR_S
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

CHANGES = ("append", "append", "replace", "replace", "replace", "delete", "revert")
PADDING = "raw://" + "x" * 4000
"""A second URL in each entry, so long that a few versions fill a page of the log."""

type Entries = tuple[tuple[str, ...], ...]


class VersionsWork(Work):
    """Changes tags at random, and checks that their retained versions stay readable."""

    defaults: Mapping[str, Value] = {"tags": 3, "pause_s": 1.5}

    async def work(self) -> None:
        """Change and check all tags."""
        await self.in_parallel("tags", self._use_tag)

    async def _use_tag(self, number: int) -> None:
        client = self.client()
        draws = self.draws(number)
        path = f"{API}/tags/sim:versioned{number}"
        seen: dict[int, Entries] = {}
        while not self.stopping:
            with suppress(ClientError):
                await self._change(client, draws, path, seen)
                tag = await client.call("GET", path, TagView, retry_for_s=RETRY_FOR_S)
                self._compare(path, tag.version, tag.urls, seen)
                self.operations += 1
            await self.pause(draws, self.seconds("pause_s"))
        await self.recovered()
        if seen:
            await self._check(client, path, seen)

    async def _change(
        self, client: Client, draws: Stream, path: str, seen: dict[int, Entries]
    ) -> None:
        kind = draws.choice(CHANGES) if seen else "append"
        if kind == "delete":
            await client.request("DELETE", path, retry_for_s=RETRY_FOR_S)
            return
        if kind == "revert":
            target = draws.choice(list(seen))
            tag = await client.call("POST", f"{path}/revert", TagView, value=Revert(version=target))
            self._compare(path, tag.version, seen[target], seen)
            return
        blob = await client.call(
            "POST", f"{API}/blobs", BlobView, body=draws.randbytes(32), retry_for_s=RETRY_FOR_S
        )
        entry = (blob.url, PADDING)
        if kind == "append":
            await client.call("POST", path, TagView, value=Append(urls=(entry,)))
            return
        entries = (*(old for old in seen[max(seen)] if draws.random() < 0.5), entry)
        tag = await client.call("PUT", path, TagView, value=Replace(urls=entries))
        self._compare(path, tag.version, entries, seen)

    def _compare(self, path: str, version: int, entries: Entries, seen: dict[int, Entries]) -> None:
        if seen.setdefault(version, entries) != entries:
            self.wrong("B10 version changed", f"version {version} of {path}")

    async def _check(self, client: Client, path: str, seen: dict[int, Entries]) -> None:
        machines = [self.arena.cluster.node(name) for name in self.arena.cluster.names]
        # The disks are inspected first: a version that is listed afterwards was kept at that time.
        freed = [
            version
            for version, entries in seen.items()
            for entry in entries
            if not any(has_intact(machine, blob_id(entry[0])) for machine in machines)
        ]
        try:
            readable = await _list_readable(client, path)
            for version in readable:
                if version in freed:
                    self.wrong("B10 kept version freed", f"version {version} of {path}")
                tag = await client.call(
                    "GET", f"{path}/versions/{version}", TagView, retry_for_s=RECOVERY_TIMEOUT_S
                )
                self._compare(path, version, tag.urls, seen)
        except Refused:
            readable = []
        except ClientError as error:
            self.wrong("B10 kept version unreadable", f"{path}: {error}")
            return
        lost = [version for version in seen if version not in readable]
        if lost and self._must_keep_all():
            self.wrong("B10 version not kept", f"versions {lost} of {path}")

    def _must_keep_all(self) -> bool:
        """Return True if every version of a tag must be retained in this run.

        That is the case unless a clock jump or a full disk can make a version expire.
        """
        faults = self.arena.schedule.faults
        return not any(fault.kind in ("clock_jump", "disk_low", "disk_full") for fault in faults)


async def _list_readable(client: Client, path: str) -> list[int]:
    versions: list[int] = []
    before = 0
    while True:
        page = await client.call(
            "GET", f"{path}/history?before={before}", TagHistory, retry_for_s=RECOVERY_TIMEOUT_S
        )
        versions += [event.version for event in page.events if event.readable]
        before = page.next
        if not before:
            return versions
