"""Measures the speed of single lookups in the index, and their errors during failures."""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import reduce
from statistics import median
from typing import Any

from common_parts.trial import usually

from peerdisco import Dataset, Lookup, connect, read
from peerdisco.demo.nodes import DaemonProcess

LARGER = "tag://bench:larger"
LOOKUPS, QUERIES = usually(500, trial=5), usually(21, trial=1)
THREADS = 2


def measure_speed(table: str, words: Sequence[str]) -> dict[str, float]:
    """Compare lookups with queries, and with lookups in ten copies of the table."""
    # Each copy has its own prefix, so the copies remain sorted and do not overlap.
    copies = (read(table).with_columns(word=f"'{digit}' || word") for digit in range(10))
    reduce(Dataset.union, copies).write(LARGER, row_group_rows=4096)
    index, larger = Lookup(table, key="word"), Lookup(LARGER, key="word")
    rng = random.Random(2)
    times: dict[str, list[float]] = {"lookup": [], "larger": [], "query": []}

    def time_call(name: str, call: Callable[[str], list[Any]], word: str) -> list[Any]:
        began = time.perf_counter()
        rows = call(word)
        times[name].append(time.perf_counter() - began)
        return rows

    def query(word: str) -> list[Any]:
        return list(read(table).filter(f"word = '{word}'").collect())

    for word in rng.choices(words, k=LOOKUPS):
        rows = time_call("lookup", index.get, word)
        assert len(time_call("larger", larger.get, f"{rng.randrange(10)}{word}")) == len(rows) > 0
    for word in rng.choices(words, k=QUERIES):
        assert time_call("query", query, word) == index.get(word)
    ms = {name: median(seconds) * 1000 for name, seconds in times.items()}
    return {
        "lookup_ms": ms["lookup"],
        "query_ms": ms["query"],
        "lookup_x_query": ms["lookup"] / ms["query"],
        "lookup_growth": ms["larger"] / ms["lookup"],
    }


def measure_failures(table: str, words: Sequence[str], node: DaemonProcess) -> dict[str, float]:
    """Look up words and refresh, while the client's node is killed and the table is replaced."""
    index = Lookup(table, key="word", columns=["url", "score"])
    before = {word: index.get(word) for word in random.Random(3).choices(words, k=LOOKUPS)}
    outcomes = Counter[str]()
    durations: list[float] = []
    is_replaced = threading.Event()

    def look_up(word: str) -> str:
        index.refresh()
        rows = index.get(word)
        after = [row | {"score": -row["score"]} for row in before[word]]
        return "old" if rows == before[word] else "new" if rows == after else "wrong rows"

    def keep_looking_up(rng: random.Random) -> list[str]:
        seen: list[str] = []
        while not (is_replaced.is_set() and seen[-1:] != ["old"]):
            began = time.perf_counter()
            try:
                seen.append(look_up(rng.choice(list(before))))
            except Exception as error:
                seen.append(repr(error))
            durations.append(time.perf_counter() - began)
        return seen

    with ThreadPoolExecutor(THREADS) as pool:
        readers = pool.map(keep_looking_up, map(random.Random, range(THREADS)))
        try:
            time.sleep(1)
            if len(connect().members()) > 1:
                node.kill()
            read(table).with_columns(score="-score").write(
                table, mode="replace", row_group_rows=4096
            )
        finally:
            is_replaced.set()
        for seen in readers:
            outcomes.update(seen)
    print("Lookups during the failure:", dict(outcomes))
    failed = outcomes.total() - outcomes["old"] - outcomes["new"]
    return {"failed_lookups": failed, "slowest_lookup_s": max(durations)}
