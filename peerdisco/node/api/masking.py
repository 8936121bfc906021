"""Hides credentials in the URLs that the REST API and the web UI show for a job.

A job's state contains complete URLs, because its tasks need them. Each response must therefore mask
its own strings. Harmless query parameters remain visible, because they may be the only difference
between two inputs.
"""

import re
from collections.abc import Callable

from aiohttp import web

from peerdisco_webui.http.security import may_write

type Mask = Callable[[str], str]

MASK = "***"
PLAIN_CHARACTERS_MAX = 15
"""A query value that is longer than this is masked, whatever its parameter is called."""

_LOGIN = re.compile(
    r"""(?<!\braw)(?<!\btag)(?<!\bjob)(?<!\bddfs)://  # names of tags and jobs have : and @
    (?: [^/\s]*(?=@)
      | [^/\s:\[]*:(?!:|\d+(?![\w-]))  # no port: a password that has a slash, or was cut off
        (?: [^\s@]{0,256}(?=@) | \S{1,256}\Z ) )""",
    re.VERBOSE,
)
_REST_OF_LOGIN = re.compile(r"(?<=\*{12})[^\s/@*][^\s/@]{0,256}(?=@)")
"""Matches the rest of a password whose beginning a worker has already masked as a job secret."""
_QUERY = re.compile(r"(/[^\s/?]*\?)(\S+)")
"""Matches a query, also after a bare path, which is how libraries quote URLs in errors."""
_CREDENTIAL = re.compile(r"sig|key|token|secret|pass|pw|cred|auth|code|session|mac", re.IGNORECASE)
_PUNCTUATION = ".,:;)]>'\""


def mask_credentials(text: str) -> str:
    """Replace the logins of URLs, and any query values that may be secret, with `***`."""
    if "://" in text:
        text = _LOGIN.sub(f"://{MASK}", text)
    if MASK in text:
        text = _REST_OF_LOGIN.sub(MASK, text)
    return _QUERY.sub(_mask_query, text) if "?" in text else text


def choose_mask(request: web.Request) -> Mask:
    """Return a function that masks credentials in strings, as needed for a request's sender.

    For a sender with write access, the function hides nothing. That sender could read the
    credentials in the serialized job anyway.
    """
    return str if may_write(request) else mask_credentials


def _mask_query(match: re.Match[str]) -> str:
    query = match[2].rstrip(_PUNCTUATION)
    return match[1] + "&".join(map(_mask_parameter, query.split("&"))) + match[2][len(query) :]


def _mask_parameter(parameter: str) -> str:
    name, equals, value = parameter.partition("=")
    if not value.strip("="):  # This is a value without a name, perhaps in padded Base64.
        return MASK if len(name) > PLAIN_CHARACTERS_MAX else parameter
    is_secret = len(value) > PLAIN_CHARACTERS_MAX or _CREDENTIAL.search(name)
    return f"{name}{equals}{MASK}" if is_secret else parameter
