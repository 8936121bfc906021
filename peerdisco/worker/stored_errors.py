"""Removes credentials from exceptions before they are stored.

They are stored without encryption, and every user with full access can read them.

The exception of an HTTP client holds its request, and so the API key. A copy is stored instead. In
the copy, a request keeps only its method and URL, and a response its status, headers and body. All
other objects of HTTP libraries, such as sessions, become None. Strings are masked.
Libraries are recognised by name, so none of them is imported.
"""

import copy
import enum
import functools
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from types import MemberDescriptorType, ModuleType, SimpleNamespace
from typing import Any

from peerdisco.dataflow.values.exceptions import builtin_base, rebuilt

MASK = "***"
DEPTH_MAX = 100
"""Values that are nested more deeply in an exception are dropped."""
PLAIN_BODY_BYTES_MAX = 2000
NAMES_MAX = 256
SECRET_LENGTH_MIN = 8
"""Masking a shorter header value wherever it occurs would garble the message."""

_HTTP_LIBRARY = re.compile(
    r"(httpx\d*|httpcore\d*|requests|urllib3|urllib\.(request|response)|http\.(client|cookiejar)"
    r"|aiohttp|yarl|multidict|(aio)?botocore|azure\.core|tornado|curl_cffi|niquests)(\.|$)"
)
_SENSITIVE_WORDS = "key|token|secret|password|passwd|auth|signature|credentials?"
_SECRET_HEADER = (
    r"(?:proxy-)?authorization|(?:set-)?cookie|api_?key"
    rf"|(?:\w{{1,20}}-){{1,4}}(?:{_SENSITIVE_WORDS})"
)
_SECRET_NAME = re.compile(_SECRET_HEADER, re.IGNORECASE)
_SECRETS_IN_TEXT = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"([?&](?:[\w.-]{{0,40}}(?:{_SENSITIVE_WORDS})|sig|app_?id|code|jwt)=)[^&#\s'\"<>(){{]+",
        r"(://)[^/?#\s'\"@]+(?=@)",  # a user and a password
        r"(/bot)\d+:[\w-]{20,}",  # Telegram has its token in the path
        rf"(['\"](?:{_SECRET_HEADER})['\"]: b?['\"])[^'\"\n]+",  # printed headers
        r"(\bBearer )[\w.~+/=-]{16,}",
        r"((?:Illegal|Invalid|in) header value:? b?['\"])[^'\"\n]+",  # a key with a line break
    )
]


def mask_credentials(text: str, error: BaseException | None = None) -> str:
    """Mask the credentials in a string, such as API keys in URLs and printed headers.

    If `error` is given, the credentials that its HTTP request has sent are masked too.
    """
    return _mask(text, _sent_secrets(error))


@functools.lru_cache(NAMES_MAX)
def is_sensitive_name(name: str) -> bool:
    """Return True if a field's name suggests that its value is a credential."""
    return re.search(f"(?:{_SENSITIVE_WORDS}|authorization|cookie)$", name.lower()) is not None


def without_credentials(error: BaseException, *, as_plain_data: bool = False) -> BaseException:
    """Return a copy of an exception that is safe to store, or the exception if it is safe already.

    With `as_plain_data`, the copy has namespaces in place of requests and responses, so that a
    client can load it without trusting the node.
    """
    return _Cleaner(_sent_secrets(error), as_plain_data).clean_error(error)


def content_of(error: BaseException) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return an exception's arguments and attributes, bypassing a `__reduce__` of its class."""
    _, arguments, *rest = builtin_base(type(error)).__reduce__(error)
    attributes = {**((rest and rest[0]) or {}), **_slot_values(error)}
    if isinstance(error, OSError) and error.strerror and error.strerror not in arguments:
        attributes.update(errno=error.errno, strerror=error.strerror)  # aiohttp replaces `args`
    return arguments, attributes


def attribute(value: Any, *path: str) -> Any:
    """Follow attributes or dictionary keys. Returns None if one is missing, or raises."""
    try:
        for name in path:
            value = value[name] if isinstance(value, dict) else getattr(value, name)
    except Exception:
        return None
    return value


def _slot_values(value: Any) -> dict[str, Any]:
    return {
        name: getattr(value, name)
        for kind in type(value).__mro__
        if "__slots__" in vars(kind)
        for name, slot in vars(kind).items()
        if isinstance(slot, MemberDescriptorType) and hasattr(value, name)
    }


def _mask(text: str, secrets: list[str]) -> str:
    masked = text
    for secret in secrets:
        masked = masked.replace(secret, MASK)
    for pattern in _SECRETS_IN_TEXT:
        masked = pattern.sub(rf"\1{MASK}", masked)
    return text if masked == text else masked


def _sent_secrets(error: BaseException | None) -> list[str]:
    """Return the secrets in the request headers of an error and its causes.

    Servers may echo them.
    """
    secrets = []
    for _ in range(DEPTH_MAX):
        if error is None:
            break
        for path in (("request",), ("request_info",), ("response", "request")):
            with suppress(Exception):
                for name, value in attribute(error, *path, "headers").items():
                    if _SECRET_NAME.fullmatch(name):
                        secrets.append(str(value).split()[-1])
        error = error.__cause__ or error.__context__
    return [secret for secret in secrets if len(secret) >= SECRET_LENGTH_MIN]


def _is_of_http_library(value: Any) -> bool:
    return any(_HTTP_LIBRARY.match(str(kind.__module__)) for kind in type(value).__mro__)


class _Cleaner:
    """Copies the parts of a value that contain credentials, and shares all other parts."""

    def __init__(self, secrets: list[str], as_plain_data: bool) -> None:
        self._secrets = secrets
        self._as_plain_data = as_plain_data
        self._cleaned: dict[int, tuple[Any, Any]] = {}
        """By id: each original, which keeps the id from being reused, and its replacement."""
        self._cuts_cycles = False

    def clean_error(self, error: BaseException) -> BaseException:
        is_safe = self._clean(error, 0) is error
        if is_safe:
            return error
        # A cycle would lead from the copy back to an original, so copy again without cycles.
        self._cleaned.clear()
        self._cuts_cycles = True
        cleaned: BaseException | None = self._clean(error, 0)
        return RuntimeError(type(error).__qualname__) if cleaned is None else cleaned

    def _clean(self, value: Any, depth: int) -> Any:
        if value is None or isinstance(value, int | float | bytes | type | enum.Enum | ModuleType):
            return value
        if isinstance(value, str):
            return _mask(value, self._secrets)
        if id(value) not in self._cleaned:
            self._cleaned[id(value)] = value, None if self._cuts_cycles else value
            cleaned = None
            with suppress(Exception):  # what cannot be examined is dropped
                cleaned = self._clean_parts(value, depth + 1) if depth < DEPTH_MAX else None
            self._cleaned[id(value)] = value, cleaned
        return self._cleaned[id(value)][1]

    def _clean_parts(self, value: Any, depth: int) -> Any:
        if isinstance(value, BaseException):
            return self._clean_exception(value, depth)
        if _is_of_http_library(value):
            return self._replace_http_object(value)
        if type(value).__name__ == "Future":  # tenacity prints its last attempt, which has a lock
            return _mask(repr(value), self._secrets)
        if isinstance(value, dict):
            entries = {key: self._clean_entry(key, part, depth) for key, part in value.items()}
            return value if all(entries[key] is part for key, part in value.items()) else entries
        if isinstance(value, list | tuple | set | frozenset):
            parts = [self._clean(part, depth) for part in value]
            if all(new is old for new, old in zip(parts, value, strict=True)):
                return value
            return getattr(value, "_make", type(value))(parts)
        fields = {**(attribute(value, "__dict__") or {}), **_slot_values(value)}
        cleaned_fields = self._clean(fields, depth)
        if cleaned_fields is fields:
            return value
        duplicate = copy.copy(value)
        if duplicate is value:
            return None
        for name, part in cleaned_fields.items():
            object.__setattr__(duplicate, name, part)
        return duplicate

    def _clean_entry(self, key: Any, value: Any, depth: int) -> Any:
        if isinstance(key, str) and isinstance(value, str | bytes) and _SECRET_NAME.fullmatch(key):
            return value if value == MASK else MASK
        return self._clean(value, depth)

    def _clean_exception(self, error: BaseException, depth: int) -> Any:
        if self._as_plain_data and depth > 1:  # clients load no exception within another
            return _mask(str(error), self._secrets)
        content = content_of(error)
        if type(error).__module__ == "urllib.error":  # its HTTPError is also an open file
            arguments, fields = content
            content = arguments, {name: fields[name] for name in fields if name != "_closer"}
        cleaned = self._clean(content, depth)
        # The `__reduce__` of urllib3 would change the message.
        is_unchanged = cleaned is content and not _is_of_http_library(error)
        return error if is_unchanged else rebuilt(type(error), *cleaned)

    def _replace_http_object(self, value: Any) -> Any:
        name = type(value).__name__
        if name == "URL" or name.endswith(("Connection", "ConnectionPool")):  # messages print these
            return _mask(str(value), self._secrets)
        if name == "ConnectionKey":  # aiohttp prints these fields
            return SimpleNamespace(host=value.host, port=value.port, ssl=bool(value.ssl))
        if isinstance(value, Mapping) or name == "HTTPMessage":
            return self._public_headers(value)
        if "Request" in name:
            return self._replace_request(value)
        if "Response" in name and name != "HTTPResponse":  # that one is an open connection
            return self._replace_response(value)
        return None

    def _public_headers(self, headers: Any) -> dict[str, str]:
        return {
            str(name): _mask(str(value), self._secrets)
            for name, value in (headers or {}).items()
            if not _SECRET_NAME.fullmatch(name)
        }

    def _replace_request(self, request: Any) -> Any:
        url = _mask(str(attribute(request, "url") or ""), self._secrets)
        method = str(attribute(request, "method") or "GET")
        library = type(request).__module__.partition(".")[0]
        if library.startswith("httpx") and not self._as_plain_data:
            return sys.modules[library].Request(method, url)
        return SimpleNamespace(method=method, url=url, real_url=url, headers={})

    def _replace_response(self, response: Any) -> Any:
        status = attribute(response, "status_code") or attribute(response, "status")
        url = _mask(str(attribute(response, "url") or ""), self._secrets)
        headers = self._public_headers(attribute(response, "headers"))
        request = self._replace_request(attribute(response, "request"))
        # The public attribute `content` might read from the network.
        body = attribute(response, "_content") or b""
        body = _mask(body.decode("latin-1"), self._secrets).encode("latin-1")
        library = "" if self._as_plain_data else type(response).__module__.partition(".")[0]
        if library.startswith("httpx"):
            replacement = sys.modules[library].Response(status, content=body, request=request)
            replacement.headers.update(headers)  # only now, or it would decompress the body again
            return replacement
        if library == "requests":
            replacement = sys.modules[library].Response()
            replacement.headers.update(headers)
            vars(replacement).update(status_code=status, url=url, request=request, _content=body)
            vars(replacement).update(reason=response.reason, encoding=response.encoding)
            return replacement
        text = body[:PLAIN_BODY_BYTES_MAX].decode(errors="replace")
        return SimpleNamespace(
            status_code=status, status=status, url=url, headers=headers, text=text, request=request
        )
