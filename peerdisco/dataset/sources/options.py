"""Validates the options of `read`, with hints for the option names of other libraries."""

from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any

from peerdisco.client.errors import BadInput
from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.sources.csv.nulls import NullValues
from peerdisco.dataset.sources.formats import EXCEL
from peerdisco.program.hints import signature

FORMATS_OF_OPTIONS = {
    **dict.fromkeys(("header", "skip", "footer", "thousands", "null_values"), ("csv", EXCEL)),
    **dict.fromkeys(("delimiter", "quoting", "null_padding"), ("csv",)),
    "sheet": (EXCEL,),
    "decompress": ("files",),
}
SEVERAL_SHEETS = 'To combine sheets, use read(path, sheet="A").union(read(path, sheet="B"))'
HINTS = {
    "sep delim separator": 'use delimiter=";"',
    "na_values nullstr null_value keep_default_na na_filter": 'use null_values=["NA", "-"]',
    "sheet_name sheet_id sheetname sheets": 'use sheet="Sales", or sheet=0 for the first sheet. '
    + SEVERAL_SHEETS,
    "skiprows skip_rows skip_lines": "use skip=2, the number of lines above the header",
    "usecols": 'use read(...).select("a", "b"), which reads only those columns',
    "columns": 'to choose columns, use read(...).select("a", "b"). For types, use '
    'schema={"zip": str}',
    "dtype dtypes types column_types schema_overrides converters all_varchar": "use "
    'schema={"zip": str}',
    "names column_names new_columns": 'use header=["a", "b"], and add skip=1 if the file has '
    "a header of its own",
    "pad_short_rows truncate_ragged_lines": "to keep short rows, use null_padding=True",
    "has_header": "use header=False",
    "parse_dates try_parse_dates date_format dateformat timestampformat dayfirst": "dates are "
    'detected. For an unusual or ambiguous format, use schema={"day": "%d/%m/%Y"}',
    "decimal decimal_separator decimal_comma": 'for numbers like 1.234,5, use thousands="."',
    "nrows n_rows": "use read(...).limit(10)",
    "skipfooter": "use footer=1, the number of rows to skip at the end of each file",
    "index_col": "a dataset has no index: leave it out",
    "on_bad_lines ignore_errors": "pass max_bad_records= to the action, as in "
    "collect(max_bad_records=10)",
    "lines orient": "the layout of JSON is detected: leave it out",
    "compression": "compression is detected: leave it out",
    "union_by_name": "the columns of several files are always matched by name: leave it out",
    "hive_partitioning": "pass the folder of a Parquet table to get its partition columns",
    "include_file_paths": "use filename=True",
    "engine low_memory": "leave it out",
}
"""Hints for the options of pandas, DuckDB and Polars."""


def with_read_hints[**P, T](read: Callable[P, T]) -> Callable[P, T]:
    """Decorate `read`, so that another library's option raises a TypeError with a hint."""
    known = list(signature(read).parameters)

    @wraps(read)
    def checked(*arguments: P.args, **named: P.kwargs) -> T:
        for name in (name for name in named if name not in known):
            hints = (f": {hint}" for names, hint in HINTS.items() if name in names.split())
            raise TypeError(f"read has no option {name!r}{next(hints, did_you_mean(name, known))}")
        if named.get("header", True) is None:
            raise TypeError(
                "header=None would look for a header, unlike in pandas. Leave it out for that. If "
                "the file has no header, pass header=False"
            )
        return read(*arguments, **named)

    return checked


def collect_options(**options: Any) -> dict[str, Any]:
    """Validate the format options of `read`, and return those that the user has set."""
    given = {name: value for name, value in options.items() if value is not None}
    header = given.get("header", True)
    if not isinstance(header, bool | list | tuple):
        hint = f". If the header is below {header} lines, pass skip={header}"
        raise TypeError(
            f"header must be a list of column names, True or False; got {header!r:.100}"
            + (hint if isinstance(header, int) else "")
        )
    skip = given.get("skip", 0)
    if not hasattr(skip, "__index__") or skip < 0:
        raise TypeError(f"skip must be the number of lines above the header; got {skip!r:.100}")
    footer = given.get("footer", 0)
    if not hasattr(footer, "__index__") or footer < 0:
        raise TypeError(
            f"footer must be the number of rows to skip at the end; got {footer!r:.100}"
        )
    if given.get("thousands", ",") not in (",", "."):
        raise ValueError(
            f'thousands must be "," or "."; got {given["thousands"]!r:.100}. Spaces and '
            "apostrophes between digits are recognized without it"
        )
    sheet = given.get("sheet", 0)
    if isinstance(sheet, bool) or not isinstance(sheet, str | int):
        raise TypeError(
            "sheet must be the name of one sheet, or its position counted from 0; got "
            f"{sheet!r:.100}. {SEVERAL_SHEETS}"
        )
    if not isinstance(given.get("decompress", True), bool):
        raise TypeError(f"decompress must be True or False; got {given['decompress']!r:.100}")
    if "null_values" in given:
        given["null_values"] = _parse_null_values(given["null_values"])
    return given


def _parse_null_values(values: Any) -> NullValues:
    strings = [values] if isinstance(values, str) else values
    is_list = isinstance(strings, list | tuple | set | frozenset)
    if not is_list or not all(isinstance(text, str) for text in strings):
        raise TypeError(
            'null_values must be a list of strings as they appear in the file, such as ["NA", '
            f'"-999"]; got {values!r:.100}'
        )
    return NullValues(tuple(sorted({text.strip() for text in strings})))


def check_options_fit(name: str, file_format: str, options: Mapping[str, Any]) -> None:
    """Raise BadInput if an option does not apply to the format of the source `name`."""
    for option in options:
        formats = FORMATS_OF_OPTIONS[option]
        if file_format not in formats:
            may_be_csv = file_format == "text" and "csv" in formats
            raise BadInput(
                f"the option {option} is for the format {' or '.join(formats)}, and {name} is "
                f"{file_format}"
                + (". If it is a table, pass the format 'csv' too" if may_be_csv else "")
            )
