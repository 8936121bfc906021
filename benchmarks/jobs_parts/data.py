"""Generates the text inputs for the `jobs` benchmark, with realistic, repeatable distributions."""

import random
import shutil
import string
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import accumulate
from pathlib import Path
from types import MappingProxyType

from common_parts.trial import usually

PARTS = 4
"""The number of files of each input."""

# The word count's text, which is about 50 MB.
WORDS = 8_700_000
VOCABULARY = usually(200_000, trial=2000)
# The web server's log, which is about 52 MB.
HITS = 500_000
ADDRESSES = usually(50_000, trial=500)
URLS = usually(20_000, trial=200)
# The input of the sort.
LINES = 1_000_000
LINE_BYTES = 100
KEY_BYTES = 10
# The graph for PageRank.
LINKS = 1_000_000
PAGES = 200_000
# The tables of the join.
SALES = 2_000_000
PRODUCTS = 100_000
CATEGORIES = 1000

ENLARGED = {"words": 9, "hits": 34, "lines": 9, "links": 3.2, "sales": 19}
"""With each input multiplied by this factor, the plain loop takes about ten seconds."""


def make_once(folder: Path, write: Callable[[Path, float], None], size: float) -> None:
    """Call `write` to create an input folder, unless the folder already exists.

    The folder is written under another name first, so an interrupted run leaves no partial input.
    """
    if not folder.exists():
        unfinished = folder.with_name(f"{folder.name}-unfinished")
        shutil.rmtree(unfinished, ignore_errors=True)
        write(unfinished, size)
        unfinished.rename(folder)


def make(folder: Path, size: float, factors: Mapping[str, float] = MappingProxyType({})) -> None:
    """Write all inputs, with their default sizes multiplied by `size` and by their `factors`."""

    def scale(count: int, name: str) -> int:
        return round(count * size * factors.get(name, 1))

    make_words(folder, size * factors.get("words", 1))
    for name, lines in {
        "hits": log_lines(scale(HITS, "hits")),
        "lines": _generate_sort_lines(scale(LINES, "lines")),
        "links": _generate_links(scale(LINKS, "links"), scale(PAGES, "links")),
        "sales": _generate_sales(scale(SALES, "sales"), scale(PRODUCTS, "products")),
        "products": _generate_products(scale(PRODUCTS, "products")),
    }.items():
        _write(folder / name, lines)


def make_enlarged(folder: Path, size: float) -> None:
    """Write the inputs of the `jobs` benchmark, including the short log for its small job."""
    make(folder, size, ENLARGED)
    _write(folder / "few_hits", log_lines(round(HITS * size)))


def make_words(folder: Path, size: float) -> None:
    """Write only the input of the word count."""
    _write(folder / "words", _generate_words(round(WORDS * size)))


def files(folder: Path, name: str) -> list[str]:
    """Return the sorted paths of the files that make up one input."""
    return sorted(map(str, (folder / name).iterdir()))


def _write(folder: Path, lines: Iterable[str]) -> None:
    folder.mkdir(parents=True)
    all_lines = list(lines)
    for part in range(PARTS):
        start = len(all_lines) * part // PARTS
        stop = len(all_lines) * (part + 1) // PARTS
        (folder / f"{part}.txt").write_text("\n".join(all_lines[start:stop]) + "\n")


def _compute_zipf_weights(count: int, exponent: float) -> list[float]:
    """Return cumulative Zipf weights, in which item n has the weight `1 / n ** exponent`."""
    return list(accumulate((number + 1) ** -exponent for number in range(count)))


def _generate_words(count: int) -> Iterator[str]:
    """Yield lines with `count` words in total. As in real text, frequent words are short."""
    rng = random.Random(1)
    vocabulary: dict[str, None] = {}
    while len(vocabulary) < VOCABULARY:
        length = round(2.2 + 0.44 * (len(vocabulary) + 1).bit_length() + rng.gauss(0, 1.2))
        vocabulary["".join(rng.choices(string.ascii_lowercase, k=min(14, max(2, length))))] = None
    words = rng.choices(
        list(vocabulary), cum_weights=_compute_zipf_weights(VOCABULARY, 1.1), k=count
    )
    start = 0
    while start < count:
        end = start + rng.randint(6, 18)
        yield " ".join(words[start:end])
        start = end


def log_lines(count: int) -> Iterator[str]:
    """Yield `count` lines of a random web server log."""
    rng = random.Random(2)
    addresses = [".".join(map(str, rng.choices(range(1, 255), k=4))) for _ in range(ADDRESSES)]
    urls = [f"/{rng.choice('abcdef') * 4}/{rng.choice('ghijk') * 4}/{page}" for page in range(URLS)]
    visitors = rng.choices(addresses, cum_weights=_compute_zipf_weights(ADDRESSES, 1.0), k=count)
    visited = rng.choices(urls, cum_weights=_compute_zipf_weights(URLS, 1.0), k=count)
    for number, (address, url) in enumerate(zip(visitors, visited, strict=True)):
        time = f"10/Oct/2026:{number // 3600 % 24:02}:{number // 60 % 60:02}:{number % 60:02} +0000"
        yield f'{address} - - [{time}] "GET {url} HTTP/1.1" 200 {100 + rng.getrandbits(15)}'


def _generate_sort_lines(count: int) -> Iterator[str]:
    """Yield `count` lines of equal length, each starting with a random sort key."""
    rng = random.Random(3)
    characters = string.ascii_letters + string.digits
    for number in range(count):
        key = "".join(rng.choices(characters, k=KEY_BYTES))
        yield f"{key} {number:032X}".ljust(LINE_BYTES - 1, "ABCDEFGH"[number % 8])


def _generate_links(count: int, pages: int) -> Iterator[str]:
    """Yield random links between pages. Every page has a link, and a few pages are popular."""
    rng = random.Random(4)
    sources = [*range(pages), *rng.choices(range(pages), k=count - pages)]
    rng.shuffle(sources)
    popular = rng.sample(range(pages), pages)
    targets = rng.choices(popular, cum_weights=_compute_zipf_weights(pages, 0.8), k=count)
    return (f"{source}\t{target}" for source, target in zip(sources, targets, strict=True))


def _generate_sales(count: int, products: int) -> Iterator[str]:
    """Yield CSV lines with the number, the product and the price of each sale."""
    rng = random.Random(5)
    popular = rng.sample(range(products), products)
    sold = rng.choices(popular, cum_weights=_compute_zipf_weights(products, 0.6), k=count)
    prices = rng.choices(range(1, 1000), k=count)
    rows = enumerate(zip(sold, prices, strict=True))
    return (f"{number},{product},{price}" for number, (product, price) in rows)


def _generate_products(count: int) -> Iterator[str]:
    """Yield CSV lines with the number, the category and the name of each product."""
    rng = random.Random(6)
    for product in range(count):
        yield f"{product},category{rng.randrange(CATEGORIES)},the product {product}"
