"""`per_process` in the program: what it refuses, and what its copies share."""

import pickle
from functools import partial

import pytest

from peerdisco import BadJob, Stage, per_process
from peerdisco.client.jobs.planning import plan_job
from peerdisco.program.per_process import OBJECTS_MAX, Objects, resolve_per_process
from peerdisco.program.pickling import dumps

pytestmark = pytest.mark.ci


class Scaled:
    def __init__(self, factor):
        self.factor = factor

    def __call__(self, number):
        return self.factor * number


async def awaited():
    pass


@pytest.fixture
def in_a_task():
    with Objects.restored():
        Objects.current = Objects()
        yield


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("model",), "takes a class and its arguments; got 'model'"),
        ((dict,), "give dict a method __call__"),
        ((awaited,), "async def"),
        ((Scaled,), "missing a required argument: 'factor'"),
        ((Scaled(2),), "needs the class"),
    ],
)
def test_an_unusable_constructor_is_rejected_immediately(arguments, message):
    with pytest.raises(TypeError, match=message):
        per_process(*arguments)


def test_a_job_checks_the_arguments_of_the_object_without_building_it():
    function = per_process(Scaled, 2)
    with pytest.raises(BadJob, match=r"map must take \(entry, params\)"):
        plan_job({"input": ["raw://a"], "map": function})
    with pytest.raises(BadJob, match="process of stage 'one' must take"):
        plan_job({"pipeline": [("split", Stage("one", process=function))]})


def test_calling_a_wrapper_locally_does_not_pickle_the_built_object(monkeypatch):
    monkeypatch.setattr(Objects, "current", None)  # other tests have run tasks in this process
    made = []

    def load():
        made.append(open(__file__))  # noqa: SIM115 - it cannot be pickled
        return made.pop().readline

    function = per_process(load)
    assert function().startswith('"""')
    assert "\n" == function()
    copy = pickle.loads(dumps(function))
    assert copy().startswith('"""')
    for one in (function, copy):
        resolve_per_process(one).__self__.close()


@pytest.mark.usefixtures("in_a_task")
def test_equal_wrappers_share_one_object():
    one, equal, other = (pickle.loads(dumps(per_process(Scaled, n))) for n in (2, 2, 3))
    assert (
        resolve_per_process(one)
        is resolve_per_process(equal)
        is resolve_per_process(partial(per_process(Scaled, 2), 5)).func
    )
    assert (10, 15) == (one(5), other(5))


@pytest.mark.usefixtures("in_a_task")
def test_a_process_keeps_the_objects_that_were_used_last():
    first, second = (resolve_per_process(per_process(Scaled, n)) for n in (-1, -2))
    for number in range(OBJECTS_MAX):
        resolve_per_process(per_process(Scaled, number))
        assert first is resolve_per_process(per_process(Scaled, -1))
    assert second is not resolve_per_process(per_process(Scaled, -2))


@pytest.mark.usefixtures("in_a_task")
def test_wrappers_are_keyed_by_class_identity():
    def new_class(value):
        class Local:
            def __call__(self):
                return value

        return Local

    kind = new_class(1)
    first = resolve_per_process(per_process(kind))
    assert {} == kind.__annotations__  # this adds an attribute
    assert first is resolve_per_process(per_process(kind))
    assert [2, 3] == [per_process(new_class(value))() for value in (2, 3)]


@pytest.mark.usefixtures("in_a_task")
def test_a_factory_may_refer_to_its_own_wrapper():
    def load():
        return lambda number: number * factorial(number - 1) if number else 1

    factorial = per_process(load)
    assert 120 == pickle.loads(dumps(factorial))(5)


def test_a_factory_must_return_a_callable():
    with pytest.raises(TypeError, match="has built a list, which cannot be called"):
        per_process(sorted, "ba")()
