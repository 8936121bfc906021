"""k-means clustering: find the centres of three clusters in 3000 points.

The points are stored once, as a tag, and every round reads them again. Only the centres change, and
they are passed to the tasks as `params`.
"""

import random
from collections.abc import Iterable, Iterator
from math import dist
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from peerdisco import DDFS, Job, result_iterator
from peerdisco.functions import Params
from peerdisco.util import kvgroup

PLACES = [(2.0, 3.0), (8.0, 1.0), (5.0, 9.0)]
CLOSE = 0.01
"""The algorithm has converged when no centre moves further than this in one round."""

Point = tuple[float, float]


def make_points(path: Path, count: int) -> None:
    rng = random.Random(7)
    with path.open("w") as file:
        for _ in range(count):
            x, y = rng.choice(PLACES)
            file.write(f"{rng.gauss(x, 1):.3f} {rng.gauss(y, 1):.3f}\n")


def assign(line: str, params: Params) -> Iterator[tuple[int, Point]]:
    point = tuple(map(float, line.split()))
    distances = [dist(point, centre) for centre in params.centres]
    yield distances.index(min(distances)), point


def average(records: Iterable[Any], params: Params) -> Iterator[tuple[int, tuple[int, Point]]]:
    for number, points in kvgroup(records):
        xs, ys = zip(*points, strict=True)
        yield number, (len(xs), (sum(xs) / len(xs), sum(ys) / len(ys)))


def group(centres: list[Point]) -> dict[int, tuple[int, Point]]:
    """Run one round, and return the number and the mean of the points nearest to each centre."""
    job = Job("kmeans").run(
        input=["tag://kmeans:points"],
        map=assign,
        reduce=average,
        sort=True,
        params=Params(centres=centres),
    )
    groups = dict(result_iterator(job.wait()))
    job.purge()
    return groups


if __name__ == "__main__":
    files = DDFS()
    with TemporaryDirectory() as folder:
        make_points(Path(folder) / "points.txt", 3000)
        files.chunk("kmeans:points", [Path(folder) / "points.txt"], update=True)
    centres = [(0.0, 0.0), (10.0, 0.0), (0.0, 10.0)]
    moved = 1.0
    while moved > CLOSE:
        groups = group(centres)
        moved = max(dist(centres[number], centre) for number, (_, centre) in groups.items())
        for number, (_, centre) in groups.items():
            centres[number] = centre
    files.delete("kmeans:points")
    for _, (size, (x, y)) in sorted(groups.items()):
        print(f"{size:5} points around ({x:.1f}, {y:.1f})")
