"""`make test-tensors`: the tests of returned tensors, with the real libraries on the CPU.

These libraries take several GB, so no other target collects this file.
"""

import jax
import ml_dtypes
import numpy as np
import pytest
import torch

from tests.peerdisco.dataset.test_returned_tensors import *  # noqa: F403

TENSORS = {
    "torch": lambda values: torch.tensor(values, requires_grad=True).bfloat16(),
    "jax": lambda values: jax.numpy.array(values, "bfloat16"),
    "ml_dtypes": lambda values: np.array(values, ml_dtypes.bfloat16),
}


@pytest.fixture(params=TENSORS)
def tensor(request):
    return TENSORS[request.param]
