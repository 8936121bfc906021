"""A search engine: index a crawl with MapReduce, and look up words in the index.

    python search.py '"secondary sort" job'          search peerdisco's manual
    python search.py --crawl 'crawl/*.warc.gz' tea   index your own pages, and search them
    python search.py --serve 8080                    serve a search page for the current index

A page matches if it contains every word and every quoted phrase. BM25 ranks the pages.
The program and the nodes need two more libraries: `pip install w3lib selectolax`.
"""

import argparse
import asyncio
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from html import escape
from math import log
from pathlib import Path
from typing import Any, BinaryIO
from unicodedata import category, normalize

from aiohttp import web
from selectolax.lexbor import LexborHTMLParser
from w3lib.encoding import html_to_unicode

from peerdisco import DDFS, Job, Lookup, increment_counter
from peerdisco.functions import warc_reader
from peerdisco.util import kvgroup

MANUAL = sorted(Path(__file__).resolve().parents[1].glob("docs/*.md"))
COLUMNS = ["word", "url", "title", "score", "positions"]
MARKS = "".join(mark for mark in map(chr, range(0xFE00)) if category(mark).startswith("M"))
WORD = re.compile(rf"\w[\w{MARKS}]*")  # \w alone would split Hindi words at their vowel signs.
Pairs = Iterator[tuple[str, Any]]


class Page:
    """The title and the visible text of an HTML or plain-text record."""

    def __init__(self, record: dict[str, Any]) -> None:
        _, self.text = html_to_unicode(record["content_type"], record["payload"])
        self.title = ""
        if "html" in record["content_type"].lower():
            tree = LexborHTMLParser(self.text)
            tree.strip_tags(["script", "style", "iframe"])
            self.text = tree.text(separator=" ")
            if title := tree.css_first("title"):
                self.title = " ".join(title.text().split())[:200]


def split_words(text: str) -> list[str]:
    words = WORD.findall(text.casefold().replace("\N{SOFT HYPHEN}", ""))
    return [normalize("NFC", word[:200]) for word in words]  # Endless accents would take minutes.


def read_text_file(file: BinaryIO, size: int, url: str, params: Any) -> Iterator[dict[str, Any]]:
    record = {"url": url, "date": 0, "type": "conversion", "status": None}
    yield record | {"content_type": "text/plain", "payload": file.read()}


def extract_text(record: dict[str, Any], params: Any) -> Pairs:
    if record["url"] and record["type"] in ("response", "conversion") and record["status"] != 304:
        title, words = "", []
        is_text = re.match(r"(?i)text/(html|plain)|.*xhtml", record["content_type"] or "")
        if is_text and record["status"] in (200, None):
            page = Page(record)
            title, words = page.title, split_words(page.text)
        yield record["url"], (record["date"], title, " ".join(words))


def keep_newest(records: Iterable[Any], params: Any) -> Pairs:
    for url, captures in kvgroup(records):
        # A capture without a date counts as the oldest.
        _, title, text = max(captures, key=lambda capture: (capture[0] is not None, capture))
        if text:
            increment_counter("pages")
            increment_counter("words", text.count(" ") + 1)
            yield url, (title, text)


def invert(page: tuple[str, tuple[str, str]], params: Any) -> Pairs:
    url, (title, text) = page
    words, positions = text.split(), defaultdict(list)
    for position, word in enumerate(words):
        positions[word].append(position)
    for word, places in positions.items():
        yield word, (url, title, len(words), places)


def add_scores(records: Iterable[Any], totals: dict[str, int]) -> Pairs:
    """Compute each word's BM25 score in each page, so that a search only has to add scores."""
    for word, group in kvgroup(records):
        pages = list(group)
        rarity = max(1e-6, log((totals["pages"] - len(pages) + 0.5) / (len(pages) + 0.5)))
        for url, title, length, places in pages:
            saturation = 1.2 * (0.25 + 0.75 * length * totals["pages"] / totals["words"])
            yield (
                word,
                (url, title, rarity * 2.2 * len(places) / (len(places) + saturation), places),
            )


def build_index(crawl: list[str] | None, tag: str) -> None:
    pages = Job("pages").run(
        input=crawl or MANUAL, map_reader=warc_reader if crawl else read_text_file,
        map=extract_text, reduce=keep_newest, sort=True, partitions="auto", max_bad_records=100,
    )  # fmt: skip
    urls = pages.wait()
    for record in pages.bad_records():
        print(f"Skipped a record of {record.file}: {record.error!r}", file=sys.stderr)
    if not pages.counters():
        raise SystemExit("The crawl contains no HTML or text pages, so the index is unchanged.")
    Job("index").run(
        input=urls, map=invert, reduce=add_scores, params=pages.counters(), sort="total",
        partitions=16, output=tag, output_format="parquet", output_columns=COLUMNS,
        row_group_rows=4096,
    ).wait()  # fmt: skip
    pages.purge()


def search(index: Lookup, query: str) -> list[tuple[float, str, str]]:
    """Return the score, URL and title of every matching page, best match first."""
    words = set(split_words(query))
    phrases = list(filter(None, map(split_words, query.split('"')[1::2])))
    pages: dict[tuple[str, str], dict[str, Any]] = defaultdict(dict)
    for row in index.get_many(words):
        pages[row["url"], row["title"]][row["word"]] = row
    matches = [
        (sum(row["score"] for row in rows.values()), url, title)
        for (url, title), rows in pages.items()
        if len(rows) == len(words) and all(has_phrase(rows, phrase) for phrase in phrases)
    ]
    return sorted(matches, reverse=True)


def has_phrase(rows: dict[str, Any], phrase: list[str]) -> bool:
    starts = ({at - shift for at in rows[word]["positions"]} for shift, word in enumerate(phrase))
    return bool(set.intersection(*starts))


def render_page(index: Lookup, query: str) -> str:
    index.refresh()  # A new index becomes visible without a restart.
    matches = search(index, query)
    html = f'<title>Search</title><form><input name="q" value="{escape(query)}" autofocus></form>'
    html += f"<p>{len(matches)} pages</p><ol>"
    for _, url, title in matches[:20]:
        link = url if url.startswith(("http://", "https://")) else "#"  # never javascript:
        html += f'<li><a href="{escape(link)}">{escape(title or url)}</a><br>{escape(url)}'
    return f"<!doctype html>{html}</ol>"


def serve(index: Lookup, port: int) -> None:
    async def respond(request: web.Request) -> web.Response:
        html = await asyncio.to_thread(render_page, index, request.query.get("q", ""))
        return web.Response(text=html, content_type="text/html")

    app = web.Application()
    app.router.add_get("/", respond)
    web.run_app(app, host="127.0.0.1", port=port)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("query", nargs="*", default=['"secondary sort"'])
    parser.add_argument("--crawl", action="append", help="a path, pattern or URL of WARC files")
    parser.add_argument("--index", default="tag://example:search", help="the index's tag")
    parser.add_argument("--serve", type=int, metavar="PORT")
    options = parser.parse_args()
    if any(re.search(r"\.warc(\.\w+)*$", word) and Path(word).exists() for word in options.query):
        parser.error("the query names an archive: put the pattern after --crawl in quotes")
    tag = "tag://" + options.index.removeprefix("tag://")
    if options.crawl or not DDFS().exists(tag):
        print(f"Indexing {options.crawl or 'the manual'} into {tag}.", file=sys.stderr)
        build_index(options.crawl, tag)
    index = Lookup(tag, key="word")
    if options.serve:
        serve(index, options.serve)
    else:
        matches = search(index, " ".join(options.query))
        print(f"{len(matches)} pages")
        for score, url, title in matches[:10]:
            print(
                f"{score:6.2f}  {url if url.isprintable() else repr(url)}  {title and repr(title)}"
            )
