"""Semantic search: embed texts with a model that each process loads once.

The program and the nodes need `pip install onnxruntime "tokenizers>=1" huggingface_hub`. Each node
downloads the model (90 MB) on its first run. The optional argument is a file with one text per
line.
"""

import sys
from itertools import product
from pathlib import Path

import numpy as np

import peerdisco

MODEL = "Xenova/all-MiniLM-L6-v2"  # sentence-transformers/all-MiniLM-L6-v2 as ONNX
TOKENS_MAX = 256
QUESTIONS = ["Who is cooking?", "a pet takes a nap", "computer maintenance after dark"]

WHO_AND_WHAT = [
    "The cat sleeps",
    "A chef fries onions",
    "The orchestra rehearses a symphony",
    "An engineer restarts the server",
    "Children play football",
    "A farmer harvests wheat",
]
WHERE = ["in Oslo", "near the river", "behind the station", "in the old town", "on the hill"]
WHEN = ["at dawn", "at noon", "at night", "on Sunday", "in winter", "every day", "once more"]


class Embedder:
    """Turns a text into a vector of length 1."""

    def __init__(self, model: str) -> None:
        import onnxruntime
        from huggingface_hub import hf_hub_download
        from tokenizers import Tokenizer, Truncation

        tokenizer = Tokenizer.from_file(hf_hub_download(model, "tokenizer.json"))
        tokenizer.padding = None
        tokenizer.truncation = Truncation(max_length=TOKENS_MAX)
        self.tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1  # a task has one slot
        path = hf_hub_download(model, "onnx/model.onnx")
        self.session = onnxruntime.InferenceSession(path, options)
        self.load = np.random.default_rng().bytes(8)  # only to count the loads

    def __call__(self, text: str) -> tuple[np.ndarray, bytes]:
        """Return the text's vector, and an ID of the model instance that computed it."""
        tokens = self.tokenizer.encode(text)
        inputs = {
            "input_ids": np.array([tokens.ids]),
            "attention_mask": np.array([tokens.attention_mask]),
            "token_type_ids": np.array([tokens.type_ids]),
        }
        vector = self.session.run(None, inputs)[0][0].mean(axis=0)
        return vector / np.linalg.norm(vector), self.load


def main() -> None:
    if len(sys.argv) > 1:
        lines = Path(sys.argv[1]).read_text(encoding="utf-8").splitlines()
        texts = [line for line in lines if line.strip()]
    else:
        texts = [" ".join(parts) + "." for parts in product(WHO_AND_WHAT, WHERE, WHEN)]
    embed = peerdisco.per_process(Embedder, MODEL)
    vectors, loads = zip(*peerdisco.map(embed, QUESTIONS + texts), strict=True)
    print(f"texts: {len(texts)}, dimensions: {len(vectors[0])}, model loads: {len(set(loads))}")
    question_vectors, text_vectors = np.split(np.array(vectors), [len(QUESTIONS)])
    for question, similarities in zip(QUESTIONS, question_vectors @ text_vectors.T, strict=True):
        print(f"{question} -> {texts[similarities.argmax()]} ({similarities.max():.2f})")


if __name__ == "__main__":
    main()
