"""Constructors for pandas' timestamps, columns and tables. Imported on demand.

pandas trusts the pickled state of its objects: a code without a category, or a block beyond the
last column, would make it access memory out of bounds. So each object is first built through the
public API, which validates its arguments, and the unpickled object takes over the state of that
twin. See also `constructors.py`.
"""

from collections.abc import Callable
from typing import Any

import pandas as pd

from peerdisco.dataflow.values.constructors import Constructor

arrays = pd.arrays

# pandas' own rebuilding functions, found this way since they have moved between modules.
_make_timestamp: Any = pd.Timestamp(0).__reduce__()[0]
_make_timedelta: Any = pd.Timedelta(0).__reduce__()[0]
_make_backed: Any = pd.Categorical([]).__reduce__()[0]
_make_intervals: Any = arrays.IntervalArray.from_arrays([], []).__reduce__()[0]

_RESOLUTIONS = range(7, 11)
"""pandas' numbers for seconds, milliseconds, microseconds and nanoseconds."""


def _timestamp(value: int, _: None, zone: Any, resolution: int = _RESOLUTIONS[-1]) -> Any:
    return _make_timestamp(int(value), None, zone, _RESOLUTIONS[_RESOLUTIONS.index(resolution)])


def _timedelta(value: int, resolution: int = _RESOLUTIONS[-1]) -> Any:
    return _make_timedelta(int(value), _RESOLUTIONS[_RESOLUTIONS.index(resolution)])


def _index(kind: Any, parts: dict[str, Any]) -> Any:
    name = parts.get("name")
    if kind is pd.RangeIndex:
        return kind(parts["start"], parts["stop"], parts["step"], name=name)
    if kind is pd.MultiIndex:
        names = ("levels", "codes", "sortorder", "names")
        return kind(**{key: parts[key] for key in names}, verify_integrity=True)
    if kind is pd.IntervalIndex:
        return kind.from_arrays(parts["left"], parts["right"], parts["closed"], name=name)
    data = parts["data"]
    if kind in (pd.DatetimeIndex, pd.TimedeltaIndex):
        return kind(data, freq=parts.get("freq", vars(data).get("_freq")), name=name)
    if kind not in _INDEXES:
        raise ValueError(f"unsupported pandas index type: {kind!r:.100}")
    return kind(data, dtype=data.dtype, name=name)


_INDEXES = (pd.Index, pd.CategoricalIndex, pd.PeriodIndex)


def _backed(kind: Any, checksum: int, _: None) -> Any:
    """Create an empty pandas array of a kind that keeps its values in a numpy array."""
    if kind not in _BACKED:
        raise ValueError(f"unsupported pandas array type: {kind!r:.100}")
    return _make_backed(kind, checksum, None)


_BACKED: dict[Any, Callable[[Any, Any], bool]] = {
    pd.Categorical: lambda dtype, values: (
        values.dtype.kind == "i"
        and (not values.size or (values.min() >= -1 and values.max() < len(dtype.categories)))
    ),
    arrays.DatetimeArray: lambda dtype, values: (
        values.dtype == (f"M8[{dtype.unit}]" if hasattr(dtype, "tz") else dtype)
    ),
    arrays.PeriodArray: lambda dtype, values: (
        isinstance(dtype, pd.PeriodDtype) and values.dtype == "i8"
    ),
    arrays.StringArray: lambda dtype, values: (
        isinstance(dtype, pd.StringDtype)
        and all(type(item) in (str, float, type(pd.NA), type(None)) for item in values.flat)
    ),
    arrays.TimedeltaArray: lambda dtype, values: values.dtype == dtype,
}
"""For each numpy-backed array class, a test of whether the values fit the dtype."""


def _set_backed(array: Any, state: tuple[Any, ...]) -> None:
    dtype, values, *more = state
    if not _BACKED[type(array)](dtype, values):
        raise ValueError(f"values of type {values.dtype} do not fit a pandas array of type {dtype}")
    frequency = {"_freq": more[0]["_freq"]} if more and "_freq" in more[0] else {}
    array.__setstate__((dtype, values, frequency))


class _Manager:
    """Stands in for pandas' block manager: blocks of columns with their positions, and the axes."""

    def __init__(self, blocks: Any = (), axes: Any = ()) -> None:
        self.blocks = blocks
        self.axes = axes


def _set_manager(manager: _Manager, state: tuple[Any, ...]) -> None:
    manager.axes, manager.blocks = state[:2]


def _set_series(series: Any, state: dict[str, Any]) -> None:
    (values,), (rows,) = state["_mgr"].blocks, state["_mgr"].axes
    validated = pd.Series(values, rows, values.dtype, state["_name"])
    _copy_state(series, validated, state)


def _set_frame(frame: Any, state: dict[str, Any]) -> None:
    names, rows = state["_mgr"].axes
    columns: dict[int, Any] = {}
    for values, places, _ in state["_mgr"].blocks:
        chosen = range(len(names))[places] if isinstance(places, slice) else map(int, places)
        for number, place in enumerate(chosen):
            column = values[number] if values.ndim == 2 else values
            columns[place] = pd.Series(column, rows, column.dtype)
    validated = pd.DataFrame({place: columns[place] for place in range(len(names))}, rows)
    validated.columns = names
    _copy_state(frame, validated, state)


def _copy_state(blank: Any, validated: Any, state: dict[str, Any]) -> None:
    validated.attrs = dict(state.get("attrs", {}))
    blank.__setstate__(validated.set_flags(**state["_flags"]).__getstate__())


def _as_twin(
    kind: Any, make: Callable[[dict[str, Any]], Any], call: Callable[..., Any] | None = None
) -> Constructor:
    """Return a constructor that never applies a pickled state to an object directly.

    Instead, `make` safely builds a second object from the state, and its attributes are copied.
    """

    def fill(blank: Any, state: dict[str, Any]) -> None:
        vars(blank).update(vars(make(state)))

    return Constructor(call or (lambda: object.__new__(kind)), kind, fill)


def _period(_: None, frequency: Any, number: int) -> Any:
    return pd.Period(ordinal=number, freq=frequency)


def _interval_array(kind: Any, checksum: int, _: None) -> Any:
    if kind is not arrays.IntervalArray:
        raise ValueError(f"unsupported pandas interval type: {kind!r:.100}")
    return _make_intervals(kind, checksum, None)


def _set_intervals(blank: Any, state: tuple[dict[str, Any]]) -> None:
    parts = state[0]
    validated = arrays.IntervalArray.from_arrays(
        parts["_left"], parts["_right"], parts["_dtype"].closed
    )
    vars(blank).update(vars(validated))


def _masked(kind: Any) -> Constructor:
    return _as_twin(kind, lambda state: kind(state["_data"], state["_mask"]))


def _from_arrow(state: dict[str, Any]) -> Any:
    return state["_dtype"].__from_arrow__(state["_pa_array"])


def _ignore(made: Any, state: Any) -> None:
    """Ignore a pickled state that holds only cached values."""


def _classes(module: Any, base: Any) -> dict[str, Constructor]:
    """Return constructors for a module's subclasses of `base`, which ignore pickled state."""
    members = {name: getattr(module, name) for name in dir(module)}
    return {
        name: Constructor(kind, kind, _ignore)
        for name, kind in members.items()
        if isinstance(kind, type) and issubclass(kind, base)
    }


CONSTRUCTORS = {
    **_classes(pd, pd.api.extensions.ExtensionDtype),
    **_classes(pd.offsets, pd.offsets.BaseOffset),
    **{
        kind.__name__: Constructor(value=kind)
        for kind in (
            pd.RangeIndex,
            pd.MultiIndex,
            pd.IntervalIndex,
            *_INDEXES,
            *_BACKED,
        )
    },
    "ArrowDtype": _as_twin(pd.ArrowDtype, lambda state: pd.ArrowDtype(state["pyarrow_dtype"])),
    "ArrowExtensionArray": _as_twin(arrays.ArrowExtensionArray, _from_arrow),
    "ArrowStringArray": _as_twin(arrays.ArrowStringArray, _from_arrow),
    "BlockManager": Constructor(_Manager),
    "BooleanArray": _masked(arrays.BooleanArray),
    "CategoricalDtype": _as_twin(
        pd.CategoricalDtype,
        lambda state: pd.CategoricalDtype(state["categories"], state["ordered"]),
    ),
    "DataFrame": Constructor(lambda: object.__new__(pd.DataFrame), pd.DataFrame, _set_frame),
    "DatetimeIndex": Constructor(value=pd.DatetimeIndex),
    "DatetimeTZDtype": _as_twin(
        pd.DatetimeTZDtype, lambda state: pd.DatetimeTZDtype(state["unit"], state["tz"])
    ),
    "FloatingArray": _masked(arrays.FloatingArray),
    "IntegerArray": _masked(arrays.IntegerArray),
    "Interval": Constructor(pd.Interval, pd.Interval),
    "IntervalArray": Constructor(value=arrays.IntervalArray),
    "IntervalDtype": _as_twin(
        pd.IntervalDtype, lambda state: pd.IntervalDtype(state["subtype"], state["closed"])
    ),
    "NA": Constructor(value=pd.NA),
    "Period": Constructor(_period, pd.Period),
    "Series": Constructor(lambda: object.__new__(pd.Series), pd.Series, _set_series),
    "SingleBlockManager": Constructor(_Manager, _Manager, _set_manager),
    "StringDtype": _as_twin(
        pd.StringDtype,
        lambda state: pd.StringDtype(state["storage"]),
        call=pd.StringDtype,
    ),
    "TimedeltaIndex": Constructor(value=pd.TimedeltaIndex),
    "Timestamp": Constructor(value=pd.Timestamp),
    "__nat_unpickle": Constructor(lambda _: pd.NaT),
    "__pyx_unpickle_IntervalMixin": Constructor(_interval_array, fill=_set_intervals),
    "__pyx_unpickle_NDArrayBacked": Constructor(_backed, fill=_set_backed),
    "_nat_unpickle": Constructor(lambda _: pd.NaT),
    "_new_DatetimeIndex": Constructor(_index),
    "_new_Index": Constructor(_index),
    "_new_IntervalIndex": Constructor(_index),
    "_new_TimedeltaIndex": Constructor(_index),
    "_timedelta_unpickle": Constructor(_timedelta),
    "_unpickle_block": Constructor(lambda *block: block),
    "_unpickle_timestamp": Constructor(_timestamp),
}
