"""Constructors for numpy's scalars, arrays and dtypes. Imported on demand.

numpy trusts the pickled state of a dtype or an array, including memory addresses. So each dtype is
rebuilt through the public API and only that one's state is applied, and the size of an array's data
is checked. Object arrays are filled element by element. See also `constructors.py`.
"""

import re
from math import prod
from typing import Any

import numpy as np

from peerdisco.dataflow.values.constructors import Constructor

_CODE = re.compile(r"[?bBhHiuIlLqQefdgFDGSUVMmOc]\d*")
_UNIT = re.compile(rb"[a-zA-Z]{1,7}")

# numpy's own rebuilding functions, found this way since they have moved between modules.
_make_scalar: Any = np.float64(0).__reduce__()[0]
_make_array: Any = np.zeros(2).__reduce_ex__(5)[0]
_make_empty: Any = np.zeros(2).__reduce_ex__(2)[0]


def _type(code: Any, align: int, copy: int) -> Any:  # noqa: ARG001 - a type of its own is always made
    if code is np.record:
        return np.dtype(code, metadata=_UNSET)
    if _CODE.fullmatch(code) is None:
        raise ValueError(f"unsupported NumPy type: {code}")
    return np.dtype(code, bool(align), copy=True)


_UNSET = {"is": "unset"}
"""Marks a dtype whose size comes with its state, and which must not be used before that."""


def _set_type(dtype: Any, state: tuple[Any, ...]) -> None:
    """Apply a pickled state to a NumPy dtype.

    Arrays may already use the dtype, so it must not grow or gain object pointers.
    """
    described = _described(dtype, state)
    size = described.itemsize if dtype.metadata else dtype.itemsize
    if described.itemsize != size or described.hasobject != dtype.hasobject:
        raise ValueError(f"{dtype} cannot become {described}")
    dtype.__setstate__(described.__reduce__()[2])


def _described(dtype: Any, state: tuple[Any, ...]) -> Any:
    """Build the dtype that a pickled state describes, through numpy's public API."""
    _, order, base, names, fields, size, _, flags, *units = state
    result = dtype
    if dtype.kind in "mM" and units and units[0] is not None:
        unit, count, *_ = units[0][1]
        if _UNIT.fullmatch(unit) is None:
            raise ValueError(f"unsupported NumPy time unit: {unit}")
        result = np.dtype(f"{dtype.kind}8[{int(count)}{unit.decode()}]")
    elif dtype.kind == "V" and base is not None:
        result = np.dtype((_complete(base[0]), base[1]))
    elif dtype.kind == "V" and names is not None:
        layout: Any = {
            "names": list(names),
            "formats": [_complete(fields[name][0]) for name in names],
            "offsets": [fields[name][1] for name in names],
            "itemsize": size,
        }
        result = np.dtype(layout, align=bool(flags & _IS_ALIGNED))
        if dtype.metadata:
            result = np.dtype((np.record, result))
    return result if order == "|" else result.newbyteorder(order)


_IS_ALIGNED = 0x80
"""numpy's NPY_ALIGNED_STRUCT."""


def _complete(dtype: Any) -> Any:
    if dtype.metadata:
        raise ValueError("the pickle uses a NumPy dtype before the dtype is complete")
    return dtype


def _scalar(dtype: Any, data: bytes) -> Any:
    _check_size(dtype, (), data)
    return _make_scalar(dtype, data)


def _array(data: Any, dtype: Any, shape: tuple[int, ...], *order: Any) -> Any:
    _check_size(dtype, shape, data)
    return _make_array(data, dtype, shape, *order)


def _empty(kind: Any, shape: Any, code: Any) -> Any:  # noqa: ARG001 - its state says all
    return _make_empty(kind, (0,), b"b")


def _set_array(array: Any, state: tuple[Any, ...]) -> None:
    version, shape, dtype, is_fortran, data = state
    if type(data) is not list:
        _check_size(dtype, shape, data)
        array.__setstate__((version, shape, dtype, is_fortran, data))
        return
    if dtype.names is not None:
        raise ValueError("structured NumPy arrays with object fields are not supported")
    objects = np.empty(len(data), _complete(dtype))
    for index, item in enumerate(data):
        objects[index] = item
    result = objects.reshape(shape)
    if is_fortran:
        result = np.asfortranarray(result)
    array.__setstate__(result.__reduce__()[2])


def _check_size(dtype: Any, shape: tuple[int, ...], data: Any) -> None:
    """Check that an array's data has exactly the right size, and its dtype has no pointers.

    The data must be plain bytes.
    """
    size = prod(shape) * _complete(dtype).itemsize
    is_bytes = type(data) in (bytes, bytearray)
    if dtype.hasobject or not is_bytes or len(data) != size or min(shape, default=0) < 0:
        raise ValueError(f"the data does not match an array of {dtype} with shape {shape}")


def _text_type(coerce: int, *missing: Any) -> Any:
    options = {"na_object": missing[0]} if missing else {}
    return np.dtypes.StringDType(coerce=bool(coerce), **options)


CONSTRUCTORS = {
    "_convert_to_stringdtype_kwargs": Constructor(_text_type),
    "_frombuffer": Constructor(_array),
    "_reconstruct": Constructor(_empty, fill=_set_array),
    "dtype": Constructor(_type, np.dtype, _set_type),
    "ndarray": Constructor(value=np.ndarray),
    "recarray": Constructor(value=np.recarray),
    "record": Constructor(value=np.record),
    "scalar": Constructor(_scalar),
}
