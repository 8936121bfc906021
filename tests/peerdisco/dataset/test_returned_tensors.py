"""Functions may return the tensors of PyTorch, JAX, CuPy and TensorFlow."""

import importlib
import os

import pytest

pytest.importorskip("duckdb")

import numpy as np
import pyarrow as pa

import peerdisco
from peerdisco import from_items

INLINE = {"runner": "inline"}


class TorchLike:
    """A bfloat16 tensor on a GPU, with a gradient. NumPy can read it only once all that is gone."""

    def __init__(self, values, obstacles=frozenset({"gradient", "device", "bfloat16"})):
        self.values = np.array(values, "float32")
        self.obstacles = obstacles
        self.dtype = "torch.bfloat16" if "bfloat16" in obstacles else "torch.float32"

    def detach(self):
        return TorchLike(self.values, self.obstacles - {"gradient"})

    def cpu(self):
        return TorchLike(self.values, self.obstacles - {"device"})

    def float(self):
        return TorchLike(self.values, self.obstacles - {"bfloat16"})

    def numpy(self):
        assert not self.obstacles
        return self.values


class CupyLike:
    __cuda_array_interface__ = None

    def __init__(self, values):
        self.values = np.array(values, "float32")

    def get(self):
        return self.values


LIBRARIES = os.environ.get("TENSOR_LIBRARIES", "").split()
"""The real libraries to test too. They take several GB, so only `make test-tensors` names them."""


@pytest.fixture(params=["stand-in for torch", "stand-in for cupy", *LIBRARIES])
def tensor(request):
    if request.param.startswith("stand-in"):
        return TorchLike if request.param.endswith("torch") else CupyLike
    library = importlib.import_module(request.param)
    return {
        "torch": lambda values: library.tensor(values, requires_grad=True).bfloat16(),
        "jax": lambda values: library.numpy.array(values, "bfloat16"),
        "ml_dtypes": lambda values: np.array(values, library.bfloat16),
    }[request.param]


@pytest.fixture
def rows():
    return from_items({"x": [1.0, 2.0]}, tasks=1)


@pytest.mark.ci
def test_a_batch_function_returns_tensors(rows, tensor):
    def embed(batch):
        vectors = [[x, 0.5] for x in batch["x"].tolist()]
        return {"stacked": tensor(vectors), "listed": list(map(tensor, vectors))}

    table = rows.map_batches(embed, format="numpy").collect(**INLINE).to_arrow()
    assert [pa.list_(pa.float32(), 2), pa.list_(pa.float32())] == table.schema.types
    assert [[1, 0.5], [2, 0.5]] == table["stacked"].to_pylist() == table["listed"].to_pylist()
    assert [3, 4] == list(rows.map_batches(lambda _: tensor([3.0, 4.0])).collect(**INLINE))


@pytest.mark.ci
def test_a_frame_has_tensors_in_its_cells(rows, tensor):
    pandas = pytest.importorskip("pandas")

    def embed(frame):
        return frame.assign(v=pandas.Series([tensor([3.0]), None], dtype=object))

    assert [[3], None] == list(rows.map_batches(embed, format="pandas").collect(**INLINE)["v"])


@pytest.mark.ci
@pytest.mark.parametrize("schema", [None, {"score": float, "parts": "float[][]"}])
def test_a_row_function_returns_tensors(rows, tensor, schema):
    def embed(row):
        return {"score": tensor(row["x"]), "parts": [tensor([row["x"], 0.5])]}

    expected = [{"score": x, "parts": [[x, 0.5]]} for x in (1, 2)]
    assert expected == list(rows.map(embed, schema=schema).collect(**INLINE))
    column = rows.with_columns(v=peerdisco.call(lambda x: tensor([x]), "x"))
    assert [[1], [2]] == list(column.collect(**INLINE)["v"])


@pytest.mark.ci
@pytest.mark.parametrize("parallel", [None, True])
def test_the_next_row_function_receives_the_tensor_itself(rows, parallel):
    names = rows.map(lambda row: CupyLike([row["x"]])).map(
        lambda value: type(value).__name__, parallel=parallel
    )
    assert ["CupyLike"] * 2 == list(names.collect(**INLINE))
