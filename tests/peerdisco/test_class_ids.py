"""Records of another run of a program are of this run's classes, if these are the same."""

import dataclasses
import enum
import sys

from cloudpickle import cloudpickle

from peerdisco.class_ids import loads, supersede
from peerdisco.program.pickling import dumps


def of_another_run(value):
    """The pickle of a value whose class this process then does not know."""
    data = dumps(value)
    del cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID[
        cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS.pop(type(value))
    ]
    return data


def sent(kind):
    dumps(kind)
    return kind


def point(name, *fields, **attributes):
    return dataclasses.make_dataclass(name, fields, namespace=attributes, frozen=True)


def test_a_record_gets_the_class_and_the_methods_of_this_run():
    data = of_another_run(point("Mended", "x", size=lambda self: 0)(3))
    kind = sent(point("Mended", "x", size=lambda self: self.x))
    assert (kind(3), 3) == (loads(data), loads(data).size())


def test_the_records_of_two_runs_are_equal_in_a_job_without_their_class():
    first, second = (of_another_run(point("Unknown", "x")(3)) for _ in range(2))
    assert loads(first) == loads(second)


def test_a_class_with_other_fields_or_constants_is_another():
    data = of_another_run(point("Other", "x", unit="m")(3))
    kinds = [sent(point("Other", "y", unit="m")), sent(point("Other", "x", unit="km"))]
    assert type(loads(data)) not in kinds


def test_the_classes_of_one_factory_stay_apart():
    kinds = [point("Twin", "x", units=[unit]) for unit in ("m", "km")]
    data = dumps([kind(1) for kind in kinds])
    for kind in kinds:
        of_another_run(kind(1))
    assert [["m"], ["km"]] == [one.units for one in loads(data)]


def test_an_enum_may_gain_members_but_not_renumber_them(monkeypatch):
    def defined(members):
        monkeypatch.setitem(globals(), "Color", kind := enum.Enum("Color", members))
        cloudpickle.register_pickle_by_value(module := sys.modules[__name__])
        try:
            return kind, dumps(kind.RED)
        finally:
            cloudpickle.unregister_pickle_by_value(module)

    _, data = defined("RED GREEN")
    supersede(grown := defined("RED GREEN BLUE")[0])
    assert loads(data) is grown.RED
    supersede(renumbered := defined("BLUE RED GREEN")[0])
    assert ("RED", 1) == (loads(data).name, loads(data).value)
    assert type(loads(data)) is not renumbered
