"""Where the files of a reader may be split."""

from functools import partial, wraps

import cloudpickle
import pytest

from peerdisco.dataflow.reader_kinds import splits_of
from peerdisco.functions import chain_reader, csv_reader, file_reader, json_reader


@pytest.mark.parametrize(
    ("reader", "expected"),
    [
        (None, (True, False)),
        (json_reader, (True, False)),
        (csv_reader, (True, True)),
        (partial(csv_reader, delimiter=";"), (True, True)),
        (partial(csv_reader, encoding="latin-1"), (False, False)),
        (chain_reader, (False, False)),
        (file_reader, (False, False)),
        (lambda file, size, url: file, (False, False)),
    ],
)
def test_a_reader_declares_where_its_files_may_be_split(reader, expected):
    assert expected == splits_of(reader)


def test_a_wrapper_gets_whole_files_and_loads_on_earlier_releases():
    wrapper = wraps(json_reader)(lambda *arguments: [list(json_reader(*arguments))])
    assert splits_of(wrapper) == (False, False)
    assert b"ReaderKind" not in cloudpickle.dumps(wrapper)
