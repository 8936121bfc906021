"""Jobs of shell commands, judged by the same commands in a pipe with `LC_ALL=C sort`."""

import io
import subprocess
from collections import Counter

import pytest
from hypothesis import example
from hypothesis import strategies as st

from peerdisco import Command
from tests.differential.entrances import entrances, partition_counts, split_sizes
from tests.differential.examples import differential
from tests.differential.texts import stored, words

pytestmark = pytest.mark.ci

PIECES = ["a", "B", "9", "10", " ", "\t", "\x01", "\r", "é", "\uffff", "😀", "\udc80", "\udcf5"]
MAPS = ["cat", "tr a B", "LC_ALL=C sort -r"]
READ = r"""while IFS= read -r line; do printf '%s\n' "$line"; done"""
"""Drops a last line that has no end."""
SORT = "LC_ALL=C sort -t '\t' -k1,1"
HEX = r"od -An -v -tx1 | tr -d ' \n'; echo"
"""Makes one line of all that a reduce writes: results are read as text, and in no given order."""
TABLE = b"a\tB\n" + b"1\t2\n" * 12
MARKED = "a\n\ufeffb\n".encode()


@st.composite
def jobs(draw):
    """Files, a map, an encoding, and the lines as one text."""
    encoding = draw(st.sampled_from([None, "bytes"]))
    command = draw(st.sampled_from([*MAPS, READ] if encoding is None else MAPS))
    lines = st.lists(words(PIECES, 3), min_size=1, max_size=8).map("\n".join)
    texts = draw(st.lists(lines, min_size=1, max_size=2))
    contents = [text.encode(errors="surrogateescape") for text in texts]
    whole = b"".join(one.removesuffix(b"\n") + b"\n" for one in contents if one)
    if encoding is None:
        whole = whole.replace(b"\r\n", b"\n")
    return draw(stored(contents, ["", ".txt", ".tsv"])), command, encoding, whole


def shell(line, text):
    done = subprocess.run(["sh", "-c", line], input=text, capture_output=True, check=True)
    return done.stdout


@differential(6, job=jobs(), entrance=entrances, size=split_sizes, partitions=partition_counts)
@example(job=([("a", b"b\na\r")], READ, None, b"b\na\n"), entrance="file", size=1, partitions=1)
@example(job=([("a", MARKED)], "cat", None, MARKED), entrance="inline", size=1, partitions=1)
@example(job=([("a.tsv", TABLE)], "cat", None, TABLE), entrance="chunked", size=20, partitions=1)
def test_reduces_get_the_lines_of_the_maps_sorted(site, job, entrance, size, partitions):
    files, command, encoding, whole = job
    outcome = site.run(
        entrance,
        files,
        split_bytes=size,
        map=Command(command),
        reduce=Command(HEX),
        partitions=partitions,
        encoding=encoding,
    )
    assert "" == outcome.refusal
    parts = [bytes.fromhex(line) for line in outcome.records]
    expected, found = (Counter(io.BytesIO(one)) for one in (shell(command, whole), b"".join(parts)))
    if entrance == "chunked" and any("this table begins with" in one for one in outcome.warnings):
        assert expected.keys() == found.keys()
        assert expected <= found
    else:
        assert expected == found
    assert [shell(SORT, part) for part in parts] == parts
    keys = [{line.split(b"\t")[0] for line in part.split(b"\n")[:-1]} for part in parts]
    assert len(set().union(*keys)) == sum(map(len, keys))
