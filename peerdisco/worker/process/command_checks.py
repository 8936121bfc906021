"""Keeps a shell command from losing lines unnoticed.

Two things would lose them. The shell reports only the exit status of a pipe's last command, and
older versions of dash have no `pipefail`. And `grep` withholds the lines of what it takes for a
binary file. The line is therefore extended, and still runs in /bin/sh.

A search that finds no match is no failure, although it exits with 1 as failed programs do.
"""

import codecs
import os
import re
import shlex
import signal
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from peerdisco.dataflow.errors import BadRecord
from peerdisco.functions import shell_syntax

SIGNALLED = 128
"""Shells add this to the number of the signal that has ended a command."""
OVERLAP_BYTES = 32
"""How much of standard error is searched again, because a message may arrive in two parts."""
SEARCHES = frozenset({"grep", "egrep", "fgrep", "zgrep", "rg"})
ANSWERING_WITH_ONE = SEARCHES | {"diff", "cmp"}
"""These programs exit with 1 if nothing matches or if files differ, which fails no pipe."""
NO_MATCH = 197
"""Replaces the status 1 of a search. It is still false in conditions, but no failure has it."""

_SEARCH = f'_peerdisco_search() {{ "$@" || case $? in 1) return {NO_MATCH};; *) return;; esac; }}; '
_USES_STATUS = re.compile(r"\$\{?\?|errexit")
_EXITS_ON_FAILURE = re.compile(r"-[A-Za-z]*e[A-Za-z]*")
_REPORT = (
    "_peerdisco_report() {{ case $2 in 0|$3|{allowed}) return;; esac; "
    "if (trap '' PIPE; echo) 2>/dev/null; then set -- $1 $2 1; else set -- $1 $2 0; fi; "
    'echo "$@" >>{path} || kill $$; }}; '
)
"""Records the number and the status of a failed command, and whether its pipe still has a reader.

The third argument is a further status that means success. The empty line that tests the pipe is
harmless, because the task fails if the line arrives.
"""
_GREP = 'grep() { command grep -a "$@"; }; '
_BROKEN_PIPE = re.compile(rb"Broken pipe|EPIPE|signal 13")
_WITHHELD = re.compile(rb": binary file matches")
_ANY_CHARACTER = re.compile(r"(?<!\\)\.|\[\^|\[:|\\[wWS]|[^\0-\x7f]")
"""Matches the parts of a pattern that could be meant for a character outside ASCII."""
_HANDLES_BYTES = re.compile(r"\b(?:iconv|recode|LC_ALL=)")
_TEXT_OPTION = re.compile(r"-[A-Za-z]*a[A-Za-z]*|--text|--binary-files=text")


class CommandChecks:
    """Watches one execution of a command line. Call `close` afterwards.

    Args:
        keeps_status: Whether the user sees the line's exit status, so that it must not change.

    Attributes:
        ok_exit: The statuses of the extended line that mean success.
    """

    def __init__(self, line: str, ok_exit: Sequence[int], *, keeps_status: bool = False) -> None:
        self._line = line
        self._syntax = shell_syntax.parse(line)
        self._searches = [] if keeps_status else _find_searches(line, self._syntax)
        self.ok_exit = (*ok_exit, NO_MATCH) if self._searches else ok_exit
        self._reports: Path | None = None
        self._stderr = b""
        self._mentions_broken_pipe = self._has_withheld_lines = False

    @cached_property
    def script(self) -> str:
        """The extended command line, in which every command keeps its line number."""
        prefix = _GREP if "grep" in self._line else ""
        prefix += _SEARCH if self._searches else ""
        if not self._syntax.writers:
            return prefix + self._wrap()
        descriptor, path = tempfile.mkstemp(prefix="peerdisco-pipe-")
        os.close(descriptor)
        self._reports = Path(path)
        allowed = "|".join(map(str, (SIGNALLED + signal.SIGPIPE, *self.ok_exit)))
        return prefix + _REPORT.format(allowed=allowed, path=shlex.quote(path)) + self._wrap()

    def _wrap(self) -> str:
        """Wrap each search, and make each command that writes into a pipe report its status."""
        insertions = [(start, 0, "_peerdisco_search ") for start in self._searches]
        for number, (start, end) in enumerate(self._syntax.writers):
            commands = shell_syntax.parse(self._line[start:end]).commands
            programs = {os.path.basename(words[0]) for words in commands}
            answer = int(bool(programs) and programs <= ANSWERING_WITH_ONE)
            trap = f"trap '_peerdisco_report {number} $? {answer}' EXIT"
            if "$?" in self._line:
                trap = f"_peerdisco_status=$?; {trap}; (exit $_peerdisco_status) && :"
            insertions += [(start, -end, f" ( {trap}; ( "), (end, 0, " ) ) ")]
        script = self._line
        for position, _, text in sorted(insertions, reverse=True):
            script = script[:position] + text + script[position:]
        return script

    def check_input(self, blocks: Iterator[bytes]) -> Iterator[bytes]:
        """Pass the input on. Raises BadRecord for bytes that a pattern would fail to match."""
        commands = () if _HANDLES_BYTES.search(self._line) else self._syntax.commands
        sensitive = next(filter(_needs_valid_text, commands), None)
        return blocks if sensitive is None else _refuse_invalid_text(blocks, sensitive[0])

    def note_stderr(self, data: bytes) -> None:
        self._stderr = self._stderr[-OVERLAP_BYTES:] + data
        self._mentions_broken_pipe |= bool(_BROKEN_PIPE.search(self._stderr))
        self._has_withheld_lines |= bool(_WITHHELD.search(self._stderr))

    def find_failed_writers(self) -> Iterator[tuple[str, int]]:
        """Yield each command that has failed while it wrote into a pipe, with its status.

        Some programs, such as Python, turn SIGPIPE into an error of their own. That is no failure.
        """
        lines = self._reports.read_text().splitlines() if self._reports else ()
        for number, status, has_reader in sorted(tuple(map(int, line.split())) for line in lines):
            if has_reader or not self._mentions_broken_pipe:
                start, end = self._syntax.writers[number]
                yield self._line[start:end].strip(), status

    def check_output(self) -> None:
        """Raise BadRecord if a `grep` that a script or `xargs` has started has withheld lines."""
        if self._has_withheld_lines:
            raise BadRecord(
                f"grep has withheld lines in `{self._line}`, because they contain zero bytes or "
                "invalid UTF-8. Use `grep -a`, or specify the input's encoding"
            )

    def close(self) -> None:
        if self._reports is not None:
            with suppress(FileNotFoundError):
                self._reports.unlink()


def _find_searches(line: str, syntax: shell_syntax.Syntax) -> list[int]:
    """Return the positions of the searches whose status 1 can be replaced.

    There are none if the line reads a status, or if `set -e` would skip its remaining commands.
    """
    options = (word for words in syntax.commands if words[0] == "set" for word in words)
    if _USES_STATUS.search(line) or any(map(_EXITS_ON_FAILURE.fullmatch, options)):
        return []
    commands = zip(syntax.commands, syntax.starts, strict=True)
    return [start for words, start in commands if os.path.basename(words[0]) in SEARCHES]


def _needs_valid_text(words: Sequence[str]) -> bool:
    """Return True for `grep` or `sed` with a pattern that would not match an invalid byte."""
    program = os.path.basename(words[0])
    if program not in ("grep", "egrep", "sed") or any(map(_TEXT_OPTION.fullmatch, words)):
        return False
    return any(map(_ANY_CHARACTER.search, words[1:]))


def _refuse_invalid_text(blocks: Iterator[bytes], program: str) -> Iterator[bytes]:
    decoder = codecs.getincrementaldecoder("utf-8")()
    for block in blocks:
        try:
            decoder.decode(block)
        except UnicodeDecodeError as error:
            start = error.object.rfind(b"\n", 0, error.start) + 1
            line = error.object[start:].partition(b"\n")[0]
            raise BadRecord(
                f"the line {line!r:.100} is not valid UTF-8, so the pattern of {program} may miss "
                "it. Specify the input's encoding, as in encoding='latin-1' or --encoding latin-1, "
                "or pass 'bytes' to match single bytes"
            ) from None
        yield block
