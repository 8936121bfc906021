"""A map whose length is known to exceed the limit."""

import pytest

import peerdisco

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("length", [50_000_001, 10**30])
def test_a_long_range_is_refused_before_any_item_is_read(length, monkeypatch):
    monkeypatch.delattr("peerdisco.client.items.mapping.ItemJob")
    with pytest.raises(peerdisco.BadJob, match="at most 50,000,000 items"):
        peerdisco.map(abs, range(length))
