"""Finds the commands and the pipes in a POSIX shell command line, without running it.

Pure: it does no I/O and reads no clock.

The shell still runs and validates the line. Command substitutions and quoted text are parts of
words here, so the commands within them are not found.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

CACHED_LINES_MAX = 16

_SPACE = re.compile(r"(?:[ \t]|\\\n)*(?:#[^\n]*)?")
_OPERATOR = re.compile(r"\|\||&&|;;&?|;&|\|&|\d*(?:<<<|<<-?|>>|[<>]&|<>|>\||[<>](?!\())|[|&;()\n]")
_BASH_TEST = re.compile(r"\[\[\s.*?\s\]\]|\(\(.*?\)\)(?=\s*(?:[;&|\n]|$))", re.DOTALL)
"""In these expressions, `|` is no pipe. Some systems have Bash as /bin/sh."""
_QUOTED = re.compile(r"\\.|'[^']*'|`(?:\\.|[^`\\])*`", re.DOTALL)
_IN_DOUBLE_QUOTES = re.compile(r"\\.|`(?:\\.|[^`\\])*`", re.DOTALL)
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=")
_SEPARATORS = frozenset({";", "&", "\n"})
_CASE_ENDS = frozenset({";;", ";&", ";;&"})
_LIST_ENDS = frozenset({"", ")", "}", "then", "elif", "else", "fi", "do", "done", "esac"})


class Syntax(NamedTuple):
    """The parts of a command line. All are empty if the line cannot be parsed.

    Attributes:
        commands: The words of each simple command as they are written, without redirections and
            leading assignments.
        starts: The position of the first word of each of these commands.
        writers: The start and end of each command that writes into a pipe, whose exit status the
            shell discards. Pipes in conditions, and those before `|| true`, are left out.
    """

    commands: tuple[tuple[str, ...], ...] = ()
    starts: tuple[int, ...] = ()
    writers: tuple[tuple[int, int], ...] = ()


@lru_cache(CACHED_LINES_MAX)
def parse(line: str) -> Syntax:
    """Return the simple commands of a line, and those that write into pipes."""
    with suppress(_BadSyntax, RecursionError):
        parser = _Parser(_Scanner(line).scan())
        parser.read_list()
        parser.expect("")
        return Syntax(tuple(parser.commands), tuple(parser.starts), tuple(parser.writers))
    return Syntax()


class _BadSyntax(Exception):
    pass


class _Token(NamedTuple):
    """A word or an operator. The text is empty at the end of the line."""

    text: str
    start: int
    end: int
    is_word: bool = False

    @property
    def is_redirection(self) -> bool:
        return not self.is_word and ("<" in self.text or ">" in self.text)


@dataclass(slots=True)
class _Scanner:
    """Divides a line into words and operators, and skips comments and here-documents."""

    line: str
    position: int = 0

    def scan(self) -> Iterator[_Token]:
        delimiters: list[str] = []
        previous = ""
        while (token := self._read_token()).text:
            if previous.lstrip("0123456789") in ("<<", "<<-"):
                delimiters.append(re.sub(r"""['"\\]""", "", token.text))
            while token.text == "\n" and delimiters:
                end = re.compile(rf"^\t*{re.escape(delimiters.pop(0))}$|\Z", re.MULTILINE)
                self.position = next(end.finditer(self.line, self.position)).end()
            previous = token.text
            yield token
        yield token

    def _skip(self, pattern: re.Pattern[str]) -> bool:
        if match := pattern.match(self.line, self.position):
            self.position = match.end()
        return match is not None

    def _read_token(self) -> _Token:
        self._skip(_SPACE)
        start = self.position
        is_word = self._skip(_BASH_TEST)
        if not (is_word or self._skip(_OPERATOR)):
            is_word = start < len(self.line)
            if self.line.startswith(("<(", ">("), start):
                self._skip_substitution()
            self._skip_text(" \t\n|&;()<>", _QUOTED)
        return _Token(self.line[start : self.position], start, self.position, is_word)

    def _skip_text(self, ends: str, quoted: re.Pattern[str]) -> None:
        """Advance to the next of the characters `ends` that is not quoted or substituted."""
        while self.position < len(self.line) and self.line[self.position] not in ends:
            if self.line.startswith("$(", self.position):
                self._skip_substitution()
            elif self.line.startswith("${", self.position):
                self.position += 2
                self._skip_text("}", quoted)
                self.position += 1
            elif self.line[self.position] == '"':
                self.position += 1
                self._skip_text('"', _IN_DOUBLE_QUOTES)
                self.position += 1
            elif not self._skip(quoted):
                self.position += 1
        if self.position > len(self.line):
            raise _BadSyntax

    def _skip_substitution(self) -> None:
        self.position += 2
        if not self.line.startswith("(", self.position):
            parser = _Parser(self.scan())
            parser.read_list()
            if parser.token.text != ")":
                raise _BadSyntax
            return
        depth = 1  # Arithmetic has no commands, so only its parentheses matter.
        while depth:
            self._skip_text("()", _QUOTED)
            if self.position == len(self.line):
                raise _BadSyntax
            depth += 1 if self.line[self.position] == "(" else -1
            self.position += 1


@dataclass(slots=True)
class _Parser:
    """Follows the shell's grammar. A method that reads a construct leaves `token` just after it."""

    tokens: Iterator[_Token]
    commands: list[tuple[str, ...]] = field(default_factory=list)
    starts: list[int] = field(default_factory=list)
    writers: list[tuple[int, int]] = field(default_factory=list)
    token: _Token = field(init=False)

    def __post_init__(self) -> None:
        self.token = next(self.tokens)

    def expect(self, text: str) -> None:
        if not self._accept(text):
            raise _BadSyntax

    def read_list(self) -> None:
        while self.token.text not in _LIST_ENDS | _CASE_ENDS:
            if not self._accept(*_SEPARATORS):
                self._read_alternatives()

    def _advance(self) -> str:
        text = self.token.text
        self.token = next(self.tokens, self.token)
        return text

    def _accept(self, *texts: str) -> bool:
        is_found = self.token.text in texts
        if is_found:
            self._advance()
        return is_found

    def _skip_newlines(self) -> None:
        while self._accept("\n"):
            pass

    def _read_alternatives(self) -> None:
        first = len(self.writers)
        self._read_pipeline()
        while self.token.text in ("&&", "||"):
            is_fallback = self._advance() == "||"
            self._skip_newlines()
            if is_fallback and self.token.text in ("true", ":"):
                del self.writers[first:]
            self._read_pipeline()

    def _read_pipeline(self) -> None:
        first = len(self.writers)
        is_negated = self._accept("!")
        while True:
            start = self.token.start
            self._read_command()
            if self.token.text not in ("|", "|&"):
                break
            self.writers.append((start, self.token.start))
            self._advance()
            self._skip_newlines()
        if is_negated:
            del self.writers[first:]

    def _read_condition(self, end: str) -> None:
        first = len(self.writers)
        self.read_list()
        del self.writers[first:]
        self.expect(end)

    def _read_until(self, end: str) -> None:
        self.read_list()
        self.expect(end)

    def _read_command(self) -> None:
        if self._accept("("):
            self._read_until(")")
        elif self._accept("{"):
            self._read_until("}")
        elif self._accept("if"):
            self._read_branches()
        elif self._accept("while", "until"):
            self._read_condition("do")
            self._read_until("done")
        elif self._accept("for"):
            self._read_loop()
        elif self._accept("case"):
            self._read_cases()
        else:
            self._read_simple_command()
        while self.token.is_redirection:
            self._advance()
            self._advance()

    def _read_branches(self) -> None:
        self._read_condition("then")
        self.read_list()
        if self._accept("elif"):
            self._read_branches()
        else:
            self._accept("else")
            self._read_until("fi")

    def _read_loop(self) -> None:
        self._advance()
        self._skip_newlines()
        if self._accept("in"):
            while self.token.is_word:
                self._advance()
        self._read_until("do")
        self._read_until("done")

    def _read_cases(self) -> None:
        self._advance()
        self._skip_newlines()
        self.expect("in")
        self._skip_newlines()
        while not self._accept("esac"):
            self._accept("(")
            while self.token.is_word or self.token.text == "|":
                self._advance()
            self.expect(")")
            self.read_list()
            self._accept(*_CASE_ENDS)
            self._skip_newlines()

    def _read_simple_command(self) -> None:
        start = self.token.start
        words: list[_Token] = []
        while self.token.is_word or self.token.is_redirection:
            if self.token.is_redirection:
                self._advance()
            elif words or not _ASSIGNMENT.match(self.token.text):
                words.append(self.token)
            self._advance()
        if self.token.start == start:
            raise _BadSyntax
        if self._accept("("):  # This is the definition of a function.
            self.expect(")")
            self._skip_newlines()
            self._read_command()
        elif words:
            self.commands.append(tuple(word.text for word in words))
            self.starts.append(words[0].start)
