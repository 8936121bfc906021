"""Lists one level of the tag hierarchy, in which `:` separates folders, for the web UI.

Sizes come from a count that reads every tag, so they may be outdated or missing. Listing names is
cheap, so a fresh listing is used to add new rows to the count and to remove deleted ones.

For example, below the prefix `logs:`, the tags `logs:a`, `logs:2026:01` and `logs:2026:02` form two
rows: the tag `logs:a` and the folder `logs:2026:`.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from peerdisco_common.rest.space import TreePage, TreeRow
from peerdisco_webui.ports import Tags

SEPARATOR = ":"
LAST = "~"
"""A character that sorts after every character of a tag's name."""
ROWS = 50
NAMES_PER_CALL = 200
CALLS_MAX = 4


class Names(msgspec.Struct, frozen=True):
    """The names of the tags and folders at one level of the tag hierarchy.

    The listing is complete up to the name `end`, which is LAST if no more names follow.

    Attributes:
        missing: How many partitions did not respond, so that names may be missing.
        only: Maps each folder that contains a single tag to the name of that tag.
    """

    names: Sequence[str] = ()
    end: str = ""
    missing: int = 0
    only: Mapping[str, str] = msgspec.field(default_factory=dict)


async def list_level(tags: Tags, prefix: str, after: str) -> Names:
    """List about one page of the tags and folders below a prefix, starting after `after`.

    Each request asks all nodes, so the rest of a large folder is skipped instead of being listed.
    """
    # Maps each row to its only tag, or to "" if it has, or may have, several tags.
    names: dict[str, str] = {}
    end = after
    missing = 0
    for _ in range(CALLS_MAX):
        start = end + LAST if is_folder(prefix, end) else end
        page = await tags.list(prefix, after=start, limit=NAMES_PER_CALL)
        for name in page.names:
            row = row_name(prefix, name)
            names[row] = "" if row in names or name == page.next else name
        missing = max(missing, page.missing)
        end = row_name(prefix, page.next) if page.next else LAST
        if end == LAST or len(names) > ROWS:
            break
    only = {row: tag for row, tag in names.items() if tag and is_folder(prefix, row)}
    return Names(tuple(names), end, missing, {} if missing else only)


def row_name(prefix: str, tag: str) -> str:
    """Return the name under which a tag appears in the listing of `prefix`.

    This is the tag's own name, or the name of the folder below `prefix` that contains the tag.
    """
    return tag[: tag.find(SEPARATOR, len(prefix)) + 1] or tag


def is_folder(prefix: str, name: str) -> bool:
    """Return True if the row with this name, below the prefix, is a folder."""
    return name.endswith(SEPARATOR) and name != prefix


def merge_changes(
    tree: TreePage, listed: Names, listed_age_s: float, after: str
) -> dict[str, bool]:
    """Determine which tags and folders exist now, from a listing and the recent changes.

    The result maps each row's name to True if it exists.

    The newest information wins. The changes that are older than the listing are applied first, then
    the listing, and then the newer changes.
    """
    prefix = tree.prefix

    def list_changes(*, are_newer: bool) -> Iterable[tuple[str, bool]]:
        for change in tree.changed:
            name = row_name(prefix, change.name)
            # Deleting one tag does not show that its folder is gone.
            is_known = change.exists or not is_folder(prefix, name)
            if is_known and (change.age_s < listed_age_s) == are_newer:
                yield name, change.exists

    exists = dict(list_changes(are_newer=False))
    # A complete listing proves that the other names in its range no longer exist.
    if not listed.missing:
        known = (*exists, *(row.name for row in tree.rows))
        exists |= {name: False for name in known if after < name <= listed.end}
    return exists | dict.fromkeys(listed.names, True) | dict(list_changes(are_newer=True))


def page_by_name(
    tree: TreePage, exists: dict[str, bool], after: str, listed_to: str
) -> tuple[list[TreeRow], str]:
    """Return a page of rows sorted by name, and the name after which the next page starts.

    That name is "" on the last page.
    """
    if tree.age_s is None:  # No count has finished yet.
        counted_to = ""
    elif tree.next >= 0:
        counted_to = tree.rows[-1].name
    else:
        counted_to = LAST
    end = max(counted_to, listed_to)
    rows = {name: make_uncounted_row(tree.prefix, name) for name in exists}
    rows |= {row.name: row for row in tree.rows}
    names = sorted(name for name in rows if exists.get(name, True) and after < name <= end)
    page = [rows[name] for name in names[:ROWS]]
    if len(names) > ROWS:
        return page, names[ROWS - 1]
    return page, "" if end == LAST else end


def make_uncounted_row(prefix: str, name: str) -> TreeRow:
    """Build the table row for a tag or folder whose size has not been measured yet."""
    return TreeRow(name=name, is_folder=is_folder(prefix, name), tags=-1, bytes=-1)


def build_breadcrumbs(name: str) -> list[tuple[str, str]]:
    """Return the breadcrumbs for a tag or prefix, as pairs of a folder's prefix and its label."""
    ends = [index + 1 for index, letter in enumerate(name[:-1]) if letter == SEPARATOR]
    return [(name[:end], name[start:end]) for start, end in zip([0, *ends], ends, strict=False)]
