"""Calls with limits on three daemons with two slots each.

    make bench NAME=calls                       all of it, about four minutes
    make bench NAME=calls ARGS="--size 0.1"     a quick look

    async_x_loop      wall time of 100,000 calls of 100 ms with `concurrency=500`, over that of one
                      asyncio program with 500 coroutines
    rate_used         10,000 calls of 100 ms in the time that their map takes, over `rate="500/s"`
    remember_cpu_us   what `remember` adds to the CPU time of all processes, for each of 100,000
                      new calls of 100 ms
    lookup_growth     CPU time of 10,000 calls, half of them known and drawn at random, with a
                      million results stored, over that with 10,000. Maps have stored them.

The last line is one JSON object.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import statistics
import time
from collections.abc import Callable, Iterable
from typing import Any

from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import tree_cpu_s
from common_parts.reference import print_machine, reference_s
from common_parts.trial import usually

import peerdisco

CONCURRENCY, CALL_S, RATE = 500, 0.1, 500
SETTLE_S = usually(1.0, trial=0.0)
"""How long to wait after a job's last result, while nodes archive it and stop its processes."""


async def wait(number: int) -> str:
    await asyncio.sleep(CALL_S)
    return f"the label of {number}"


async def answer(number: int) -> str:
    return f"the label of {number}"


async def plain_program(count: int) -> list[str]:
    results, numbers = [""] * count, iter(range(count))

    async def some() -> None:
        for number in numbers:
            results[number] = await wait(number)

    await asyncio.gather(*(some() for _ in range(CONCURRENCY)))
    return results


def measured(
    function: Callable[[int], Any], numbers: Iterable[int], **options: Any
) -> tuple[float, float]:
    """Run `peerdisco.map`, and return its wall time and the CPU time of all processes."""
    numbers = list(numbers)
    cpu_s, began = tree_cpu_s(os.getpid()), time.monotonic()
    results = list(peerdisco.map(function, numbers, concurrency=CONCURRENCY, **options))
    wall_s = time.monotonic() - began
    time.sleep(SETTLE_S)
    cpu_s = tree_cpu_s(os.getpid()) - cpu_s
    assert results == [f"the label of {number}" for number in numbers]
    print(f"{len(numbers):>9,} x {function.__name__} {options}: {wall_s:.2f} s, CPU {cpu_s:.2f} s")
    return wall_s, cpu_s


def lookup_growth(asked: int, rounds: int) -> float:
    """Return how much more CPU time lookups take when 100 times as many results are stored.

    The small and the large store are measured alternately, since a machine's speed drifts.
    """
    draws = random.Random(1)

    def cpu_s(stored: int, number: int) -> float:
        new = range(stored + number * asked, stored + number * asked + asked // 2)
        numbers = [*draws.sample(range(stored), asked // 2), *new]
        draws.shuffle(numbers)
        return measured(answer, numbers, remember=f"stored-{stored}")[1]

    for stored in (asked, 100 * asked):
        measured(answer, range(stored), remember=f"stored-{stored}")
    return statistics.median(
        cpu_s(100 * asked, round_number) / cpu_s(asked, round_number)
        for round_number in range(rounds)
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--size", type=float, default=1.0)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    before, count, small_count = (
        print_machine(),
        int(100_000 * options.size),
        int(10_000 * options.size),
    )
    began = time.monotonic()
    asyncio.run(plain_program(count))
    plain_s = time.monotonic() - began
    print(f"one asyncio program: {plain_s:.2f} s")
    with peerdisco_cluster("--slots", "2") as nodes:
        os.environ["PEERDISCO"] = nodes[0].http
        measured(answer, range(small_count))  # the nodes start their first processes
        wall_s, cpu_s = measured(wait, range(count))
        _, remembering_s = measured(wait, range(count), remember="new")
        paced_s, _ = measured(wait, range(small_count), rate=f"{RATE}/s")
        growth = lookup_growth(small_count, options.rounds)
    figures = {
        "async_x_loop": round(wall_s / plain_s, 2),
        "rate_used": round(small_count / paced_s / RATE, 3),
        "remember_cpu_us": round((remembering_s - cpu_s) / count * 1e6),
        "lookup_growth": round(growth, 2),
        "reference_s": [before, reference_s()],
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
