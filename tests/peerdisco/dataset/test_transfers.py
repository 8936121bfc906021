"""A GPU step's tables are read and stored by a second thread, in their order."""

import threading

import pytest

pytest.importorskip("duckdb")

from peerdisco.dataset.execution.transfers import read_ahead, write_behind

WAIT_S = 30


def test_exactly_one_batch_is_read_ahead():
    taken = []
    is_ahead = threading.Event()

    def tables():
        for number in range(9):
            taken.append(number)
            if number == 3:
                is_ahead.set()
            yield [number] * 5

    arriving = read_ahead(tables(), rows=10)
    assert next(arriving) == [0] * 5
    assert is_ahead.wait(WAIT_S)
    arriving.close()
    assert taken == [0, 1, 2, 3]


def test_a_result_is_stored_during_the_next_call():
    stored = []
    is_calling = threading.Event()

    def results():
        yield (0,)
        is_calling.set()
        yield (1,)

    write_behind(lambda number: stored.append((number, is_calling.wait(WAIT_S))), results())
    assert stored == [(0, True), (1, True)]


@pytest.mark.parametrize("numbers", [(0, 1), (1, 0)])
def test_the_errors_of_the_thread_reach_the_task(numbers):
    with pytest.raises(ZeroDivisionError):
        write_behind(lambda number: 1 / number, zip(numbers, strict=True))
    with pytest.raises(ZeroDivisionError):
        list(read_ahead(([1 / number] for number in numbers), rows=1))
