"""The job workloads written with Spark's RDD operators, with two processors on this machine."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from operator import add
from pathlib import Path

from common_parts.clusters import spark_cluster
from common_parts.session import Work
from jobs_parts.data import files
from jobs_parts.programs import DAMPING, KEY_BYTES, ROUNDS, parse_hit, parse_link, words
from pyspark import RDD, SparkContext

PARTS = 4


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with tempfile.TemporaryDirectory() as directory, spark_cluster() as context:
        yield _works(context, data, Path(directory))


def _works(context: SparkContext, data: Path, target: Path) -> Mapping[str, Work]:
    def read(name: str) -> RDD[str]:
        return context.textFile(",".join(files(data, name)), PARTS)

    def wordcount() -> dict[str, int]:
        return dict(read("words").flatMap(words).reduceByKey(add, PARTS).collect())

    def groupby() -> dict[str, int]:
        return dict(read("hits").flatMap(parse_hit).reduceByKey(add, PARTS).collect())

    def sort() -> Iterable[bytes]:
        folder = target / f"sorted-{len(list(target.iterdir()))}"
        pairs = read("lines").map(lambda line: (line[:KEY_BYTES], line[KEY_BYTES:]))
        ordered = pairs.sortByKey(numPartitions=PARTS).map(lambda pair: pair[0] + pair[1])
        ordered.saveAsTextFile(str(folder))
        return chain.from_iterable(path.open("rb") for path in sorted(folder.glob("part-*")))

    def join() -> dict[str, int]:
        def price(line: str) -> tuple[int, int]:
            _, product, price = line.split(",")
            return int(product), int(price)

        def category(line: str) -> tuple[int, str]:
            product, category, _ = line.split(",")
            return int(product), category

        joined = read("sales").map(price).join(read("products").map(category), PARTS)
        sums = joined.map(lambda row: (row[1][1], row[1][0])).reduceByKey(add, PARTS)
        return dict(sums.collect())

    def pagerank() -> dict[int, float]:
        links = read("links").flatMap(parse_link).groupByKey(PARTS).mapValues(list).cache()
        ranks = links.mapValues(lambda _: 1.0)
        for _ in range(ROUNDS):
            contributions = links.join(ranks, PARTS).flatMap(
                lambda page: [(target, page[1][1] / len(page[1][0])) for target in page[1][0]]
            )
            sums = contributions.reduceByKey(add, PARTS)
            ranks = links.leftOuterJoin(sums, PARTS).mapValues(
                lambda page: 1 - DAMPING + DAMPING * (page[1] or 0.0)
            )
        final_ranks = dict(ranks.collect())
        links.unpersist()
        return final_ranks

    return {
        "wordcount": wordcount,
        "groupby": groupby,
        "groupby_combiner": groupby,
        "sort": sort,
        "join": join,
        "pagerank": pagerank,
    }
