"""The dataset workloads on three peerdisco daemons with one slot each, on this machine.

Tables are read from local files. Only the text for the word count is stored in a tag first.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts.clusters import peerdisco_cluster
from common_parts.readme_program import map, reduce  # noqa: A004
from common_parts.session import Work
from datasets_parts.daily import build_daily_works
from datasets_parts.data import cells
from datasets_parts.events import CHECKS, WINDOWS
from datasets_parts.one_month import build_calendar_works
from datasets_parts.queries import QUERIES, WORST_ORDER, Database
from datasets_parts.round_trips import count_round_trips
from datasets_parts.small_files import build_small_file_works
from datasets_parts.sql_works import build_sql_works
from jobs_parts.data import files

from peerdisco import DDFS, Job, read
from peerdisco.functions import sum_combiner

WORDS = "tag://bench:words"


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def query(name: str, hints: bool, memory: str | None = None) -> list[Any]:
        return cells(QUERIES[name](Database(data, hints=hints, peer=peers, memory=memory)))

    def worst(name: str) -> list[Any]:
        return cells(WORST_ORDER[name](Database(data, hints=False, peer=peers)))

    def tiny_query() -> list[Any]:
        orders = read(str(data / "orders/*.parquet"), peer=peers).filter("amount > 10")
        sales = orders.join(read(str(data / "customers.csv"), peer=peers), on="customer")
        cities = sales.group_by("city").agg(total="sum(amount)")
        with TemporaryDirectory() as folder:
            cities.sort("total desc").write(str(target := Path(folder, "cities.csv")))
            return target.read_text().split()

    def tiny_job() -> list[Any]:
        job = Job("words", peer=peers).run(input=["raw://to be or to do"], map=map, reduce=reduce)
        return cells(sorted(job.result()))

    def window(text: str, condition: str) -> list[Any]:
        urls = [path.as_uri() for path in sorted(data.glob("events-*.parquet"))]
        rows = read(urls, peer=peers).with_columns(result=text).filter(condition)
        return cells(rows.group_by().agg(**CHECKS).collect().rows())

    def words() -> dict[str, int]:
        all_words = read(WORDS, "text", peer=peers).flat_map(str.split)
        return dict(all_words.group_by("value").agg(n="count(*)").collect().rows())

    def words_job() -> dict[str, int]:
        job = Job("words", peer=peers)
        return dict(job.run(input=[WORDS], map=map, reduce=reduce, combiner=sum_combiner).result())

    with peerdisco_cluster("--slots", "1") as nodes:
        peers = ",".join(node.http for node in nodes)
        if (data / "words").exists():
            DDFS(peers).chunk(WORDS, files(data, "words"))
        yield {
            **build_sql_works(data, peers),
            **build_small_file_works(peers),
            **{name: partial(query, name, True) for name in QUERIES},
            **{f"{name}_unhinted": partial(query, name, False) for name in QUERIES},
            **{f"{name}_worst": partial(worst, name) for name in WORST_ORDER},
            **{name: partial(window, *texts) for name, texts in WINDOWS.items()},
            **build_daily_works(data, peers),
            **build_calendar_works(peers),
            "tiny_query": tiny_query,
            "tiny_query_requests": lambda: [count_round_trips(tiny_query)],
            "tiny_job": tiny_job,
            "words": words,
            "words_job": words_job,
        }
