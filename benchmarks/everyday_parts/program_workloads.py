"""The everyday workloads that pass Python values, or that mostly pay for starting a program."""

import os
import pickle
import random
import shlex
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from itertools import groupby, islice
from multiprocessing import get_context
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from common_parts.trial import usually

import peerdisco

PYTHON = shlex.quote(sys.executable)
COMMAND = f"{PYTHON} -m peerdisco"
RECORDS = usually(4000, trial=40)
ITEMS = usually(20, trial=1)
ROUNDS = usually(2, trial=1)
"""The sizes of the small input. The medium input is ten times as large."""
FORK = get_context("fork")
"""The CPU time of a fork server's processes would not count as that of our children."""
_POOL = "import multiprocessing\npool = multiprocessing.get_context('fork').Pool(2)\n"
BATCH_RECORDS = 1000
KEYS = 3000
SCRIPTS = {
    "import": ("from peerdisco import Job; print(4)", "print(4)"),
    "job": (
        (
            "from peerdisco import Job\n"
            "split = lambda line, _: [(word, 1) for word in line.split()]\n"
            "job = Job().run(input=['raw://a b a c'], map=split,\n"
            "    reduce=lambda pairs, _: [('words', sum(n for _, n in pairs))])\n"
            "print(dict(job.result())['words'])"
        ),
        _POOL + "print(sum(pool.map(len, 'a b a c'.split())))",
    ),
    "map": (
        "import peerdisco; print(sum(peerdisco.map(abs, range(100))))",
        _POOL + "print(sum(pool.map(abs, range(100))))",
    ),
    "query": (
        (
            "import peerdisco\n"
            "rows = peerdisco.from_items({'k': [1, 1, 2], 'n': [5, 6, 7]})\n"
            "print(rows.group_by('k').agg(s='sum(n)').sort('s').take(1)[0]['s'])"
        ),
        (
            "import duckdb\nrows = '(values (1, 5), (1, 6), (2, 7)) t(k, n)'\n"
            "sums = duckdb.sql(f'select sum(n) s from {rows} group by k order by s')\n"
            "print(sums.fetchall()[0][0])"
        ),
    ),
}
"""Short programs that use peerdisco, each with a plain program that prints the same."""

type Pairs = Iterable[tuple[Any, Any]]


class Workload(NamedTuple):
    """A piece of work, as peerdisco and as a plain program do it.

    Attributes:
        limit: The name of the plain program.
        digest: Converts either result to a value that can be compared. It is not timed.
    """

    name: str
    limit: str
    plain: Callable[[], Any]
    ours: Callable[[], Any]
    digest: Callable[[Any], Any] = lambda result: result


@dataclass
class Reading:
    """A record of a user's own class."""

    sensor: str
    level: float
    number: int


SHAPES: dict[str, Callable[[int, str], tuple[Any, Any]]] = {
    "int": lambda number, key: (key, number),
    "float": lambda number, _: (number % KEYS / 8, number / 7),
    "tuple": lambda number, key: ((key, number % 5), (number, 0.5)),
    "dict": lambda number, key: (key, {"sensor": key, "level": number / 7, "number": number}),
    "dataclass": lambda number, key: (key, Reading(key, number / 7, number)),
    "text": lambda number, key: (key, f"{key} at {number}; " * 30),
    "array": lambda number, key: (key, np.full(6, float(number))),
    "scalar": lambda number, _: (np.int64(number % KEYS), np.float64(number)),
    "set": lambda number, key: (key, {number, -number, 1}),
    "date": lambda number, _: (date(2021, 3, 1) + timedelta(number % 700), Decimal(number)),
}
"""Each function creates a key and a value from a number and a string."""
SORTED_SHAPES = ("int", "tuple", "dict", "dataclass", "date")
READ_SHAPES = ("int", "dict", "dataclass", "array", "date")


def shell(line: str) -> bytes:
    """Run a command line, and return its output. Raises RuntimeError if it fails."""
    done = subprocess.run(["/bin/sh", "-c", line], capture_output=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{line} failed: {done.stderr.decode()}")
    return done.stdout


def sort_lines(output: bytes) -> list[bytes]:
    """Return the lines of a command's output, sorted and without surrounding spaces."""
    return sorted(map(bytes.strip, output.splitlines()))


def count_keys(pairs: Pairs, _: object) -> Pairs:
    """Count the records of each key, as a reduce function."""
    counts: dict[Any, int] = {}
    for key, _value in pairs:
        counts[key] = counts.get(key, 0) + 1
    return counts.items()


def warm_up() -> None:
    """Run a job on each daemon, so that no workload pays for starting the first workers."""
    _run_job(input=["raw://a"] * 6, map=lambda line, _: [(line, 1)], reduce=count_keys)


def create(scale: int) -> Iterator[Workload]:
    """Write the inputs into the working directory, and yield the workloads in their order."""
    yield from _create_shuffles(RECORDS * scale)
    yield from _create_reads(RECORDS * scale)
    yield from _create_maps(RECORDS * scale, ITEMS * scale)
    yield from _create_rounds(ROUNDS * scale)
    yield _create_search(100 * scale)
    if scale == 1:  # These workloads have no input that could grow.
        yield from _create_starts()


def _run_job(**options: Any) -> Any:
    return peerdisco.Job().run(**options).wait()


def _count_sorted(pairs: Pairs, _: object) -> Pairs:
    return ((key, sum(1 for _ in group)) for key, group in groupby(pairs, itemgetter(0)))


def _pickle_batches(pairs: Pairs) -> list[bytes]:
    remaining = iter(pairs)
    return list(map(pickle.dumps, iter(lambda: list(islice(remaining, BATCH_RECORDS)), [])))


def _unpickle_batches(batches: Iterable[bytes]) -> Pairs:
    return (pair for batch in batches for pair in pickle.loads(batch))


def _create_shuffles(count: int) -> Iterator[Workload]:
    path = Path("keys.txt").resolve()
    draw = random.Random(0).randrange
    path.write_text("".join(f"{number} k{draw(KEYS)}\n" for number in range(count)))

    def compare(shape: str, *, sort: bool) -> Workload:
        make_pair = SHAPES[shape]
        reduce = _count_sorted if sort else count_keys

        def parse(line: str, _: object) -> Pairs:
            number, key = line.split()
            yield make_pair(int(number), key)

        def in_loop() -> dict[Any, int]:
            with path.open() as lines:
                batches = _pickle_batches(pair for line in lines for pair in parse(line, None))
            pairs = _unpickle_batches(batches)
            return dict(reduce(sorted(pairs, key=itemgetter(0)) if sort else pairs, None))

        def in_job() -> dict[Any, int]:
            urls = _run_job(
                input=[path.as_uri()], map=parse, reduce=reduce, partitions=4, sort=sort
            )
            return dict(peerdisco.result_iterator(urls))

        return Workload(f"{'sort' if sort else 'shuffle'}_{shape}", "a loop", in_loop, in_job)

    yield from (compare(shape, sort=False) for shape in SHAPES)
    yield from (compare(shape, sort=True) for shape in SORTED_SHAPES)


def _make_pairs(shape: str, count: int, *_: object) -> Pairs:
    return (SHAPES[shape](number, f"k{number}") for number in range(count))


def _create_reads(count: int) -> Iterator[Workload]:
    def read_last(read: Callable[[Any], Pairs], source: Any) -> str:
        return repr(deque(enumerate(read(source)), 1))

    for shape in READ_SHAPES:
        urls = _run_job(input=["raw://a"], map=partial(_make_pairs, shape, count))
        plain = partial(read_last, _unpickle_batches, _pickle_batches(_make_pairs(shape, count)))
        for name, is_trusted in ((f"read_{shape}", False), (f"read_{shape}_trusted", True)):
            read = partial(peerdisco.result_iterator, trusted=is_trusted)
            yield Workload(name, "pickle", plain, partial(read_last, read, urls))


def _make_megabyte(number: int) -> bytes:
    return random.Random(number).randbytes(4096) * 256


def _make_frame(number: int) -> Any:
    import pandas as pd

    levels = np.arange(1000)
    return pd.DataFrame({"n": levels + number, "x": levels / 7, "s": list(map(str, range(1000)))})


def _make_dict(number: int) -> dict[str, Any]:
    return {"number": number, "sensor": f"s{number}", "flags": ["on", "ok"], "level": number / 7}


def _get_number(reading: Reading) -> int:
    return reading.number


def _map_in_pool(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
    with FORK.Pool(2) as pool:
        return pool.map(function, items)


def _map_in_cluster(function: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
    return list(peerdisco.map(function, items))


def _create_maps(many: int, few: int) -> Iterator[Workload]:
    def list_rows(frames: Iterable[Any]) -> list[Any]:
        return [frame.to_numpy().tolist() for frame in frames]

    cases: list[tuple[str, Callable[[Any], Any], Sequence[Any], Callable[[Any], Any]]] = [
        ("megabytes_out", _make_megabyte, range(few // 2 + 1), list),
        ("frames_out", _make_frame, range(few), list_rows),
        ("frames_in", len, list(map(_make_frame, range(few))), list),
        ("dicts_out", _make_dict, range(many), list),
        ("dicts_in", len, list(map(_make_dict, range(many))), list),
        ("objects_in", _get_number, [Reading("s", 0.5, number) for number in range(many)], list),
    ]
    for name, function, items, digest in cases:
        plain, ours = (partial(run, function, items) for run in (_map_in_pool, _map_in_cluster))
        yield Workload(f"map_{name}", "a pool", plain, ours, digest)


def _create_rounds(rounds: int) -> Iterator[Workload]:
    """Yield the workloads that consist of many short steps, each of which waits for the last."""
    import duckdb

    def submit(kind: Callable[[], Executor]) -> list[int]:
        with kind() as executor:
            return [executor.submit(abs, -number).result() for number in range(3 * rounds)]

    pool = partial(submit, partial(ProcessPoolExecutor, 2, FORK))
    yield Workload("submit", "a pool", pool, partial(submit, peerdisco.Executor))

    def step(pair: tuple[int, float], _: object) -> Pairs:
        yield (pair[0] + 7) % BATCH_RECORDS, pair[1] / 2

    def iterate_in_loop() -> Pairs:
        pairs = [(number, float(number)) for number in range(BATCH_RECORDS)]
        for _ in range(rounds):
            pairs = [new for pair in pairs for new in step(pair, None)]
        return pairs

    def iterate_in_jobs() -> Pairs:
        urls = first
        for _ in range(rounds):
            urls = _run_job(input=urls, map=step, reduce=lambda pairs, _: pairs, partitions=4)
        return list(peerdisco.result_iterator(urls))

    first = _run_job(
        input=["raw://a"], map=lambda *_: [(n, float(n)) for n in range(BATCH_RECORDS)]
    )
    yield Workload("iteration", "a loop", iterate_in_loop, iterate_in_jobs, sorted)

    path = Path("short.parquet").resolve()
    duckdb.sql(f"copy (select range n, range % 8 k from range(10000)) to '{path}'")
    peerdisco.read(path.as_uri()).write("tag://short")
    texts = [f"select k, max(n) from t where n > {n} group by k order by k" for n in range(rounds)]

    def query_duckdb() -> list[Any]:
        return [duckdb.sql(f"with t as (from '{path}') {text}").fetchall() for text in texts]

    def query(url: str) -> list[Any]:
        results = (peerdisco.query(text, t=peerdisco.read(url)).take(8) for text in texts)
        return [[tuple(row.values()) for row in rows] for rows in results]

    yield Workload("short_queries", "DuckDB", query_duckdb, partial(query, path.as_uri()))
    yield Workload("short_queries_tag", "DuckDB", query_duckdb, partial(query, "tag://short"))


def _create_search(samples: int) -> Workload:
    import joblib
    from sklearn.datasets import make_classification
    from sklearn.model_selection import GridSearchCV
    from sklearn.tree import DecisionTreeClassifier

    import peerdisco.joblib  # noqa: F401 - It registers the backend.

    features, labels = make_classification(samples, random_state=0)

    def search(backend: str) -> list[float]:
        grid = GridSearchCV(DecisionTreeClassifier(random_state=0), {"max_depth": range(2, 10)})
        with joblib.parallel_config(backend=backend, n_jobs=2):
            return list(grid.fit(features, labels).cv_results_["mean_test_score"])

    return Workload("joblib", "a loop", partial(search, "sequential"), partial(search, "peerdisco"))


def _create_starts() -> Iterator[Workload]:
    for name, texts in SCRIPTS.items():
        ours, plain = (f"{PYTHON} -c {shlex.quote(text)}" for text in texts)
        yield Workload(f"script_{name}", "a script", partial(shell, plain), partial(shell, ours))
    for name, arguments, expected in (
        ("version", "--version", peerdisco.__version__),
        ("help", "--help", "Usage"),
        ("status", "status", "node-1"),
        ("job_list", "job list", "@"),
        ("ddfs_ls", "ddfs ls", "short"),
    ):
        yield Workload(
            f"command_{name}",
            "Python",
            partial(shell, f"{PYTHON} -c 'print(\"{expected}\")'"),
            partial(shell, f"{COMMAND} {arguments}"),
            partial(_contains, expected),
        )


def _contains(expected: str, output: bytes) -> bool:
    return os.fsencode(expected) in output
