"""Pauses between retries."""

import pytest

from peerdisco_common.backoff import Backoff

pytestmark = pytest.mark.quick


def test_pauses_double_up_to_the_maximum_and_begin_again_after_a_reset():
    backoff = Backoff(1, 5)
    assert [1, 2, 4, 5, 5] == [backoff.next() for _ in range(5)]
    backoff.reset()
    assert 1 == backoff.next()
