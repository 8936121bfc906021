"""Load new reviews from PostgreSQL, label them with a language model, and write a report back.

This program is meant for a schedule; `docs/nightly-report.md` explains it. It needs the secrets
SHOP and OPENAI_API_KEY. Arguments: the base URL of an OpenAI-compatible API, and a model.
"""

import json
import os
import sys
from datetime import timedelta
from functools import partial
from urllib.request import Request, urlopen

import peerdisco

SHOP = peerdisco.secret("SHOP")
OVERLAP = timedelta(hours=1)
"""How far each load reaches back before the previous one, to catch rows that committed late.

A row becomes visible only when its transaction commits, which may be long after `updated_at`.
"""
API_TIMEOUT_S = 60
PROMPT = "Is this review positive or negative? Answer with one word.\n\nReview: {}"
REPORT = """
    select product, count(*) as reviews, count(*) filter (where label = 'positive') as positive
    from reviews left join labels on reviews.body = labels.body
    group by product
"""


def load_changed_reviews() -> None:
    start, _ = peerdisco.run_interval()
    changed = peerdisco.read_sql(
        "select id, product, body, updated_at from reviews where updated_at >= %s",
        SHOP,
        params=["-infinity" if start is None else start - OVERLAP],
    )
    changed.write("tag://reviews", mode="upsert", key="id")


def label_review(api: str, model: str, body: str) -> dict[str, str]:
    question = {"model": model, "messages": [{"role": "user", "content": PROMPT.format(body)}]}
    headers = {
        "Authorization": f"Bearer {os.environ['OPENAI_API_KEY']}",
        "Content-Type": "application/json",
    }
    request = Request(f"{api}/chat/completions", json.dumps(question).encode(), headers)
    with urlopen(request, timeout=API_TIMEOUT_S) as response:
        answer = json.load(response)["choices"][0]["message"]["content"].lower()
    label = next((word for word in ("positive", "negative") if word in answer), "unclear")
    return {"body": body, "label": label}


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit("usage: nightly_report.py API_URL MODEL")
    load_changed_reviews()
    reviews = peerdisco.read("tag://reviews")
    bodies = reviews.filter("body is not null").select(value="body").distinct()
    labels = bodies.map(
        partial(label_review, sys.argv[1], sys.argv[2]),
        schema={"body": str, "label": str},
        remember="review-sentiments",
        concurrency=8,
        rate="1000/min",
        max_calls=50_000,
    )
    report = peerdisco.query(REPORT, reviews=reviews, labels=labels)
    report.write_sql("review_report", SHOP, mode="replace", secrets=["OPENAI_API_KEY"], retries=5)


if __name__ == "__main__":
    main()
