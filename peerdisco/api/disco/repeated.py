"""Submissions that come twice: Disco's clients learn the name of a job only from the answer."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import NamedTuple

from aiohttp import web

from peerdisco.messages import JobSpec

KEPT_MAX = 100
REPEATED_S = 1800.0
"""So long a client tries; a pack that comes later was sent by somebody who wants another job."""


class _Submission(NamedTuple):
    job: JobSpec
    request: web.Request | None
    """None once it was answered with "unknown"."""
    began: float


class Repeated:
    """Jobs that may have been accepted although their clients know no name.

    After status 503 or a lost connection a client sends the same pack again, which then is the same
    job. A pack that comes again after its sender got a name is a new one.
    """

    def __init__(self) -> None:
        self._submissions: OrderedDict[bytes, _Submission] = OrderedDict()

    def begin(self, digest: bytes, job: JobSpec, request: web.Request) -> None:
        """A job for the pack with that digest is being submitted."""
        self._submissions[digest] = _Submission(job, request, _now())
        if len(self._submissions) > KEPT_MAX:
            self._submissions.popitem(last=False)

    def end(self, digest: bytes, request: web.Request, *, is_known: bool) -> None:
        """The request is answered now: with the name or a refusal, or else with "unknown"."""
        if is_known and not _is_gone(request):
            self._submissions.pop(digest, None)
        elif digest in self._submissions:
            self._submissions[digest] = self._submissions[digest]._replace(request=None)

    def take(self, digest: bytes) -> JobSpec | None:
        """The job that a pack with that digest repeats."""
        found = self._submissions.get(digest)
        if found is None or (found.request is not None and not _is_gone(found.request)):
            return None  # also if two clients send the same pack at once
        del self._submissions[digest]
        return found.job if _now() - found.began < REPEATED_S else None


def _is_gone(request: web.Request) -> bool:
    return request.transport is None or request.transport.is_closing()


def _now() -> float:
    return asyncio.get_running_loop().time()
