"""Texts of any encoding and compression give jobs the same lines, wherever they are stored."""

import bz2
import gzip

import pytest

from peerdisco import DDFS, Job, PeerdiscoError, csv_reader, result_iterator

CUSTOMERS = b"M\xfcller\rjunior\r\nM\xf6ller\n"


def entries(entry, params):
    yield entry, 1


def run(cluster, source, **options):
    """The records that a map got, and the events of the job about its input."""
    job = Job("texts", cluster).run(input=[source], map=entries, **options)
    seen = sorted(entry for entry, _ in result_iterator(job.wait(timeout=60)))
    return seen, [text for _, (_, _, text) in job.events() if "UTF-8" in text]


@pytest.fixture
def sources(cluster, tmp_path):
    """One text in every possible place."""
    path, packed = tmp_path / "customers.txt", tmp_path / "customers.txt.gz"
    path.write_bytes(CUSTOMERS)
    packed.write_bytes(gzip.compress(CUSTOMERS))
    files, tag = DDFS(cluster), tmp_path.name
    files.push(f"{tag}:pushed", [path])
    files.push(f"{tag}:packed", [packed])
    for form in ("zstd", "plain", "disco"):
        with pytest.warns(UserWarning, match=r"customers\.txt: line 1 is not valid UTF-8"):
            files.chunk(f"{tag}:{form}", [path], format=form)
    tags = [f"tag://{tag}:{kind}" for kind in ("pushed", "packed", "zstd", "plain", "disco")]
    return [str(path), str(packed), f"file://{path}", f"file://{packed}", *tags]


def test_a_text_has_the_same_lines_wherever_it_is_stored(cluster, sources):
    for source in sources:
        seen, events = run(cluster, source)
        assert ["M\\xf6ller\n", "M\\xfcller\rjunior\n"] == seen, source
        assert 1 == len(events), source
        assert "customers.txt" in events[0], source
        assert "line 1 " in events[0], source


def test_a_job_may_specify_the_encoding_of_its_texts(cluster, sources):
    for source in sources:
        assert (["Möller\n", "Müller\rjunior\n"], []) == run(cluster, source, encoding="latin-1")


def test_a_damaged_file_is_named_in_the_error(cluster, tmp_path):
    streams = [bytearray(bz2.compress(b"record %d\n" % number * 50)) for number in range(20)]
    streams[5][len(streams[5]) // 2] ^= 0x55
    path = tmp_path / "log.bz2"
    path.write_bytes(b"".join(streams))
    DDFS(cluster).push("texts:damaged", [path])
    for source in (str(path), f"file://{path}", "tag://texts:damaged"):
        for options in ({}, {"map_reader": csv_reader}):
            with pytest.raises(PeerdiscoError, match=r"log\.bz2"):
                run(cluster, source, retries=0, **options)


def test_a_table_has_the_same_rows_wherever_it_is_stored(cluster, tmp_path):
    table = 'id;note\n1;"two\nlines"\n2;Zürich\n'.encode()
    expected = [("1", "two\nlines"), ("2", "Zürich")]
    files = DDFS(cluster)
    for name, data in (("notes.csv", table), ("notes.csv.gz", gzip.compress(table))):
        path = tmp_path / name
        path.write_bytes(data)
        files.push(f"{name.replace('.', '-')}:pushed", [path])
        files.chunk(f"{name.replace('.', '-')}:chunked", [path], chunk_size=10)
        tags = [f"tag://{name.replace('.', '-')}:{kind}" for kind in ("pushed", "chunked")]
        for source in (str(path), f"file://{path}", *tags):
            job = Job("tables", cluster).run(
                input=[source],
                map_reader=csv_reader,
                map=lambda row, params: [(row["id"], row["note"])],
            )
            assert expected == sorted(result_iterator(job.wait(timeout=60))), source
