"""Builds the command lines of `peerdisco map` by substituting arguments into a command.

The syntax follows GNU parallel, but the shell always receives an argument as literal text, even
inside the command's own quotes or as its first word. An argument that cannot be quoted safely is
rejected. For example, with the argument `a b`:

    gzip {}             becomes    gzip 'a b'
    echo "file: {}"     becomes    echo "file: "'a b'""
"""

import codecs
import os
import posixpath
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import NamedTuple

from peerdisco.client.errors import BadInput

ARGUMENTS = ":::"
FILES = "::::"
LINE_BYTES_MAX = (128 << 10) - 1
"""Linux does not pass a longer argument to the shell."""

_REPLACEMENT = re.compile(r"\{(?:#|(?P<source>-?[0-9]+)?(?P<part>|\.|/|//|/\.))\}")
_UNSUPPORTED = re.compile(r"\{%\}|\{-?[0-9]*=.*=\}")
_PLAIN = re.compile(r"[A-Za-z0-9_.+/-]+")
"""Matches text that contains no shell metacharacters, and so needs no quoting."""

_UNQUOTED = r"""\\.|\$\(\(|\$[({']|['"`(]|<<|(?<![^\s;&|()])#"""
_OPENERS = {
    "": re.compile(_UNQUOTED, re.DOTALL),
    "(": re.compile(rf"{_UNQUOTED}|\bcase\s", re.DOTALL),  # the patterns of `case` end with `)`
    '"': re.compile(r"\\.|\$\(\(|\$[({]|`", re.DOTALL),
    "'": re.compile("(?!)"),
    "`": re.compile(r"\\.", re.DOTALL),
}
"""The tokens that are special to the shell: at the top level, in brackets and in quotes."""
_CLOSERS = {"'": "'", '"': '"', "`": "`", "(": ")", "$(": ")", "$((": "))", "${": "}"}
"""The token that ends each shell construct. Others would need a parser, so they never end."""
_QUOTABLE = {"'", '"', "(", "$("}


def _directory(path: str) -> str:
    """Return the directory of a path, as `dirname` prints it."""
    head = posixpath.dirname(path.rstrip("/") or path[:1])
    return head.rstrip("/") or head[:1] or "."


def _without_extension(path: str) -> str:
    return re.sub(r"\.[^/.]*\Z", "", path)


_PARTS: dict[str, Callable[[str], str]] = {
    "": str,
    ".": _without_extension,
    "/": posixpath.basename,
    "//": _directory,
    "/.": lambda path: _without_extension(posixpath.basename(path)),
}


def command_lines(
    words: Sequence[str], files: Sequence[str], *, null: bool, quote: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Yield one shell command line for each combination of arguments.

    Each item is a pair: the line for `sh -c`, and a label that identifies the line.

    Raises BadInput, both when called and during iteration.

    Args:
        words: The command, then its sources of arguments.
        files: Files of arguments, which come first. Without any source, standard input is read.
        null: Whether the arguments in files end with NUL.
        quote: Whether to quote the words of the command, too.
    """
    groups: list[list[str]] = [[]]
    for word in words:
        if word in (f"{ARGUMENTS}+", f"{FILES}+"):
            raise BadInput(
                f"{word} of GNU parallel is not supported; use {ARGUMENTS}, which runs every "
                "combination of the arguments"
            )
        if word in (ARGUMENTS, FILES):
            groups.append([])
        groups[-1].append(word)
    command = " ".join(map(_quote, groups[0]) if quote else groups[0])
    if not command.strip():
        raise BadInput(
            "no command: use `peerdisco map COMMAND ::: ARGUMENT...`, or `peerdisco map sh -c` if "
            "the arguments are commands"
        )
    sources = [_read(file, null=null) for file in files]
    for mark, *rest in groups[1:]:
        sources += [rest] if mark == ARGUMENTS else [_read(file, null=null) for file in rest]
    if not (files or groups[1:]):
        if sys.stdin.isatty():
            raise BadInput("no arguments: add `::: ARGUMENT...`, or pipe them in, one on each line")
        sources = [_read("-", null=null)]
    if not sources:
        raise BadInput(f"expected a file of arguments after {FILES}")
    pieces = _parse(command, len(sources))
    has_number = any(not isinstance(piece, str) and piece.match[0] == "{#}" for piece in pieces)
    return (
        (
            _line(pieces, number, arguments),
            os.fsencode("\0".join((str(number * has_number), *arguments))),
        )
        for number, arguments in enumerate(product(*sources), 1)
    )


def _read(file: str, *, null: bool) -> list[str]:
    """Read the arguments in a file; bytes that cannot be decoded are preserved."""
    data = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
    if not null:
        if b"\0" in data:
            name = "standard input" if file == "-" else file
            raise BadInput(f"{name} has NUL bytes: pass --null if they separate the arguments")
        data = data.removeprefix(codecs.BOM_UTF8).replace(b"\r\n", b"\n")
    *arguments, last = os.fsdecode(data).split("\0" if null else "\n")
    return [*arguments, last] if last else arguments


class _Replacement(NamedTuple):
    """A placeholder for an argument in a command, such as `{}` or `{1.}`.

    Attributes:
        within: The quotes and brackets that are open at its position, outermost first.
    """

    match: re.Match[str]
    within: tuple[str, ...]

    def text(self, number: int, arguments: Sequence[str]) -> str:
        if self.match[0] == "{#}":
            return str(number)
        source = int(self.match["source"] or 0)
        if source:  # Sources are numbered from 1, or from -1 at the end.
            arguments = [arguments[source - 1 if source > 0 else source]]
        values = list(map(_PARTS[self.match["part"]], arguments))
        if _QUOTABLE.issuperset(self.within):
            if self.within and (mark := self.within[-1]) in "'\"":
                # Close the command's own quote, insert the quoted value, and reopen the quote.
                return mark + _quote(" ".join(values)) + mark
            return " ".join(map(_quote, values))
        for value in values:
            if not _PLAIN.fullmatch(value):
                construct = next(opener for opener in self.within if opener not in _QUOTABLE)
                raise BadInput(
                    f"the argument {value!r:.100} cannot be quoted safely, because "
                    f"{self.match[0]} comes after {construct} in the command: begin the command "
                    f"with `x={self.match[0]};` and use $x there"
                )
        return " ".join(values)


def _parse(command: str, sources: int) -> list[str | _Replacement]:
    """Split a command at its placeholders.

    If the command has no placeholder, `{}` is appended.
    """
    if unsupported := _UNSUPPORTED.search(command):
        raise BadInput(f"{unsupported[0]} of GNU parallel is not supported")
    pieces: list[str | _Replacement] = []
    within: list[str] = []
    start = position = 0
    while position < len(command):
        inner = within[-1] if within else ""
        if token := _REPLACEMENT.match(command, position):
            if abs(int(token["source"] or 0)) > sources:
                raise BadInput(
                    f"{token[0]} names a source of arguments, but there are only {sources} "
                    "sources; if you mean it as literal text, put the command into a script"
                )
            pieces += [command[start:position], _Replacement(token, tuple(within))]
            start = position = token.end()
        elif inner in _CLOSERS and command.startswith(_CLOSERS[inner], position):
            position += len(_CLOSERS[within.pop()])
        elif token := _OPENERS.get(inner, _OPENERS["("]).match(command, position):
            within += [] if token[0].startswith("\\") else [token[0].strip()]
            position = token.end()
        else:
            position += 1
    if pieces:
        return [*pieces, command[start:]]
    if within and within[-1] in _CLOSERS:
        raise BadInput(
            f"the command has an unmatched {within[-1]}; to pass it literally, use --quote"
        )
    return _parse(f"{command} {{}}", sources)


def _line(pieces: Sequence[str | _Replacement], number: int, arguments: Sequence[str]) -> bytes:
    texts = (piece if isinstance(piece, str) else piece.text(number, arguments) for piece in pieces)
    line = os.fsencode("".join(texts))
    if len(line) > LINE_BYTES_MAX:
        raise BadInput(
            f"command {number} has {len(line):,} bytes, and a shell accepts at most "
            f"{LINE_BYTES_MAX:,}: put the data in a file, and pass the file's name"
        )
    return line


def _quote(text: str) -> str:
    """Quote a value for the shell, even if it has no special characters.

    Unquoted, `2` would combine with a following `>`, and `x` with a preceding `$name`.
    """
    return "'" + text.replace("'", "'\\''") + "'"
