"""Lines and JSON lines, judged by Python's codecs and `json`."""

import io
import json
from collections import Counter

from hypothesis import example
from hypothesis import strategies as st

from peerdisco.functions import json_reader
from tests.differential.entrances import entrances, split_sizes
from tests.differential.examples import differential
from tests.differential.functions import itself
from tests.differential.texts import UTF8, encodings, stored, words

PIECES = [
    "a",
    "word",
    " ",
    "\t",
    '"',
    ",",
    "é",
    "表",
    "😀",
    "\r",
    "\x0c",
    "\x85",
    "\u2028",
    "\ufeff",
]
ENDINGS = ["", ".txt", ".log", ".csv", ".tsv", ".jsonl"]


@st.composite
def texts(draw, lines):
    """Lines with either kind of end; the last may have none."""
    ended = st.tuples(lines, st.sampled_from(["\n", "\r\n"])).map("".join)
    text = "".join(draw(st.lists(ended, max_size=8))) + draw(st.just("") | lines)
    return text.lstrip("\ufeff")  # there it would be a mark


def lines_of(text):
    r"""As the guide says: each line ends with `\n`, also for `\r\n`."""
    lines = io.StringIO(text, newline="\n")
    return [line.removesuffix("\n").removesuffix("\r") + "\n" for line in lines]


def warnings_of(outcome, lines):
    """Without that of `chunk` about a text with delimiters, which may be a table."""
    has_delimiters = set(",\t") & set("".join(lines))
    return [one for one in outcome.warnings if not (has_delimiters and "like a table" in one)]


@st.composite
def encoded_lines(draw):
    """Files, the encoding that the job is told, and the lines."""
    encoding = draw(encodings)
    some = draw(st.lists(texts(words(PIECES)), min_size=1, max_size=3))
    contents = [encoding.encode(text) for text in some]
    lines = [line for content in contents for line in lines_of(encoding.decode(content))]
    return draw(stored(contents, ENDINGS)), encoding.told, lines


@differential(12, case=encoded_lines(), entrance=entrances, size=split_sizes)
@example(case=([("a", b"one\ntwo")], None, ["one\n", "two\n"]), entrance="file", size=1)
@example(case=([("a", b"one\r")], None, ["one\n"]), entrance="http", size=1)
@example(
    case=([("a", b"a\n\xef\xbb\xbfb\n")], None, ["a\n", "\ufeffb\n"]), entrance="inline", size=1
)
def test_lines_are_those_of_the_whole_text(site, case, entrance, size):
    files, encoding, lines = case
    outcome = site.run(entrance, files, split_bytes=size, map=itself, encoding=encoding)
    assert ("", []) == (outcome.refusal, warnings_of(outcome, lines))
    assert Counter(lines) == Counter(line for line, _ in outcome.records)


@st.composite
def any_bytes(draw):
    """Files that need not be UTF-8, and their contents."""
    lines = words(["a", " ", "\r", "\xc3\xa9", "\xc3", "\xe9", "\x80", "\xef\xbb\xbf", "\xff\xfe"])
    some = draw(st.lists(texts(lines), min_size=1, max_size=2))
    contents = [b"a" + text.encode("latin-1") for text in some]
    return draw(stored(contents, ENDINGS)), contents


@differential(8, case=any_bytes(), entrance=entrances, size=split_sizes)
@example(case=([("a", b"a\n\xff\xfeb\n")], [b"a\n\xff\xfeb\n"]), entrance="inline", size=1)
def test_invalid_bytes_are_spelled_out_with_a_warning(site, case, entrance, size):
    files, contents = case
    outcome = site.run(entrance, files, split_bytes=size, map=itself)
    assert "" == outcome.refusal
    lines = [line for content in contents for line in lines_of(UTF8.decode(content))]
    assert Counter(lines) == Counter(line for line, _ in outcome.records)
    assert ("\\x" in "".join(lines)) == bool(outcome.warnings)


@differential(8, case=any_bytes(), entrance=entrances, size=split_sizes)
@example(case=([("a", b"one\ntwo")], [b"one\ntwo"]), entrance="sent", size=1)
def test_lines_of_bytes_are_as_in_the_file(site, case, entrance, size):
    files, contents = case
    outcome = site.run(entrance, files, split_bytes=size, map=itself, encoding="bytes")
    assert "" == outcome.refusal
    lines = [line for content in contents for line in io.BytesIO(content)]
    if entrance == "chunked":  # it stores texts, and knows nothing of the job
        lines = [line.removesuffix(b"\n") + b"\n" for line in lines]
    assert Counter(lines) == Counter(line for line, _ in outcome.records)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | words([*PIECES, "\n", "\\"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(words(PIECES), inner, max_size=3),
    max_leaves=4,
)
json_lines = st.sampled_from(["", " "]) | st.builds(
    json.dumps, json_values, ensure_ascii=st.booleans()
)


@st.composite
def encoded_json(draw):
    """Files, the encoding that the job is told, and the lines; a few are no JSON."""
    encoding = draw(encodings)
    some = draw(st.lists(texts(json_lines), min_size=1, max_size=2))
    some[-1] += draw(st.sampled_from([""] * 8 + ['\n{"cut": ', "\n1 2\n"]))
    contents = [encoding.encode(text) for text in some]
    lines = [line for content in contents for line in lines_of(encoding.decode(content))]
    return draw(stored(contents, ENDINGS)), encoding.told, lines


@differential(10, case=encoded_json(), entrance=entrances, size=split_sizes)
def test_json_lines_are_what_json_makes_of_each(site, case, entrance, size):
    files, encoding, lines = case
    outcome = site.run(
        entrance, files, split_bytes=size, map=itself, map_reader=json_reader, encoding=encoding
    )
    try:
        values = [json.loads(line) for line in lines if line.strip()]
    except ValueError:
        assert "JSON" in outcome.refusal
        return
    assert ("", []) == (outcome.refusal, warnings_of(outcome, lines))
    assert Counter(map(repr, values)) == Counter(repr(value) for value, _ in outcome.records)
