"""`sort="total"`, judged by Python's `sorted` and by Arrow's sort."""

import math
import random
import re
from collections import Counter
from dataclasses import dataclass
from datetime import date, timedelta
from functools import partial
from itertools import chain, pairwise

import pytest

from peerdisco import BadJob, Columns, Command, Job, JobError, result_iterator
from peerdisco.dataflow.errors import BadRecord
from peerdisco.functions import Task, parquet_reader, put, sum_combiner, sum_reduce
from peerdisco.worker import local


def given(entry, params):
    yield from params[int(entry)]


def run(pieces, partitions=4, peer=None, **options):
    """A job whose maps each yield the records of one piece."""
    options = {"map": given, "runner": None if peer else "inline", "sort": "total"} | options
    inputs = [f"raw://{number}" for number in range(len(pieces))]
    return Job("order", peer=peer).run(
        input=inputs, params=pieces, partitions=partitions, **options
    )


def cut(keys, count=5):
    pairs = [(key, serial) for serial, key in enumerate(keys)]
    step = -(-len(pairs) // count)
    return [pairs[start : start + step] for start in range(0, len(pairs), step)]


def sizes_of_sorted(job, pieces):
    """Checks the results, and returns their sizes."""
    urls = job.wait()
    results = [list(result_iterator(urls[at : at + 1])) for at in range(len(urls))]
    found, truth = list(chain(*results)), list(chain(*pieces))
    assert sorted(key for key, _ in truth) == [key for key, _ in found]
    assert sorted(value for _, value in truth) == sorted(value for _, value in found)
    assert all(one[-1][0] < other[0][0] for one, other in pairwise(results))
    return list(map(len, results))


@dataclass(frozen=True, order=True)
class Version:
    major: int
    minor: int


KEYS = {
    "bytes": lambda draws: draws.randbytes(10),
    "long texts": lambda draws: f"https://example.org/{draws.choice('aé😀')}{draws.random():.12f}",
    "integers": lambda draws: draws.randrange(-(1 << 63), 1 << 63),
    "mixed numbers": lambda draws: draws.choice((int, float))(draws.gauss(0, 1e3)),
    "tuples": lambda draws: (draws.choice("ab"), draws.random()),
    "lists": lambda draws: [draws.randrange(30), draws.randrange(30)],
    "dates": lambda draws: date(2000, 1, 1) + timedelta(draws.randrange(9000)),
    "objects": lambda draws: Version(draws.randrange(30), draws.randrange(30)),
}


@pytest.mark.ci
@pytest.mark.parametrize("kind", KEYS)
def test_any_comparable_keys_are_sorted_into_even_partitions(kind):
    draws = random.Random(kind)
    pieces = cut([KEYS[kind](draws) for _ in range(2000)])
    sizes = sizes_of_sorted(run(pieces), pieces)
    assert len(sizes) == 4
    assert max(sizes) < 550


def test_a_heavy_key_stays_together_and_the_others_share_the_rest():
    pieces = cut([*range(1500), *[500] * 5000])
    assert [500, 5001, 500, 499] == pytest.approx(sizes_of_sorted(run(pieces), pieces), abs=30)


def test_partitions_are_balanced_for_inputs_of_unequal_sizes():
    spans = [range(30_000), *[range(-300, 0)] * 9]
    job = run(spans, map=lambda entry, params: ((key, 0) for key in params[int(entry)]))
    pieces = [[(key, 0) for key in span] for span in spans]
    assert max(sizes_of_sorted(job, pieces)) < 1.15 * 32_700 / 4


@pytest.mark.parametrize("pieces", [[[]], [[], [(1, 1)], []], [[(1, 1)] * 9], [[(2, 1), (1, 1)]]])
@pytest.mark.parametrize("partitions", [None, 7, "auto"])
def test_total_sort_works_with_few_or_no_records(pieces, partitions):
    sizes_of_sorted(run(pieces, partitions), pieces)


@pytest.mark.parametrize("order", ["random", "descending"])
def test_sampling_maps_only_a_small_part_of_a_file_twice(tmp_path, order):
    keys = list(range(200_000))[:: -1 if order == "descending" else 1]
    if order == "random":
        random.Random(1).shuffle(keys)
    (tmp_path / "keys").write_text("".join(f"{key:019d}\n" for key in keys))
    calls = Counter()

    def number(line, params):
        calls[Task.stage] += 1
        return [(int(line), 0)]

    job = Job("order").run(
        input=[(tmp_path / "keys").as_uri()] + ["raw://0"] * 63,
        map=number,
        sort="total",
        partitions=4,
        runner="inline",
    )
    assert max(sizes_of_sorted(job, [[(key, 0) for key in keys + [0] * 63]])) < 1.3 * 50_000
    assert calls["map"] < 1.05 * len(keys)


@pytest.mark.quick
def test_nan_comes_last():
    keys = [(at % 3, math.nan if at % 7 == 0 else float(at)) for at in range(300)]
    found = [key for key, _ in run(cut(keys)).result()]
    truth = sorted(keys, key=lambda key: (key[0], math.inf if key[1] != key[1] else key[1]))
    assert repr(truth) == repr(found)


@pytest.mark.ci
def test_keys_without_an_order_are_refused():
    with pytest.raises(BadRecord, match="comparable keys"):
        run([[(1, 1), (2, 1)], [("a", 1), ("b", 1)]])


def negating(key, value, buffer, done, params):
    return None if done else [(-key, value)]


@pytest.mark.ci
def test_combiners_keep_the_order_even_if_they_change_keys():
    pieces = cut([at % 100 - 50 for at in range(1000)])
    found = [key for key, _ in run(pieces, combiner=negating).result()]
    assert sorted(-key for key, _ in chain(*pieces)) == found
    sums = Counter()
    for key, value in chain(*pieces):
        sums[key] += value
    job = run(pieces, combiner=sum_combiner, reduce=sum_reduce)
    assert sorted(sums.items()) == list(job.result())


def test_a_map_that_needs_every_entry_is_warned_of_and_works(tmp_path, capsys, recwarn):
    (tmp_path / "keys").write_text("".join(f"{key}\n" for key in range(20_000)))

    def consecutive(line, params):
        params.append(int(line))
        assert params[-1] == len(params) - 1
        yield -params[-1], 0

    job = Job("order").run(
        input=[(tmp_path / "keys").as_uri()],
        map=consecutive,
        params=[],
        sort="total",
        partitions=2,
        runner="inline",
    )
    assert list(range(-19_999, 1)) == [key for key, _ in job.result()]
    assert "may be uneven" in capsys.readouterr().err + str([one.message for one in recwarn])


@pytest.mark.quick
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"partition": lambda key, count, params: 0}, "cannot have a partition"),
        ({"reduce": Command("cat")}, "cannot have a Command"),
        ({"map": None, "reduce": sum_reduce}, "needs a map"),
    ],
)
def test_options_incompatible_with_total_sort_are_refused(options, message):
    with pytest.raises(BadJob, match=message):
        run([[]], **options)


# Tables


def tables_of(kind, rows=3000):
    pa = pytest.importorskip("pyarrow")
    draws = random.Random(kind)

    def column(*odd):
        return [draws.choice(odd) if odd and draws.random() < 0.1 else draws.randrange(-500, 500)
                for _ in range(rows)]  # fmt: skip

    sizes = [f"size {number}" for number in range(40, 0, -1)]
    keys = {
        "integers": lambda: {"a": column()},
        "floats": lambda: {"a": pa.array(column(math.nan, -0.0, math.inf), pa.float64())},
        "nulls": lambda: {"a": pa.array(column(None, math.nan), pa.float64())},
        "times": lambda: {"a": pa.array(column(), pa.timestamp("ns", "Europe/Oslo"))},
        "several": lambda: {"a": [str(one % 3) for one in column()], "b": column(None)},
        "categories": lambda: {
            "a": pa.DictionaryArray.from_arrays([n % 40 for n in column()], sizes, ordered=True)
        },
    }[kind]()
    table = pa.table({**keys, "serial": range(rows)})
    plain = table.set_column(0, "a", keys["a"].indices) if kind == "categories" else table
    ranks = plain.sort_by([(name, "ascending") for name in keys]).select(list(keys))
    return table, list(keys), plain, ranks


def by_parts(records, params):
    for part in records.parts():
        yield Columns(part.to_arrow())


def by_pairs(records, params):
    return ((serial, None) for _, serial in records)


@pytest.mark.quick("integers-None", "floats-by_pairs")
@pytest.mark.parametrize(
    ("kind", "reduce"),
    [
        ("integers", None),
        ("floats", None),
        ("floats", by_pairs),
        ("nulls", by_parts),
        ("times", by_pairs),
        ("several", None),
        ("several", by_parts),
        ("categories", by_parts),
        ("categories", by_pairs),
    ],
)
def test_tables_are_sorted_by_their_keys_also_beyond_memory(kind, reduce, monkeypatch):
    table, keys, plain, truth = tables_of(kind)
    monkeypatch.setattr(local, "MEMORY_BYTES_MAX", 12_000)
    pieces = [[Columns(table.slice(start, 1000), keys=keys)] for start in (0, 1000, 2000)]
    job = run(pieces, reduce=reduce)
    result = job.result()
    serials = [key for key, _ in result] if reduce is by_pairs else result.to_arrow()["serial"]
    assert list(range(3000)) == sorted(table.take(serials)["serial"].to_pylist())
    assert repr(truth.to_pydict()) == repr(plain.take(serials).select(keys).to_pydict())
    assert len(job.wait()) == 4


@pytest.mark.ci
@pytest.mark.parametrize("is_sorted", [False, True])
def test_parquet_files_count_by_their_rows_and_little_is_read_twice(tmp_path, is_sorted):
    np, pa, pq = map(pytest.importorskip, ("numpy", "pyarrow", "pyarrow.parquet"))
    keys = np.arange(300_000) if is_sorted else np.random.default_rng(1).permutation(300_000)
    pq.write_table(pa.table({"key": keys}), tmp_path / "large.parquet")
    pq.write_table(pa.table({"key": -1 - keys[keys < 100_000]}), tmp_path / "small.parquet")
    rows = Counter()

    def by_key(batch, params):
        rows[Task.stage] += len(batch)
        yield Columns(batch, keys="key")

    job = Job("order").run(
        input=[path.as_uri() for path in sorted(tmp_path.iterdir())],
        map_reader=partial(parquet_reader, batch_rows=2000),
        map=by_key,
        sort="total",
        partitions=4,
        runner="inline",
    )
    assert (np.arange(-100_000, 300_000) == job.result().to_arrow()["key"].to_numpy()).all()
    assert max(sum(1 for _ in result_iterator([urls])) for urls in job.wait()) < 110_000
    assert is_sorted or rows["map"] < 420_000


@pytest.mark.quick
def test_join_tables_are_partitioned_alike_despite_different_key_names_and_types():
    pa = pytest.importorskip("pyarrow")
    left = Columns(pa.table({"id": pa.array(range(99, -1, -1), pa.int32())}), "id", "left")
    right = Columns(pa.table({"ref": [float(n) for n in range(100)]}), "ref", "right")

    def join(records, params):
        return zip(
            *(records.to_arrow(name)[0].to_pylist() for name in ("left", "right")), strict=True
        )

    assert [(n, n) for n in range(100)] == list(run([[left], [right]], reduce=join).result())


@pytest.mark.quick
@pytest.mark.parametrize("partitions", [None, 3])
@pytest.mark.filterwarnings("ignore:sampling")
def test_tables_need_keys(partitions):
    pa = pytest.importorskip("pyarrow")
    with pytest.raises(BadRecord, match="columns to sort by"):
        run([[Columns(pa.table({"a": [2, 1]}))]], partitions)


# In a cluster


def test_sampling_reads_at_most_64_inputs_and_is_hidden_from_the_status(cluster):
    def noting(entry, params):
        put(f"attempt-{Task.attempt}", b"")
        return params[int(entry)]

    pieces = cut(range(1600), 80)
    job = run(pieces, peer=cluster, map=noting, temporary=True)
    assert max(sizes_of_sorted(job, pieces)) < 460
    status = job.status()
    assert [("map", 80), ("reduce", 4)] == [(one.name, one.done) for one in status.stages]
    assert len(status.side_results) == 80
    events = str(list(job.events()))
    sampled = re.findall(r"\[sample:(\d+)\]", events)  # the earliest events may be omitted
    assert 0 < len(sampled) <= 64
    assert max(map(int, sampled)) < 64
    assert sorted(pieces[70]) == sorted(job.debug("map:70"))


@pytest.mark.parametrize("as_tables", [False, True])
def test_automatic_partitions_are_ranges_too(cluster, monkeypatch, as_tables):
    monkeypatch.setattr("peerdisco.node.coordination.state.partitions.TASK_RECORDS", 500)
    yielded = pieces = cut(random.Random(1).choices(range(1000), k=3000))
    if as_tables:
        pa = pytest.importorskip("pyarrow")
        tables = (pa.table(list(zip(*piece, strict=True)), ["key", "value"]) for piece in pieces)
        yielded = [[Columns(table, "key")] for table in tables]
    sizes = sizes_of_sorted(run(yielded, "auto", cluster), pieces)
    assert 400 < max(sizes) < 600


@pytest.mark.parametrize("is_inline", [False, True])
def test_written_parts_are_sorted_in_the_order_of_their_names(cluster, tmp_path, is_inline):
    keys = random.Random(1).sample(range(600), 600)
    written = {"output": (tmp_path / "out").as_uri() + "/", "output_format": "text"}
    run(cut(keys), 12, None if is_inline else cluster, **written).wait()
    parts = sorted((tmp_path / "out").glob("part-*"))
    lines = [line for part in parts for line in part.read_text().splitlines()]
    assert (12, list(range(600))) == (len(parts), [int(line.split()[0]) for line in lines])


def test_an_error_of_the_map_names_its_own_task(cluster):
    def failing(entry, params):
        yield 1 / (2 - int(entry)), 0

    with pytest.raises(JobError) as raised:
        run([[]] * 3, peer=cluster, map=failing).wait()
    assert "map task 2" in str(raised.value)


@pytest.mark.quick
def test_debug_uses_the_partition_ranges_of_the_job(cluster):
    pieces = [[(key, 0) for key in range(600, 0, -1)], [(key, 0) for key in range(600)]]
    job = run(pieces, 3, cluster)
    job.wait()
    assert next(iter(job.debug("map:0")))[0] < 300  # the first partition comes first


@pytest.mark.quick
def test_a_job_that_fails_while_it_samples_shows_these_stages(cluster):
    job = run([[(1, 1), (2, 1)], [(None, 1)]], 3, cluster)
    with pytest.raises(JobError, match="needs comparable keys") as caught:
        job.wait()
    assert "sort=True" not in str(caught.value)
    assert [("sample", 2), ("ranges", 0)] == [(s.name, s.done) for s in job.status().sampling]
    assert 2 == cluster.tasks(job.name, 0).total
    with pytest.raises(BadJob, match="only samples"):
        job.debug()
