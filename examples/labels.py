"""Label reviews with a language model, using concurrent, rate-limited and memoized calls.

The program and the nodes need `pip install openai`. Set `OPENAI_BASE_URL` and `OPENAI_API_KEY` in
the nodes' environment; a llama.cpp server works too. The arguments are the model and, optionally, a
file with one review per line. A second run reuses the saved answers and makes no calls.
"""

import sys
from collections import Counter
from pathlib import Path

from openai import AsyncOpenAI

import peerdisco

PROMPT = "Is this review positive or negative? Answer with one word.\n\nReview: {}"
REVIEWS = [
    f"The {thing} {verdict}."
    for thing in ("soup", "room", "film", "guide", "train")
    for verdict in ("was wonderful", "was terrible", "made me happy", "was a waste of money")
]


class Labeller:
    """Labels reviews through the OpenAI API, with one client for all calls in a process."""

    def __init__(self, model: str) -> None:
        self.model = model
        self.client = AsyncOpenAI(max_retries=0)  # the job retries, and counts that in its rate

    async def __call__(self, review: str) -> str:
        answer = await self.client.chat.completions.create(
            model=self.model,
            messages=[{"role": "user", "content": PROMPT.format(review)}],
            max_tokens=8,
            temperature=0,
        )
        text = (answer.choices[0].message.content or "").lower()
        return next((word for word in ("positive", "negative") if word in text), "unclear")

    async def aclose(self) -> None:
        await self.client.close()


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit("usage: labels.py MODEL [FILE]")
    lines = Path(sys.argv[2]).read_text(encoding="utf-8").splitlines() if sys.argv[2:] else REVIEWS
    labels = peerdisco.map(
        peerdisco.per_process(Labeller, sys.argv[1]),
        [line for line in lines if line.strip()],
        concurrency=8,
        rate="500/min",
        remember="review-labels",
        max_calls=50_000,
        max_failures=20,
        retries=3,
    )
    print(dict(sorted(Counter(labels).items())))
    (calls,) = labels.job.status().calls
    print(f"calls: {calls.made}, remembered: {calls.remembered}")


if __name__ == "__main__":
    main()
