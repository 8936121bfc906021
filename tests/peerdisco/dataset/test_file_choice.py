"""The rules by which a load recognizes files, without a cluster."""

import io
import random

import pytest

pytest.importorskip("pyarrow")

from peerdisco import BadInput
from peerdisco.client.table_ids import identify_url
from peerdisco.dataset.file_choice import FileChoice, Rules
from peerdisco.dataset.sources.contents import Scanner
from peerdisco.dataset.sources.deliveries import Delivery

pytestmark = pytest.mark.quick

NORTH, SOUTH = (f"abfss://{name}@shop.dfs.core.windows.net/in/a.csv" for name in ("north", "south"))


def digest(data, beginnings=()):
    return list(Scanner.looking_for(beginnings, {})._digest(io.BytesIO(data), ""))


def choose(stamps, record, *, replace_changed=False):
    """Return the names of the files to load, given rows that release 0.11.0 has loaded."""
    files = {
        identify_url(url): Delivery(
            identify_url(url), stamp, url, [], None, url, contents=digest(url.encode())[-1]
        )
        for url, stamp in stamps.items()
    }
    versions = {name: frozenset([stamp]) for name, stamp in record.items()}
    choice = FileChoice(files, versions, Rules("tag://t", replace_changed, None))
    choice.check_rows_without_contents(lambda _: False)
    return {file.name: list(file.replaces) for file in choice.choose(choice.unknown)}


def test_one_pass_finds_exactly_the_known_beginnings():
    data = random.Random(1).randbytes(600)
    beginnings = [digest(data[:size])[-1] for size in range(1, 601)]
    others = [digest(data[:size] + bytes([data[size] ^ 1]))[-1] for size in range(600)]
    assert digest(data, beginnings + others) == [*beginnings, beginnings[-1]]


@pytest.mark.parametrize(
    ("url", "name"),
    [
        ("s3a://shop/in/export?day=1.csv", "s3://shop/in/export?day=1.csv"),
        (NORTH, "az://north@shop.dfs.core.windows.net/in/a.csv"),
        ("ftp://ada:secret@host:21/in/a@b.csv?key=secret", "ftp://ada@host:21/in/a@b.csv"),
        ("https://secret@host/a.csv?token=secret", "https://host/a.csv"),
    ],
)
def test_a_name_has_all_that_identifies_a_file_and_no_secret(url, name):
    assert identify_url(url) == name


def test_the_names_of_release_0_11_neither_lose_nor_double_a_file():
    old = "abfss://shop.dfs.core.windows.net/in/a.csv"
    assert choose({SOUTH: "9-s", NORTH: "9-n"}, {old: "9-n"}) == {identify_url(SOUTH): []}
    with pytest.raises(BadInput, match="may or may not come from"):
        choose({SOUTH: "9-s"}, {old: "9-n"}, replace_changed=True)
    assert choose({"s3://b/a.csv": "9-x"}, {"s3a://b/a.csv": "9-x"}) == {}
    changed = choose({"s3://b/a.csv": "9-y"}, {"s3a://b/a.csv": "9-x"}, replace_changed=True)
    assert changed == {"s3://b/a.csv": ["s3a://b/a.csv"]}


def test_the_checks_of_release_0_11_stay_for_its_rows():
    with pytest.raises(BadInput, match=r"/new/b\.csv seems to be /old/a\.csv"):
        choose({"/new/b.csv": "9-1"}, {"/old/a.csv": "9-1"})
    with pytest.raises(BadInput, match="an earlier form of"):
        choose({"/in/a.csv": "9-2"}, {"/in/a.csv.1f2e.partial": "4-1"})
