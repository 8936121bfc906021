"""Results with objects of the program's own classes."""

import sys
from dataclasses import dataclass

import cloudpickle
import pytest

from peerdisco import PeerdiscoError, result_iterator

pytestmark = pytest.mark.ci


@dataclass
class Order:
    number: int


@pytest.fixture
def stored(cluster, records):
    """The URL of a result written by a node, which cannot import the program."""
    module = sys.modules[__name__]
    cloudpickle.register_pickle_by_value(module)
    try:
        return str(cluster.put_blob(records([("a", Order(1))])).url)
    finally:
        cloudpickle.unregister_pickle_by_value(module)


def test_data_classes_of_the_program_are_restored(cluster, stored):
    assert [("a", Order(1))] == list(result_iterator([stored], peer=cluster))


def test_a_missing_class_is_reported_once_for_all_replicas(cluster, stored, monkeypatch):
    monkeypatch.setattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_ID", {})
    monkeypatch.delattr(sys.modules[__name__], "Order")
    with pytest.raises(PeerdiscoError, match="cannot read") as raised:
        list(result_iterator([[stored, stored]], peer=cluster))
    assert str(raised.value).count("Order, which this program has not loaded") == 1
