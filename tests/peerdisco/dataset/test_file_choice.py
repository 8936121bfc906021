"""The rules by which a load recognizes files, without a cluster."""

import io
import itertools
import random
from dataclasses import replace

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


def load(files, table, **rules):
    """Apply a load to a table, which maps each name to its version and its lines."""
    listed = {
        name: Delivery(name, f"{len(data)}-{hash(data)}", name, [], None)
        for name, data in files.items()
    }
    record = {name: frozenset([version]) for name, (version, _) in table.items()}
    choice = FileChoice(listed, record, Rules("tag://t", **rules))
    scanned = []
    for file in choice.unknown:
        *beginnings, contents = digest(files[file.name], choice.list_former_contents())
        scanned.append(replace(file, contents=contents, beginnings=beginnings))
    chosen = [file for file in choice.choose(scanned) if not file.error]
    for name in (name for file in chosen for name in file.replaces):
        del table[name]
    for file in (file for file in chosen if not file.is_empty):
        assert file.name not in table
        table[file.name] = file.version, files[file.input_name].split()


@pytest.mark.parametrize("replace_changed", [False, True])
@pytest.mark.parametrize("is_numbered", [False, True])
def test_rotated_logs_end_up_with_every_line_once(is_numbered, replace_changed):
    for seed in range(40):
        generator, lines = random.Random(seed), itertools.count()
        logs, table = [b""], {}
        for _ in range(25):
            for rotates in (generator.random() < 0.5, False):
                logs[-1] += b"".join(b"%d\n" % next(lines) for _ in range(generator.randrange(3)))
                logs += [b""] * (rotates and bool(logs[-1]))
            ages = range(min(3, len(logs)))
            numbers = [age if is_numbered or not age else len(logs) - age for age in ages]
            files = {f"log.{number}": logs[-1 - age] for age, number in enumerate(numbers)}
            if (
                is_numbered
                and len(logs) > 1
                and not any(logs[-2].split()[0] in rows for _, rows in table.values())
            ):
                logs[-2:] = [logs[-2] + logs[-1]]  # No load has seen it, so it is not rotated yet.
                files = {f"log.{age}": logs[-1 - age] for age in range(min(3, len(logs)))}
            load(files, table, replace_changed=replace_changed, same_contents="copy")
            loaded = sorted(line for _, rows in table.values() for line in rows)
            assert loaded == sorted(b"".join(logs).split()), seed


def test_replace_changed_alone_never_drops_the_oldest_log():
    table, rules = {}, {"replace_changed": True, "same_contents": None}
    load({"log": b"1"}, table, **rules)
    load({"log": b"2", "log.1": b"1"}, table, **rules)
    with pytest.raises(BadInput, match="pass same_contents='copy'"):
        load({"log": b"3", "log.1": b"2"}, table, **rules)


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
    with pytest.raises(BadInput, match="may or may not mean"):
        choose({SOUTH: "9-s"}, {old: "9-n"}, replace_changed=True)
    assert choose({"s3://b/a.csv": "9-x"}, {"s3a://b/a.csv": "9-x"}) == {}
    changed = choose({"s3://b/a.csv": "9-y"}, {"s3a://b/a.csv": "9-x"}, replace_changed=True)
    assert changed == {"s3://b/a.csv": ["s3a://b/a.csv"]}


def test_the_checks_of_release_0_11_stay_for_its_rows():
    with pytest.raises(BadInput, match=r"/new/b\.csv seems to be /old/a\.csv"):
        choose({"/new/b.csv": "9-1"}, {"/old/a.csv": "9-1"})
    with pytest.raises(BadInput, match="an earlier form of"):
        choose({"/in/a.csv": "9-2"}, {"/in/a.csv.1f2e.partial": "4-1"})
