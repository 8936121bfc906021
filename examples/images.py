"""Find duplicate photos with a fingerprint that ignores differences in size and brightness.

Each photo is one input entry, which consists of its name and its content. The photos are in the
simple PGM format. For other formats, use Pillow: `Image.open(io.BytesIO(content))`.
"""

import random
from collections.abc import Iterable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from peerdisco import Job
from peerdisco.functions import file_reader
from peerdisco.util import kvgroup

GRID = 4
"""A fingerprint is a grid with this many cells per side, each either light or dark."""

COPIES = {"original": (128, 1.0), "small": (32, 1.0), "dark": (64, 0.6)}
"""The size in pixels and the relative brightness of each copy of a scene."""


def make_photos(folder: Path, scenes: int) -> None:
    """Generate random scenes of light and dark cells, and write three photos of each scene."""
    rng = random.Random(8)
    for scene in range(scenes):
        grid = rng.sample([50, 200] * (GRID * GRID // 2), GRID * GRID)
        for name, (size, light) in COPIES.items():
            rows = (grid[y * GRID // size * GRID :][:GRID] for y in range(size))
            pixels = bytes(
                int(row[x * GRID // size] * light + rng.uniform(-20, 20))
                for row in rows
                for x in range(size)
            )
            header = f"P5 {size} {size} 255\n".encode()
            (folder / f"scene{scene}-{name}.pgm").write_bytes(header + pixels)


def fingerprint(photo: tuple[str, bytes], params: Any) -> Iterator[tuple[str, str]]:
    name, content = photo
    header, _, pixels = content.partition(b"\n")
    size = int(header.split()[1])
    brightness = [0] * (GRID * GRID)
    for position, pixel in enumerate(pixels):
        y, x = divmod(position, size)
        brightness[y * GRID // size * GRID + x * GRID // size] += pixel
    average = sum(brightness) / len(brightness)
    yield "".join(".#"[cell > average] for cell in brightness), Path(name).name


def group_duplicates(records: Iterable[Any], params: Any) -> Iterator[tuple[str, list[str]]]:
    for pattern, names in kvgroup(records):
        yield pattern, sorted(names)


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        make_photos(Path(folder), 6)
        job = Job("images").run(
            input=sorted(Path(folder).iterdir()),
            map_reader=file_reader,
            map=fingerprint,
            reduce=group_duplicates,
            sort=True,
        )
        for pattern, names in job.result():
            print(pattern, *names)
