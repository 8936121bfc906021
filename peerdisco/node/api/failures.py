"""Converts errors of the storage into errors of the API."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator

from peerdisco_common.rest import errors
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
    Unavailable,
)

logger = logging.getLogger(__name__)

_TRANSLATIONS: tuple[tuple[type[Exception], Callable[[str], errors.ApiError]], ...] = (
    (TagDeleted, lambda name: errors.NotFound(TagDeleted.describe(name))),
    (NoSuchVersion, errors.NotFound),
    (NoSuchTag, lambda name: errors.NotFound(f"tag {name!r} does not exist")),
    (Denied, errors.TagTokenNeeded),
    (NoSuchBlob, lambda blob: errors.NotFound(f"blob {blob} does not exist on any reachable node")),
    (BadName, errors.BadRequest),
    (Conflict, errors.Conflict),
    (Limit, errors.TooLarge),
    (Forgotten, errors.Conflict),
    (StorageFull, errors.StorageFull),
    (OverQuota, errors.OverQuota),
)


@contextlib.contextmanager
def translated(what: str = "") -> Iterator[None]:
    """Convert errors of the storage into those of the API; `what` describes the resource."""
    try:
        yield
    except Unavailable as error:
        if not what:
            raise errors.Unavailable(str(error)) from error
        logger.info("unavailable what=%s error=%s", what, error)
        raise errors.Unavailable(
            f"cannot reach enough replicas of {what}; retry when more nodes are back"
        ) from error
    except tuple(ours for ours, _ in _TRANSLATIONS) as error:
        theirs = next(made for ours, made in _TRANSLATIONS if isinstance(error, ours))
        raise theirs(str(error)) from error
    except StorageError as error:
        raise errors.Unavailable(str(error)) from error
