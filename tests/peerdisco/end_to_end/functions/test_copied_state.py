"""State that each task receives as a copy must not change results unnoticed."""

import copy
import decimal
import random
from collections import defaultdict
from concurrent.futures import Future
from functools import cached_property, partial

import pytest

import peerdisco
from peerdisco import BadJob, Job, PeerdiscoError
from peerdisco.functions import Params

DICE = random.Random()
DRAWN = "has drawn from a random number generator"


def roll(*_):
    return DICE.random()


class Model:
    def __init__(self, dice):
        self.DICE = dice
        self.calls = 0
        self._cache = {}

    def fit(self):
        self.weight = DICE.random()
        return self

    @cached_property
    def doubled(self):
        return 2

    def predict(self, value):
        return self._cache.setdefault(value, value * self.doubled) if self.DICE else 0


def in_map(cluster, function):
    return list(peerdisco.map(function, [1, 2], peer=cluster))


def in_dataset(cluster, function):
    pytest.importorskip("duckdb")
    return list(peerdisco.from_items([1, 2], peer=cluster).map(function).collect())


def in_executor(cluster, function):
    with peerdisco.Executor(peer=cluster) as executor:
        return list(executor.map(function, [1, 2]))


def in_job(cluster, function):
    emit = lambda line, _: [(function(int(line)), None)]  # noqa: E731
    job = Job(peer=cluster).run(input=["raw://1", "raw://2"], map=emit)
    return sorted(key for key, _ in job.result())


everywhere = pytest.mark.parametrize("apply", [in_map, in_dataset, in_executor, in_job])


class Simulation:
    def __init__(self, padding=0):
        self.dice = random.Random()
        self.padding = list(range(padding))

    def trial(self, _):
        return self.dice.random()


def roll_seeded(seed):
    DICE.seed(seed)
    return DICE.random()


@pytest.mark.ci
@everywhere
def test_a_task_may_carry_or_seed_a_generator_but_not_draw_from_it(cluster, apply):
    draw = random.Random().random
    for function in (lambda _: roll(), lambda _: draw(), Simulation().trial):
        with pytest.raises(PeerdiscoError, match=DRAWN):
            apply(cluster, function)
    model = Model(DICE).fit()
    assert [2, 4] == apply(cluster, lambda value: model.predict(value))
    assert 2 == len(set(apply(cluster, lambda _: random.random())))
    assert sorted(map(roll_seeded, [1, 2])) == sorted(apply(cluster, roll_seeded))


def test_a_draw_is_noticed_wherever_the_generator_is(cluster):
    shared = peerdisco.shared({"dice": DICE})
    functions = (
        partial(lambda _, dice: dice.random(), dice=DICE),
        lambda _, dice=DICE: dice.random(),
        DICE.expovariate,
        lambda _: shared["dice"].random(),
        lambda seed: (DICE.random(), DICE.seed(seed)),
    )
    for function in functions:
        with pytest.raises(PeerdiscoError, match=DRAWN):
            in_map(cluster, function)
    options = {"map": lambda _, params: [(params.dice.random(), 1)], "input": ["raw://a"]}
    with pytest.raises(PeerdiscoError, match=DRAWN):
        Job(peer=cluster).run(params=Params(dice=DICE), **options).wait()


def test_inline_tasks_draw_different_numbers_from_a_generator_in_params():
    draw = lambda _, params: [(params["dice"].random(), 1)]  # noqa: E731
    job = Job().run(input=["raw://a", "raw://b"], map=draw, params={"dice": DICE}, runner="inline")
    assert 2 == len({number for number, _ in job.result()})


@pytest.mark.ci
@pytest.mark.parametrize("padding", [0, 500_000])
def test_each_call_may_bring_its_own_generator_but_not_the_same_one(cluster, padding):
    own = [Simulation(padding) for _ in range(3)]
    drawn = list(peerdisco.map(Simulation.trial, own, range(3), peer=cluster))
    with peerdisco.Executor(peer=cluster) as executor:
        assert drawn == [executor.submit(one.trial, 0).result() for one in own]
    assert drawn == [one.trial(0) for one in own]
    with pytest.raises(PeerdiscoError, match=DRAWN):
        list(peerdisco.map(Simulation.trial, own[:1] * 3, range(3), peer=cluster))
    with pytest.raises(Exception, match=DRAWN), peerdisco.Executor(peer=cluster) as executor:
        list(map(Future.result, [executor.submit(own[0].trial, 0) for _ in range(3)]))


@pytest.mark.ci
def test_a_number_from_a_copied_generator_is_not_remembered(cluster):
    for _ in range(2):
        with pytest.raises(PeerdiscoError, match=DRAWN):
            list(peerdisco.map(roll, [1], remember="rolls", peer=cluster))


def test_the_generators_of_numpy_follow_the_same_rule(cluster):
    np = pytest.importorskip("numpy")
    new, legacy, seeds = (
        np.random.default_rng(1),
        np.random.RandomState(1),
        np.random.SeedSequence(),
    )
    legacy.normal()  # The next normal number is cached, and drawing it leaves the bits unchanged.
    draws = (new.random, legacy.normal, lambda _: new.spawn(1), lambda _: seeds.spawn(1))
    for function in draws:
        with pytest.raises(PeerdiscoError, match=DRAWN):
            list(peerdisco.map(function, [1], peer=cluster))

    def seeded(seed):
        new.bit_generator.state = np.random.PCG64(seed).state
        legacy.seed(seed)
        return new.random(), legacy.rand(), copy.deepcopy(legacy).rand()

    assert in_map(cluster, seeded) == [seeded(1), seeded(2)]
    ((returned, *_),) = peerdisco.map(lambda _: (legacy, new, seeds), [1], peer=cluster)
    assert (type(returned), returned.rand()) == (np.random.RandomState, legacy.rand())
    children = new.spawn(2)
    drawn = list(peerdisco.map(lambda child: child.random(), children, peer=cluster))
    assert drawn == [child.random() for child in children]


def test_an_initializer_may_replace_the_generator(cluster):
    def reseed():
        global DICE
        DICE = random.Random()

    with peerdisco.Executor(peer=cluster, initializer=reseed) as executor:
        assert executor.submit(roll).result() != DICE.random()


@pytest.mark.ci("in_map")
@everywhere
def test_tasks_round_as_the_program_does(cluster, apply):
    def to_cents(_):
        return str(decimal.Decimal("2.665").quantize(decimal.Decimal("0.01")))

    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        assert ["2.67"] * 2 == apply(cluster, to_cents)
        assert ["2.67"] == list(peerdisco.map(to_cents, [1], peer=cluster, concurrency=2))
    assert ["2.66"] * 2 == apply(cluster, to_cents)


@pytest.mark.ci
def test_calls_never_see_each_others_changes_to_a_shared_frame(cluster):
    pd = pytest.importorskip("pandas")
    prices = peerdisco.shared(pd.DataFrame({"price": [1.0], "name": ["tea"]}))

    def double(table):
        table["price"] *= 2
        table.loc[0, "name"] += "s"
        return table["price"].iloc[0], table["name"].iloc[0]

    assert [(2.0, "teas")] * 6 == list(peerdisco.map(double, [prices] * 6, peer=cluster))
    assert [1.0] * 2 == in_map(cluster, lambda _: prices.groupby("name")["price"].sum()["tea"])
    with pytest.raises(Exception, match=r"has changed a value of peerdisco\.shared, a DataFrame"):
        in_map(cluster, lambda _: double(prices))


@pytest.mark.parametrize(
    ("value", "change", "read"),
    [
        ({"a": [float("nan")]}, lambda v: v["a"].append(1), lambda v: sorted(v["a"])),
        (({1},), lambda v: v[0].clear(), lambda v: v[0] | {2}),
        (defaultdict(int, a=1), lambda v: v.update(a=2), lambda v: v["b"]),
        (Params(limit=1), lambda v: setattr(v, "limit", 2), lambda v: v.limit),
        (Model(True), lambda v: setattr(v, "calls", v.calls + 1), lambda v: v.predict(1)),
    ],
)
def test_a_changed_shared_value_fails_the_job(cluster, value, change, read):
    handle = peerdisco.shared(value)
    assert 2 == len(list(peerdisco.map(read, [handle] * 2, peer=cluster)))
    with pytest.raises(Exception, match=r"has changed a value of peerdisco\.shared"):
        list(peerdisco.map(change, [handle] * 2, peer=cluster))


def scale(line, params):
    yield line, params["rate"]


def fail_below(records, params):
    assert params["limit"] > 0
    return records


@pytest.mark.ci
def test_resume_refuses_other_params_only_if_a_reused_stage_reads_them(cluster):
    def run(rate, limit, **options):
        functions = {"map": scale, "reduce": fail_below, "params": {"rate": rate, "limit": limit}}
        return Job(peer=cluster).run(input=["raw://a"], **functions, **options)

    failed = run(100, 0)
    assert failed.exception()
    with pytest.raises(BadJob, match=r"other params \(rate\).*recompute_from='map'"):
        run(7, 1, resume=failed)
    assert [("a", 100)] == list(run(100, 1, resume=failed).result())
    assert [("a", 7)] == list(run(7, 1, resume=failed, recompute_from="map").result())


def test_a_resumed_map_reports_another_function(cluster, capsys):
    def invert(number):
        return 1 / number

    first = peerdisco.map(invert, [1, 0], peer=cluster)
    for function in (invert, lambda number: number and 1 / number):
        peerdisco.map(function, [1, 0], resume=first).job.wait()
        assert (function is not invert) == ("may have changed" in capsys.readouterr().err)


@pytest.mark.ci
def test_a_job_without_input_does_not_erase_its_output(cluster, tmp_path):
    options = {"map": lambda line, _: [(line, 1)], "output": tmp_path.as_uri()}
    Job(peer=cluster).run(input=["raw://a"], output_format="csv", **options).wait()
    with pytest.raises(BadJob, match="no input"):
        Job(peer=cluster).run(input=[], output_format="csv", **options)


@pytest.mark.ci
def test_a_file_that_another_program_adds_to_an_output_folder_is_read(cluster, tmp_path):
    pa, pq = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    peerdisco.from_items([{"id": 1}], peer=cluster).write(tmp_path.as_uri())
    pq.write_table(pa.table({"id": [2]}), tmp_path / "late.parquet")
    rows = peerdisco.read(tmp_path.as_uri(), peer=cluster).collect()
    assert [1, 2] == sorted(row["id"] for row in rows)


def test_the_result_mentions_skipped_inputs(cluster, capsys):
    options = {"map": lambda line, _: [(int(line), 1)], "max_failed_inputs": 0.5}
    job = Job(peer=cluster).run(input=["raw://1", "raw://x"], **options)
    assert [(1, 1)] == list(job.result())
    assert "lack the input of 1 failed task" in capsys.readouterr().err


def test_a_stop_iteration_does_not_end_the_rows_of_flat_map(cluster):
    pytest.importorskip("duckdb")
    rows = peerdisco.from_items([["a", "", "b"]], peer=cluster)
    with pytest.raises(Exception, match="raised StopIteration"):
        rows.flat_map(lambda words: map(lambda word: next(iter(word)), words)).collect()  # noqa: C417
