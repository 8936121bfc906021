"""Settings of a job beside its functions: refused by name when they are wrong."""

import math
from functools import partial

import pytest

from peerdisco import BadJob
from peerdisco.client.jobs.planning import plan_job
from peerdisco.functions import csv_reader, json_reader
from peerdisco.messages import RunOptions

pytestmark = pytest.mark.quick


def words(line, params):
    return [(word, 1) for word in line.split()]


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("map_input_stream", 7, "map_input_stream must be a list of functions; got 7"),
        ("reduce_output_stream", [words, "x"], "reduce_output_stream must be a list of functions"),
        ("required_files", ["none.bin"], "cannot read none.bin, one of required_files"),
        ("required_files", {"/etc/x": b""}, "required_files must map relative paths to bytes"),
        ("required_files", {"a/../../x": b""}, "required_files must map relative paths to bytes"),
        ("required_files", {"": b""}, "required_files must map relative paths to bytes"),
        ("required_files", {7: b""}, "required_files must map relative paths to bytes; got 7"),
        ("required_files", {"a": "text"}, "required_files must map relative paths to bytes"),
        ("required_files", 7, "required_files must be a list of files or a mapping"),
        ("required_modules", [7], "required_modules must be a list of names of modules"),
        ("required_modules", "no_such.module", "cannot import no_such.module"),
        ("status_interval", -1, "status_interval must be a number of entries; got -1"),
        ("status_interval", "often", "status_interval must be a number of entries"),
        ("schemes", {"db": 7}, "schemes must map schemes of URLs to functions"),
        ("reduce", "add", "reduce must be a function; got 'add'"),
        ("encoding", "utf-9", "unknown text encoding 'utf-9'"),
        ("retries", -1, "retries must be an integer from 0 to 100; got -1"),
        ("retries", 1.5, "retries must be an integer"),
        ("retries", True, "retries must be an integer"),
        ("retry_on", 404, "retry_on must be a list of exception classes; got 404"),
        ("retry_on", [ValueError("x")], "retry_on must be a list of exception classes"),
        ("timeout", 0, "timeout must be a number of seconds above 0"),
        ("timeout", float("nan"), "timeout must be a number of seconds above 0"),
        ("timeout", "1h", "timeout must be a number of seconds above 0"),
        ("memory", "1M", "memory must be a number of bytes or a size such as '2G', at least 64M"),
        ("memory", "much", "memory must be a number of bytes or a size"),
        ("max_failed_inputs", 1, "max_failed_inputs must be a fraction from 0 to below 1"),
        ("max_failed_inputs", "1%", "max_failed_inputs must be a fraction from 0 to below 1"),
        ("max_cores", 0, "max_cores must be an integer of 1 or more; got 0"),
        ("priority", 10_000, "priority must be an integer from -1000 to 1000"),
    ],
)
def test_a_bad_setting_is_refused_by_name(name, value, reason):
    with pytest.raises(BadJob, match=reason):
        plan_job({"map": words, name: value})


@pytest.mark.parametrize("size", ["1536M", "1.5G", "1.5 GB", "1536MiB"])
def test_memory_sizes_accept_common_unit_spellings(size):
    assert 1536 << 20 == plan_job({"map": words, "memory": size}).options.memory_bytes


def test_files_travel_under_the_paths_where_tasks_find_them(tmp_path):
    (tmp_path / "model.bin").write_bytes(b"model")
    for given, expected in (
        ([str(tmp_path / "model.bin")], {"lib/model.bin": b"model"}),
        (tmp_path / "model.bin", {"lib/model.bin": b"model"}),
        ({"deep/er.txt": b"x"}, {"deep/er.txt": b"x"}),
    ):
        plan = plan_job({"map": words, "required_files": given})
        assert expected == plan.functions["required_files"]


def test_no_file_takes_the_place_of_another(tmp_path):
    paths = [tmp_path / name / "model.bin" for name in "ab"]
    for path in paths:
        path.parent.mkdir()
        path.touch()
    with pytest.raises(BadJob, match="two of required_files have the same name"):
        plan_job({"map": words, "required_files": paths})
    assert plan_job({"map": words, "required_files": [paths[0], str(paths[0])]})


def test_files_are_cut_only_where_the_first_stage_reads_lines():
    assert plan_job({"map": words}).splits
    assert plan_job({"map": words, "map_reader": json_reader}).splits
    assert plan_job({"map": words, "map_reader": partial(csv_reader, header=False)}).rows
    assert not plan_job({"map": words, "map_reader": partial(csv_reader, encoding="cp1252")}).splits
    assert not plan_job({"map": words, "map_reader": words}).splits
    assert not plan_job({"map": words, "map_input_stream": words}).splits
    assert not plan_job({"reduce": words}).splits


def test_an_option_for_a_missing_function_causes_a_warning():
    warnings = plan_job({"map": words, "sort": True, "reduce_init": words}).functions["warnings"]
    assert (
        "sort has no effect: the job has no reduce function",
        "reduce_init has no effect: the job has no reduce function",
    ) == warnings
    assert "warnings" not in plan_job({"map": words, "sort": False}).functions


def test_failures_and_resources_are_set_for_a_job():
    """Sizes have units, and infinity switches a default of the cluster off."""
    given = {"retries": 0, "timeout": math.inf, "memory": "2G", "max_failed_inputs": 0.01}
    plan = plan_job({"map": words, **given, "max_cores": 3, "priority": -5})
    assert RunOptions(0, 0.0, 2 << 30, 0.01, 3, -5) == plan.options
    assert RunOptions() == plan_job({"map": words}).options


def test_one_class_of_exceptions_needs_no_list():
    class Busy(Exception):
        pass

    assert (Busy,) == plan_job({"map": words, "retry_on": Busy}).functions["retry_on"]


def test_max_failed_inputs_requires_a_map_function():
    with pytest.raises(BadJob, match="max_failed_inputs needs a map"):
        plan_job({"reduce": words, "max_failed_inputs": 0.1})
