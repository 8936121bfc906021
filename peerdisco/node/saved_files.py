"""Reads the small files in the data directory that a node can also start without."""

import logging

from peerdisco.machine import Disk
from peerdisco_common.codec import BadMessage, decode


async def read_saved[T](
    disk: Disk, path: str, kind: type[T], logger: logging.Logger, event: str
) -> T | None:
    """Return the decoded contents of a file, or None if the file is missing or corrupt.

    A corrupt file is logged as a warning with the name `event`.
    """
    if await disk.size(path) is None:
        return None
    try:
        return decode(await disk.read(path), kind)
    except BadMessage as error:
        logger.warning("%s path=%s error=%s", event, path, error)
        return None
