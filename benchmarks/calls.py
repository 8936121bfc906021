"""Measures concurrent, rate-limited and memoized calls on three daemons with two slots each.

    make bench NAME=calls                       everything, about four minutes
    make bench NAME=calls ARGS="--size 0.1"     a quick run

The last line of output is a JSON object with these figures:

    async_x_loop      The wall time of 100,000 calls of 100 ms with `concurrency=500`, divided by
                      the wall time of a single asyncio program with 500 coroutines.
    rate_used         The rate that 10,000 calls of 100 ms reach, as a fraction of `rate="500/s"`.
    remember_cpu_us   The CPU time that `remember` adds per call, in all processes, measured over
                      100,000 new calls of 100 ms.
    lookup_growth     The CPU time of 10,000 calls with a million stored results, divided by their
                      CPU time with 10,000 stored results. Half of the calls look up a random
                      result that an earlier map has stored, and the other half are new.
"""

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

CONCURRENCY = 500
CALL_S = 0.1
RATE = 500
SETTLE_S = usually(1.0, trial=0.0)
"""How long to wait after a job's last result, while nodes archive it and stop its processes."""


async def wait(number: int) -> str:
    await asyncio.sleep(CALL_S)
    return f"the label of {number}"


async def answer(number: int) -> str:
    return f"the label of {number}"


async def run_plain_asyncio(count: int) -> list[str]:
    """Make `count` calls with plain asyncio in this process, as the baseline.

    The calls are divided among CONCURRENCY coroutines.
    """
    results = [""] * count
    numbers = iter(range(count))

    async def work() -> None:
        for number in numbers:
            results[number] = await wait(number)

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))
    return results


def time_map(
    function: Callable[[int], Any], numbers: Iterable[int], **options: Any
) -> tuple[float, float]:
    """Run `peerdisco.map`, and return its wall time and the CPU time of all processes."""
    numbers = list(numbers)
    cpu_s = tree_cpu_s(os.getpid())
    began = time.monotonic()
    results = list(peerdisco.map(function, numbers, concurrency=CONCURRENCY, **options))
    wall_s = time.monotonic() - began
    time.sleep(SETTLE_S)
    cpu_s = tree_cpu_s(os.getpid()) - cpu_s
    assert results == [f"the label of {number}" for number in numbers]
    print(f"{len(numbers):>9,} x {function.__name__} {options}: {wall_s:.2f} s, CPU {cpu_s:.2f} s")
    return wall_s, cpu_s


def measure_lookup_growth(calls: int, rounds: int) -> float:
    """Measure how the cost of looking up memoized results grows with the size of the store.

    The result is the ratio of CPU times between two stores, one of which is 100 times as large.

    The small and the large store are measured alternately, since a machine's speed drifts.
    """
    rng = random.Random(1)

    def cpu_s(stored: int, number: int) -> float:
        new = range(stored + number * calls, stored + number * calls + calls // 2)
        numbers = [*rng.sample(range(stored), calls // 2), *new]
        rng.shuffle(numbers)
        return time_map(answer, numbers, remember=f"stored-{stored}")[1]

    for stored in (calls, 100 * calls):
        time_map(answer, range(stored), remember=f"stored-{stored}")
    return statistics.median(
        cpu_s(100 * calls, round_number) / cpu_s(calls, round_number)
        for round_number in range(rounds)
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--size", type=float, default=1.0, help="factor for the number of calls")
    parser.add_argument("--rounds", type=int, default=7, help="rounds for `lookup_growth`")
    options = parser.parse_args()
    before = print_machine()
    count = int(100_000 * options.size)
    small_count = int(10_000 * options.size)
    began = time.monotonic()
    asyncio.run(run_plain_asyncio(count))
    plain_s = time.monotonic() - began
    print(f"one asyncio program: {plain_s:.2f} s")
    with peerdisco_cluster("--slots", "2") as nodes:
        os.environ["PEERDISCO"] = nodes[0].http
        time_map(answer, range(small_count))  # the nodes start their first processes
        wall_s, cpu_s = time_map(wait, range(count))
        _, remembering_s = time_map(wait, range(count), remember="new")
        paced_s, _ = time_map(wait, range(small_count), rate=f"{RATE}/s")
        growth = measure_lookup_growth(small_count, options.rounds)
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
