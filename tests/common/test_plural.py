"""Numbers with their nouns."""

import pytest

from peerdisco_common.plural import plural

pytestmark = pytest.mark.quick


def test_plural_uses_the_singular_only_for_one():
    assert ["0 blobs", "1 blob", "2 blobs"] == [plural(count, "blob") for count in range(3)]
    assert ["1 entry", "2 entries", "3 copies"] == [
        plural(1, "entry"),
        plural(2, "entry"),
        plural(3, "copy"),
    ]
