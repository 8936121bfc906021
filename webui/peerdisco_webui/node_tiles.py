"""Members at a glance: their order, their trouble in a word, and their slots as paths. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote

from peerdisco_webui.rest.messages import MemberState, MemberView

WIDTH = 120
"""Of the picture of a node's slots."""
SQUARES_MAX = 16
"""More slots are one bar."""
PICTURES_CACHED_MAX = 1024


class Trouble(NamedTuple):
    """What is wrong with a node; the lowest rank is shown first."""

    rank: int
    kind: str
    words: str


_NONE = Trouble(5, "", "")
_STATES = {
    MemberState.DEAD: Trouble(0, "danger", "✕ dead"),
    MemberState.SUSPECT: Trouble(1, "warning", "▲ suspect"),
    MemberState.LEFT: Trouble(6, "gone", "\N{FIGURE DASH} left"),
}
_SPACES = {
    "read-only": Trouble(2, "danger", "✕ disk full"),
    "low": Trouble(3, "warning", "▲ disk low"),
}
_DRAINS = {words: Trouble(4, "", words) for words in ("draining", "drained")}
_PAUSED = Trouble(4, "warning", "paused")


class Tile(NamedTuple):
    """A member, with the paths of its busy and its free slots."""

    member: MemberView
    address: str
    trouble: Trouble
    is_living: bool
    busy: str
    free: str


def tiles(members: Iterable[MemberView]) -> list[Tile]:
    """Those in trouble first, else in the given order."""
    return sorted(map(tile, members), key=lambda one: one.trouble.rank)


def tile(member: MemberView) -> Tile:
    """How one member is shown."""
    is_living = member.state in (MemberState.ALIVE, MemberState.SUSPECT)
    trouble = _STATES.get(member.state) or _SPACES.get(member.space)
    trouble = trouble or (_PAUSED if member.paused else _DRAINS.get(member.drain, _NONE))
    paths = slot_paths(member.slots_busy, member.slots if is_living else 0)
    return Tile(member, f"/nodes/{quote(member.id, safe='')}", trouble, is_living, *paths)


@lru_cache(PICTURES_CACHED_MAX)
def slot_paths(busy: int, slots: int) -> tuple[str, str]:
    """The busy and the free slots, side by side over WIDTH."""
    busy = min(busy, slots)
    if slots > SQUARES_MAX:
        edge = max(WIDTH * busy / slots, 2) if busy else 0
        return _box(0, edge), _box(edge, WIDTH - edge)
    pitch = (WIDTH + 2) / max(slots, 1)
    boxes = [_box(slot * pitch, pitch - 2) for slot in range(slots)]
    return "".join(boxes[:busy]), "".join(boxes[busy:])


def _box(x: float, width: float) -> str:
    return f"M{x:.4g} 0h{width:.3g}v8h-{width:.3g}z" if width else ""
