"""Builds the example's index in a plain loop and on a cluster, and checks it against FTS5."""

import os
import random
import runpy
import sqlite3
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import pyarrow as pa
from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import tree_cpu_s
from common_parts.trial import usually
from pyarrow import parquet

from peerdisco import Lookup
from peerdisco.demo.nodes import DaemonProcess
from peerdisco.functions import warc_reader

PROGRAM = Path(__file__).parents[2] / "examples/search.py"
EXAMPLE = runpy.run_path(str(PROGRAM))
INDEX = "tag://bench:index"
QUERIES = 200
KILL_AFTER = 0.5
"""A node is killed after this fraction of the time that indexing takes without a failure."""

type Pages = list[tuple[str, tuple[str, str]]]


@contextmanager
def measure(
    archives: Sequence[str], figures: dict[str, float]
) -> Iterator[tuple[list[DaemonProcess], list[str]]]:
    """Add the figures of indexing, and yield a cluster with the index, and the indexed words."""
    pages: Pages = []
    loop_cpu_s, loop_s = _time("plain loop", partial(_index_in_loop, archives, pages))
    expected = _ask_fts5(pages)
    with peerdisco_cluster() as nodes:
        cpu_s, seconds = _time("peerdisco", partial(_index_on_cluster, archives, nodes))
        figures |= {"index_x_loop": cpu_s / loop_cpu_s, "index_wall_x_loop": seconds / loop_s}
        wrong = _find_wrong_queries(nodes[0], expected)
        with peerdisco_cluster() as others:
            kill_s = seconds * KILL_AFTER if len(others) > 1 else None
            _time("with a node killed", partial(_index_on_cluster, archives, others, kill_s))
            wrong |= _find_wrong_queries(others[0], expected)
        figures["wrong_queries"] = len(wrong)
        os.environ["PEERDISCO"] = nodes[0].http
        yield nodes, sorted({word for _, (_, text) in pages for word in text.split()})


def _time(name: str, work: Callable[[], None]) -> tuple[float, float]:
    cpu_before, began = tree_cpu_s(os.getpid()), time.perf_counter()
    work()
    cpu_s, seconds = tree_cpu_s(os.getpid()) - cpu_before, time.perf_counter() - began
    print(f"{name:20}{cpu_s:7.1f} CPU s{seconds:7.1f} s", flush=True)
    return cpu_s, seconds


def _index_in_loop(archives: Sequence[str], pages: Pages) -> None:
    """Write the same table as the example's jobs, and add the extracted pages to `pages`."""
    captures = []
    for archive in archives:
        with open(archive, "rb") as file:
            for record in warc_reader(file, os.path.getsize(archive), archive, None):
                captures += EXAMPLE["extract_text"](record, None)
    pages += EXAMPLE["keep_newest"](sorted(captures), None)
    totals = {"pages": len(pages), "words": sum(text.count(" ") + 1 for _, (_, text) in pages)}
    postings = defaultdict(list)
    for page in pages:
        for pair in EXAMPLE["invert"](page, None):
            postings[pair[0]].append(pair)
    ordered = (pair for word in sorted(postings) for pair in postings[word])
    rows = ((word, *values) for word, values in EXAMPLE["add_scores"](ordered, totals))
    tables = []
    while batch := list(islice(rows, 4096)):
        tables.append(pa.table(list(zip(*batch, strict=True)), names=EXAMPLE["COLUMNS"]))
    table = pa.concat_tables(tables)
    parquet.write_table(table, Path(archives[0]).with_name("loop.parquet"), row_group_size=4096)
    print(f"The index has {len(postings):,} words and {len(table):,} rows.")


def _index_on_cluster(
    archives: Sequence[str], nodes: Sequence[DaemonProcess], kill_s: float | None = None
) -> None:
    pattern = Path(archives[0]).with_name("*.warc.gz")
    command = [sys.executable, str(PROGRAM), "--crawl", str(pattern), "--index", INDEX]
    environment = os.environ | {"PEERDISCO": nodes[0].http}
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as program:
        if kill_s is not None:
            time.sleep(kill_s)
            assert program.poll() is None, "indexing ended before the node was killed"
            nodes[-1].kill()
    assert program.returncode == 0


def _ask_fts5(pages: Pages) -> dict[str, set[str]]:
    """Return random queries with the URLs that FTS5 finds for them, given the same tokens."""
    rng = random.Random(1)
    expected: dict[str, set[str]] = {}
    with closing(sqlite3.connect(":memory:")) as database:
        tokenizer = "\"ascii tokenchars '_'\""
        database.execute(
            f"create virtual table t using fts5(url unindexed, text, tokenize={tokenizer})"
        )
        database.executemany("insert into t values (?, ?)", ((u, t) for u, (_, t) in pages))
        while len(expected) < usually(QUERIES, trial=10):
            terms = _choose_terms(rng, pages)
            match = " AND ".join(f'"{term}"' for term in terms)
            found = database.execute("select url from t where text match ?", [match])
            query = " ".join(f'"{term}"' if " " in term else term for term in terms)
            expected[query] = {url for (url,) in found}
    sizes = sorted(map(len, expected.values()))
    print(f"The queries match from {sizes[0]} to {sizes[-1]:,} pages; {sizes.count(0)} match none.")
    return expected


def _choose_terms(rng: random.Random, pages: Pages) -> list[str]:
    """Choose up to three words or phrases. Some are reversed, or come from different pages."""
    terms = []
    words = rng.choice(pages)[1][1].split()
    for _ in range(rng.randint(1, 3)):
        if rng.random() < 0.2:
            words = rng.choice(pages)[1][1].split()
        start = rng.randrange(len(words))
        phrase = words[start : start + rng.choice([1, 1, 2, 3])]
        terms.append(" ".join(phrase[:: rng.choice([1, 1, 1, -1])]))
    return terms


def _find_wrong_queries(node: DaemonProcess, expected: Mapping[str, set[str]]) -> set[str]:
    index = Lookup(INDEX, key="word", peer=node.http)
    search: Callable[..., list[Any]] = EXAMPLE["search"]
    began = time.perf_counter()
    wrong = {
        query
        for query, urls in expected.items()
        if sorted(url for _, url, _ in search(index, query)) != sorted(urls)
    }
    mean_ms = (time.perf_counter() - began) * 1000 / len(expected)
    print(f"{len(wrong)} wrong queries; a search takes {mean_ms:.0f} ms on average.", *wrong)
    return wrong
