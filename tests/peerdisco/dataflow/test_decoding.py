"""The lines of a text, whatever its encoding and its line ends."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.dataflow.texts import decoding
from peerdisco.dataflow.texts.decoding import lines, utf8

pytestmark = pytest.mark.ci


def lines_in(data, encoding=None, *, stored=False):
    return list(lines(io.BytesIO(data), encoding, stored=stored))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_the_encoding_is_detected_from_the_byte_order_mark(encoding):
    text = "Müller\n日本\r\n" * 30_000
    assert ["Müller\n", "日本\n"] * 30_000 == lines_in(text.encode(encoding))
    for order in ("-le", "-be"):
        if encoding in ("utf-16", "utf-32"):
            assert ["Müller\n"] == lines_in("\ufeffMüller\n".encode(encoding + order))


@pytest.mark.parametrize(
    "encoding", ["latin-1", "cp1252", "gbk", "shift-jis", "utf-16-le", "cp037"]
)
def test_text_is_decoded_with_the_given_encoding(encoding):
    text = "over there\n" + ("联通\n" if encoding == "gbk" else "abc\n") * 40_000
    assert text.splitlines(keepends=True) == lines_in(text.encode(encoding), encoding)


def test_a_byte_order_mark_overrides_the_given_encoding():
    assert ["Müller\n"] == lines_in("Müller\n".encode("utf-8-sig"), "latin-1")


def test_only_a_newline_ends_a_line():
    text = "load 10%\rload 99%\rdone\r\nform\x0cfeed\x85\u2028\n\r\n\r\r\n\rlast\r".encode()
    expected = ["load 10%\rload 99%\rdone\n", "form\x0cfeed\x85\u2028\n", "\n", "\r\n", "\rlast\r"]
    assert expected == lines_in(text)


def test_distinct_invalid_bytes_are_escaped_distinctly_with_one_warning():
    warnings: list[str] = []
    text = b"ok\n" * 100_000 + b"M\xfcller\nM\xf6ller\n"
    found = list(lines(io.BytesIO(text), name="customers.txt", warn=warnings.append))
    assert ["M\\xfcller\n", "M\\xf6ller\n"] == found[-2:]
    (warning,) = warnings
    assert warning.startswith("customers.txt: line 100001 is not valid UTF-8")


def test_a_warning_for_a_chunk_gives_the_line_number_in_the_whole_file():
    warnings: list[str] = []
    list(lines(io.BytesIO(b"ok\n\xfc\n"), name="lines 11 to 12 of a.txt", warn=warnings.append))
    (warning,) = warnings
    assert warning.startswith("a.txt: line 12 is not valid UTF-8")


def test_bytes_invalid_in_the_given_encoding_are_reported_with_their_line():
    warnings: list[str] = []
    text = b"ok\n" * 100_000 + b"\x81\n\x81\n"
    found = list(lines(io.BytesIO(text), "cp1252", name="a.txt", warn=warnings.append))
    assert ["\\x81\n", "\\x81\n"] == found[-2:]
    (warning,) = warnings
    assert warning.startswith("a.txt: line 100001 is not valid CP1252")


def test_stored_chunks_use_the_given_encoding_only_for_invalid_utf8_lines():
    text = "Müller\n".encode() + "Möller\n".encode("latin-1")
    assert ["Müller\n", "Möller\n"] == lines_in(text, "latin-1", stored=True)


def test_a_text_in_utf8_stays_as_it_is_to_the_byte():
    text = b"a\r\nM\xfcller\r\n"
    assert text == utf8(io.BytesIO(b"\xef\xbb\xbf" + text)).read()
    assert "Müller\r\n".encode() == utf8(io.BytesIO("Müller\r\n".encode("utf-16"))).read()


PIECES = st.sampled_from([b"\n", b"\r", b"a", "ü".encode(), "日".encode(), "😀".encode(), b"\xff"])


@given(pieces=st.lists(PIECES, max_size=40), size=st.integers(1, 9))
def test_lines_do_not_depend_on_how_a_text_is_read(pieces, size):
    text = b"".join(pieces)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(decoding, "BLOCK_BYTES", size)
        found = lines_in(text)
    whole = text.replace(b"\r\n", b"\n").decode(errors="backslashreplace")
    assert list(io.StringIO(whole, newline="\n")) == found
