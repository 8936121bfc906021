"""Inputs with names, and a reader and a map for each."""

import csv
import json
from collections import Counter
from functools import partial

import pytest
from click.testing import CliRunner

from peerdisco import BadInput, BadJob, Job, Stage, csv_reader
from peerdisco.cli.start import peerdisco
from peerdisco.functions import file_reader, json_reader, sum_reduce, this_input_name

ORDERS = [{"user": f"u{n % 7}", "note": f'two\nlines, "{n}"'} for n in range(60)]
USERS = [{"user": f"u{n}", "city": f"c{n % 3}"} for n in range(7)]
READERS = {"orders": csv_reader, "users": json_reader}
COUNTS = Counter(
    [("orders", one["user"]) for one in ORDERS] + [("users", one["user"]) for one in USERS]
)


@pytest.fixture
def inputs(tmp_path):
    with (tmp_path / "orders.csv").open("w", newline="") as file:
        writer = csv.DictWriter(file, ["user", "note"])
        writer.writeheader()
        writer.writerows(ORDERS)
    for number, user in enumerate(USERS[:2]):
        (tmp_path / f"users-{number}.jsonl").write_text(json.dumps(user))
    (tmp_path / "users-2.jsonl").write_text("\n".join(map(json.dumps, USERS[2:])))
    return {"orders": tmp_path / "orders.csv", "users": [str(tmp_path / "users-*.jsonl")]}


@pytest.fixture(params=["inline", None])
def run(request):
    cluster = None if request.param else request.getfixturevalue("cluster")
    return lambda **options: Job("named", cluster).run(runner=request.param, **options)


def by_name(row, params):
    yield (this_input_name(), row["user"]), 1


def count_rows(rows, params):
    return Counter((this_input_name(), row["user"]) for row in rows).items()


def write_rows(interface, state, label, rows):
    for row in rows:
        interface.output(0).add((this_input_name(), row["user"]), 1)


def names(entry, params):
    yield this_input_name(), 1


def totals(job):
    found = Counter()
    for key, count in job.result():
        found[key] += count
    return found


def test_each_input_has_its_reader_and_functions_learn_its_name(run, inputs):
    assert COUNTS == totals(run(inputs=inputs, map_reader=READERS, map=by_name, reduce=sum_reduce))
    assert COUNTS == totals(run(inputs=inputs, reduce_reader=READERS, reduce=count_rows))
    for grouping, combine in ("split", False), ("group_all", False), ("group_node", True):
        stage = Stage("read", process=write_rows, input_chain=READERS, combine=combine)
        assert COUNTS == totals(run(inputs=inputs, pipeline=[(grouping, stage)]))


def test_each_input_may_have_its_map(run, inputs):
    maps = {
        "users": lambda row, params: [(row["city"], params)],
        "orders": lambda row, params: [(row["note"], 1)],
    }
    expected = Counter([one["note"] for one in ORDERS] + 2 * [one["city"] for one in USERS])
    assert expected == totals(run(inputs=inputs, map_reader=READERS, map=maps, params=2))


def test_one_file_under_three_names_is_split_as_each_reader_allows(inputs):
    readers = {"rows": csv_reader, "lines": None, "whole": file_reader}
    stage = Stage(
        process=lambda out, state, label, entries: out.output(0).add(
            this_input_name(), len(list(entries))
        ),
        input_chain=readers,
    )
    given = dict.fromkeys(readers, inputs["orders"])
    run = partial(Job().run, runner="inline", inputs=given)
    expected = {"rows": 60, "lines": 121, "whole": 1}
    assert expected == totals(run(map_reader=readers, map=names))
    job = run(pipeline=[("split", stage)])
    assert expected == totals(job)
    tasks = Counter(name for name, _ in job.result())
    assert tasks["rows"] > 1 == tasks["lines"]  # Only the first part would have the header.


def test_tags_and_results_keep_their_names_also_when_run_again(cluster, ddfs, inputs):
    ddfs.chunk("inner", [str(inputs["orders"])])
    ddfs.tag("outer", ["tag://inner"])
    earlier = Job("earlier", cluster).run(
        input=["raw://a"], map=lambda *_: [(1, 2)], temporary=True
    )
    given = {"a": "tag://inner", "b": "outer", "c": "inner", "d": earlier.wait(), "e": "raw://x"}
    readers = dict.fromkeys(given) | {"a": csv_reader}
    job = Job("tags", cluster).run(inputs=given, map_reader=readers, map=names)
    expected = {"a": 60, "b": 121, "c": 121, "d": 1, "e": 1}
    assert expected == totals(job)
    assert expected == totals(Job(cluster.rerun(job.name), cluster))
    assert {"a"} == set(dict(job.debug("map:0")))
    assert {"b"} == set(dict(Job(job.name, cluster).debug("map:1", trusted=True)))


PROGRAM = """
from peerdisco.functions import json_reader

map_reader = {"json": json_reader, "text": None}
map = {name: lambda entry, params: [(entry, 1)] for name in map_reader}
"""


@pytest.mark.ci
def test_the_command_line_takes_named_inputs(cluster, servers, tmp_path):
    (tmp_path / "named_program.py").write_text(PROGRAM)
    inputs = repr({"json": "raw://1", "text": "raw://1"})
    words = ["job", "submit", str(tmp_path / "named_program.py"), "-P", "inputs", inputs]
    done = CliRunner().invoke(peerdisco, words, env={"PEERDISCO": servers.addresses[0]})
    assert {1: 1, "1": 1} == totals(Job(done.output.strip(), cluster))


def test_a_failure_shows_the_record_of_the_inputs_own_map(cluster):
    maps = {"good": names, "bad": lambda text, params: [(int(text), 1)]}
    job = Job("fails", cluster).run(inputs={"good": "raw://1", "bad": "raw://x"}, map=maps)
    assert "text = 'x'" in str(job.exception().__cause__)
    with pytest.raises(ValueError, match="invalid literal"):
        job.debug()


@pytest.mark.ci
def test_this_input_name_raises_when_no_named_input_is_being_read():
    def pairs(file, size, url):
        yield this_input_name(), 1

    def asks(records, params):
        return [(this_input_name(), 1) for _ in records]

    run = partial(Job().run, runner="inline", inputs={"b": "raw://1", "a": "raw://2"})
    assert {"a": 1, "b": 1} == totals(run(reduce_reader=pairs, reduce=sum_reduce, sort=True))
    for options in {"reduce_reader": pairs, "sort": True}, {"map": names}:
        with pytest.raises(LookupError, match="no named input is being read"):
            run(reduce=asks, **options)


@pytest.mark.quick
def test_a_dict_passed_as_input_is_treated_as_a_list_of_its_keys():
    run = partial(Job().run, runner="inline", map=lambda text, params: [(text, 1)])
    assert {"a": 1} == totals(run(input={"raw://a": "raw://b"}))


@pytest.mark.ci
def test_names_that_are_passed_as_input_get_a_hint(cluster):
    with pytest.warns(UserWarning, match="pass it as inputs"), pytest.raises(BadInput):
        Job("hint", cluster).run(input={"orders": "orders.csv"}, map=names)


NAMED = {"orders": "missing.csv", "users": "missing.jsonl"}
CHAINED = Stage("chained", process=write_rows, input_chain=READERS)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"map_reader": READERS | {"order": len}}, "names 'order'.*did you mean orders"),
        ({"map_reader": {"orders": csv_reader}}, "map_reader lacks the input 'users'"),
        ({"map_reader": READERS | {"users": "json"}}, "of the input 'users' must be a function"),
        ({"map": {"orders": names, "users": None}}, "of the input 'users' must be a function"),
        ({"map": {"orders": names, "users": lambda row: []}}, "map must take"),
        ({"reduce_reader": READERS}, "pass their readers as map_reader"),
        ({"map": None, "reduce": count_rows, "map_reader": READERS}, "as reduce_reader"),
        ({"input": ["a"]}, "both input and inputs"),
        ({"inputs": ["a"]}, "without names, use input"),
        ({"inputs": {}}, "must map names to inputs"),
        ({"inputs": {1: "a"}}, "invalid name of an input"),
        ({"inputs": None, "input": NAMED, "map_reader": READERS}, "the inputs have no names"),
        ({"map": None, "inputs": {"orders": "a"}, "pipeline": [("split", CHAINED)]}, "'users'"),
        ({"map": None, "inputs": None, "pipeline": [("split", CHAINED)]}, "first stage of a job"),
        ({"map": None, "pipeline": [CHAINED]}, "must be a pair"),
    ],
)
def test_mistakes_are_refused_before_any_file_is_looked_for(options, message):
    with pytest.raises(BadJob, match=message):
        Job().run(**{"runner": "inline", "inputs": NAMED, "map": names, **options})
