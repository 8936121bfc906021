"""`Mask`: hides the values of a job's secrets in the output and the errors of its tasks.

Pure: it does no I/O and reads no clock.
"""

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Any, ClassVar, cast
from urllib.parse import quote, unquote, urlsplit

import msgspec

MASKED_BYTES_MIN = 4
"""A shorter value would be found in too much other text."""
SECRET_BYTES_MIN = 8
"""A shorter value, such as a port or a user name, could be in stored data by chance."""
FRAGMENT_BYTES_MIN = 12
"""Messages are cut, so the beginning or the end of a value is masked too, from this length."""

_PASSWORD = re.compile(r"://[^/:@]*:([^@]+)@")
_JSON_VALUE = re.compile(r'":\s*"([^"]+)"')


class Mask:
    """Hides secrets by replacing each of their bytes with `*`.

    The length does not change, so a masked pickle remains valid.

    Attributes:
        current: The mask of the job that this worker process runs.
    """

    current: ClassVar[Mask]

    def __init__(self, values: Iterable[str] = ()) -> None:
        forms = (form.encode() for value in values for form in _forms(value))
        self._forms = [form for form in dict.fromkeys(forms) if len(form) >= MASKED_BYTES_MIN]

    def __bool__(self) -> bool:
        return bool(self._forms)

    def apply[T](self, value: T) -> T:
        """Mask the secrets in a string or in bytes.

        For a tuple or a message, all strings and bytes within it are masked.
        """
        return cast("T", self._apply(value)) if self else value

    def apply_to_fields[T](self, message: T, *names: str) -> T:
        """Mask the secrets in the named fields of a message, skipping fields that it lacks."""
        if not self:
            return message
        present = (name for name in names if hasattr(message, name))
        fields = {name: self._apply(getattr(message, name)) for name in present}
        return cast("T", msgspec.structs.replace(cast("Any", message), **fields))

    def _apply(self, value: Any) -> Any:
        if type(value) is bytes:
            return self._mask_bytes(value)
        if type(value) is str:
            return self._mask_bytes(value.encode(errors="backslashreplace")).decode(
                errors="replace"
            )
        if type(value) is tuple:
            return tuple(map(self._apply, value))
        if isinstance(value, msgspec.Struct):
            return self.apply_to_fields(value, *value.__struct_fields__)
        return value

    def _mask_bytes(self, data: bytes) -> bytes:
        masked = bytearray(data)
        backwards = data[::-1]
        for form in self._forms:
            for start, length in _find_prefixes(form, data):
                masked[start : start + length] = b"*" * length
            for distance, length in _find_prefixes(form[::-1], backwards):
                end = len(data) - distance
                masked[end - length : end] = b"*" * length
        return bytes(masked)


def list_forms(secret: str) -> list[str]:
    """Return the strings that would reveal a secret, or the password in it if it is a URL."""
    values = [secret.strip()]
    with suppress(ValueError):
        password = urlsplit(values[0]).password or ""
        values += [password, unquote(password)]
    forms = []
    for value in values:
        if len(data := value.encode(errors="surrogateescape")) >= SECRET_BYTES_MIN:
            escaped = (json.dumps(value)[1:-1], repr(value)[1:-1], value.replace('"', '""'))
            forms += [value, quote(data, safe=""), *escaped]
    return list(dict.fromkeys(forms))


def _forms(value: str) -> Iterator[str]:
    """Yield the ways in which programs commonly print a value, or its sensitive parts."""
    yield from (value.strip(), repr(value)[1:-1], json.dumps(value)[1:-1], quote(value, safe=""))
    lines = (line.strip() for line in value.splitlines())
    yield from (line for line in lines if len(line) >= FRAGMENT_BYTES_MIN)
    for field in _JSON_VALUE.findall(value):  # as in the key file of a service account
        yield from (line for line in field.split("\\n") if len(line) >= FRAGMENT_BYTES_MIN)
    for password in _PASSWORD.findall(value):
        yield from (password, unquote(password))


def _find_prefixes(form: bytes, data: bytes) -> Iterator[tuple[int, int]]:
    """Yield the position and length of each long enough prefix of `form` within `data`."""
    start = 0
    while (start := data.find(form[:FRAGMENT_BYTES_MIN], start)) >= 0:
        pairs = zip(form, data[start : start + len(form)], strict=False)
        length = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], pairs))
        yield start, length
        start += length


Mask.current = Mask()
