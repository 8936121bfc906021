"""Subclasses of `Job` for the first release may use names that later releases gave a meaning."""

from concurrent import futures

import pytest

from peerdisco import BadJob, Job, Stage, result_iterator

pytestmark = pytest.mark.ci


class Lengths(Job):
    input = ("raw://four",)

    @staticmethod
    def map(line, params):
        yield line, len(line)


def results(job):
    return list(result_iterator(job.run(runner="inline").wait()))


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
