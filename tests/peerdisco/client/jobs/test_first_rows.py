"""What jobs, maps and results show in a notebook."""

import asyncio
import io
import threading

import pytest

import peerdisco
from peerdisco import Columns, Job
from peerdisco.client import Cluster
from peerdisco.client.jobs import first_rows
from peerdisco.client.jobs.records import Records
from peerdisco.client.target import Target
from peerdisco.client.transport.session import Session

pytestmark = pytest.mark.ci


def inline(cluster, *records, **options):
    job = Job("shown", cluster)
    return job.run(input=["raw://x"], map=lambda *_: list(records), runner="inline", **options)


@pytest.mark.quick
def test_pairs_are_shown_and_their_text_stays_text(cluster):
    job = inline(cluster, ("<b>\x1b", 1), ("a", "x" * 99))
    expected = ["<Records: 2 rows>", "key      value", "<b>\\x1b  1", f"a        {'x' * 57}..."]
    assert expected == repr(job.result()).splitlines()
    assert "<th>value</th></tr><tr><td>&lt;b&gt;\\x1b</td>" in job.result()._repr_html_()
    assert "<Records: no rows>" == repr(inline(cluster).result())
    assert "iterate" in repr(job.stream())
    assert "href" not in job._repr_html_()


@pytest.mark.quick
def test_tables_are_shown_with_their_columns_and_convert_to_polars(cluster):
    polars, _ = map(pytest.importorskip, ("polars", "pyarrow"))
    frame = polars.DataFrame({"city": ["Oslo"] * 99, "n": [None, *range(2**60, 2**60 + 98)]})

    def reduce(records, params):
        yield Columns(records.to_polars().sort("n"))

    records = inline(cluster, Columns(frame.reverse(), keys="city"), reduce=reduce).result()
    assert repr(records).startswith("<Records: the first 10 rows>\ncity  n\nOslo  None\n")
    assert frame.equals(records.to_polars())
    pairs = inline(cluster, ("a", (1, 2))).result()
    assert [{"k": "a", "x": 1, "y": 2}] == pairs.to_polars(["k", "x", "y"]).to_dicts()


@pytest.mark.quick
def test_a_preview_reads_only_the_first_parts_and_only_once(records):
    opened = []

    def parts(reader):
        for number in range(100):
            opened.append(number)
            yield reader(io.BytesIO(records([("a", 1)] * 4)), 0, "")

    shown = Records(None, parts)
    assert "the first 10 rows" in repr(shown)
    assert (11, [0, 1, 2]) == (shown._repr_html_().count("<tr>"), opened)


@pytest.mark.quick
def test_showing_neither_hangs_nor_raises(monkeypatch):
    assert "cannot show the rows: division" in repr(Records(None, lambda _: 1 / 0))
    monkeypatch.setattr(first_rows, "WAIT_S", 0)
    back = threading.Event()
    assert "not arrived yet" in repr(Records(None, lambda _: back.wait() and ()))
    back.set()


@pytest.mark.quick
def test_the_link_to_a_page_has_no_token():
    cluster = Cluster(Session(Target((("::1", 1),), "fingerprint", "secret")))
    html = Job("count@1:2", cluster)._repr_html_()
    assert 'href="https://[::1]:1/jobs/count@1:2"' in html
    assert "secret" not in html
    assert "&lt;Job count&gt;" == Job("count", cluster)._repr_html_()


def test_a_map_is_linked_counted_and_iterated_in_asyncio(cluster):
    results, seen = peerdisco.map(int, ["1", "0", "x"], peer=cluster), []

    async def read():
        async for value in results:
            seen.append(value)

    with pytest.raises(ValueError, match="invalid literal"):
        asyncio.run(read())
    assert [1, 0] == seen
    results.return_exceptions = True
    done = results.as_completed()
    assert (3, [0, 1, 2], 0) == (len(done), sorted(dict(done)), len(done))
    assert f'/jobs/{results.name}"' in results._repr_html_()
