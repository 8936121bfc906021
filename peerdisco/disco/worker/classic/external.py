"""Runs external programs as `map` or `reduce`, using Disco's format on their standard streams.

A record is a key and a value, each preceded by its length: 4 bytes, little-endian. A map responds
to each record with a list: the number of records, then the records. A reduce writes such lists at
any time, until it exits. Both first receive the job's `ext_params`. Their standard error becomes
events of the job: lines begin with `**<MSG> `, or with `**<ERR> ` for an error that fails the job.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE, Popen
from tempfile import TemporaryFile
from threading import Thread
from typing import IO, Any

from peerdisco.disco.compat import str_to_bytes
from peerdisco.disco.error import DiscoError
from peerdisco.disco.util import EXTERNAL_PROGRAM, external

NUMBER = struct.Struct("<I")
ITEM_BYTES_MAX = 1 << 30
STDERR_TIMEOUT_S = 5.0
"""Timeout for reading a failed program's error: another process may keep standard error open."""

type Record = tuple[bytes, bytes]


def package(files: Iterable[str]) -> dict[str, bytes]:
    """Read an external program's files into a dictionary. The first path is the executable."""
    return external(files)


class Program:
    """An external program, which runs as long as its task.

    Args:
        role: `map` or `reduce`.
        params: Text, or a mapping of texts.
    """

    def __init__(self, role: str, params: Any) -> None:
        self._role = role
        self._params = _encode_params(params or {})
        self._process: Popen[bytes] | None = None
        self._listener: Thread | None = None
        self._error = ""
        """The fatal error that the program reported."""

    def map(self, entry: Any, params: Any) -> list[Record]:
        """Send one entry to the program, and return its output records."""
        del params
        if self._process is None:
            self._process = self._start(PIPE)
            _stdin(self._process).write(self._params)
        try:
            _stdin(self._process).write(_encode_record(entry))
            _stdin(self._process).flush()
        except BrokenPipeError:
            raise self._failure("the external map ended before it had read all its input") from None
        records = _read_records(_stdout(self._process))
        if records is None:
            raise self._failure("the external map ended without a response")
        if self._error:
            raise DiscoError(self._error)
        return records

    def reduce(self, records: Iterable[Any], params: Any) -> Iterator[Record]:
        """Run the program on all records, and yield its output records."""
        del params
        with TemporaryFile(dir=".") as file:
            file.write(self._params)
            file.writelines(map(_encode_record, records))
            file.seek(0)
            process = self._start(file)
            while (batch := _read_records(_stdout(process))) is not None:
                yield from batch
            _stdout(process).close()
            code = process.wait()
            error = self._reported_error()
            if code or error:
                raise DiscoError(error or f"the external reduce failed with exit code {code}")

    def _start(self, stdin: Any) -> Popen[bytes]:
        folder = Path(f"ext.{self._role}").resolve()
        program = folder / EXTERNAL_PROGRAM
        program.chmod(0o700)
        # Disco's manual starts the program in its own directory, but Disco's code did so in the
        # parent. This link makes relative paths work either way.
        with suppress(FileExistsError):
            (folder / folder.name).symlink_to(".")
        process = Popen(  # noqa: S603 - the user's own program
            [program, self._role], cwd=folder, stdin=stdin, stdout=PIPE, stderr=PIPE
        )
        self._listener = Thread(target=self._listen, args=(process.stderr,), daemon=True)
        self._listener.start()
        return process

    def _listen(self, errors: IO[bytes]) -> None:
        """Forward the program's standard error to the job's events."""
        with errors:
            for line in errors:
                message = line.decode(errors="backslashreplace").rstrip("\n")
                kind, _, text = message.partition(">")
                if kind == "**<ERR":
                    self._error = text.strip()
                print(text.strip() if kind in ("**<MSG", "**<ERR") else message)

    def _failure(self, reason: str) -> DiscoError:
        """Stop the external map program, and return an exception for its failure.

        The message is the error that the program reported, or else `reason`.
        """
        assert self._process is not None
        with suppress(BrokenPipeError):
            _stdin(self._process).close()
        _stdout(self._process).close()
        self._process.kill()
        self._process.wait()
        return DiscoError(self._reported_error() or reason)

    def _reported_error(self) -> str:
        """Return the fatal error that the exited program reported, or ""."""
        assert self._listener is not None
        self._listener.join(STDERR_TIMEOUT_S)
        return self._error


def _stdin(process: Popen[bytes]) -> IO[bytes]:
    assert process.stdin is not None
    return process.stdin


def _stdout(process: Popen[bytes]) -> IO[bytes]:
    assert process.stdout is not None
    return process.stdout


def _encode_params(params: Any) -> bytes:
    """Encode `ext_params` for an external program.

    A string is passed unchanged, and a mapping becomes lines of length-prefixed strings.
    """
    if not isinstance(params, Mapping):
        return str_to_bytes(params)
    items = [[str_to_bytes(part) for part in item] for item in params.items()]
    lines = [b" ".join(b"%d %s" % (len(part), part) for part in item) + b"\n" for item in items]
    return b"%d\n%s" % (sum(map(len, lines)), b"".join(lines))


def _encode_record(entry: Any) -> bytes:
    """Encode an entry for an external program.

    An entry that is not a pair becomes a value without a key.
    """
    pair = entry if isinstance(entry, tuple) and len(entry) == 2 else (b"", entry)
    parts = [field if isinstance(field, bytes) else str(field).encode() for field in pair]
    return b"".join(NUMBER.pack(len(part)) + part for part in parts)


def _read_records(file: IO[bytes]) -> list[Record] | None:
    """Read the next list of records from a program's output; None at its end."""
    head = file.read(NUMBER.size)
    if not head:
        return None
    return [(_read_field(file), _read_field(file)) for _ in range(*NUMBER.unpack(head))]


def _read_field(file: IO[bytes]) -> bytes:
    head = file.read(NUMBER.size)
    size = NUMBER.unpack(head)[0] if len(head) == NUMBER.size else ITEM_BYTES_MAX
    data = file.read(size) if size < ITEM_BYTES_MAX else b""
    if len(data) < size:
        raise DiscoError("the external program wrote something other than records")
    return data
