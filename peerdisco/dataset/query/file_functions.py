"""Table functions such as `read_csv` and `read_parquet`, which become calls of `read`.

An option is accepted only if `read` can give it DuckDB's meaning. Any other is refused by name.
"""

import re
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, NoReturn

from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import TablePattern
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.dataset.creating import read
from peerdisco.dataset.dataset import Dataset
from peerdisco.dataset.query.advice import advise_for_sql
from peerdisco.dataset.query.folder_columns import list_folder_columns
from peerdisco.dataset.query.grammar import file_format, refuse, table_path
from peerdisco.dataset.query.trees import column_name, string_constant, template
from peerdisco.dataset.sources.csv.source import read_column_names
from peerdisco.dataset.sources.csv.texts import number_columns
from peerdisco.dataset.sources.files import list_files
from peerdisco.dataset.sources.folders import expand_home
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import (
    Sql,
    Tree,
    check_expression,
    reads_clock,
    replace_nodes,
    tree_to_sql,
)
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery

_SYNONYMS = {
    **dict.fromkeys(("sep", "delimiter", "separator"), "delim"),
    **dict.fromkeys(("dtypes", "column_types", "schema"), "types"),
    "column_names": "names",
    **dict.fromkeys(("null", "null_values"), "nullstr"),
}
_TYPES = {
    **dict.fromkeys(("header", "all_varchar", "auto_detect", "hive_partitioning"), "BOOLEAN"),
    **dict.fromkeys(("delim", "quote", "encoding", "thousands", "format", "sheet"), "VARCHAR"),
    **dict.fromkeys(("skip", "footer"), "UINTEGER"),
    "null_padding": "BOOLEAN",
    "names": "VARCHAR[]",
}
"""The types to which options are cast, so that `header=1` and a string parameter work too."""
_CSV_OPTIONS = "header delim skip footer quote encoding thousands nullstr names columns all_varchar"
_OPTIONS = {
    "csv": f"{_CSV_OPTIONS} types auto_detect null_padding dateformat timestampformat",
    "excel": "types sheet header skip footer nullstr",
    "parquet": "types hive_partitioning hive_types",
    **dict.fromkeys(("json", "jsonl"), "columns format"),
}
"""The options that `read` implements for each format, besides `filename`."""
_WITHOUT_EFFECT = (
    *("sample_size", "files_to_sniff", "maximum_sample_files", "parallel", "buffer_size"),
    *("max_line_size", "maximum_line_size", "maximum_object_size", "union_by_name"),
)
"""Options that only tune DuckDB's reader. `read` always matches the columns of files by name."""
_SAME_AS_READ: dict[str, tuple[object, ...]] = {
    **dict.fromkeys(("ignore_errors", "normalize_names"), (False,)),
    **dict.fromkeys(("hive_partitioning", "binary_as_string", "file_row_number"), (False,)),
    **dict.fromkeys(("auto_detect", "strict_mode"), (True,)),
    "compression": ("auto", "auto_detect", "none", "uncompressed", "gzip", "zstd"),
    "escape": ('"',),
    "records": ("auto",),
}
"""The values of further options with which DuckDB does what `read` does anyway."""
_REMEDIES = {
    "types": "cast the column in the query, or list all columns in columns=",
    "ignore_errors": "leave it out, and pass max_bad_records to the action",
    "decimal_separator": "leave it out, or give a format, as in types={'price': '1.234,5'}",
    "hive_partitioning": "only Parquet files have partition columns, so parse filename=true",
}
_TIME_FORMATS = {"dateformat": ("date",), "timestampformat": ("timestamp", "datetime")}
"""The declared types to which each of these options applies."""
_JSON_FORMATS = {"array": "json", "newline_delimited": "jsonl", "nd": "jsonl"}
_VALUE = re.compile(r"[-+.]?\d.*|true|false", re.IGNORECASE)


def call_file_function(table: Tree, parameters: Mapping[str, Any], peer: Peer) -> Dataset:
    """Return the dataset for a call in a FROM clause. Raises BadQuery, BadInput or NotFound."""
    call = _Call(table, parameters, peer)
    try:
        match call.format:
            case "csv":
                return _CsvCall(call).read()
            case "parquet":
                return _read_parquet(call)
            case "excel":
                chosen = call.options.keys() & {"sheet", "header", "skip", "footer"}
                options = {name: call.options[name] for name in chosen}
                nulls = call.options.get("nullstr")
                return call.read("excel", call.types("types"), null_values=nulls, **options)
        return _read_json(call)
    except (BadInput, BadQuery) as error:
        raise type(error)(advise_for_sql(str(error))) from None


class _Call:
    """The evaluated arguments of a call, with the usual name of each option."""

    def __init__(self, table: Tree, parameters: Mapping[str, Any], peer: Peer) -> None:
        self.function = table_path(table)[-1].lower()
        self.format = file_format(table)
        self.peer = peer
        self.options: dict[str, Any] = {}
        self._parameters = parameters
        positional = []
        for argument in table["function"]["arguments"]:
            name, tree = argument["name"], argument["expression"]
            if not name and tree["type"] == "COMPARE_EQUAL" and column_name(tree["left"]):
                name, tree = column_name(tree["left"]), tree["right"]
            if name:
                self._add_option(name.lower(), tree)
            else:
                positional.append(self._evaluate(tree))
        paths: Any = positional[0] if len(positional) == 1 else None
        self.paths: list[str] = paths if isinstance(paths, list) else [paths]
        if not self.paths or not all(isinstance(path, str) for path in self.paths):
            raise BadQuery(f"{self.function} takes one path or a list of paths, and named options")
        self.paths = [str(expand_home(path)) for path in self.paths]

    def _add_option(self, written: str, tree: Tree) -> None:
        name = _SYNONYMS.get(written, written)
        if name in self.options:
            raise BadQuery(f"{self.function} has the option {name} twice")
        value = self._evaluate(template(f"$1::{_TYPES[name]}", tree) if name in _TYPES else tree)
        if value is None:
            raise BadQuery(f"the option {written} of {self.function} cannot be NULL")
        plain = value.lower() if isinstance(value, str) else value
        if name in (*_OPTIONS[self.format].split(), "filename"):
            self.options[name] = value
        elif name not in _WITHOUT_EFFECT and plain not in _SAME_AS_READ.get(name, ()):
            remedy = _REMEDIES.get(name, "leave it out")
            refuse(f"the option {written}={tree_to_sql(tree)} of {self.function}", remedy)

    def _evaluate(self, tree: Tree) -> Any:
        def as_string(node: Tree) -> Tree | None:
            if reads_clock(node) or node["class"] == "SUBQUERY":
                refuse(f"a subquery or the current time in {self.function}", "pass a parameter")
            # DuckDB reads a name as a string here, as in `{'id': INTEGER}`.
            return (
                string_constant(".".join(node["column_names"])) if "column_names" in node else None
            )

        constant = replace_nodes(tree, as_string)
        text = check_expression(constant, Sql(tree_to_sql(tree), self._parameters)).text
        return planning_engine().rows(f"SELECT {text}")[0][0]

    def types(self, *names: str) -> dict[str, Any]:
        """Return the column types that the given options declare."""
        for name in names:
            if not isinstance(self.options.get(name, {}), dict):
                raise BadQuery(f"{name} of {self.function} takes types as in {{'id': 'INTEGER'}}")
        return {key: kind for name in names for key, kind in self.options.get(name, {}).items()}

    def read(self, form: Any, types: Mapping[str, Any], **options: Any) -> Dataset:
        filename = self.options.get("filename", False)
        return read(
            self.paths[0] if len(self.paths) == 1 else self.paths,
            form,
            schema=types or None,
            filename=filename if isinstance(filename, str) else bool(filename),
            peer=self.peer,
            **options,
        )


def _read_parquet(call: _Call) -> Dataset:
    has_folders = call.options.get("hive_partitioning")
    if has_folders or (has_folders is None and list_folder_columns(call.paths, call.peer)):
        call.paths = list(map(TablePattern, call.paths))
    return call.read("parquet", call.types("types", "hive_types"))


def _read_json(call: _Call) -> Dataset:
    layout = call.options.get("format", "auto").lower()
    if layout != "auto" and layout not in _JSON_FORMATS:
        refuse(f"the option format='{layout}' of {call.function}", "leave it out")
    return call.read(_JSON_FORMATS.get(layout, call.format), call.types("columns"))


class _CsvCall:
    """Translates the options of `read_csv`.

    In DuckDB, `names` and `skip` leave open whether a header follows. In `read`, they decide it.
    """

    def __init__(self, call: _Call) -> None:
        self._call = call
        self._options = options = call.options
        if options.get("quote", '"') not in ('"', ""):
            refuse(f"the option quote={options['quote']!r} of {call.function}", "leave it out")
        dialect = {
            "delimiter": options["delim"].replace("\\t", "\t") if "delim" in options else None,
            "skip": options.get("skip"),
            "null_padding": options.get("null_padding"),
            "quoting": bool(options["quote"]) if "quote" in options else None,
        }
        self._dialect = {name: value for name, value in dialect.items() if value is not None}
        self._names: list[str] = options.get("names") or list(call.types("columns"))

    def read(self) -> Dataset:
        options = self._options
        settings: dict[str, Any] = dict(self._dialect)
        if self._has_header is not None:
            settings["header"] = self._has_header or self._names or False
        if "nullstr" in options:
            nulls = options["nullstr"]
            settings["null_values"] = nulls if isinstance(nulls, list) else [nulls]
        settings |= {
            name: options[name] for name in ("encoding", "thousands", "footer") if name in options
        }
        types = self._declared_types()
        if not (self._names and self._has_header):
            return self._read_typed(types, settings)
        self._check_count("names or columns", self._names)
        self._check_equal_headers()
        stored = dict(zip(map(str.lower, self._names), self._stored_names, strict=True))
        types = {stored.get(name.lower(), name): kind for name, kind in types.items()}
        dataset = self._read_typed(types, settings)
        pairs = zip(self._stored_names, self._names, strict=True)
        renamed = {old: new for old, new in pairs if old != new}
        return dataset.rename(renamed) if renamed else dataset

    def _read_typed(self, types: Mapping[str, Any], settings: Mapping[str, Any]) -> Dataset:
        """Read the CSV files with the declared column types.

        A date or time format option can apply only to declared columns, because `read` detects the
        formats of the other columns.
        """
        options = {name: kinds for name, kinds in _TIME_FORMATS.items() if name in self._options}
        formats = {kind: self._options[name] for name, kinds in options.items() for kind in kinds}
        formatted = {name: formats.get(str(kind).lower(), kind) for name, kind in types.items()}
        is_used = {str(kind).lower() for kind in types.values()}.intersection

        def refuse_format(option: str) -> NoReturn:
            refuse(
                f"the option {option}={self._options[option]!r} for columns without a type",
                f"list all such columns, as in types={{'day': '{options[option][0].upper()}'}}",
            )

        for option in (name for name, kinds in options.items() if not is_used(kinds)):
            refuse_format(option)
        dataset = self._call.read("csv", formatted, **settings)
        for option, kinds in options.items():
            others = (
                field
                for field in dataset.schema
                if field.name.lower() not in lowercase_names(types)
            )
            if any(str(field.type).startswith(kinds) for field in others):
                refuse_format(option)
        return dataset

    @cached_property
    def _has_header(self) -> bool | None:
        """Whether the first row has the names, or None to let `read` detect that."""
        if "header" in self._options or self._options.get("auto_detect") is False:
            return bool(self._options.get("header"))
        if not self._names and "skip" not in self._options:
            return None
        first_row = self._read_first_row(count=1)
        if self._names:
            is_header = list(map(str.lower, first_row)) == list(map(str.lower, self._names))
        else:
            is_header = not any(map(_VALUE.fullmatch, first_row))
        if not is_header:
            raise BadQuery(
                f"{self._call.function} cannot tell whether the first row, which starts with "
                f"{first_row[:3]!r:.100}, is a header: add header=true or header=false"
            )
        return True

    @cached_property
    def _stored_names(self) -> list[str]:
        """The names that `read` gives to the columns."""
        if self._has_header is not False:
            return self._read_first_row(may_skip_titles=self._has_header is None)
        return self._names or number_columns(len(self._read_first_row(count=1)))

    def _read_first_row(
        self, count: int | None = None, *, may_skip_titles: bool = False
    ) -> list[str]:
        cluster = LazyCluster(self._call.peer)
        files = list_files(cluster, self._call.paths, count)
        dialect = self._dialect if may_skip_titles else {"skip": 0} | self._dialect
        return read_column_names(cluster, files, self._options.get("encoding"), dialect)

    def _declared_types(self) -> dict[str, Any]:
        """Return the declared types, by the names that the query uses."""
        listed = self._options.get("types")
        if isinstance(listed, list):
            types = dict(zip(self._names or self._stored_names, listed, strict=False))
            self._check_count("types", [*listed, *self._stored_names[len(listed) :]])
        else:
            types = self._call.types("types")
        types = self._call.types("columns") | types
        if self._options.get("all_varchar"):
            declared = {name.lower() for name in types}
            names = self._names or self._stored_names
            types |= {name: str for name in names if name.lower() not in declared}
        return types

    def _check_equal_headers(self) -> None:
        """Raise BadQuery unless all CSV files have the same columns in the same order.

        DuckDB assigns new column names by position, whereas `read` matches the columns of different
        files by name.
        """
        cluster = LazyCluster(self._call.peer)
        dialect = {"skip": 0} | self._dialect
        expected = list(map(str.lower, self._stored_names))
        for file in list_files(cluster, self._call.paths)[1:]:
            names = read_column_names(cluster, [file], self._options.get("encoding"), dialect)
            if names and list(map(str.lower, names)) != expected:
                raise BadQuery(
                    f"{file.name} has different columns or a different column order than the "
                    "first file, so column names given by position are ambiguous. Leave the names "
                    "out, and rename the columns in the query"
                )

    def _check_count(self, option: str, entries: Sequence[str]) -> None:
        if len(entries) != len(self._stored_names):
            raise BadQuery(
                f"{self._call.function} has {len(entries)} {option}, but the files have these "
                f"{len(self._stored_names)} columns: {', '.join(self._stored_names)}"
            )
