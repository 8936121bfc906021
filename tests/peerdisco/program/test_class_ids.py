"""Records of another run of a program are of this run's classes, if these are the same."""

import dataclasses
import enum
import sys

import pytest
from cloudpickle import cloudpickle

from peerdisco.program.class_ids import loads
from peerdisco.program.pickling import Contents, dumps

pytestmark = pytest.mark.ci


def of_another_run(value, *, claims=False):
    """The pickle of a value whose class this process then does not know."""
    data = dumps(value, Contents(claims_classes=claims))
    del cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS[type(value)]
    classes = cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID
    for key in [key for key, kind in classes.items() if kind is type(value)]:
        del classes[key]
    return data


def sent(kind, *, claims=True):
    dumps(kind, Contents(claims_classes=claims))
    return kind


def point(name, *fields, **attributes):
    return dataclasses.make_dataclass(name, fields, namespace=attributes, frozen=True)


def test_a_record_gets_the_class_and_the_methods_of_this_run():
    data = of_another_run(point("Mended", "x", size=lambda self: 0)(3))
    kind = sent(point("Mended", "x", size=lambda self: self.x))
    assert (kind(3), 3) == (loads(data), loads(data).size())


def test_loading_a_record_does_not_modify_the_senders_class():
    rate = 1
    kind = sent(point("Own", "x", price=lambda self: self.x * rate, made=0), claims=False)
    data = cloudpickle.dumps(kind(3))
    rate, kind.made = 2, 1
    assert (6, 1) == (loads(data).price(), kind.made)


@pytest.mark.quick
def test_the_records_of_two_runs_are_equal_in_a_job_without_their_class():
    first, second = (of_another_run(point("Unknown", "x")(3), claims=one) for one in (False, True))
    assert loads(first) == loads(second)


def test_without_cache_or_resume_a_record_keeps_its_own_methods():
    stored = [of_another_run(point("Kept", "x", size=lambda _, n=n: n)(3)) for n in (1, 2)]
    kind = sent(point("Kept", "x", size=lambda _: 0), claims=False)
    assert [1, 2, 0] == [one.size() for one in (*map(loads, stored), kind(3))]


def test_an_ordinary_job_loads_cached_records_with_its_own_classes():
    data = of_another_run(point("Cached", "x")(3), claims=True)
    assert sent(point("Cached", "x"), claims=False)(3) == loads(data)


def test_plain_classes_with_different_attributes_do_not_match():
    def old(self):
        self.x = 1

    def new(self):
        self.x = self.y = 1

    data = of_another_run(type("Plain", (), {"__init__": old})())
    other = sent(type("Plain", (), {"__init__": new}))
    assert type(loads(data)) is not other


def test_classes_with_different_fields_or_constants_do_not_match():
    data = of_another_run(point("Other", "x", unit="m")(3))
    kinds = [sent(point("Other", "y", unit="m")), sent(point("Other", "x", unit="km"))]
    assert type(loads(data)) not in kinds


def test_the_classes_of_one_factory_stay_apart():
    kinds = [point("Twin", "x", units=[unit]) for unit in ("m", "km")]
    data = dumps([kind(1) for kind in kinds])
    for kind in kinds:
        of_another_run(kind(1))
    assert [["m"], ["km"]] == [one.units for one in loads(data)]


@pytest.mark.quick
def test_an_enum_may_gain_members_but_not_renumber_them(monkeypatch):
    def defined(members):
        monkeypatch.setitem(globals(), "Color", kind := enum.Enum("Color", members))
        cloudpickle.register_pickle_by_value(module := sys.modules[__name__])
        try:
            return kind, dumps(kind.RED, Contents(claims_classes=True))
        finally:
            cloudpickle.unregister_pickle_by_value(module)

    _, data = defined("RED GREEN")
    grown, _ = defined("RED GREEN BLUE")
    assert loads(data) is grown.RED
    renumbered, _ = defined("BLUE RED GREEN")
    assert ("RED", 1) == (loads(data).name, loads(data).value)
    assert type(loads(data)) is not renumbered
