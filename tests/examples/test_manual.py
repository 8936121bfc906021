"""The `pycon` and `console` examples of the manual print what their pages show.

The examples of a page run from top to bottom as one doctest, in an empty directory and on an empty
cluster. Each `$ command` runs in a new shell and must succeed. Only standard output is compared,
`...` matches any text, and all runs of whitespace are equal. Use an `sh` block for commands that a
test cannot run.
"""

import os
import re
import sys
from pathlib import Path

import pytest

import peerdisco
from tests import postgres

pytestmark = pytest.mark.ci

DOCS = Path(__file__).parents[2] / "docs"
EXAMPLE_FENCES = ("```pycon", "```console")
DEFAULT_ADDRESS = "localhost:8989"
CONTRIBUTOR_PAGES = {"architecture.md", "reliability.md"}
"""Their commands need a clone of the repository."""

RUNNER = """
import doctest, subprocess, sys

def shell(command):
    print(subprocess.check_output(command, shell=True, text=True), end="")

def main(page):
    test = doctest.DocTestParser().get_doctest(sys.stdin.read(), {}, page, page, 0)
    test.globs = globals()  # Examples define their functions in __main__, as a program does.
    runner = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE)
    return runner.run(test, out=sys.stderr.write, clear_globs=False).failed

sys.exit(main(sys.argv[1]))
"""


def find_pages():
    """Yield the pages that have examples. Generated pages only repeat tested docstrings."""
    for path in sorted([*DOCS.glob("*.md"), *DOCS.glob("reference/*.md")]):
        text = path.read_text(encoding="utf-8")
        if path.name in CONTRIBUTOR_PAGES or text.startswith("<!-- Generated"):
            continue
        if any(fence in text for fence in EXAMPLE_FENCES):
            yield str(path.relative_to(DOCS))


def convert_to_doctest(text):
    """Blank out everything but the examples, so that failures report the page's line numbers."""
    lines = []
    fence = None
    for line in text.splitlines():
        if line.startswith("```"):
            fence = line
            lines.append("")
        elif fence == "```console" and line.startswith("$ "):
            lines.append(f">>> shell({line.removeprefix('$ ')!r})")
        else:
            lines.append(line if fence in EXAMPLE_FENCES else "")
    return "\n".join(lines)


@pytest.fixture
def shop_url(environment):
    if not postgres.IS_INSTALLED:
        pytest.skip(postgres.MISSING)
    with postgres.postgres() as server:
        yield server.url
    peerdisco.connect(environment["PEERDISCO"]).secrets.remove("SHOP")


@pytest.mark.parametrize("page", list(find_pages()))
def test_the_examples_print_what_the_page_shows(run, environment, page, request):
    examples = convert_to_doctest((DOCS / page).read_text(encoding="utf-8"))
    if re.search(r"import .*\b(read|from_items|pyarrow)\b", examples):
        pytest.importorskip("duckdb")
    for library in ("adbc_driver_sqlite", "deltalake", "openpyxl", "pyiceberg", "warcio"):
        if library in examples:
            pytest.importorskip(library, reason=f"needs {library}")
    if "$SHOP_URL" in examples:
        environment["SHOP_URL"] = request.getfixturevalue("shop_url")
    environment["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment["no_proxy"] = "127.0.0.1"
    run("-c", RUNNER, page, stdin=examples.replace(DEFAULT_ADDRESS, environment["PEERDISCO"]))
