"""Whatever the form of a function, its job has all records or fails."""

import functools
import gc

import pytest

from peerdisco import BadJob, Columns, Job, Stage
from peerdisco.functions import Params
from peerdisco.worker.loading import BadFunctions

pytestmark = pytest.mark.ci

RECORDS = [("a", 1), ("b", 1)]


def ones(line, params):
    yield line, 1


def run(**options):
    functions = {} if "pipeline" in options else {"map": ones, "partitions": None}
    job = Job().run(runner="inline", input=["raw://a", "raw://b"], **functions | options)
    return sorted(job.result())


def hidden(function):
    """The function behind a decorator, which the client cannot see through."""
    return functools.wraps(function)(lambda *arguments: function(*arguments))


def yields_some(pairs, p, limit=2):
    yield from sorted(pairs)[:limit]


def adds_all(pairs, o, p=None, limit=2):
    return [o.add(*pair) for pair in sorted(pairs)[:limit]]


@pytest.mark.quick
@pytest.mark.parametrize(
    "reduce",
    [
        yields_some,
        hidden(yields_some),
        lambda pairs, params, limit=2: sorted(pairs)[:limit],
        adds_all,
    ],
)
def test_a_reduce_may_have_options(reduce):
    assert run(reduce=reduce) == RECORDS


@pytest.mark.quick
@pytest.mark.parametrize(
    "reader",
    [
        lambda file, size, url, skip=False: [] if skip else [file.read().decode()],
        lambda file, size, url, params, skip=False: [] if skip else [file.read().decode()],
        lambda file, size, url, p=None: [file.read().decode()] * isinstance(p, Params),
    ],
)
def test_a_reader_may_have_options(reader):
    assert run(map_reader=reader) == RECORDS


@pytest.mark.quick
def test_a_fourth_argument_gets_the_params_of_a_job_that_has_some():
    def reader(file, size, url, wanted=""):
        return wanted

    with pytest.warns(UserWarning, match="wanted.*gets the job's params"):
        assert run(map_reader=reader, params=["x"]) == [("x", 1)] * 2


@pytest.mark.quick
def test_an_option_keeps_its_default_when_a_task_fills_its_empty_params():
    def reader(file, size, url, skip=False):
        return [] if skip else [file.read().decode()]

    assert run(map_reader=reader, map_init=lambda _, params: setattr(params, "n", 1)) == RECORDS


@pytest.mark.quick
@pytest.mark.parametrize("wrap", [lambda table: [table], lambda table: table])
def test_tables_that_nothing_would_read_fail_the_job(wrap):
    table = pytest.importorskip("pyarrow").table({"k": ["a"], "v": [1]})
    with pytest.raises(BadFunctions, match="records, which would be lost"):
        run(reduce=lambda rows, p, limit=10: wrap(Columns(table, "k")))


def yields(*_):
    yield "a", 1


async def awaits(*_):
    pass


async def awaits_and_yields(*_):
    yield "a", 1


def stops(*_):
    raise StopIteration


CLASSIC = ["map", "map_init", "map_reader", "combiner", "partition", "reduce", "reduce_init"]
OF_STAGES = ["init", "process", "done", "input_hook"]


def options_with(name, function):
    if name in OF_STAGES:
        return {"pipeline": [("split", Stage(**{"process": lambda *_: None, name: function}))]}
    return {"reduce": lambda pairs, params: pairs, "partitions": 2, name: function}


@pytest.mark.quick
@pytest.mark.parametrize("function", [awaits, awaits_and_yields])
@pytest.mark.parametrize("name", [*CLASSIC, *OF_STAGES, "map_input_stream", "map_output_stream"])
def test_async_functions_are_refused(name, function):
    with pytest.raises(BadJob, match=f"{name} .*async def.*asyncio.run"):
        run(**options_with(name, function))


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("function", [hidden(awaits), hidden(awaits_and_yields), stops])
@pytest.mark.parametrize("name", CLASSIC + OF_STAGES)
def test_a_function_that_does_not_run_to_its_end_fails_the_job(name, function):
    with pytest.raises(Exception, match=r"async|coroutine|StopIteration"):
        run(**options_with(name, function))
    gc.collect()  # the traceback holds the coroutine, whose warning would fail a later test


@pytest.mark.quick
@pytest.mark.parametrize(
    ("name", "function"),
    [
        ("reduce", lambda pairs, out, params: yields()),
        ("reduce", lambda pairs, out, params: pairs),
        ("reduce", lambda pairs, p, verbose=False: sorted(pairs)),
        ("map_init", yields),
        ("process", lambda *_: RECORDS),
        ("done", lambda *_: dict(RECORDS).items()),
    ],
)
def test_records_that_nothing_would_read_fail_the_job(name, function):
    with pytest.raises(BadFunctions, match="records, which would be lost"):
        run(**options_with(name, function))
