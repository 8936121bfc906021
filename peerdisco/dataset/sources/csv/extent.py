"""Where the table begins and ends in each CSV file or sheet, if one `skip=` cannot describe that.

A job pack that names this module needs nodes that understand it. See `jobpack.py`.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.texts.decoding import origin_of


@dataclass(frozen=True)
class Extent:
    """The rows of each file that belong to the table.

    Attributes:
        header_lines: If the files have different numbers of title lines, the text of their headers.
        footer: The number of rows to skip at the end of each file.
        chunks: The name of each stored chunk, and whether it is the last chunk of its file.
    """

    header_lines: tuple[str, ...] = ()
    footer: int = 0
    chunks: tuple[tuple[str, bool], ...] = ()

    def count_footer_rows(self, url: str) -> int:
        """Return the number of rows to skip at the end of a file or a chunk. Raises BadRow."""
        if not self.footer or origin_of(url)[0] == url:
            return self.footer
        answers = {is_last for name, is_last in self.chunks if name == url}
        if len(answers) != 1:
            raise BadRow(
                f"footer= cannot tell whether {url} is the end of its file. If the file is new, "
                "call read again. Otherwise, pass footer=0 and remove the rows with filter"
            )
        return self.footer if answers.pop() else 0


def mark_last_chunks(names: Sequence[str]) -> tuple[tuple[str, bool], ...]:
    """Return the `chunks` of an extent, given the names of all files and chunks in their order."""
    return tuple(
        (name, not origin_of(following)[1])
        for name, following in zip(names, [*names[1:], ""], strict=False)
        if origin_of(name)[0] != name
    )
