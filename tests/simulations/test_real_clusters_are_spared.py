"""Loading or running a user's job for a simulation changes nothing in a real cluster."""

import sys

import pytest

from peerdisco import DDFS
from peerdisco.errors import PeerdiscoError
from peerdisco_sim.userjob.load import load_program

pytestmark = pytest.mark.ci

CALLS = {
    "tag": "peerdisco.DDFS().tag('ledger', [['raw://a']])",
    "table": "peerdisco.from_items([1]).write('tag://ledger', mode='append')",
    "inline": "peerdisco.from_items([1]).write(f'file://{__file__}.parquet/', runner='inline')",
}


@pytest.fixture
def ddfs(whole_node, monkeypatch):
    monkeypatch.setenv("PEERDISCO", whole_node.address)
    monkeypatch.setattr(sys, "path", [*sys.path])
    return DDFS()


@pytest.mark.parametrize("call", CALLS)
def test_the_top_level_code_of_a_file_cannot_use_the_cluster(ddfs, tmp_path, call):
    pytest.importorskip("duckdb")
    program = tmp_path / "unguarded_load.py"
    program.write_text(f"import peerdisco\n{CALLS[call]}\n")
    with pytest.raises(PeerdiscoError, match=r"must not use a real cluster.*__main__"):
        load_program(program)
    assert not ddfs.exists("ledger")
    assert not list(tmp_path.glob("*.parquet"))


def test_the_functions_of_a_job_cannot_use_the_cluster(ddfs, simulate_job):
    def record(line, params):
        DDFS().tag("ledger", [["raw://a"]])
        yield line, 1

    with pytest.raises(PeerdiscoError, match="must not use a real cluster"):
        simulate_job({"map": record}, input=["raw://a"])
    assert not ddfs.exists("ledger")
