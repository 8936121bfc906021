"""A workload whose concurrent clients use append-only tags, and tags with all operations.

Everything is recorded in `arena.histories` and judged by `checkers/tags.py`. Appends carry the
client's session and number, so that repeating one after an unknown outcome must not duplicate it.
Occasionally an append has so many entries that the head of the tag has to be compacted.
"""

from collections.abc import Mapping

from peerdisco_common.rest.messages import Append as AppendBody
from peerdisco_common.rest.messages import Replace as ReplaceBody
from peerdisco_common.rest.messages import TagPage, TagView
from peerdisco_common.urls import raw_text, raw_url
from peerdisco_dht.tags.head import TAIL_MAX
from peerdisco_sim.rules.histories import AppendHistory, TagHistory
from peerdisco_sim.rules.linearizability import NEVER
from peerdisco_sim.rules.list_append import Append, Read
from peerdisco_sim.rules.tag_model import AddEntry, Delete, Done, Get, Replace, Seen, Undelete
from peerdisco_sim.run.client import Client, ClientError, Refused, Unavailable
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work

RETRY_FOR_S = 8.0
SESSION_OPERATIONS = 40
"""After this many operations a client starts a new session, as a restarted program does."""

BIG_CHANCE = 0.02
MIXED_OPERATIONS_MAX = 250
"""The limit on operations on a mixed tag; more make the linearizability search too slow."""


class TagsWork(Work):
    """Runs concurrent tag operations, and records their histories for the tag checker."""

    defaults: Mapping[str, Value] = {"clients": 4, "lists": 2, "mixed": 2, "pause_s": 0.3}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._lists: dict[str, AppendHistory] = {}
        self._mixed: dict[str, TagHistory] = {}

    async def work(self) -> None:
        """Run all clients, then read and list the append-only tags after the recovery."""
        self._lists.update({f"sim:list{n}": AppendHistory() for n in range(self.number("lists"))})
        self._mixed.update({f"sim:mixed{n}": TagHistory() for n in range(self.number("mixed"))})
        self.arena.histories.update({**self._lists, **self._mixed})
        await self.in_parallel("clients", lambda number: _TagClient(self, number).run())
        await self.recovered()
        await self._read_all()

    async def _read_all(self) -> None:
        client = self.client()
        for name, history in self._lists.items():
            if any(append.end != NEVER for append in history.appends):
                history.final = await self._final(client, name)
            elif not history.appends:
                history.final = ()
        await self._list_all(client)

    async def _final(self, client: Client, name: str) -> tuple[str, ...] | None:
        try:
            view = await client.call(
                "GET", f"{API}/tags/{name}", TagView, retry_for_s=RECOVERY_TIMEOUT_S
            )
        except Refused as error:
            self.wrong("B5 tag lost", f"{name} was appended to, and now: {error}")
        except ClientError as error:
            self.timed_out(f"reading {name}", error)
        else:
            return values_of(view)
        return None

    async def _list_all(self, client: Client) -> None:
        """Check that the tag listing contains exactly the tags that were appended to."""
        try:
            page = await client.call(
                "GET", f"{API}/tags?prefix=sim:list", TagPage, retry_for_s=RECOVERY_TIMEOUT_S
            )
        except ClientError as error:
            self.timed_out("listing tags", error)
            return
        for name, history in self._lists.items():
            if history.final and name not in page.names and not page.missing:
                self.wrong("B5 tag not listed", f"{name} is not in {page.names}")
        phantoms = [name for name in page.names if name not in self._lists]
        if phantoms:
            self.wrong("B3 phantom tag", f"{phantoms}")


class _TagClient:
    """One client that sends random tag operations and records their outcomes."""

    def __init__(self, work: TagsWork, number: int) -> None:
        self._work = work
        self._name = f"{work.name}{number}"
        self._draws: Stream = work.draws(number)
        self._client = work.client()
        self._sequence = 0
        self._counter = 0

    async def run(self) -> None:
        """Send operations until the fault phase ends."""
        work = self._work
        names = [*work._lists, *work._mixed]
        while not work.stopping:
            name = self._draws.choice(names)
            history = work._lists.get(name)
            if history is not None:
                await self._on_list(name, history)
            else:
                await self._on_mixed(name, work._mixed[name])
            work.operations += 1
            await work.pause(self._draws, work.seconds("pause_s"))

    # -- lists -------------------------------------------------------------------------------

    async def _on_list(self, name: str, history: AppendHistory) -> None:
        if self._draws.random() < 0.6:
            await self._append(name, history)
        else:
            await self._read(name, history)

    async def _append(self, name: str, history: AppendHistory) -> None:
        count = self._draws.choice((60, 130, 300)) if self._draws.random() < BIG_CHANCE else 1
        values = tuple(self._value() for _ in range(count))
        call = self._work.now
        place = len(history.appends)
        history.appends.append(Append(call, NEVER, values, self._name))
        session, sequence = self._operation_id()
        body = AppendBody(urls=entries_of(values), session=session, sequence=sequence)
        try:
            view = await self._send("POST", name, body, repeatable=True)
        except Refused as error:
            if error.status != 409:  # 409: a retry too late to be recognised
                self._work.wrong("B5 append refused", f"{name}: {error}")
        except ClientError:
            pass  # the outcome stays unknown: an earlier attempt may have been applied
        else:
            self._work.marks["tag.big"] += count > TAIL_MAX
            history.appends[place] = Append(call, self._work.now, values, self._name)
            seen = values_of(view)
            if not seen:
                return  # entries are omitted if the tag is long, or slow to read
            if values[-1] not in seen:
                self._work.wrong("B5 own write unread", f"{name} without {values[-1]}")
            # The response is a read after the append.
            history.reads.append(Read(call, self._work.now, seen, self._name))

    async def _read(self, name: str, history: AppendHistory) -> None:
        call = self._work.now
        try:
            view = await self._client.call(
                "GET", f"{API}/tags/{name}", TagView, retry_for_s=RETRY_FOR_S
            )
        except Refused:
            values: tuple[str, ...] = ()
        except ClientError:
            return
        else:
            values = values_of(view)
        history.reads.append(Read(call, self._work.now, values, self._name))

    # -- mixed -------------------------------------------------------------------------------

    async def _on_mixed(self, name: str, history: TagHistory) -> None:
        if len(history.operations) >= MIXED_OPERATIONS_MAX:
            return
        dice = self._draws.random()
        if dice < 0.45:
            await self._get(name, history)
        elif dice < 0.75:
            await self._put(name, history, unique=dice < 0.55)
        elif dice < 0.93:
            await self._replace(name, history)
        else:
            await self._delete(name, history)
            if dice > 0.96:  # undelete at once, before another client recreates the tag
                await self._undelete(name, history)

    async def _get(self, name: str, history: TagHistory) -> int:
        """Read a tag, and return its version; 0 if there is none."""
        number = history.began(self._name, self._work.now, Get())
        seen = Seen(None)
        try:
            view = await self._client.call(
                "GET", f"{API}/tags/{name}", TagView, retry_for_s=RETRY_FOR_S
            )
            seen = Seen(values_of(view), view.version)
        except Refused:
            pass
        except ClientError:
            history.failed(number)
            return 0
        history.ended(number, self._work.now, seen)
        return seen.version

    async def _put(self, name: str, history: TagHistory, *, unique: bool) -> None:
        # A unique value is drawn from a few, so that it is often there already.
        value = f"u{self._draws.randrange(6)}" if unique else self._value()
        number = history.began(self._name, self._work.now, AddEntry(value, unique))
        session, sequence = self._operation_id()
        body = AppendBody(
            urls=entries_of((value,)), unique=unique, session=session, sequence=sequence
        )
        await self._write(history, number, "POST", name, body, repeatable=True)

    async def _replace(self, name: str, history: TagHistory) -> None:
        version = await self._get(name, history) if self._draws.random() < 0.7 else None
        values = tuple(self._value() for _ in range(self._draws.randrange(3)))
        number = history.began(self._name, self._work.now, Replace(values, version))
        body = ReplaceBody(urls=entries_of(values), if_version=version)
        await self._write(history, number, "PUT", name, body, repeatable=False)

    async def _delete(self, name: str, history: TagHistory) -> None:
        number = history.began(self._name, self._work.now, Delete())
        await self._write(history, number, "DELETE", name, None, repeatable=False)

    async def _undelete(self, name: str, history: TagHistory) -> None:
        number = history.began(self._name, self._work.now, Undelete())
        await self._write(history, number, "POST", f"{name}/undelete", None, repeatable=False)

    async def _write(
        self,
        history: TagHistory,
        number: int,
        method: str,
        name: str,
        body: object,
        *,
        repeatable: bool,
    ) -> None:
        try:
            view = await self._send(method, name, body, repeatable=repeatable)
        except Refused as error:
            if error.status == 404 and b"no deleted tag" in error.body:
                history.ended(number, self._work.now, Done(refused=True))
            elif error.status == 404:
                # Carried out; then another client deleted the tag before the response was read.
                history.ended(number, self._work.now, Done())
            elif error.status == 409 and b"operation on tag" not in error.body:
                self._work.marks["tag.conflict"] += 1
                history.ended(number, self._work.now, Done(refused=True))
            elif error.status != 409:
                self._work.wrong("B5 write refused", f"{method} {name}: {error}")
        except Unavailable:
            history.failed(number)
        except ClientError:
            pass
        else:
            history.ended(number, self._work.now, Done(version=view.version))

    # -- helpers -----------------------------------------------------------------------------

    async def _send(self, method: str, name: str, body: object, *, repeatable: bool) -> TagView:
        path = f"{API}/tags/{name}"
        if method == "DELETE":
            await self._client.request(method, path, retry_for_s=RETRY_FOR_S, repeatable=repeatable)
            return TagView(name=name, version=0)
        return await self._client.call(
            method, path, TagView, value=body, retry_for_s=RETRY_FOR_S, repeatable=repeatable
        )

    def _value(self) -> str:
        self._counter += 1
        return f"{self._name}.{self._counter}"

    def _operation_id(self) -> tuple[str, int]:
        self._sequence += 1
        return f"{self._name}-{self._sequence // SESSION_OPERATIONS}", self._sequence


def entries_of(values: tuple[str, ...]) -> tuple[tuple[str, ...], ...]:
    """Convert values (oldest first) to the tag entries of a request (newest first)."""
    return tuple((raw_url(value),) for value in reversed(values))


def values_of(view: TagView) -> tuple[str, ...]:
    """Return the values in a tag's entries, oldest first."""
    return tuple(raw_text(urls[0]) for urls in reversed(view.urls))
