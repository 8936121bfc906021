"""Measures `examples/search.py` and `Lookup` on a crawl of Debian's documentation packages.

    make bench NAME=search                       everything, about 10 minutes
    make bench NAME=search ARGS="--size 0.02"    a quick run

The benchmark needs `wget`, and `apt-get` unless you pass `--pages`. The last line of output is a
JSON object with these figures:

    wrong_queries    The queries, out of 200, whose pages differ from those of SQLite's FTS5, in an
                     index that was built without a failure or in one built with a node killed.
    index_x_loop     The CPU time of building the index on three nodes, divided by that of a plain
                     loop with the same functions. `index_wall_x_loop` compares the elapsed times.
    lookup_x_query   The median time to look up a word, divided by that of `filter(...).collect()`.
    lookup_growth    The median time in an index with ten times the rows, divided by the original.
    failed_lookups   The lookups that fail or return wrong rows, while a node is killed and the
                     table is replaced.
"""

import argparse
import json
import shutil
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.reference import print_machine
from search_parts import crawling, indexing, lookups


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--size", type=float, default=1.0, help="the fraction of the pages to crawl"
    )
    parser.add_argument("--pages", type=Path, help="a folder of HTML files to crawl instead")
    options = parser.parse_args()
    if not shutil.which("wget"):
        sys.exit("This benchmark needs wget. Run `apt-get install wget`.")
    if not options.pages and not shutil.which("apt-get"):
        sys.exit("This machine cannot download Debian's packages. Pass a folder with --pages.")
    figures = {"reference_s": print_machine()}
    with TemporaryDirectory(prefix="peerdisco-bench-") as name:
        folder = Path(name)
        site = options.pages or crawling.unpack_documentation(folder / "site")
        archives, figures["html_mb"] = crawling.crawl(site, folder / "crawl", options.size)
        with indexing.measure(archives, figures) as (nodes, words):
            figures |= lookups.measure_speed(indexing.INDEX, words)
            figures |= lookups.measure_failures(indexing.INDEX, words, nodes[0])
    print(json.dumps({name: round(value, 4) for name, value in figures.items()}))


if __name__ == "__main__":
    main()
