"""How a text is stored in a file: its encoding, its byte order mark and its compression."""

import bz2
import codecs
import gzip
import io
import lzma
import zipfile
from compression import zstd
from importlib import import_module
from importlib.util import find_spec
from typing import NamedTuple

from hypothesis import strategies as st

from tests.differential.entrances import named


class Encoding(NamedTuple):
    """`told` is what the job is told: nothing, if the file has a mark or is UTF-8."""

    codec: str
    mark: bytes = b""
    told: str | None = None

    def encode(self, text):
        return self.mark + text.encode(self.codec, "replace")

    def decode(self, content):
        return content.removeprefix(self.mark).decode(self.codec, "backslashreplace")


UTF8 = Encoding("utf-8")
MARKED = [
    Encoding("utf-8", codecs.BOM_UTF8),
    Encoding("utf-16-le", codecs.BOM_UTF16_LE),
    Encoding("utf-16-be", codecs.BOM_UTF16_BE),
    Encoding("utf-32-le", codecs.BOM_UTF32_LE),
]
TOLD = [Encoding(name, told=name) for name in ("utf-8", "latin-1", "utf-16-be", "shift_jis")]
encodings = st.just(UTF8) | st.sampled_from(MARKED + TOLD)


def zipped(content):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr(zipfile.ZipInfo("text"), content)
    return file.getvalue()


def gzipped(content):
    return gzip.compress(content, mtime=0)


def in_two_members(content):
    """As `cat a.gz b.gz` makes it; the cut may be within a character."""
    middle = len(content) // 2
    return gzipped(content[:middle]) + gzipped(content[middle:])


COMPRESSIONS = [
    (".gz", gzipped),
    (".gz", in_two_members),
    ("", gzipped),
    (".bz2", bz2.compress),
    (".xz", lambda content: lzma.compress(content, preset=0)),
    (".zst", zstd.compress),
    *([(".lz4", import_module("lz4.frame").compress)] if find_spec("lz4") else []),
    (".zip", zipped),
]


@st.composite
def stored(draw, contents, endings):
    """Files with these contents, of which some are compressed."""
    files = []
    for name, content in draw(named(contents, endings)):
        ending, compress = draw(st.just(("", bytes)) | st.sampled_from(COMPRESSIONS))
        if compress is zipped and min(content.translate(None, b"\t\n\r"), default=32) < 32:
            ending, compress = ".gz", gzipped  # only what is clearly a text is taken out of a zip
        files.append((name + ending, compress(content)))
    return files


def words(pieces, most=4):
    """Short texts of pieces that mean something to a reader."""
    return st.lists(st.sampled_from(pieces), max_size=most).map("".join)
