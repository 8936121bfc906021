"""Workloads in which nodes join, restart, and go through a rolling upgrade.

`churn` adds machines, and stops daemons with SIGTERM so that the supervisor restarts them.

`upgrade` restarts each node in turn with a simulated next version, and later rolls half of the
nodes back. The next version appends one unknown field to every message and stored row, including
nested messages. Both versions must interoperate throughout, on the wire and on disk. The field is
added by patching `msgspec.to_builtins`, which all packages use, until the run ends.

If the cluster began with an older wire version (`coordination.wire`), an upgraded node uses the
newest wire version, even after a rollback. Jobs of both wire versions then run side by side, and
jobs of the older version restart when its last node is upgraded.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from peerdisco.messages import WIRE
from peerdisco_common.rest.messages import ClusterView
from peerdisco_gossip import MemberState
from peerdisco_sim.run.client import ClientError
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.workloads.work import API, RECOVERY_TIMEOUT_S, Work
from peerdisco_sim.world.world import World

NEW_FIELD = 0
"""The field that the next version appends; small, since datagrams are nearly full."""


class ChurnWork(Work):
    """Restarts random daemons with SIGTERM, and occasionally adds a machine."""

    defaults: Mapping[str, Value] = {"pause_s": 4.0, "joins_max": 2}

    async def work(self) -> None:
        """Occasionally stop or add a node."""
        draws = self.draws()
        joins = self.number("joins_max")
        while not self.stopping:
            await self.pause(draws, self.seconds("pause_s"))
            arena = self.arena
            if self.stopping or not arena.up:
                continue
            if joins and draws.random() < 0.2:
                joins -= 1
                arena.add_node(f"n{len(arena.cluster.names) + 1}")
            elif len(arena.up) > len(arena.cluster.names) // 2 + 1:
                stop(self, draws.choice(arena.up))
            self.operations += 1


class UpgradeWork(Work):
    """Upgrades every node to a simulated next version, and then rolls half of them back.

    Attributes:
        upgraded: Names of the machines that run the next version.
    """

    defaults: Mapping[str, Value] = {"pause_s": 2.5}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self.upgraded: dict[str, None] = {}
        self._restore: Callable[[], None] | None = None

    async def work(self) -> None:
        """Upgrade the nodes one after the other, then roll half of them back."""
        draws = self.draws()
        self._restore = speak_next_version(self.arena.world, self.upgraded)
        names = list(self.arena.cluster.names)
        draws.shuffle(names)
        for name in names:
            await self._replace(name, upgraded=True)
        for name in names[: len(names) // 2]:
            await self._replace(name, upgraded=False)
        await self.recovered()
        await self._ask()

    async def _replace(self, name: str, *, upgraded: bool) -> None:
        """Restart a node with the other version, and wait until it is a member again."""
        await self.pause(self.draws(name), self.seconds("pause_s"))
        if self.stopping:
            return
        boot = self.arena.cluster.node(name).boot_number
        if self.arena.node(name) is not None:
            stop(self, name)
            boot += 1
        self.arena.settings[name] = {"coordination.wire": WIRE}
        # Switch versions now: the messages that the node sends while leaving may be of the new one.
        if upgraded:
            self.upgraded[name] = None
        else:
            self.upgraded.pop(name, None)
        while not self.stopping and not self._is_member(name, boot):  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.2)
        self.operations += 1

    def _is_member(self, name: str, boot: int) -> bool:
        """Return True if a restarted node is ready, and another node sees it as alive.

        The node's boot number must be at least `boot`.
        """
        node = self.arena.node(name)
        if node is None or self.arena.cluster.node(name).boot_number < boot:
            return False
        me = node.membership.member(node.identity.node_id)
        assert me is not None
        known = (MemberState.ALIVE, me.generation)
        others = [self.arena.node(other) for other in self.arena.up if other != name]
        seen = [other.membership.member(me.id) for other in others if other is not None]
        alone = len(self.arena.cluster.names) == 1
        return alone or any(view and (view.state, view.generation) == known for view in seen)

    async def _ask(self) -> None:
        client = self.client()
        end = self.now + RECOVERY_TIMEOUT_S
        for name in self.arena.core:
            while True:
                try:
                    response = await client.attempt(name, "GET", f"{API}/status")
                    break
                except ClientError as error:
                    if self.now > end:
                        self.timed_out(f"the status of {name}", error)
                        return
                await asyncio.sleep(0.5)
            msgspec.json.decode(response.body, type=ClusterView)

    def close(self) -> None:
        """Undo the patch that makes `msgspec` append a field to every message."""
        if self._restore is not None:
            self._restore()


def stop(work: Work, name: str) -> None:
    """Stop a node's daemon as SIGTERM does, and record that."""
    work.arena.recorder.note("stop", f"by the workload {work.name}", name)
    work.arena.cluster.node(name).stop()


def speak_next_version(world: World, upgraded: Mapping[str, None]) -> Callable[[], None]:
    """Simulate a newer release, whose messages have one extra field.

    The field is appended to every message that the `upgraded` machines encode.

    Returns a function that undoes the patch.
    """
    original = msgspec.to_builtins

    def to_builtins(value: Any, **kwargs: Any) -> Any:
        plain = original(value, **kwargs)
        machine = world.current
        if machine is not None and machine.name in upgraded:
            _grow(value, plain)
        return plain

    setattr(msgspec, "to_builtins", to_builtins)  # noqa: B010 - it is typed as a constant
    return lambda: setattr(msgspec, "to_builtins", original)


def _grow(value: object, plain: Any) -> None:
    """Append an extra field to each message within an encoded value, at any depth.

    `plain` is the encoded form of `value`.
    """
    if isinstance(value, msgspec.Struct):
        if not value.__struct_config__.array_like:
            return  # such a struct is human-readable JSON, never sent between nodes
        fields = [getattr(value, name) for name in value.__struct_fields__]
        tagged = len(plain) - len(fields)
        for field, item in zip(fields, plain[tagged:], strict=True):
            _grow(field, item)
        plain.append(NEW_FIELD)
    elif isinstance(value, Mapping):
        for element, item in zip(value.values(), plain.values(), strict=True):
            _grow(element, item)
    elif isinstance(value, list | tuple):
        for element, item in zip(value, plain, strict=True):
            _grow(element, item)
