"""Converts Arrow values to the CSV that `COPY ... FROM STDIN` reads.

The server would silently round numbers and times to fit a column, so each value is first converted
to the column's type by the lossless rules of `dataflow/columns/conversion.py`.
"""

import json
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation

import pyarrow as pa
from pyarrow import compute, csv, types

from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import is_extension, is_list, with_inner_arrays
from peerdisco.dataflow.errors import shown
from peerdisco.dataset.databases.postgres import literals
from peerdisco.dataset.databases.postgres.column_types import MODIFIER_OFFSET, ColumnType
from peerdisco.dataset.databases.target import IDENTIFIER_BYTES_MAX
from peerdisco.dataset.tables.json_originals import encode_json
from peerdisco.errors import BadQuery

_BYTES_MAX = {"name": IDENTIFIER_BYTES_MAX, "char": 1}
_MICROSECONDS = {
    "minute": 60 * 10**6,
    "hour": 3600 * 10**6,
    "day": 86_400 * 10**6,
    "month": (1 << 63) - 1,
    "year": (1 << 63) - 1,
}
"""The resolution of types such as `interval day to minute`, by their last word."""


def format_rows(table: pa.Table, columns: Mapping[str, ColumnType]) -> memoryview:
    """Return a table as CSV for the given columns, or raise BadQuery if a value would change."""
    arrays = format_columns(table, columns)
    output = pa.BufferOutputStream()
    # Arrow quotes every string, which distinguishes an empty string from null.
    csv.write_csv(
        pa.table(arrays, names=list(columns)), output, csv.WriteOptions(include_header=False)
    )
    return memoryview(output.getvalue())


def format_columns(table: pa.Table, columns: Mapping[str, ColumnType]) -> list[pa.Array]:
    """Convert a table's columns to arrays whose text suits the PostgreSQL column types.

    Raises BadQuery if a value does not fit its column.
    """
    arrays = []
    for values, (name, column_type) in zip(table.columns, columns.items(), strict=True):
        try:
            arrays.append(_format(values.combine_chunks(), column_type))
        except Misfit as misfit:
            raise BadQuery(
                f"{misfit.within(name, column_type.shown)}. Nothing was written. Round or cast the "
                "value with with_columns, or change the column's type in the database"
            ) from None
    return arrays


def _format(values: pa.Array, column_type: ColumnType) -> pa.Array:
    """Return an array whose values Arrow prints in a form that PostgreSQL reads exactly."""
    if values.null_count == len(values):
        return pa.nulls(len(values), pa.string())
    if values.type != pa.string():
        return _convert(values, column_type)
    if column_type.element and all(map(literals.is_array, values.drop_null().to_pylist())):
        return _format_array_strings(values, column_type.element)
    pattern = literals.find_pattern(column_type)
    if pattern is None:
        return _convert(values, column_type)
    is_literal = compute.match_substring_regex(values, pattern)
    others = compute.if_else(is_literal, None, values)
    if others.null_count == len(others):
        return values
    return compute.if_else(is_literal, values, _convert(others, column_type).cast(pa.string()))


def _convert(values: pa.Array, column_type: ColumnType) -> pa.Array:
    """Convert values to a column's type without loss, and prepare them for printing."""
    if column_type.element:
        return _format_arrays(values, column_type.element)
    name = column_type.name
    if values.type == JSON and (column_type.arrow_type == JSON or column_type.is_text):
        values = values.storage
        if column_type.arrow_type == JSON:
            _check_finite(values)
    elif values.type == JSON and name == "numeric":
        values = pa.array(map(_format_json_number, values.storage.to_pylist()), pa.string())
    elif column_type.arrow_type == JSON and values.type != pa.string():
        values = pa.array([_format_json(value) if value.is_valid else None for value in values])
    is_unrestricted_interval = name == "interval" and column_type.modifier < 0
    if values.type == pa.string() and (column_type.arrow_type == JSON or is_unrestricted_interval):
        return _check_text(values, column_type)
    if name in ("money", "timetz") and values.type != pa.string():
        _refuse(values, values.is_valid(), "the server's settings would affect it; pass a string")
    is_number = types.is_floating(values.type) or types.is_decimal(values.type)
    fitted = converted(values, column_type.arrow_type)
    if is_number and fitted.type == pa.string():
        fitted = _remove_exponents(fitted, keeps_fractions=types.is_floating(values.type))
    match name:
        case "bytea":
            return pa.array(
                [None if data is None else "\\x" + data.hex() for data in fitted.to_pylist()]
            )
        case "float4" | "float8" if types.is_decimal(values.type):
            pairs = zip(values.to_pylist(), fitted.cast(pa.string()).to_pylist(), strict=True)
            is_rounded = [text is not None and exact != Decimal(text) for exact, text in pairs]
            _refuse(values, pa.array(is_rounded), "the value would be rounded")
        case "float4" if values.type != fitted.type:
            _check_single_precision(converted(values, pa.float64()), fitted)
        case "time" | "timestamp" | "timestamptz" | "interval":
            return _format_times(fitted, column_type)
    return _check_text(fitted, column_type) if fitted.type == pa.string() else fitted


def _format_json_number(text: str | None) -> str | None:
    """Return a JSON value as text for a `numeric` column, without parsing it as a float."""
    value = json.loads(text or "null", parse_float=lambda digits: format(Decimal(digits), "f"))
    return value if value is None or isinstance(value, str) else text


def _refuse(values: pa.Array, is_invalid: pa.Array, reason: str) -> None:
    """Raise Misfit for the first value that the mask selects, if there is one."""
    if is_invalid.true_count:
        value = values.filter(is_invalid)[0].as_py()
        text = str(value) if types.is_temporal(values.type) else shown(value)
        raise Misfit(text, str(values.type), ValueError(reason))


def _check_finite(documents: pa.Array) -> None:
    """Raise Misfit for NaN or infinity, which Python accepts in JSON but the server does not."""

    def refuse(constant: str) -> None:
        raise Misfit(
            shown(float(constant)), "float", ValueError("JSON cannot represent NaN or infinity")
        )

    suspects = documents.filter(compute.match_substring_regex(documents, "NaN|Infinity"))
    for document in suspects.to_pylist():
        json.loads(document, parse_constant=refuse)


def _check_single_precision(doubles: pa.Array, singles: pa.Array) -> None:
    """Raise Misfit if a `real` column would round one of the numbers.

    A number is accepted if a `real` stores it exactly, or prints it unchanged, as with 0.1.
    """
    is_inexact = compute.not_equal(doubles, singles.cast(pa.float64()))
    is_misprinted = compute.not_equal(doubles, singles.cast(pa.string()).cast(pa.float64()))
    is_rounded = compute.and_(compute.and_(is_inexact, is_misprinted), compute.is_finite(doubles))
    _refuse(doubles, is_rounded, "the value would be rounded")


def _check_text(texts: pa.Array, column_type: ColumnType) -> pa.Array:
    if b"\0" in bytes(texts.buffers()[2] or b""):
        has_null = compute.match_substring(texts, "\0")
        _refuse(texts, has_null, "PostgreSQL cannot store a null character")
    if column_type.name == "varchar" and column_type.modifier >= 0:
        limit = column_type.modifier - MODIFIER_OFFSET
        _refuse(texts, compute.greater(compute.utf8_length(texts), limit), "the value is too long")
    elif column_type.name in _BYTES_MAX:
        limit = _BYTES_MAX[column_type.name]
        _refuse(
            texts, compute.greater(compute.binary_length(texts), limit), "the value is too long"
        )
    elif column_type.name == "money":
        # The server would round these to cents. Currencies with other symbols may have more digits.
        is_rounded = compute.match_substring_regex(texts, r"^[-+($\s\d,]*\.\d\d+[1-9]\d*\)?\s*$")
        _refuse(texts, is_rounded, "the value would be rounded")
    elif column_type.name in ("timetz", "interval"):
        too_fine = rf":\d+\.\d{{{column_type.precision},}}[1-9]"
        _refuse(texts, compute.match_substring_regex(texts, too_fine), "the value would be rounded")
    elif column_type.digits:
        scale = column_type.digits[1]
        exceeds = [_exceeds_scale(text or "0", scale) for text in texts.to_pylist()]
        _refuse(texts, pa.array(exceeds), "the value would be rounded")
    return texts


def _exceeds_scale(text: str, scale: int) -> bool:
    try:
        _, digits, exponent = Decimal(text).as_tuple()
    except InvalidOperation:  # The server reports text that is not a number.
        return False
    return isinstance(exponent, int) and exponent + scale < 0 and any(digits[exponent + scale :])


def _format_times(values: pa.Array, column_type: ColumnType) -> pa.Array:
    counts = values.view(pa.int64())
    if column_type.modifier >= 0:
        step = _MICROSECONDS.get(column_type.shown.split()[-1], 10 ** (6 - column_type.precision))
        truncated = compute.multiply(compute.divide(counts, step), step)
        _refuse(values, compute.not_equal(counts, truncated), "the value would be rounded")
    if column_type.name == "timestamptz":
        return _concatenate(counts.view(pa.timestamp("us")), "+00")
    if column_type.name == "interval":
        # Before PostgreSQL 15, each of these numbers must fit into 32 bits.
        pieces = []
        for unit, length in ((" days ", _MICROSECONDS["day"]), (" seconds ", 10**6)):
            whole = compute.divide(counts, length)
            counts = compute.subtract(counts, compute.multiply(whole, length))
            pieces += [whole, unit]
        return _concatenate(*pieces, counts, " microseconds")
    return values


def _format_arrays(values: pa.Array, element: ColumnType) -> pa.Array:
    if not is_list(values.type):
        values = converted(values, pa.list_(element.arrow_type))
    if is_list(values.type.value_type) and element.arrow_type != JSON and not element.element:
        _refuse(values, values.is_valid(), "only arrays of one dimension can be written")
    texts = _format(values.flatten(), element).cast(pa.string())
    for special in ("\\", '"'):
        texts = compute.replace_substring(texts, special, "\\" + special)
    quoted = _concatenate('"', texts, '"').fill_null("NULL")
    lists = with_inner_arrays(values, [quoted], pa.list_(pa.string()))
    return _concatenate("{", compute.binary_join(lists, ","), "}")


def _format_array_strings(texts: pa.Array, element: ColumnType) -> pa.Array:
    """Convert the elements of PostgreSQL array literals to the type `element`.

    The dimensions and bounds of each array are preserved.
    """
    elements: list[str] = []

    def collect(text: str) -> str:
        elements.append(text)
        return text

    arrays = texts.to_pylist()
    for array in filter(None, arrays):
        literals.replace_elements(array, collect)
    formatted = iter(
        _format(pa.array(elements, pa.string()), element).cast(pa.string()).to_pylist()
    )
    return pa.array(
        [array and literals.replace_elements(array, lambda _: next(formatted)) for array in arrays],
        pa.string(),
    )


def _remove_exponents(texts: pa.Array, *, keeps_fractions: bool) -> pa.Array:
    """Write numbers out in full. With `keeps_fractions`, a number such as 1e-9 stays as it is."""
    has_exponent = compute.match_substring_regex(texts, r"[eE]\+?\d" if keeps_fractions else "[eE]")
    if not has_exponent.true_count:
        return texts
    expanded = [format(Decimal(text), "f") for text in texts.filter(has_exponent).to_pylist()]
    return compute.replace_with_mask(
        texts, has_exponent.fill_null(fill_value=False), pa.array(expanded)
    )


def _format_json(scalar: pa.Scalar) -> str:
    """Return a value as JSON, keeping every digit of its decimals and of any JSON within it."""
    data_type = scalar.type
    if not scalar.is_valid:
        return "null"
    if is_extension(data_type) and not types.is_primitive(data_type.storage_type):
        return str(scalar.value.as_py()) if data_type == JSON else _format_json(scalar.value)
    if types.is_struct(data_type) or types.is_map(data_type):
        is_map = types.is_map(data_type)
        pairs = ((entry[0], entry[1]) for entry in scalar.values) if is_map else scalar.items()
        members = (
            f"{json.dumps(str(key), ensure_ascii=False)}:{_format_json(item)}"
            for key, item in pairs
        )
        return "{" + ",".join(members) + "}"
    if is_list(data_type):
        return "[" + ",".join(map(_format_json, scalar.values)) + "]"
    value = scalar.as_py()
    try:
        return encode_json(value)
    except (TypeError, ValueError) as error:
        raise Misfit(shown(value), str(data_type), error) from None


def _concatenate(*pieces: pa.Array | str) -> pa.Array:
    texts = (piece if isinstance(piece, str) else piece.cast(pa.string()) for piece in pieces)
    return compute.binary_join_element_wise(*texts, "")
