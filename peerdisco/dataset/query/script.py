"""Parsing of a script: the views that it defines, and the one query that follows them.

DuckDB splits the script and parses each SELECT. It has no syntax trees for other statements, so
this module reads their first words. A view lasts only as long as its script.
"""

import enum
import re
from dataclasses import dataclass, field

from peerdisco.dataset.planner_bugs import reporting_planner_bugs
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.parsing import (
    Name,
    Statement,
    ViewDefinition,
    is_query,
    parameter_names,
    parse_statement,
    split_statements,
)
from peerdisco.dataset.sql.comments import find_comment_end
from peerdisco.errors import BadQuery

_TOKEN = re.compile(r'(?:\s|--[^\n\r]*)*+(/\*|"(?:[^"]|"")+"|\'[^\']*\'|[\w$]+|.?)', re.DOTALL)
_DEFAULT_SCHEMAS = (("main",), ("memory", "main"), ("temp",), ("temp", "main"))
_SEARCH_PATH = re.compile(r"(\w+)(\s*,\s*(main|public))?", re.IGNORECASE)


class Answer(enum.Enum):
    """The kind of result that a script returns: rows, their summary, columns or tables."""

    ROWS = enum.auto()
    SUMMARY = enum.auto()
    COLUMNS = enum.auto()
    TABLES = enum.auto()


@dataclass
class Script:
    """A parsed script.

    Attributes:
        query: The SELECT to run or to describe. SHOW TABLES has none.
        views: The views that exist when the query runs, oldest first.
        changed: The names that the script creates or drops.
        schema: The schema that USE or SHOW TABLES FROM names, as it was written.
    """

    answer: Answer = Answer.ROWS
    query: Statement | None = None
    views: dict[Name, ViewDefinition] = field(default_factory=dict)
    changed: list[Name] = field(default_factory=list)
    schema: Name = ()

    @property
    def statements(self) -> list[Statement]:
        """The queries of the views, and the script's own query."""
        views = [view.query for view in self.views.values()]
        return [*views, self.query] if self.query else views

    @property
    def parameters(self) -> list[str]:
        """The names of all `$name` parameters."""
        return [name for statement in self.statements for name in parameter_names(statement.tree)]


def lowercase(name: Name) -> Name:
    """Return the form in which names are compared."""
    return tuple(part.lower() for part in name)


def without_default_schema(name: Name) -> Name:
    """Shorten `main.orders` to `orders`."""
    return name[-1:] if lowercase(name[:-1]) in _DEFAULT_SCHEMAS else name


@reporting_planner_bugs()
def parse_script(text: str) -> Script:
    """Parse a script, raising BadQuery if it is invalid or unsupported."""
    script = Script()
    answers = 0
    for statement in split_statements(text):
        words = _Words(statement)
        if words.take("drop"):
            _drop(script, words, is_after_query=bool(answers))
        elif words.peek() in ("create", "use", "set"):
            if answers:
                raise BadQuery(f"{words.peek().upper()} must come before the script's query")
            (_create if words.take("create") else _use_schema)(script, words)
        else:
            _read_query(script, words)
            answers += 1
    if answers != 1:
        hint = ": run them one by one" if answers else ""
        raise BadQuery(
            f"a query must contain exactly one SELECT statement, but the text has {answers}{hint}"
        )
    return script


class _Words:
    """Reads a statement from its start, skipping comments."""

    def __init__(self, text: str) -> None:
        self.rest = text

    def _match(self) -> re.Match[str]:
        match = _TOKEN.match(self.rest)
        while match and match[1] == "/*":
            match = _TOKEN.match(self.rest, find_comment_end(self.rest, match.start(1)))
        assert match is not None
        return match

    @property
    def is_at_end(self) -> bool:
        return self.peek() in ("", ";")

    def peek(self) -> str:
        """Return the next token in lowercase, with any quotes."""
        return self._match()[1].lower()

    def take(self, *expected: str) -> bool:
        """Skip the given tokens if all of them come next."""
        ahead = _Words(self.rest)
        for token in expected:
            if ahead.peek() != token:
                return False
            ahead.take_identifier()
        self.rest = ahead.rest
        return True

    def take_identifier(self) -> str:
        match = self._match()
        self.rest = self.rest[match.end() :]
        return match[1][1:-1].replace('""', '"') if match[1].startswith(('"', "'")) else match[1]

    def take_list(self, separator: str) -> tuple[str, ...]:
        parts = [self.take_identifier()]
        while self.take(separator):
            parts.append(self.take_identifier())
        return tuple(parts)


def _read_query(script: Script, words: _Words) -> None:
    if words.take("show", "tables") or words.take("show", "all", "tables"):
        script.answer = Answer.TABLES
        if words.take("from"):
            script.schema = without_default_schema((*words.take_list("."), ""))[:-1]
    elif words.peek() in ("describe", "desc", "summarize"):
        is_summary = words.take_identifier().lower() == "summarize"
        script.answer = Answer.SUMMARY if is_summary else Answer.COLUMNS
        script.query = parse_statement(words.rest if is_query(words.rest) else f"FROM {words.rest}")
    else:
        script.query = parse_statement(words.rest)


def _use_schema(script: Script, words: _Words) -> None:
    if words.take("use"):
        schema = words.take_list(".")
    elif words.take("set", "search_path") or words.take("set", "schema"):
        _ = words.take("=") or words.take("to")
        path = _SEARCH_PATH.fullmatch(",".join(words.take_list(",")))
        schema = (path[1],) if path else ()
    else:
        refuse("SET, except for search_path", "leave it out; the time zone is always UTC")
    if len(schema) != 1 or script.views or not words.is_at_end:
        refuse("this choice of a schema", "write USE with one schema before the first view")
    script.schema = () if schema[0].lower() == "main" else schema


def _create(script: Script, words: _Words) -> None:
    replaces = words.take("or", "replace")
    is_temporary = words.take("temp") or words.take("temporary")
    is_table = is_temporary and words.take("table")
    if not (is_table or words.take("view")):
        refuse(
            f"CREATE {words.peek().upper()}",
            "use CREATE VIEW or CREATE TEMP TABLE. To keep rows, write the query's dataset",
        )
    keeps_existing = words.take("if", "not", "exists")
    written = lowercase(words.take_list("."))
    name = without_default_schema(written)
    if len(written) == 1 and not is_temporary:
        name = (*lowercase(script.schema), *written)
    columns = words.take_list(",") if words.take("(") else ()
    if (columns and not words.take(")")) or not words.take("as"):
        refuse("this form of CREATE", "write CREATE VIEW name AS SELECT ...")
    view = ViewDefinition(parse_statement(words.rest), columns, is_temporary, is_table)
    existing = script.views.get(name)
    if existing and existing.is_temporary != is_temporary:
        refuse(f"a temporary and another view named {written[-1]!r}", "rename one of them")
    if existing and keeps_existing:
        return
    if existing and not replaces:
        raise BadQuery(f"{'.'.join(written)!r} already exists: write CREATE OR REPLACE")
    if existing:
        _remove(script, name)
    script.views[name] = view
    script.changed.append(name)


def _drop(script: Script, words: _Words, *, is_after_query: bool) -> None:
    is_table = words.take("table")
    if not (is_table or words.take("view")):
        refuse(f"DROP {words.peek().upper()}", "a script can drop only what it has created")
    may_be_missing = words.take("if", "exists")
    written = lowercase(words.take_list("."))
    name = without_default_schema(written)
    if len(written) == 1 and name not in script.views:
        name = (*lowercase(script.schema), *written)
    if words.peek() == "," or words.take("cascade"):
        refuse("DROP with a list or with CASCADE", "drop each view by itself")
    if name in script.views:
        if not is_after_query:
            _remove(script, name)
    elif not may_be_missing or (is_table and len(written) > 1):
        raise BadQuery(f"cannot drop {'.'.join(written)!r}, because the script has not created it")
    script.changed.append(name)


def _remove(script: Script, name: Name) -> None:
    # A temporary table is computed with the query, so what it may have read must not change.
    later = list(script.views.values())[list(script.views).index(name) + 1 :]
    if any(view.is_table for view in later):
        refuse(
            f"dropping or replacing {'.'.join(name)!r} after a temporary table was created",
            "give the new definition another name",
        )
    del script.views[name]
