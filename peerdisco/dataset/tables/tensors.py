"""Converts a column of NumPy arrays with several dimensions, such as images, to nested lists.

The type is that of a stack of these arrays in `map_batches`. If shapes differ, the type is widened
by the rule that also merges the types of different tasks, so the division into tasks has no effect.
"""

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.conversion import converted
from peerdisco.dataset.tables.schemas import common_column_type
from peerdisco_common.grouping import group_pairs


def has_tensors(values: Sequence[Any]) -> bool:
    """Return True if a column contains a NumPy array that does not have exactly one dimension."""
    return any(type(value) is np.ndarray and value.ndim != 1 for value in values)


def has_vectors(values: Sequence[Any]) -> bool:
    """Return True if a column contains a NumPy array of numbers or booleans."""
    return any(type(value) is np.ndarray and value.dtype.kind in "biuf" for value in values)


def convert_tensors(name: str, values: Sequence[Any], convert: Callable[[Any], Any]) -> pa.Array:
    """Convert a column that contains NumPy arrays to an Arrow array.

    `convert` is called with each stack of arrays that have the same shape and dtype, and with a
    list of any other values.
    """
    positions = group_pairs(
        ((value.shape, value.dtype) if type(value) is np.ndarray else None, position)
        for position, value in enumerate(values)
    )
    stacks = []
    for kind, group in positions.items():
        similar = [values[position] for position in group]
        stacks.append(convert(similar if kind is None else np.stack(similar)))
    if len(stacks) == 1:
        return stacks[0]
    common = common_column_type(name, (stack.type for stack in stacks))
    whole = pa.concat_arrays([converted(stack, common) for stack in stacks])
    return whole.take(np.argsort(list(chain(*positions.values()))))
