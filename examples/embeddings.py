"""Semantic search: embed the paragraphs of a folder of documents, and store them as Parquet.

The program and the nodes need peerdisco's extra `data`, and
`pip install onnxruntime "tokenizers>=1" huggingface_hub`. Each node downloads the model (90 MB) on
its first run. The optional argument is a folder of Markdown files, by default peerdisco's design
decisions. The result is `embeddings.parquet`. `docs/models.md` explains the steps.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np

import peerdisco

MODEL = "Xenova/all-MiniLM-L6-v2"  # sentence-transformers/all-MiniLM-L6-v2 as ONNX
TOKENS_MAX = 256
QUESTIONS = ["When is disk space freed?", "Who may connect without a password?"]


def split_paragraphs(file: dict[str, Any]) -> Iterator[dict[str, str]]:
    for paragraph in file["content"].decode().split("\n\n"):
        if paragraph.strip():
            yield {"document": Path(file["name"]).name, "text": " ".join(paragraph.split())}


class Embedder:
    """Adds a vector of length 1 to each row of a batch."""

    def __init__(self, model: str) -> None:
        os.environ.update(ORT_DISABLE_TELEMETRY="1", HF_HUB_DISABLE_TELEMETRY="1")
        import onnxruntime
        from huggingface_hub import hf_hub_download
        from tokenizers import Tokenizer, Truncation

        tokenizer = Tokenizer.from_file(hf_hub_download(model, "tokenizer.json"))
        tokenizer.padding = None
        tokenizer.truncation = Truncation(max_length=TOKENS_MAX)
        self.tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1  # A task has one slot.
        path = hf_hub_download(model, "onnx/model.onnx")
        self.session = onnxruntime.InferenceSession(path, options)

    def __call__(self, batch: dict[str, Any]) -> dict[str, Any]:
        return {**batch, "vector": self.embed(batch["text"])}

    def embed(self, texts: Sequence[str]) -> np.ndarray:
        tokens = [self.tokenizer.encode(text).ids for text in texts]
        lengths = np.array(list(map(len, tokens)))
        is_token = np.arange(lengths.max()) < lengths[:, None]
        ids = np.zeros(is_token.shape, "int64")
        ids[is_token] = np.concatenate(tokens)
        inputs = {
            "input_ids": ids,
            "attention_mask": is_token.astype("int64"),
            "token_type_ids": np.zeros_like(ids),
        }
        vectors: np.ndarray = (self.session.run(None, inputs)[0] * is_token[..., None]).sum(axis=1)
        vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
        return vectors


def main() -> None:
    folder = sys.argv[1] if len(sys.argv) > 1 else Path(__file__).parents[1] / "docs/decisions"
    paragraphs = peerdisco.read(f"{folder}/**/*.md", "files").flat_map(split_paragraphs)
    model = peerdisco.per_process(Embedder, MODEL)
    embedded = paragraphs.map_batches(model, rows=16, format="numpy", parallel=True)
    embedded.write("embeddings.parquet", max_bad_records=10, show=True)

    stored = peerdisco.read("embeddings.parquet")
    print(f"embedded {stored.count()} paragraphs")
    for question, vector in zip(QUESTIONS, Embedder(MODEL).embed(QUESTIONS), strict=True):
        score = peerdisco.sql("list_dot_product(vector, $wanted)", wanted=vector.tolist())
        (best,) = stored.select("document", score=score).sort("score desc").take(1)
        print(f"{question} -> {best['document']} ({best['score']:.2f})")


if __name__ == "__main__":
    main()
