"""Hides the credentials of URLs in what REST and the pages say about a job.

A job's state keeps its URLs whole, since its tasks need them, so each view masks its texts. The
harmless parts of a query stay: they may be all that tells two inputs apart.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from aiohttp import web

from peerdisco_webui.http.security import may_write

Mask = Callable[[str], str]

MASK = "***"
PLAIN_CHARACTERS_MAX = 15
"""A longer value in a query may be a credential, whatever its name."""

_LOGIN = re.compile(
    r"""(?<!\braw)(?<!\btag)(?<!\bjob)(?<!\bddfs)://  # names of tags and jobs have : and @
    (?: [^/\s]*(?=@)
      | [^/\s:\[]*:(?!:|\d+(?![\w-]))  # no port: a password that has a slash, or was cut off
        (?: [^\s@]{0,256}(?=@) | \S{1,256}\Z ) )""",
    re.VERBOSE,
)
_REST_OF_LOGIN = re.compile(r"(?<=\*{12})[^\s/@*][^\s/@]{0,256}(?=@)")
"""A worker masks the scheme of any URL that begins like one of the job's secrets."""
_QUERY = re.compile(r"(/[^\s/?]*\?)(\S+)")
"""Matches a query, also after a bare path, which is how libraries quote URLs in errors."""
_CREDENTIAL = re.compile(r"sig|key|token|secret|pass|pw|cred|auth|code|session|mac", re.IGNORECASE)
_PUNCTUATION = ".,:;)]>'\""


def masked(text: str) -> str:
    """A text with `***` for the logins of its URLs, and for what may be secret in their queries."""
    if "://" in text:
        text = _LOGIN.sub(f"://{MASK}", text)
    if MASK in text:
        text = _REST_OF_LOGIN.sub(MASK, text)
    return _QUERY.sub(_masked_query, text) if "?" in text else text


def mask_for(request: web.Request) -> Mask:
    """Choose a caller's mask: none if it may read the pack, so it can use failed inputs' URLs."""
    return str if may_write(request) else masked


def _masked_query(found: re.Match[str]) -> str:
    query = found[2].rstrip(_PUNCTUATION)
    return found[1] + "&".join(map(_masked_pair, query.split("&"))) + found[2][len(query) :]


def _masked_pair(pair: str) -> str:
    name, equals, value = pair.partition("=")
    if not value.strip("="):  # a bare value, perhaps in padded Base64
        return MASK if len(name) > PLAIN_CHARACTERS_MAX else pair
    is_secret = len(value) > PLAIN_CHARACTERS_MAX or _CREDENTIAL.search(name)
    return f"{name}{equals}{MASK}" if is_secret else pair
