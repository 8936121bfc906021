"""Converts the errors of the storage layer into API errors, which have an HTTP status."""

import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Iterator

from peerdisco.spec.disk_space import NO_SPACE
from peerdisco_common.display import few
from peerdisco_common.rest import errors
from peerdisco_common.units import size
from peerdisco_dht import SpaceState, Storage
from peerdisco_dht.blobs.acknowledgement import QUORUM_COPIES
from peerdisco_dht.errors import (
    BadName,
    Conflict,
    Denied,
    Forgotten,
    Limit,
    NoSuchBlob,
    NoSuchTag,
    NoSuchVersion,
    OverQuota,
    StorageError,
    StorageFull,
    TagDeleted,
    TagRefused,
    Unavailable,
)

logger = logging.getLogger(__name__)

_TRANSLATIONS: tuple[tuple[type[Exception], Callable[[str], errors.ApiError]], ...] = (
    (TagDeleted, lambda name: errors.NotFound(TagDeleted.describe(name))),
    (NoSuchVersion, errors.NotFound),
    (NoSuchTag, lambda name: errors.NotFound(f"tag {name!r} does not exist")),
    (Denied, errors.TagTokenNeeded),
    (NoSuchBlob, lambda blob: errors.NotFound(f"blob {blob} does not exist on any reachable node")),
    (TagRefused, errors.Conflict),
    (BadName, errors.BadRequest),
    (Conflict, errors.Conflict),
    (Limit, errors.TooLarge),
    (Forgotten, errors.Conflict),
    (StorageFull, errors.StorageFull),
    (OverQuota, errors.OverQuota),
)


@contextlib.contextmanager
def translate_storage_errors(what: str = "") -> Iterator[None]:
    """Re-raise any storage error from the `with` block as the corresponding ApiError.

    `what` names the resource, as in "the tag list", for the message about unreachable replicas.
    """
    try:
        yield
    except Unavailable as error:
        if not what:
            raise errors.Unavailable(str(error)) from error
        logger.info("unavailable what=%s error=%s", what, error)
        raise errors.Unavailable(
            f"cannot reach enough replicas of {what}; retry when more nodes are back"
        ) from error
    except tuple(error_type for error_type, _ in _TRANSLATIONS) as error:
        build_error = next(
            build for error_type, build in _TRANSLATIONS if isinstance(error, error_type)
        )
        raise build_error(str(error)) from error
    except StorageError as error:
        raise errors.Unavailable(str(error)) from error


@contextlib.asynccontextmanager
async def name_full_disks(
    storage: Storage, name_of: Callable[[str], str], tag: str
) -> AsyncIterator[None]:
    """If an upload for `tag` fails while disks are full, name them and say how to free space."""
    try:
        yield
    except (Unavailable, StorageFull, OSError) as error:
        if isinstance(error, OSError) and error.errno not in NO_SPACE:
            raise
        conditions = await storage.health.conditions()
        spaces = {node: condition.space for node, condition in conditions.items()}
        full = {node: space for node, space in spaces.items() if space.state is not SpaceState.OK}
        is_local = not isinstance(error, Unavailable)
        if is_local:
            full = {storage.me: await storage.health.space(), **full}
        if not full:
            raise
        disks = [
            f"{name_of(node)} ({size(space.free)} of {size(space.total)} free)"
            for node, space in full.items()
        ]
        message = (
            f"Space is short on {few(disks)}. To free space, run "
            "`peerdisco ddfs rm --now TAG` and then `peerdisco ddfs gc --now`. "
            "`peerdisco ddfs du -p` shows the sizes of tags"
        )
        if tag:
            message += (
                f". If you need nothing in {tag}, deleting it also frees its unfinished uploads"
            )
        if isinstance(error, OSError) and full[storage.me].state is SpaceState.OK:
            message += (
                ". If the upload is smaller than the free space, the disk has run out of inodes or "
                "quota instead: check `df -i`"
            )
        nodes = len(storage.layout.placement.candidates())
        if is_local:
            cause = "the disk of this node is full; nothing was stored"
            if isinstance(error, StorageFull):
                cause = str(error).rstrip(".")
            raise errors.StorageFull(f"{cause}. {message}") from error
        if nodes - len(full) < min(QUORUM_COPIES, nodes):
            raise errors.Unavailable(f"too many disks are full. {message}") from error
        raise errors.Unavailable(f"too few nodes have stored a copy. {message}") from error
