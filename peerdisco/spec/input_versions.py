"""The versions of inputs that can change under their URLs, as their sources name them.

A version is a text that is equal only if the bytes are. An empty one is unknown, and equals none.
Times tell versions apart only once the source's clock has moved on: until then the next change may
get the same time. Next: `execution/stamps.py`.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import IO, Any

from peerdisco.spec.splits import stamp_of_info
from peerdisco_common.urls import split_chain

TICK_S = 0.05
COARSE_TICK_S = 2.0
"""How long a file system may give changes the same time; the latter if that is whole seconds."""
TIME_KEYS = ("mtime", "modify")
"""Those of `splits.STAMP_KEYS` that are times."""
_SIGNED = re.compile(r"[?&]([\w-]+-)?sig(nature)?=", re.IGNORECASE)


class InputVersions:
    """The versions that one attempt has read; `began_at` is a wall time before it opened any."""

    def __init__(self, began_at: float = 0.0) -> None:
        self._began_at = began_at
        self.by_url: dict[str, str] = {}

    def note(self, url: str, version: str) -> None:
        """An input that is seen in two versions has none."""
        self.by_url[url] = version if self.by_url.get(url, version) == version else ""

    def note_file(self, url: str, file: IO[bytes]) -> None:
        """Note the version of an open local file. Only the system sets the time of a change."""
        version = ""
        with suppress(OSError, ValueError):  # it has no descriptor, or was closed
            now = os.fstat(file.fileno())
            # Pipes and the files of /proc and /sys are made while they are read.
            if stat.S_ISREG(now.st_mode) and now.st_blocks and self._is_past(now.st_ctime):
                version = f"{now.st_size} {now.st_mtime_ns} {now.st_ctime_ns} {now.st_ino}"
        self.note(url, version)

    def note_info(self, url: str, info: Mapping[str, Any]) -> None:
        """Note the version in the metadata of fsspec.

        In a chained URL these may be a cache's, or what an archive says about its member.
        """
        stamp = stamp_of_info({key: info[key] for key in info if key not in TIME_KEYS})
        if not stamp and (changed := _seconds(info.get("mtime") or info.get("modify"))):
            created = _seconds(info.get("created"))  # of a local file, its ctime
            stamp = f"{changed} {created}" if self._is_past(max(changed, created)) else ""
        self.note(url, f"{info.get('size')} {stamp}" if stamp and not split_chain(url)[1] else "")

    def _is_past(self, changed_at: float) -> bool:
        return changed_at + (TICK_S if changed_at % 1 else COARSE_TICK_S) < self._began_at


def version_of_document(url: str, header: Callable[[str], str | None], size: int | None) -> str:
    """A strong ETag, or else a strong Last-Modified (RFC 9110, 8.8.2.2) with the size.

    They hold only for `url`, at which the redirects end. The query of a signed one varies with each
    request; any other query may say which document is meant.
    """
    if (etag := header("ETag")) and not etag.startswith("W/"):
        return f"{url.partition('?')[0] if _SIGNED.search(url) else url} {etag}"
    with suppress(ValueError, TypeError, OverflowError):
        modified = parsedate_to_datetime(header("Last-Modified") or "")
        if size is not None and modified < parsedate_to_datetime(header("Date") or ""):
            return f"{url} {modified} {size}"
    return ""


def _seconds(time: object) -> float:
    """A time of fsspec since the epoch; 0 if it is none. FTP's is a text."""
    if isinstance(time, str):
        with suppress(ValueError):
            time = datetime.strptime(time[:14], "%Y%m%d%H%M%S").replace(tzinfo=UTC)
    if isinstance(time, datetime):
        return time.timestamp()
    return float(time) if isinstance(time, int | float) else 0.0
