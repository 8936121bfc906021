"""The job workloads written with Spark's RDD operators, with two processors on this machine."""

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
        yield build_works(context, data, Path(directory), PARTS)


def build_works(context: SparkContext, data: Path, target: Path, parts: int) -> Mapping[str, Work]:
    """Return the workloads by name. They use `parts` partitions, and write below `target`."""

    def read(name: str) -> RDD[str]:
        return context.textFile(",".join(files(data, name)), parts)

    def wordcount() -> dict[str, int]:
        return dict(read("words").flatMap(words).reduceByKey(add, parts).collect())

    def groupby(name: str = "hits") -> dict[str, int]:
        return dict(read(name).flatMap(parse_hit).reduceByKey(add, parts).collect())

    def sort() -> Iterable[bytes]:
        folder = target / f"sorted-{len(list(target.iterdir()))}"
        pairs = read("lines").map(lambda line: (line[:KEY_BYTES], line[KEY_BYTES:]))
        ordered = pairs.sortByKey(numPartitions=parts).map(lambda pair: pair[0] + pair[1])
        ordered.saveAsTextFile(str(folder))
        return chain.from_iterable(path.open("rb") for path in sorted(folder.glob("part-*")))

    def join() -> dict[str, int]:
        def price(line: str) -> tuple[int, int]:
            _, product, price = line.split(",")
            return int(product), int(price)

        def category(line: str) -> tuple[int, str]:
            product, category, _ = line.split(",")
            return int(product), category

        joined = read("sales").map(price).join(read("products").map(category), parts)
        sums = joined.map(lambda row: (row[1][1], row[1][0])).reduceByKey(add, parts)
        return dict(sums.collect())

    def pagerank() -> dict[int, float]:
        links = read("links").flatMap(parse_link).groupByKey(parts).mapValues(list).cache()
        ranks = links.mapValues(lambda _: 1.0)
        for _ in range(ROUNDS):
            contributions = links.join(ranks, parts).flatMap(
                lambda page: [(target, page[1][1] / len(page[1][0])) for target in page[1][0]]
            )
            sums = contributions.reduceByKey(add, parts)
            ranks = links.leftOuterJoin(sums, parts).mapValues(
                lambda page: 1 - DAMPING + DAMPING * (page[1] or 0.0)
            )
        final_ranks = dict(ranks.collect())
        links.unpersist()
        return final_ranks

    return {
        "wordcount": wordcount,
        "groupby": groupby,
        "groupby_combiner": groupby,
        "small": lambda: groupby("few_hits"),
        "sort": sort,
        "join": join,
        "pagerank": pagerank,
    }
