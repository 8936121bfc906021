"""Disco's helpers for running under both Python 2 and 3, implemented for Python 3."""

import hashlib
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
pickle_load = pickle.load
pickle_loads = pickle.loads
pickle_dump = pickle.dump
pickle_dumps = pickle.dumps
UnpicklingError = pickle.UnpicklingError


class _AnyFile(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, io.IOBase)


class file(io.FileIO, metaclass=_AnyFile):  # type: ignore[metaclass]  # noqa: N801 - its type is `type`
    """Python 2's `file`; every open file is an instance of it."""


def str_to_bytes(text: str | bytes) -> bytes:
    """Encode a string as UTF-8. Bytes are returned unchanged."""
    return text if isinstance(text, bytes) else text.encode()


def bytes_to_str(data: str | bytes) -> str:
    """Decode UTF-8 bytes. A string is returned unchanged."""
    return data if isinstance(data, str) else data.decode()


def bytes_of_int(number: int) -> bytes:
    """Convert a number to a single byte."""
    return bytes([number])


def int_of_byte(byte: int) -> int:
    """Return the argument unchanged: in Python 3, indexing bytes already gives a number."""
    return byte


def force_utf8(text: str) -> str:
    """Return the text unchanged: Python 3 needs no conversion."""
    return text


def persistent_hash(text: str | bytes) -> int:
    """Return an MD5-based integer hash that is the same in every process."""
    return int(hashlib.md5(str_to_bytes(text), usedforsecurity=False).hexdigest(), 16)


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
    "persistent_hash",
    "pickle_dump",
    "pickle_dumps",
    "pickle_load",
    "pickle_loads",
    "socket_server",
    "str_to_bytes",
    "urlencode",
    "zip_longest",
]
