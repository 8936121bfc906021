"""The checker of the counts of copies excuses only a copy that all its owners have released."""

import pytest

from peerdisco_dht.blobs.messages import BlobRow, Pins, Role, Where
from peerdisco_sim.run.claims import is_left_over

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("released", "is_excused"),
    [((), False), (("a/1",), False), (("c/1",), False), (("a/1", "b/1"), True)],
)
def test_a_copy_is_left_over_only_if_every_owner_has_released_it(released, is_excused):
    copy = BlobRow(1, Where.INLINE, Role.REPLICA, Pins(("a/1", "b/1")), 0.0)
    deleted = BlobRow(1, Where.NOWHERE, Role.REPLICA, Pins((), released), 0.0)
    assert is_left_over(copy, [copy, None, deleted]) is is_excused
