"""Where the files of a reader may be split."""

from functools import partial, wraps

import cloudpickle
import pytest

from peerdisco.dataflow.reader_kinds import Dialect, splits_of
from peerdisco.functions import chain_reader, csv_reader, file_reader, json_reader

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("reader", "expected"),
    [
        (None, (True, None)),
        (json_reader, (True, None)),
        (csv_reader, (True, Dialect(skip=0))),
        (partial(csv_reader, delimiter=";"), (True, Dialect(";", 0))),
        (partial(csv_reader, encoding="latin-1"), (False, None)),
        (chain_reader, (False, None)),
        (file_reader, (False, None)),
        (lambda file, size, url: file, (False, None)),
    ],
)
def test_a_reader_declares_where_its_files_may_be_split(reader, expected):
    assert expected == splits_of(reader)


def test_a_wrapper_gets_whole_files_and_loads_on_earlier_releases():
    wrapper = wraps(json_reader)(lambda *arguments: [list(json_reader(*arguments))])
    assert splits_of(wrapper) == (False, None)
    assert b"ReaderKind" not in cloudpickle.dumps(wrapper)
