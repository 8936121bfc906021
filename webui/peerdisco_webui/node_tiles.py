"""Builds the tiles that show each node's problems and slots on the cluster page.

Pure: it does no I/O and reads no clock.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote

from peerdisco_common.rest.messages import MemberState, MemberView

WIDTH = 120
"""The width of the drawing of a node's slots, in SVG units."""
SQUARES_MAX = 16
"""A node with more slots than this shows one bar instead of a square for each slot."""
LABEL_MAX = 12
"""A node's name that is longer than this is shown without its domain."""
CACHED_MAX = 1024


class Trouble(NamedTuple):
    """A node's problem, as its tile shows it. Tiles with a lower `rank` are shown first."""

    rank: int
    kind: str
    words: str


_NO_TROUBLE = Trouble(5, "", "")
_STATE_TROUBLES = {
    MemberState.DEAD: Trouble(0, "danger", "✕ dead"),
    MemberState.SUSPECT: Trouble(1, "warning", "▲ suspect"),
    MemberState.LEFT: Trouble(6, "gone", "\N{FIGURE DASH} left"),
}
_FAULTY = Trouble(1, "danger", "✕ faulty")
_DISK_TROUBLES = {
    "read-only": Trouble(2, "danger", "✕ disk full"),
    "low": Trouble(3, "warning", "▲ disk low"),
}
_DRAIN_TROUBLES = {words: Trouble(4, "", words) for words in ("draining", "drained")}
_PAUSED = Trouble(4, "warning", "paused")


class Tile(NamedTuple):
    """A member's tile on the cluster page, with the SVG paths of its busy and its free slots."""

    member: MemberView
    label: str
    address: str
    trouble: Trouble
    is_living: bool
    busy: str
    free: str


def build_tiles(members: Iterable[MemberView]) -> list[Tile]:
    """Build the members' tiles, sorted by the severity of their problems and then by name.

    Numbers in names are compared by value, so `node9` comes before `node10`.
    """
    return sorted(
        map(build_tile, members),
        key=lambda tile: (tile.trouble.rank, _make_sort_key(tile.member.name)),
    )


def build_tile(member: MemberView) -> Tile:
    """Build the tile of one member."""
    is_living = member.state in (MemberState.ALIVE, MemberState.SUSPECT)
    trouble = _STATE_TROUBLES.get(member.state)
    trouble = trouble or (_FAULTY if member.fault else _DISK_TROUBLES.get(member.space))
    trouble = trouble or (
        _PAUSED if member.paused else _DRAIN_TROUBLES.get(member.drain, _NO_TROUBLE)
    )
    busy, free = _build_slot_paths(member.slots_busy, member.slots if is_living else 0)
    return Tile(
        member=member,
        label=_shorten_name(member.name),
        address=f"/nodes/{quote(member.id, safe='')}",
        trouble=trouble,
        is_living=is_living,
        busy=busy,
        free=free,
    )


@lru_cache(CACHED_MAX)
def _shorten_name(name: str) -> str:
    """Shorten a long node name for its tile by dropping the domain."""
    host = name.partition(".")[0]
    # A first part that consists of digits belongs to an IP address, which is kept whole.
    return name if len(name) <= LABEL_MAX or host.isdigit() else host or name


@lru_cache(CACHED_MAX)
def _make_sort_key(name: str) -> str:
    """Return a sort key in which the numbers in a name compare by value."""
    return re.sub(r"[0-9]+", lambda digits: digits[0].zfill(12), name)


@lru_cache(CACHED_MAX)
def _build_slot_paths(busy: int, slots: int) -> tuple[str, str]:
    """Build the SVG paths of a node's busy and free slots, side by side over WIDTH."""
    busy = min(busy, slots)
    if slots > SQUARES_MAX:
        edge = max(WIDTH * busy / slots, 2) if busy else 0
        return _draw_box(0, edge), _draw_box(edge, WIDTH - edge)
    pitch = (WIDTH + 2) / max(slots, 1)
    boxes = [_draw_box(slot * pitch, pitch - 2) for slot in range(slots)]
    return "".join(boxes[:busy]), "".join(boxes[busy:])


def _draw_box(x: float, width: float) -> str:
    return f"M{x:.4g} 0h{width:.3g}v8h-{width:.3g}z" if width else ""
