"""Converts the tensors of PyTorch, JAX, CuPy and TensorFlow to NumPy, without importing them."""

import sys
from functools import lru_cache
from typing import Any

from peerdisco.dataflow.snapshot_records import CLASSES_MAX, Memo, copy_part

_PROTOCOLS = ("__dlpack__", "__cuda_array_interface__", "numpy")
_NARROW_FLOATS = "ml_dtypes"
"""The library with which JAX and TensorFlow add types such as bfloat16 to NumPy."""


def is_tensor(value: object) -> bool:
    """Return True for an array that Arrow cannot read as it is."""
    kind: type = type(value)
    if _is_foreign_array(kind):
        return True
    return may_be_tensor(kind) and _is_narrow_float(getattr(value, "dtype", ""))


def may_be_tensor(kind: type) -> bool:
    """Return True if `is_tensor` accepts any object of this class."""
    is_of_numpy = kind.__module__ in ("numpy", _NARROW_FLOATS)
    return _is_foreign_array(kind) or (is_of_numpy and _NARROW_FLOATS in sys.modules)


@lru_cache(CLASSES_MAX)
def _is_foreign_array(kind: type) -> bool:
    is_native = any(base.__module__ in ("numpy", "pyarrow.lib") for base in kind.__mro__)
    is_array = any(hasattr(kind, name) for name in _PROTOCOLS)
    return is_array and not (is_native or hasattr(kind, "__dataclass_fields__"))


def copy_for_table(part: Any, memo: Memo) -> Any:
    """Copy a part of a row. A tensor's own copy would keep all that it is a view of on its GPU."""
    return to_numpy(part) if is_tensor(part) else copy_part(part, memo)


def to_numpy(tensor: Any) -> Any:
    """Copy a tensor to a NumPy array in main memory, or to a NumPy scalar if it has no dimensions.

    Floats that NumPy lacks, such as bfloat16, become float32, which holds them exactly.
    """
    import numpy as np  # These libraries have imported it, but most jobs do not need it.

    if hasattr(tensor, "detach"):  # PyTorch
        tensor = tensor.detach().cpu()
        tensor = (tensor.float() if _is_narrow_float(tensor.dtype) else tensor).numpy()
    elif hasattr(tensor, "get"):  # CuPy
        tensor = tensor.get()
    elif hasattr(tensor, "numpy"):  # TensorFlow
        tensor = tensor.numpy()
    array = np.asarray(tensor)
    # The copy also protects the result from a model that reuses its output buffer.
    return array.astype("float32" if _is_narrow_float(array.dtype) else array.dtype, order="C")[()]


def _is_narrow_float(dtype: object) -> bool:
    return "bfloat16" in str(dtype) or "float8" in str(dtype)


def wait_for_gpu() -> None:
    """Raise the errors of PyTorch's unfinished GPU work, which would otherwise hit a later call."""
    cuda = sys.modules.get("torch.cuda")
    if cuda is not None and cuda.is_initialized():
        cuda.synchronize()
