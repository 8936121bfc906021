"""Splitting a stream at line ends."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.node.api.storage.chunks import LineTooLong, split_into_chunks

pytestmark = pytest.mark.ci


async def pieces_of(data, size):
    for start in range(0, len(data), size):
        yield data[start : start + size]


@given(
    st.lists(st.binary(max_size=12).map(lambda line: line.replace(b"\n", b"")), max_size=30),
    st.booleans(),
    st.integers(1, 40),
    st.integers(1, 17),
)
async def test_chunks_join_to_the_text_and_never_split_a_line(lines, ends, size, piece):
    text = b"\n".join(lines) + (b"\n" if ends and lines else b"")
    chunks = [chunk async for chunk in split_into_chunks(pieces_of(text, piece), size)]
    assert b"".join(chunks) == (text + b"\n" if text and not text.endswith(b"\n") else text)
    assert all(chunk.endswith(b"\n") for chunk in chunks)
    assert all(len(chunk) >= size for chunk in chunks[:-1])
    for chunk in chunks[:-1]:
        assert b"\n" not in chunk[size - 1 : -1]
    assert b"" not in chunks


async def test_an_endless_line_is_refused():
    with pytest.raises(LineTooLong):
        async for _ in split_into_chunks(pieces_of(b"x" * 200, 10), 20, line_max=50):
            pass
