"""Constructors for pandas' timestamps, columns and tables. Imported on demand.

pandas trusts the pickled state of its objects: a code without a category, or a block beyond the
last column, would make it access memory out of bounds. So each object is first built through the
public API, which validates its arguments, and the unpickled object takes over the state of that
twin. Next: `constructors.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any

from peerdisco.dataflow.values.constructors import Constructor

pandas: Any = import_module("pandas")
arrays = pandas.arrays

# pandas' own rebuilding functions, found this way since they have moved between modules.
_make_timestamp: Any = pandas.Timestamp(0).__reduce__()[0]
_make_timedelta: Any = pandas.Timedelta(0).__reduce__()[0]
_make_backed: Any = pandas.Categorical([]).__reduce__()[0]
_make_intervals: Any = arrays.IntervalArray.from_arrays([], []).__reduce__()[0]

_RESOLUTIONS = range(7, 11)
"""pandas' numbers for seconds, milliseconds, microseconds and nanoseconds."""


def _timestamp(value: int, _: None, zone: Any, resolution: int = _RESOLUTIONS[-1]) -> Any:
    return _make_timestamp(int(value), None, zone, _RESOLUTIONS[_RESOLUTIONS.index(resolution)])


def _timedelta(value: int, resolution: int = _RESOLUTIONS[-1]) -> Any:
    return _make_timedelta(int(value), _RESOLUTIONS[_RESOLUTIONS.index(resolution)])


def _index(kind: Any, parts: dict[str, Any]) -> Any:
    name = parts.get("name")
    if kind is pandas.RangeIndex:
        return kind(parts["start"], parts["stop"], parts["step"], name=name)
    if kind is pandas.MultiIndex:
        names = ("levels", "codes", "sortorder", "names")
        return kind(**{one: parts[one] for one in names}, verify_integrity=True)
    if kind is pandas.IntervalIndex:
        return kind.from_arrays(parts["left"], parts["right"], parts["closed"], name=name)
    data = parts["data"]
    if kind in (pandas.DatetimeIndex, pandas.TimedeltaIndex):
        return kind(data, freq=parts.get("freq", vars(data).get("_freq")), name=name)
    if kind not in _INDEXES:
        raise ValueError(f"pandas has no index {kind!r:.100}")
    return kind(data, dtype=data.dtype, name=name)


_INDEXES = (pandas.Index, pandas.CategoricalIndex, pandas.PeriodIndex)


def _backed(kind: Any, checksum: int, _: None) -> Any:
    """Create an empty pandas array of a kind that keeps its values in a numpy array."""
    if kind not in _BACKED:
        raise ValueError(f"pandas has no array {kind!r:.100}")
    return _make_backed(kind, checksum, None)


_BACKED: dict[Any, Callable[[Any, Any], bool]] = {
    pandas.Categorical: lambda dtype, values: (
        values.dtype.kind == "i"
        and (not values.size or (values.min() >= -1 and values.max() < len(dtype.categories)))
    ),
    arrays.DatetimeArray: lambda dtype, values: (
        values.dtype == (f"M8[{dtype.unit}]" if hasattr(dtype, "tz") else dtype)
    ),
    arrays.PeriodArray: lambda dtype, values: (
        isinstance(dtype, pandas.PeriodDtype) and values.dtype == "i8"
    ),
    arrays.StringArray: lambda dtype, values: (
        isinstance(dtype, pandas.StringDtype)
        and all(type(one) in (str, float, type(pandas.NA), type(None)) for one in values.flat)
    ),
    arrays.TimedeltaArray: lambda dtype, values: values.dtype == dtype,
}
"""For each numpy-backed array class, a test of whether the values fit the dtype."""


def _set_backed(array: Any, state: tuple[Any, ...]) -> None:
    dtype, values, *more = state
    if not _BACKED[type(array)](dtype, values):
        raise ValueError(f"values of {values.dtype} in an array of {dtype}")
    frequency = {"_freq": more[0]["_freq"]} if more and "_freq" in more[0] else {}
    array.__setstate__((dtype, values, frequency))


class _Manager:
    """Stands in for pandas' block manager: blocks of columns with their positions, and the axes."""

    def __init__(self, blocks: Any = (), axes: Any = ()) -> None:
        self.blocks, self.axes = blocks, axes


def _set_manager(manager: _Manager, state: tuple[Any, ...]) -> None:
    manager.axes, manager.blocks = state[:2]


def _set_series(series: Any, state: dict[str, Any]) -> None:
    (values,), (rows,) = state["_mgr"].blocks, state["_mgr"].axes
    made = pandas.Series(values, rows, values.dtype, state["_name"])
    _copy_state(series, made, state)


def _set_frame(frame: Any, state: dict[str, Any]) -> None:
    names, rows = state["_mgr"].axes
    columns: dict[int, Any] = {}
    for values, places, _ in state["_mgr"].blocks:
        chosen = range(len(names))[places] if isinstance(places, slice) else map(int, places)
        for number, place in enumerate(chosen):
            column = values[number] if values.ndim == 2 else values
            columns[place] = pandas.Series(column, rows, column.dtype)
    made = pandas.DataFrame({place: columns[place] for place in range(len(names))}, rows)
    made.columns = names
    _copy_state(frame, made, state)


def _copy_state(blank: Any, made: Any, state: dict[str, Any]) -> None:
    made.attrs = dict(state.get("attrs", {}))
    blank.__setstate__(made.set_flags(**state["_flags"]).__getstate__())


def _as_twin(
    kind: Any, make: Callable[[dict[str, Any]], Any], call: Callable[..., Any] | None = None
) -> Constructor:
    """Return a constructor that copies its attributes from a twin, which `make` builds safely."""

    def fill(blank: Any, state: dict[str, Any]) -> None:
        vars(blank).update(vars(make(state)))

    return Constructor(call or (lambda: object.__new__(kind)), kind, fill)


def _period(_: None, frequency: Any, number: int) -> Any:
    return pandas.Period(ordinal=number, freq=frequency)


def _interval_array(kind: Any, checksum: int, _: None) -> Any:
    if kind is not arrays.IntervalArray:
        raise ValueError(f"pandas has no intervals {kind!r:.100}")
    return _make_intervals(kind, checksum, None)


def _set_intervals(blank: Any, state: tuple[dict[str, Any]]) -> None:
    parts = state[0]
    made = arrays.IntervalArray.from_arrays(parts["_left"], parts["_right"], parts["_dtype"].closed)
    vars(blank).update(vars(made))


def _masked(kind: Any) -> Constructor:
    return _as_twin(kind, lambda state: kind(state["_data"], state["_mask"]))


def _from_arrow(state: dict[str, Any]) -> Any:
    return state["_dtype"].__from_arrow__(state["_pa_array"])


def _ignore(made: Any, state: Any) -> None:
    """Ignore a pickled state that holds only cached values."""


def _classes(module: Any, base: Any) -> dict[str, Constructor]:
    """Return constructors for a module's subclasses of `base`, which ignore pickled state."""
    found = {name: getattr(module, name) for name in dir(module)}
    return {
        name: Constructor(kind, kind, _ignore)
        for name, kind in found.items()
        if isinstance(kind, type) and issubclass(kind, base)
    }


CONSTRUCTORS = {
    **_classes(pandas, pandas.api.extensions.ExtensionDtype),
    **_classes(pandas.offsets, pandas.offsets.BaseOffset),
    **{
        kind.__name__: Constructor(value=kind)
        for kind in (
            pandas.RangeIndex,
            pandas.MultiIndex,
            pandas.IntervalIndex,
            *_INDEXES,
            *_BACKED,
        )
    },
    "ArrowDtype": _as_twin(
        pandas.ArrowDtype, lambda state: pandas.ArrowDtype(state["pyarrow_dtype"])
    ),
    "ArrowExtensionArray": _as_twin(arrays.ArrowExtensionArray, _from_arrow),
    "ArrowStringArray": _as_twin(arrays.ArrowStringArray, _from_arrow),
    "BlockManager": Constructor(_Manager),
    "BooleanArray": _masked(arrays.BooleanArray),
    "CategoricalDtype": _as_twin(
        pandas.CategoricalDtype,
        lambda state: pandas.CategoricalDtype(state["categories"], state["ordered"]),
    ),
    "DataFrame": Constructor(
        lambda: object.__new__(pandas.DataFrame), pandas.DataFrame, _set_frame
    ),
    "DatetimeIndex": Constructor(value=pandas.DatetimeIndex),
    "DatetimeTZDtype": _as_twin(
        pandas.DatetimeTZDtype, lambda state: pandas.DatetimeTZDtype(state["unit"], state["tz"])
    ),
    "FloatingArray": _masked(arrays.FloatingArray),
    "IntegerArray": _masked(arrays.IntegerArray),
    "Interval": Constructor(pandas.Interval, pandas.Interval),
    "IntervalArray": Constructor(value=arrays.IntervalArray),
    "IntervalDtype": _as_twin(
        pandas.IntervalDtype, lambda state: pandas.IntervalDtype(state["subtype"], state["closed"])
    ),
    "NA": Constructor(value=pandas.NA),
    "Period": Constructor(_period, pandas.Period),
    "Series": Constructor(lambda: object.__new__(pandas.Series), pandas.Series, _set_series),
    "SingleBlockManager": Constructor(_Manager, _Manager, _set_manager),
    "StringDtype": _as_twin(
        pandas.StringDtype,
        lambda state: pandas.StringDtype(state["storage"]),
        call=pandas.StringDtype,
    ),
    "TimedeltaIndex": Constructor(value=pandas.TimedeltaIndex),
    "Timestamp": Constructor(value=pandas.Timestamp),
    "__nat_unpickle": Constructor(lambda _: pandas.NaT),
    "__pyx_unpickle_IntervalMixin": Constructor(_interval_array, fill=_set_intervals),
    "__pyx_unpickle_NDArrayBacked": Constructor(_backed, fill=_set_backed),
    "_nat_unpickle": Constructor(lambda _: pandas.NaT),
    "_new_DatetimeIndex": Constructor(_index),
    "_new_Index": Constructor(_index),
    "_new_IntervalIndex": Constructor(_index),
    "_new_TimedeltaIndex": Constructor(_index),
    "_timedelta_unpickle": Constructor(_timedelta),
    "_unpickle_block": Constructor(lambda *block: block),
    "_unpickle_timestamp": Constructor(_timestamp),
}
