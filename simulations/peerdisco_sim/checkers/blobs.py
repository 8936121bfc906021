"""Checks blobs by reading the simulated disks. The rules are in `rules/blobs.py`.

When an upload is acknowledged, the checker counts the copies that would survive a power cut at that
moment. This immediately finds a missing sync, a failed sync that is treated as successful (B9), and
an acknowledgement without a quorum. The copies are counted again after each fault that destroys
data. After a node starts, each of its copies must be complete.
"""

import math
from collections.abc import Callable, Iterable, Sequence

from peerdisco.node.assembly import Node
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_dht import StorageConfig
from peerdisco_dht.blobs.acknowledgement import Targets
from peerdisco_dht.blobs.blob_store import BlobStore, file_path
from peerdisco_dht.blobs.identity import chunk_list_of, partition_of_blob
from peerdisco_dht.blobs.messages import Role, Verdict, Where
from peerdisco_dht.blobs.pins import Pins, owner_of
from peerdisco_dht.capacity.space import Space, SpaceState
from peerdisco_dht.tags.tags import Tags
from peerdisco_sim.checkers import taps
from peerdisco_sim.checkers.archives import Archives
from peerdisco_sim.checkers.lost_disks import LostDisks
from peerdisco_sim.rules.blobs import BlobRules
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.run.stored import (
    blob_rows,
    blobs_in_files,
    has_intact,
    is_in_trash,
    newest_generation,
    owners_of,
)
from peerdisco_sim.world.disk import SimDisk
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.recorder import TimedEvent

DESTRUCTIVE = ("power_cut", "crash_at_step", "bit_rot", "file_loss", "disk_loss")
"""The kinds of faults that can destroy data, after which the copies of all blobs are counted."""


class BlobChecker(Checker):
    """Checks that stored blobs are durable and complete, and are not deleted too early.

    It also checks that every blob was uploaded by a client.

    These are the rules B1, B3, B4, B6 and B9. Clients check the bytes that they read (B2).
    """

    def begin(self) -> None:
        lease_s = float(self._arena.schedule.knobs.get("storage.lease_s", StorageConfig().lease_s))
        self.rules = BlobRules(self._arena.fail, lambda: self._arena.world.now, lease_s)
        self._corrupt: dict[tuple[str, str], float] = {}
        """When each corrupt copy was deleted, by machine and blob. Infinity if it still exists."""
        self._lost_disks = LostDisks(self._arena)
        self._archives = Archives(self._arena)
        self._seen: dict[tuple[str, str], None] = {}
        self._due = False
        self._arena.observe(self._observe)
        self._arena.recorder.subscribe(self._on_event)

    def waiting_for(self) -> str:
        """Describe a blob that repair has not yet copied to all of its replicas.

        Returns "" if there is none. See rule B1.
        """
        nodes = self._arena.nodes(self._arena.core)
        if not nodes:
            return ""
        layouts = max(nodes.values(), key=lambda node: node.storage.layout.epoch).storage._layouts
        if layouts.layout.previous:
            return "B1: a handover"
        # Go by node id: a machine that lost its disk is a new node, and its old id a dead replica.
        names = {node.identity.node_id: name for name, node in nodes.items()}
        for blob in self.rules.acknowledged:
            if not self.rules.must_live(blob):
                continue
            replica_set = layouts.replica_set(partition_of_blob(blob))
            replicas = replica_set[: self._lowest_replication(nodes.values(), blob)]
            lacking = [names[r] for r in replicas if r in names and not self._has(names[r], blob)]
            # A copy in the trash is not repaired; B6 checks that it is deleted.
            if lacking and any(self._keeps(name, blob) for name in nodes):
                return f"B1: {blob[:15]} is not on its replicas {lacking}"
        return ""

    def _lowest_replication(self, nodes: Iterable[Node], blob: str) -> int | None:
        """Return the lowest replication factor that any node has recorded for a blob.

        Returns None if no node has recorded one.

        A node that knows of a lower factor may delete its copy before the other nodes learn of it.
        """
        rows = (node.storage._blob_store.row(blob) for node in nodes)
        return min((row.replicas for row in rows if row and row.replicas), default=None)

    def at_rest(self) -> None:
        """Check, at the end of the run, that all blob copies exist and are intact."""
        if wrong := self.waiting_for():
            self._arena.fail("B1 not repaired", wrong)
        self._count_copies()
        for name in self._arena.core:
            self._inspect(name)

    def _keeps(self, name: str, blob: str) -> bool:
        """Return True if a machine has a copy of the blob that is not marked for deletion."""
        return self._has(name, blob) and not is_in_trash(self._arena.cluster.node(name), blob)

    def _has(self, name: str, blob: str) -> bool:
        """Return True if a machine has a copy of a blob.

        The copy must be intact, unless an injected fault has corrupted it.

        The result for an intact copy is cached until the copy is deleted.
        """
        if (name, blob) not in self._seen and has_intact(self._arena.cluster.node(name), blob):
            self._seen[name, blob] = None
        # Corruption is found when the copy is read or scrubbed, which may be two weeks later.
        return (name, blob) in self._seen or self._had_corrupt(name, blob, self._arena.world.now)

    def _had_corrupt(self, name: str, blob: str, since: float) -> bool:
        """Return True if a machine had a corrupt copy of the blob at any time after `since`."""
        return self._corrupt.get((name, blob), 0.0) > since

    def _copy_gone(self, name: str, blob: str) -> None:
        """Forget a deleted copy, so that its replacement is checked afresh."""
        self._seen.pop((name, blob), None)
        if self._had_corrupt(name, blob, self._arena.world.now):
            self._corrupt[name, blob] = self._arena.world.now

    # -- listening ---------------------------------------------------------------------------

    def _observe(self, name: str, node: Node) -> None:
        storage = node.storage
        putter = storage.blobs._putter
        blob_store = storage._blob_store
        zone = storage._layouts.zone
        disk = self._arena.cluster.node(name).devices["disk"]
        assert isinstance(disk, SimDisk)

        asked: dict[tuple[str, str], None] = {}

        def spread(
            blob: str, _size: int, pins: Pins, targets: Targets, _small: object = None
        ) -> taps.Observer:
            self.rules.begun(blob)
            replicas = targets.replica_set
            self.marks["blob.stand_in"] += any(target not in replicas for target in targets.now)
            self.marks["blob.shared_zone"] += len(dict.fromkeys(map(zone, replicas))) < len(
                replicas
            )
            owner = owner_of(pins.live[0])
            began = self._arena.world.now

            def acked(_: object) -> None:
                holders = self._holders(blob)
                # A machine whose disk failed since may have had the copy when it acknowledged it.
                names = self._arena.cluster.names
                credited = [*holders, *(n for n in names if self._had_corrupt(n, blob, began))]
                ids = [i for i, m in self._arena.ready.names.items() if m in credited]
                ids += self._lost_disks.ids
                enough = _are_enough(ids, targets, zone, lambda other: (blob, other) in asked)
                self.rules.acked(name, blob, owner, holders, enough=enough)

            return acked

        def release(blob: str, *, owner: str = "") -> None:
            self.rules.released(blob, owner)

        def pin(blobs: Sequence[str], *, owner: str) -> taps.Observer:
            # Pinned blobs must survive like those that the owner put.
            def pinned(_: object) -> None:
                for blob in blobs:
                    self.rules.acked(name, blob, owner, (), enough=True)

            return pinned

        taps.around_async(putter, "_spread", spread)
        taps.around_async(storage.blobs, "pin", pin)
        taps.before(putter, "_send", lambda node, blob, *_: asked.setdefault((blob, node)))
        taps.before(storage.blobs, "delete", release)
        taps.before(storage.blobs, "release_owners", lambda owners, *_: self.rules.ended(owners))
        # An interrupted purge can delete a job's tags without reaching `release_owners`.
        taps.before(node.coordination.jobs, "_delete", lambda job, **_: self.rules.ended([job]))
        taps.before(blob_store, "keep_inline", lambda blob, *_: self.rules.begun(blob))
        taps.before(
            blob_store, "keep_file", lambda _, chunks, *__, **___: self._keeps_file(chunks.id)
        )
        taps.before(blob_store, "set_aside", lambda *_: self._mark("blob.set_aside"))
        for method in ("_forget", "_remove", "_mark_missing"):
            taps.around_async(
                blob_store, method, lambda blob, *_: lambda _: self._copy_gone(name, blob)
            )
        taps.before(storage._repair, "_send", lambda _: self._mark("blob.repaired"))
        taps.around_async(storage.health._disk_space, "measure", lambda: self._see_space)
        taps.before(blob_store, "_remove", lambda blob, *_: self._check_deletion(name, node, blob))
        self._observe_collection(name, blob_store, storage.tags)
        self._inspect(name)

    def _observe_collection(self, name: str, blob_store: BlobStore, tags: Tags) -> None:
        """Install hooks that observe a node's tag changes and garbage collection decisions.

        They are used to check that no needed blob is deleted. See rule B6.
        """

        def append(tag: str, urls: Sequence[Sequence[str]], **_: object) -> taps.Observer:
            named = _blobs_in(urls)
            return lambda _: self.rules.named(tag, named, self._newest_generation())

        def record(*_: object, owner: str, **__: object) -> taps.Observer:
            def recorded(_: object) -> None:
                # Only the first write counts, which another coordinator may have made.
                if (entries := self._archives.list_entries(owner)) is not None:
                    self.rules.archived(owner, _blobs_in(entries))

            return recorded

        def judge(blob: str, _: object) -> taps.Observer:
            before = blob_store.row(blob)

            def judged(verdict: Verdict) -> None:
                row = blob_store.row(blob)
                if verdict is Verdict.REMOVE and before is not None and before.trashed:
                    self._mark("blob.removed")
                if verdict is Verdict.TRASH and row is not None and row.trashed is not None:
                    self._mark("blob.marked")
                    self.rules.marked_for_deletion(name, blob, row.trashed.generation)

            return judged

        taps.around_async(tags, "append", append)
        taps.around_async(tags, "record", record)
        for change in ("replace", "rewrite", "delete", "undelete", "revert"):
            taps.before(tags, change, lambda tag, *_, **__: self.rules.changed(tag))
        taps.around_async(blob_store, "judge", judge)

    def _check_deletion(self, name: str, node: Node, blob: str) -> None:
        """Check that a replica does not delete a blob that is still needed.

        See rule B6.

        Caches and temporary substitutes are not checked, because they know only their writer's
        pins.
        """
        row = node.storage._blob_store.row(blob)
        is_replica = node.identity.node_id in node.storage.blobs.replica_set(blob)
        if row is not None and row.role is Role.REPLICA and is_replica:
            known = [owner_of(pin) for pin in row.pins.live]
            machines = map(self._arena.cluster.node, self._holders(blob))
            owners = (owner for machine in machines for owner in owners_of(machine, blob))
            self.rules.dropped(name, blob, [owner for owner in owners if owner not in known])

    def _newest_generation(self) -> int:
        """Return the number of the newest garbage collection that has begun on any node.

        Only later collections are certain to see a tag change that is made now.
        """
        return max(map(newest_generation, map(self._arena.cluster.node, self._arena.cluster.names)))

    def _mark(self, name: str) -> None:
        self.marks[name] += 1

    def _see_space(self, space: Space) -> None:
        if space.state is not SpaceState.OK:
            self._mark("space.low" if space.state is SpaceState.LOW else "space.read_only")

    def _keeps_file(self, blob: str) -> None:
        self._mark("blob.file")
        self.rules.begun(blob)

    def _on_event(self, event: TimedEvent) -> None:
        if event.kind == "given up":
            self.rules.given_up(str(event.data["blob"]))
        kind = event.data.get("kind", event.detail)
        if event.kind == "fault" and kind == "clock_jump":
            self.rules.clock_jumped(float(event.data["by_s"]))
        if event.kind != "fault" or kind not in DESTRUCTIVE or self._due:
            return
        if kind in ("bit_rot", "file_loss"):
            self._note_corruption()
        # After several faults at one time, copies are counted once.
        self._due = True
        self._arena.world.after(0.0, self._count_copies)

    def _note_corruption(self) -> None:
        """Record the blob copies that a fault has corrupted, so that they are not reported."""
        for name in self._arena.cluster.names:
            machine = self._arena.cluster.node(name)
            for blob, row in blob_rows(machine):
                if row.where is Where.FILE and not has_intact(machine, blob):
                    self._corrupt[name, blob] = math.inf
            # A verified file is moved into place shortly before its row is committed.
            files = disk_of(machine).files
            for blob in blobs_in_files(self._arena.cluster, name):
                if chunk_list_of(bytes(files.open(file_path(blob)).data)).id != blob:
                    self._corrupt[name, blob] = math.inf

    def _count_copies(self) -> None:
        self._due = False
        for blob in list(self.rules.acknowledged):
            if self.rules.must_live(blob):
                self.rules.counted(blob, self._holders(blob))

    def _inspect(self, name: str) -> None:
        """Check that every blob in a machine's index was uploaded by a client, and is complete.

        See rules B3 and B4.
        """
        machine = self._arena.cluster.node(name)
        for blob, row in blob_rows(machine):
            if row.where is not Where.NOWHERE:
                self.rules.on_disk(
                    name,
                    blob,
                    intact=has_intact(machine, blob),
                    corrupt=self._had_corrupt(name, blob, self._arena.world.now),
                )

    def _holders(self, blob: str) -> Sequence[str]:
        cluster = self._arena.cluster
        return [name for name in cluster.names if has_intact(cluster.node(name), blob)]


def _blobs_in(urls: Sequence[Sequence[str]]) -> list[str]:
    return [blob_id(url) for entry in urls for url in entry if url.startswith(BLOB)]


def _are_enough(
    holders: Sequence[str],
    targets: Targets,
    zone: Callable[[str], str],
    was_asked: Callable[[str], bool],
) -> bool:
    """Return True if an upload may be acknowledged with copies on these nodes.

    Fewer copies, or one zone, suffice only if every node that could have helped was asked.
    """
    others = [node for node in (*targets.now, *targets.spares) if node not in holders]
    copies = targets.copies_min if all(map(was_asked, others)) else targets.copies
    zones = dict.fromkeys(map(zone, holders))
    elsewhere = [node for node in others if zone(node) not in zones]
    has_zones = len(zones) >= targets.zones or all(map(was_asked, elsewhere))
    return len(holders) >= copies and has_zones
