"""Subclasses of `Job` for the first release may use names that later releases gave a meaning."""

from __future__ import annotations

from concurrent import futures

import pytest

from peerdisco import BadJob, Job, Stage, result_iterator
from peerdisco.cli.program import _from_functions

pytestmark = pytest.mark.ci


class Lengths(Job):
    input = ("raw://four",)

    @staticmethod
    def map(line, params):
        yield line, len(line)


def results(job):
    return list(result_iterator(job.run(runner="inline").wait()))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("pipeline", "weekly"),
        ("pipeline", [("scale", 2), ("fit", 3)]),
        ("pipeline", lambda self: "a method"),
        ("pipeline", property(lambda self: 1 / 0)),
        ("required_files", ["on-the-nodes-only.cfg"]),
        ("required_modules", ["pandas==2"]),
        ("required_modules", 3),
        ("status_interval", 0.5),
        ("map_input_stream", "kafka"),
    ],
)
def test_an_attribute_with_an_unusable_value_is_not_taken_as_an_option(name, value):
    job = type("Own", (Lengths,), {name: value})()
    with pytest.warns(UserWarning, match=f"{name} is not used as the option"):
        assert [("four", 4)] == results(job)


def test_a_module_global_with_an_unusable_value_is_not_taken_as_an_option():
    module = type(pytest)("counting")
    vars(module).update(map=Lengths.map, pipeline="weekly", encoding={"a": 1})
    with pytest.warns(UserWarning, match="is not used as the option"):
        assert {"map": Lengths.map} == _from_functions(module, None, None)[1]


def test_invalid_values_clearly_meant_as_options_are_still_refused():
    with pytest.raises(BadJob, match="status_interval"):
        Lengths().run(runner="inline", status_interval=0.5)
    with pytest.raises(BadJob, match="must be a pair"):
        results(type("Own", (Lengths,), {"pipeline": [Stage("alone")]})())


def test_attributes_may_be_named_like_the_state_of_a_future():
    class Own(Lengths):
        def map(self, line, params):
            yield self._host, self._end

    job = Own()
    job._host, job._end = "db", 2027
    assert [("db", 2027)] == results(job)
    assert futures.wait([job], 0).done == {job}
    assert job.__getstate__()["_end"] == 2027
    job._state, job._condition, job._waiters = "Ohio", "new", 3
    assert [("db", 2027)] == results(job)


def test_a_subclass_may_have_helpers_with_everyday_names():
    class Own(Lengths):
        def _arguments(self):
            return {"runner": "inline"}

        def _submit(self):
            return self.run(**self._arguments())

    job = Own()
    for _ in range(2):
        assert [("four", 4)] == list(result_iterator(job._submit().wait()))
