"""Generates a web server log whose last line is truncated, and 1 % more lines to append later."""

import json
from collections import Counter
from itertools import islice
from pathlib import Path
from typing import Any

from common_parts.session import summary
from jobs_parts.data import log_lines

LOG = "log.txt"
MORE = "more.txt"
EXPECTED = "expected.json"
LINES_PER_GB = 11_550_000
TRUNCATED_LINE = "10.0.0.1 - - [10/Oct/2026:23:59"


def make(folder: Path, gigabytes: float) -> None:
    """Write the log, the additional lines, and the expected counts from plain Python."""
    folder.mkdir(parents=True)
    count = round(LINES_PER_GB * gigabytes)
    lines = (f"{line}\n" for line in log_lines(count + count // 100))
    with (folder / LOG).open("w") as file:
        file.writelines(islice(lines, count))
        file.write(f"{TRUNCATED_LINE}\n")
    (folder / MORE).write_text("".join(lines))
    pages = _count_pages(folder / LOG)
    counts = {"log": summary(pages), "grown": summary(pages + _count_pages(folder / MORE))}
    (folder / EXPECTED).write_text(json.dumps(counts))


def read_expected(folder: Path) -> Any:
    """Return the summaries of the correct results, before and after the log has grown."""
    return json.loads((folder / EXPECTED).read_text())


def _count_pages(path: Path) -> Counter[str]:
    with path.open() as file:
        return Counter(line.split(" ")[6] for line in file if '"GET ' in line)
