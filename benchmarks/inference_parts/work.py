"""The inputs and the batch functions that all systems of the inference benchmark share."""

import io
import os
import random
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import parquet

BATCH_ROWS = 32
DIMENSIONS = 384
THUMBNAIL = (16, 16)
FOLDER_FILES = 1000
WORDS = "the a farmer server river night repairs finds old quiet market train under beside sells"


class Embed:
    """Turns texts into vectors with the model of `examples/embeddings.py`."""

    def __init__(self) -> None:
        from embeddings import MODEL, Embedder

        self._model = Embedder(MODEL)

    def __call__(self, texts: Sequence[str]) -> Any:
        return self._model.embed(texts)


class Resize:
    """Turns the bytes of JPEG files into the pixels of thumbnails."""

    def __call__(self, files: Sequence[bytes]) -> Any:
        from PIL import Image

        images = (Image.open(io.BytesIO(data)).convert("RGB").resize(THUMBNAIL) for data in files)
        return np.stack([np.asarray(image).ravel() for image in images])


class OnColumns:
    """Applies `Embed` or `Resize` to one column of a NumPy batch, and keeps the key column."""

    def __init__(self, kind: type, key: str, column: str) -> None:
        self._function = kind()
        self._key = key
        self._column = column

    def __call__(self, batch: dict[str, Any]) -> dict[str, Any]:
        return {"key": batch[self._key], "vector": self._function(batch[self._column])}


def download_model() -> None:
    """Download the model unless it is cached, and keep later processes from asking the hub."""
    from embeddings import MODEL
    from huggingface_hub import constants, hf_hub_download

    for name in ("tokenizer.json", "onnx/model.onnx"):
        with suppress(FileNotFoundError):
            hf_hub_download(MODEL, name, local_files_only=True)
            continue
        hf_hub_download(MODEL, name)
    os.environ["HF_HUB_OFFLINE"] = "1"
    constants.HF_HUB_OFFLINE = True  # This process has read the variable already.


def write_texts(path: Path, count: int) -> list[str]:
    """Write texts of 20 to 40 words as a single row group, and return them."""
    chance = random.Random(1)
    texts = [
        " ".join(chance.choices(WORDS.split(), k=chance.randint(20, 40))) for _ in range(count)
    ]
    parquet.write_table(pa.table({"id": range(count), "text": texts}), path)
    return texts


def write_images(folder: Path, count: int) -> None:
    """Write different JPEG files of 128 by 128 pixels."""
    from PIL import Image

    chance = np.random.default_rng(1)
    for number in range(count):
        path = folder / f"{number // FOLDER_FILES:03}" / f"{number:06}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(chance.integers(0, 256, (16, 16, 3), "u1")).resize((128, 128)).save(path)


def list_batches(texts: Sequence[str]) -> list[Sequence[str]]:
    return [texts[start : start + BATCH_ROWS] for start in range(0, len(texts), BATCH_ROWS)]


def read_vectors(folder: Path) -> Any:
    """Return the vectors that a system has written, in the order of their keys."""
    table = pa.concat_tables(map(parquet.read_table, sorted(folder.glob("*.parquet"))))
    return np.stack(table.sort_by("key")["vector"].to_numpy())
