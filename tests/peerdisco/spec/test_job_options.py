"""The table of job options agrees with everything that it describes."""

import inspect

import pytest

from peerdisco import Job
from peerdisco.messages import JobSpec, RunOptions
from peerdisco.spec.job_options import OPTIONS, Destination, Source, checked, wire_version
from peerdisco.spec.wire_versions import OLDEST_WIRE
from peerdisco.worker.loading import WorkerOptions

pytestmark = pytest.mark.ci

STAGE_OPTIONS = """map reduce combiner partition sort map_init map_reader reduce_init reduce_reader
map_input_stream map_output_stream reduce_input_stream reduce_output_stream"""
FROM_BOTH = f"""{STAGE_OPTIONS} input partitions params pipeline save_results required_files
required_modules output_format output_columns split_size cpus gpus"""


def test_run_has_the_parameters_and_defaults_of_the_table():
    _, *parameters = inspect.signature(Job.run).parameters.values()
    expected = {name: repr(option.default) for name, option in OPTIONS.items()}
    assert expected == {one.name: repr(one.default) for one in parameters}


def test_the_help_of_run_describes_every_option():
    assert all(f"{name}: {one.help}" in Job.run.__doc__ for name, one in OPTIONS.items())


@pytest.mark.parametrize(
    ("destination", "fields"),
    [
        (Destination.SPEC, JobSpec.__struct_fields__),
        (Destination.RUN_OPTIONS, RunOptions.__struct_fields__),
        # Each task unpickles its own parameters; modules have their effect by being unpickled.
        (Destination.WORKER, (*WorkerOptions.__dataclass_fields__, "params", "required_modules")),
    ],
)
def test_every_option_has_a_field_at_its_destination(destination, fields):
    sent = {one.field or name for name, one in OPTIONS.items() if one.destination is destination}
    assert sent <= set(fields)


@pytest.mark.parametrize(
    ("source", "names"),
    [
        (Source.CLASS, f"{FROM_BOTH} save owner profile status_interval"),
        (Source.MODULE, f"{FROM_BOTH} encoding isolated"),
    ],
)
def test_only_the_listed_class_and_module_attributes_are_read_as_options(source, names):
    """A program may have an attribute such as `cache` or `timeout` for purposes of its own."""
    assert set(names.split()) == {name for name, one in OPTIONS.items() if source in one.sources}


def test_only_options_that_have_an_effect_need_newer_nodes(monkeypatch):
    defaults = {name: option.default for name, option in OPTIONS.items()}
    newer = OPTIONS["temporary"]._replace(wire=OLDEST_WIRE + 1)
    monkeypatch.setattr("peerdisco.spec.job_options._TABLE", [OPTIONS["retries"], newer])
    assert OLDEST_WIRE == wire_version(checked(defaults | {"retries": 0}))
    assert OLDEST_WIRE + 1 == wire_version(checked(defaults | {"temporary": True}))


def test_attributes_choose_the_format_and_the_columns_of_an_output(tmp_path):
    class Lengths(Job):
        input = ("raw://four",)
        output_format = "csv"
        output_columns = "word,length"

        @staticmethod
        def map(line, params):
            yield line, len(line)

    Lengths().run(output=f"file://{tmp_path}/out", runner="inline").wait()
    (part,) = tmp_path.glob("out/*.csv")
    assert part.read_text().split() == ["word,length", "four,4"]
