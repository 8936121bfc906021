"""What Disco's programs used to run under two versions of Python, for the one that is left."""

from __future__ import annotations

import http.client as httplib
import http.server as http_server
import io
import pickle
import socketserver as socket_server
from io import BytesIO, StringIO
from itertools import zip_longest
from urllib.parse import urlencode

basestring = str
integer_types = int
pickle_load, pickle_loads = pickle.load, pickle.loads
pickle_dump, pickle_dumps = pickle.dump, pickle.dumps
UnpicklingError = pickle.UnpicklingError


class _AnyFile(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, io.IOBase)


class file(io.FileIO, metaclass=_AnyFile):  # type: ignore[metaclass]  # noqa: N801 - its type is `type`
    """A file; all open files count as one."""


def str_to_bytes(text: str | bytes) -> bytes:
    """Text as UTF-8; bytes as they are."""
    return text if isinstance(text, bytes) else text.encode()


def bytes_to_str(data: str | bytes) -> str:
    """Bytes of UTF-8 as text; text as it is."""
    return data if isinstance(data, str) else data.decode()


def bytes_of_int(number: int) -> bytes:
    """One byte."""
    return bytes([number])


def int_of_byte(byte: int) -> int:
    """What an index into bytes gives is a number already."""
    return byte


def force_utf8(text: str) -> str:
    """Text is text."""
    return text


force_ascii = force_utf8

__all__ = [
    "BytesIO",
    "StringIO",
    "UnpicklingError",
    "basestring",
    "bytes_of_int",
    "bytes_to_str",
    "file",
    "force_ascii",
    "force_utf8",
    "http_server",
    "httplib",
    "int_of_byte",
    "integer_types",
    "pickle_dump",
    "pickle_dumps",
    "pickle_load",
    "pickle_loads",
    "socket_server",
    "str_to_bytes",
    "urlencode",
    "zip_longest",
]
