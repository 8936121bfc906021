"""Dividing or grouping an input does not change what a function or a command learns about it."""

import gzip
from functools import partial
from pathlib import Path

import pytest

import peerdisco
from peerdisco import DDFS, Command, Job, JobError
from peerdisco.client.cluster import Cluster
from peerdisco.functions import this_input_name, this_inputs

ROWS = 3000
SPLIT = {"split_size": "16K"}


@pytest.fixture
def cluster(nodes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Cluster, "slots", lambda _: 1)  # More slots would shorten the groups.
    cluster = peerdisco.connect(nodes[0].address)
    yield cluster
    cluster.session.close()


def store_table(name, header="id,name,amount\n", delimiter=",", encoding="utf-8"):
    text = header + "".join(f"{n},name {n},1\n" for n in range(ROWS))
    Path(name).write_text(text.replace(",", delimiter), encoding=encoding)
    return Path(name).resolve().as_uri()


def count_maps(job):
    return job.status().stages[0].done


def skip_header(lines, params):
    next(lines)


@pytest.mark.ci("command")
@pytest.mark.parametrize(
    ("name", "table", "options"),
    [
        pytest.param("a.csv", {}, {}, id="command"),
        ("A.TSV", {"delimiter": "\t"}, {}),
        ("a.csv", {"header": "Orders of May\n"}, {}),
        ("a.csv", {"header": "price ($),näme?,#\r\n", "delimiter": ";"}, {"encoding": "bytes"}),
        ("a.txt", {"encoding": "utf-8-sig", "delimiter": "|"}, {}),
        ("a.txt", {"header": "id,nämé,n\n", "encoding": "latin-1"}, {"encoding": "latin-1"}),
        ("a.csv", {}, {"map": lambda line, _: [(1, 1)], "map_init": skip_header}),
    ],
)
def test_code_that_skips_the_header_loses_no_row(cluster, name, table, options):
    options = {"map": Command("tail -n +2 | wc -l"), **options}
    with pytest.warns(UserWarning, match=rf"split_size has no effect on \S*{name}: .* header"):
        job = Job(peer=cluster).run(input=[store_table(name, **table)], **SPLIT, **options)
    results = list(job.result())
    assert (len(results) if "map_init" in options else sum(map(int, results))) == ROWS


@pytest.mark.parametrize(
    ("header", "line"), [("", "awk 'END {print NR}'"), ("a,b,c\n", "grep -c 1")]
)
def test_a_table_is_split_if_no_header_can_be_mistaken(cluster, header, line):
    url = store_table("a.csv", header=header)
    job = Job(peer=cluster).run(input=[url], map=Command(line), **SPLIT)
    assert sum(map(int, job.result())) == ROWS
    assert count_maps(job) > 1


@pytest.mark.ci("a.csv")
@pytest.mark.parametrize("name", ["a.csv", "a.csv.gz", "numbers.dat"])
def test_a_local_file_stays_whole_for_code_that_skips_its_header(cluster, name, monkeypatch):
    monkeypatch.setattr(type(cluster), "chunk_bytes", lambda *_: 1000)
    store_table(name, header="1,2,3\n" if name == "numbers.dat" else "id,name,amount\n")
    if name.endswith(".gz"):
        Path(name).write_bytes(gzip.compress(Path(name).read_bytes()))
    run = partial(Job(peer=cluster).run, input=[name])
    assert sum(map(int, run(map=Command("tail -n +2 | wc -l")).result())) == ROWS
    job = Job(peer=cluster).run(input=[name], map=lambda *_: [(1, 1)], map_init=skip_header)
    assert len(list(job.result())) == ROWS


def test_a_local_table_is_divided_unless_the_map_keeps_state(cluster, monkeypatch):
    monkeypatch.setattr(type(cluster), "chunk_bytes", lambda *_: 1000)
    store_table("a.csv")
    seen = []

    def after_first(line, params):
        if seen:
            yield 1, 1
        seen.append(None)

    job = Job(peer=cluster).run(input=["a.csv"], map=after_first)
    assert (len(list(job.result())), count_maps(job)) == (ROWS, 1)
    job = Job(peer=cluster).run(input=["a.csv"], map=lambda line, _: [(1, 1)] * line[0].isdigit())
    assert len(list(job.result())) == ROWS
    assert count_maps(job) > 1


def store_chunks(cluster, text, **options):
    Path("stored.csv").write_text(text)
    DDFS(cluster).delete("stored")
    DDFS(cluster).chunk("stored", ["stored.csv"], chunk_size=len(text) // 3, **options)


def count_lines(cluster, **options):
    return len(list(Job(peer=cluster).run(input=["tag://stored"], **options).result()))


def read_lines(file, size, url):
    return file


def read_rows(file, size, url):
    next(file)
    return file


def test_the_first_row_of_a_stored_table_is_neither_repeated_nor_dropped(cluster):
    emit = {"map": lambda line, _: [(line, 1)]}
    store_chunks(cluster, "Ada,Oslo\n" * 30)
    assert count_lines(cluster, map=Command("cat")) == 30
    assert count_lines(cluster, map=Command("tail -n +2")) == 29
    assert count_lines(cluster, map_reader=read_rows, **emit) == 29
    for options in ({"map": Command("awk 1")}, {"map_reader": read_lines, **emit}):
        with pytest.raises(Exception, match="may be a header or data: 'Ada,Oslo'"):
            count_lines(cluster, **options)
    store_chunks(cluster, "Ada,Oslo\n" * 30, reader="lines")
    assert count_lines(cluster, map=Command("awk 1")) == 30
    for options in ({"map": Command("tail -n +2")}, {"map_init": skip_header, **emit}):
        with pytest.raises(Exception, match="begins a part without a header"):
            count_lines(cluster, **options)


def test_each_range_has_the_name_of_its_file(cluster):
    urls = [store_table(name, header="") for name in ("a.log", "b.log")]

    def describe(line, params):
        yield (*this_inputs(), this_input_name(), *peerdisco.functions.Task.urls), line

    found = []
    for options in ({}, SPLIT):
        command = Command('sed "s|^|$PEERDISCO_INPUT |"')
        jobs = [
            Job(peer=cluster).run(input=urls, map=command, **options),
            Job(peer=cluster).run(inputs={"a": urls[:1], "b": urls[1:]}, map=describe, **options),
        ]
        found.append([list(job.result()) for job in jobs])
        assert all((count_maps(job) > len(urls)) == bool(options) for job in jobs)
    assert found[0] == found[1]


@pytest.fixture
def twins():
    """Small files with equal contents, which are stored under the same URL."""
    names = [f"{number:02}.txt" for number in range(40)]
    for name in names:
        Path(name).write_text("a\nb\n")
    return names


@pytest.mark.ci
def test_a_command_of_a_group_sees_only_its_own_file(cluster, twins):
    files = {"tell.sh": b'#!/bin/sh\ncat >> seen; echo "$PEERDISCO_INPUT" $(cat ~/seen; ls)'}
    options = {"map": Command("./tell.sh"), "required_files": files, "group_files": True}
    job = Job(peer=cluster).run(input=twins, **options)
    assert list(job.result()) == [f"{name} a b seen tell.sh\n" for name in twins]
    assert count_maps(job) < len(twins)


def test_a_subclass_of_a_command_also_learns_each_file_of_a_group(cluster, twins):
    class Shouting(Command):
        def output(self, blocks, *, raw=False):
            yield from super().output((block.upper() for block in blocks), raw=raw)

    command = Shouting('echo "$PEERDISCO_INPUT" $(cat)')
    job = Job(peer=cluster).run(input=twins, map=command, group_files=True)
    assert list(job.result()) == [f"{name} A B\n" for name in twins]


def read_named(file, size, url, params):
    for line in file:
        yield url, size, line


@pytest.mark.parametrize("how", ["map_reader", "map_input_stream"])
def test_a_reader_of_a_group_learns_the_name_and_size_of_each_file(cluster, twins, how):
    for number, name in enumerate(twins):
        Path(name).write_text("x" * (number % 3) + "\n")
    options = {how: read_named if how == "map_reader" else [read_named]}
    single, grouped = (
        Job(peer=cluster).run(input=twins, map=lambda e, _: [(e, 1)], group_files=flag, **options)
        for flag in (False, True)
    )
    assert list(grouped.result()) == list(single.result())
    assert count_maps(grouped) < count_maps(single)


@pytest.mark.parametrize("runner", [{}, {"runner": "inline"}], ids=["cluster", "inline"])
@pytest.mark.parametrize("bad", ["06.txt", "07.txt", "08.txt"])
def test_an_error_in_a_group_names_its_own_file(cluster, twins, bad, runner):
    def check(entry, params):
        return [(1 / (entry[::2] != (bad, b"b\n")), 1)]

    peerdisco.DDFS(cluster).push("twins", twins)
    options = {"input": "tag://twins", "map": check, "map_reader": read_named, "group_files": True}
    with pytest.raises(ZeroDivisionError, match=rf"record 2 of \S*{bad}"):
        Job(peer=cluster).run(**options, **runner, retries=0).result()
    job = Job(peer=cluster).run(**options, **runner, max_bad_records=1)
    job.wait()
    assert [(record.file, record.row) for record in job.bad_records()] == [(bad, 2)]


@pytest.mark.parametrize("bad", ["07.txt", "08.txt"])
def test_a_failed_command_of_a_group_names_its_own_file(cluster, twins, bad):
    command = Command(f'test "$PEERDISCO_INPUT" != {bad}')
    with pytest.raises(JobError, match=f"at {bad} "):
        Job(peer=cluster).run(input=twins, map=command, group_files=True, retries=0).wait()


def test_line_numbers_begin_again_with_each_file_of_a_group(cluster, twins):
    for name in twins:
        Path(name).write_text("1\n" * int(name[:2]) + "x\n")
    options = {"map": lambda line, _: [(int(line), 1)], "max_bad_records": len(twins)}
    job = Job(peer=cluster).run(input=twins, group_files=True, **options)
    job.wait()
    places = sorted((record.file, record.line) for record in job.bad_records())
    assert places == [(name, number) for number, name in enumerate(twins, 1)]


@pytest.mark.parametrize("bad", ["07.txt", "08.txt", "39.txt"])
def test_a_file_in_a_combined_blob_keeps_its_name_and_lines(cluster, twins, bad):
    pytest.importorskip("duckdb")
    from peerdisco import jobpack

    lines = peerdisco.read(twins, filename=True, peer=cluster)
    rows = lines.map(lambda row: row | {"is_listed": row["filename"] in this_inputs()}).collect()
    assert jobpack.parse(cluster.job_pack(rows.jobs[0].name)).spec.slices
    assert list(rows.rows()) == [(value, name, True) for name in twins for value in "ab"]
    checked = lines.filter(lambda row: 1 / ((row["filename"], row["value"]) != (bad, "b")))
    with pytest.raises(ZeroDivisionError) as raised:
        checked.collect(retries=0)
    message = "".join(raised.value.__notes__) + str(raised.value.__cause__)
    assert [name for name in twins if name in message] == [bad]
    (record,) = checked.collect(max_bad_records=1).jobs[0].bad_records()
    assert (record.file, record.line) == (bad, 2)
