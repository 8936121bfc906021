"""Rewording of the advice in errors and warnings, for users who write SQL and not Python."""

import re
from collections.abc import Mapping

_READ_OPTIONS = {
    r"\bschema=": "types=",
    r"\bheader=\[\.\.\.\]": "header=false, names=[...]",
    r"\bquoting=False": "quote=''",
    r"\bquoting=True": "quote='\"'",
    r"\bnull_values=": "nullstr=",
    r"\bto read with\b": "with",
    r"\bread\(\.\.\., '(csv|json|parquet)'\)": r"read_\1(...)",
    r"\bread\(\.\.\., ": "read_csv(..., ",
}
"""How SQL writes the arguments of `read`."""
_NAMES_AN_OPTION = re.compile(
    r"\b(types|header|skip|footer|encoding|delimiter|thousands|nullstr|quote|sheet)="
)

_PYTHON_ADVICE = {
    r"pass the parameter (\w+)=\.\.\.": r"add --param \1=VALUE",
    r"Pass a dataset or a data frame under that name": "Add --table NAME=SOURCE",
    r"give one of them another table name": "name one of them with --table",
    r"call persist\(\) on its first part": "write its first part to a tag with --output",
    r"loop in Python, and call persist\(\) in each round": "run one query for each round, and "
    "write its rows with --output",
    r"write one SELECT, and then write or explain its dataset": "write one SELECT, and add "
    "--output to write its rows or --explain to show its plan",
    r"write the query's dataset": "add --output",
    r", or call Dataset\.\w+": "",
    r"pass read\(tag, version=\.\.\.\) as a table": "only the Python API reads earlier versions",
    r"pass a datetime\.date, as in .*?d=value\)": "pass it with --param",
    r"pass max_bad_records to the action": "add --max-bad-records N",
    r"\b(max_bad_records|max_failed_inputs)\b=?": "--\\1",
    r"\b(partitions|memory|timeout|resume)=": "--\\1 ",
    r"--max_bad_records": "--max-bad-records",
    r"--max_failed_inputs": "--max-failed-inputs",
}
"""How the command line does what a message advises for Python."""


def advise_for_sql(message: str) -> str:
    """Reword advice about the arguments of `read` for the table functions of SQL."""
    return _reword(message, _READ_OPTIONS)


def advise_for_shell(message: str) -> str:
    """Reword advice for the command `peerdisco sql`."""
    message = advise_for_sql(_reword(message, _PYTHON_ADVICE))
    if not _NAMES_AN_OPTION.search(message) or re.search(r"\bread_[a-z]+\b", message):
        return message
    function = next((name for name in ("xlsx", "parquet", "json") if f".{name}" in message), "csv")
    return (
        f"{message}. In SQL, options follow the path, as in read_{function}('FILE', OPTION=VALUE)"
    )


def _reword(message: str, replacements: Mapping[str, str]) -> str:
    for pattern, replacement in replacements.items():
        message = re.sub(pattern, replacement, message)
    return message
