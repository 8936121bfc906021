"""The inputs and models of the GPU workloads. The weights are seeded, so nothing is downloaded."""

import io
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import parquet

BATCH_ROWS = 256
FILE_ROWS = 4 * BATCH_ROWS
DIMENSIONS = 768
SIDE = 224
TOKENS = 128
STAND_IN_S = 0.025

Batch = dict[str, Any]


def write_images(folder: Path, count: int) -> None:
    """Write Parquet files with `count` JPEG images of 500 by 375 pixels."""
    folder.mkdir(parents=True)
    keys = [range(count)[first : first + FILE_ROWS] for first in range(0, count, FILE_ROWS)]
    with ProcessPoolExecutor() as pool:
        list(pool.map(_write_image_file, [folder] * len(keys), keys))


def _write_image_file(folder: Path, keys: range) -> None:
    from PIL import Image

    random = np.random.default_rng(keys.start)
    grain = random.integers(0, 28, (375, 500, 3), np.uint8)
    contents = []
    for _ in keys:
        colors = Image.fromarray(random.integers(0, 228, (12, 16, 3), np.uint8))
        pixels = np.asarray(colors.resize((500, 375), Image.Resampling.BILINEAR)) + grain
        Image.fromarray(pixels).save(buffer := io.BytesIO(), "JPEG", quality=90)
        contents.append(buffer.getvalue())
    table = pa.table({"key": keys, "content": contents})
    path = folder / f"{keys.start:08}.parquet"
    parquet.write_table(table, path, row_group_size=BATCH_ROWS, compression="none")


def write_texts(folder: Path, count: int) -> None:
    """Write one Parquet file with `count` strings, in which each letter stands for a token."""
    folder.mkdir(parents=True)
    letters = np.random.default_rng(0).integers(ord("a"), ord("z") + 1, (count, TOKENS), np.uint8)
    table = pa.table({"key": range(count), "value": [row.tobytes().decode() for row in letters]})
    parquet.write_table(table, folder / "0.parquet", row_group_size=64 * BATCH_ROWS)


def decode(batch: Batch) -> Batch:
    """Turn JPEG files into arrays of the size that the model expects."""
    from PIL import Image

    images = (Image.open(io.BytesIO(content)).convert("RGB") for content in batch["content"])
    resized = [
        np.asarray(image.resize((SIDE, SIDE), Image.Resampling.BILINEAR)) for image in images
    ]
    return {"key": batch["key"], "value": np.stack(resized)}


class Model:
    """A batch function that replaces the column `value` with a vector."""

    def embed(self, values: Any) -> Any:
        raise NotImplementedError

    def __call__(self, batch: Batch) -> Batch:
        return {"key": batch["key"], "vector": self.embed(batch["value"])}


class StandIn(Model):
    """Leaves the CPU free for a fixed time in each call, as a model on a GPU does."""

    def embed(self, values: Any) -> Any:
        time.sleep(STAND_IN_S)
        return values[:, 0].reshape(len(values), -1).astype(np.float32)


class Vision(Model):
    """ViT-B/16 in bfloat16."""

    def __init__(self) -> None:
        import timm
        import torch

        torch.manual_seed(0)
        with torch.device("cuda"):
            model = timm.create_model("vit_base_patch16_224", num_classes=0)
        self._model = model.to(torch.bfloat16).eval()

    def embed(self, values: Any) -> Any:
        import torch

        with torch.inference_mode():
            pixels = torch.as_tensor(values).to("cuda", non_blocking=True).permute(0, 3, 1, 2)
            return self._model(pixels.to(torch.bfloat16) / 127.5 - 1).float().cpu().numpy()


class Text(Model):
    """BERT-base in bfloat16."""

    def __init__(self) -> None:
        import torch
        from transformers import BertConfig, BertModel

        torch.manual_seed(0)
        with torch.device("cuda"):
            self._model = BertModel(BertConfig()).to(torch.bfloat16).eval()

    def embed(self, values: Any) -> Any:
        import torch

        tokens = np.frombuffer("".join(values).encode(), np.uint8).reshape(len(values), -1)
        with torch.inference_mode():
            states = self._model(torch.tensor(tokens, device="cuda").long()).last_hidden_state
            return states.mean(1).float().cpu().numpy()
