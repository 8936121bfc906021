"""Follows the tags of archived jobs through the Paxos acceptors that store them.

Several coordinators of a job may write its archive, but only one write may take effect, even after
a purge. See rule J16 in `simulations/RULES.md`.
"""

from collections.abc import Sequence

from peerdisco.node.assembly import Node
from peerdisco.node.coordination.catalog.archive import AMBIGUOUS
from peerdisco_common.codec import decode
from peerdisco_common.urls import JOB_TAG
from peerdisco_dht.registers.messages import (
    Accept,
    AcceptorRequest,
    AcceptorResponse,
    RegisterValue,
)
from peerdisco_dht.tags.messages import Entry, Item, TagHead, Urls
from peerdisco_dht.tags.tags import PREFIX
from peerdisco_sim.checkers import taps
from peerdisco_sim.run.arena import Arena


class Archives:
    """Knows what each job's archive lists, and reports an archive that is written twice."""

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self._newest: dict[str, Accept] = {}
        """For each job, the accepted value of its archive's tag that has the highest ballot."""
        self._versions: dict[str, int] = {}
        self._long_tags: dict[tuple[Item, ...], Sequence[Urls]] = {}
        """The entries of the tags that keep their entries in separate blobs."""
        arena.observe(self._observe)

    def list_entries(self, job: str) -> Sequence[Urls] | None:
        """Return the entries of a job's archive once it has been written, or None after a purge."""
        data = _decode(self._newest[job]).data if job in self._newest else None
        if data is None:
            return None
        items = decode(data, TagHead).items
        if all(isinstance(item, Entry) for item in items):
            return [item.urls for item in items if isinstance(item, Entry)]
        return self._long_tags.get(items)

    def _observe(self, name: str, node: Node) -> None:
        def ask(requests: Sequence[AcceptorRequest]) -> taps.Observer:
            def respond(responses: Sequence[AcceptorResponse]) -> None:
                for request, response in zip(requests, responses, strict=True):
                    if response.granted and isinstance(request, Accept):
                        self._note_accept(name, request)

            return respond

        def store(entries: Sequence[Urls]) -> taps.Observer:
            def stored(items: tuple[Item, ...]) -> None:
                if items and not isinstance(items[0], Entry):
                    self._long_tags[items] = entries

            return stored

        taps.around_async(node.storage._rows, "respond", ask)
        taps.around_async(node.storage.tags, "_store_items", store)
        # Once tombstones are erased, a new job may take the name, and versions start elsewhere.
        node.storage.on_forgetting(self._versions.clear)

    def _note_accept(self, machine: str, request: Accept) -> None:
        job = request.name.removeprefix(PREFIX + JOB_TAG)
        if job == request.name or job.startswith(AMBIGUOUS):
            return
        if job not in self._newest or request.ballot > self._newest[job].ballot:
            self._newest[job] = request
        value = _decode(request)
        if value.data is None:
            return
        first = self._versions.setdefault(job, value.version)
        if value.version != first:
            detail = f"the archive of {job} had version {first}, and now has {value.version}"
            self._arena.fail("J16 archive written again", detail, machine)


def _decode(request: Accept) -> RegisterValue:
    return decode(request.value, RegisterValue) if request.value else RegisterValue()
