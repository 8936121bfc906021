"""An emulated arm64 machine passes the native tests, and shares jobs with x86-64 nodes.

`make test-arm` runs this file. `ARM` names the folder that `install` has filled.
"""

import datetime as dt
import os
import platform
import random
import subprocess
import time
from collections import Counter
from decimal import Decimal
from pathlib import Path

import duckdb
import pyarrow as pa
import pytest
from pyarrow import parquet

import peerdisco
from peerdisco.demo.nodes import DaemonProcess, daemons, join_token_of
from peerdisco.functions import sum_reduce
from peerdisco.jobpack import PYTHON

pytestmark = pytest.mark.timeout(900)

ARM = Path(os.environ["ARM"])
ARM_PYTHON = ARM / f"python/bin/python{PYTHON}"
MACHINES = {"x86_64", "aarch64"}
WAIT_S_MAX = 180
FILES = 6


class ArmDaemon(DaemonProcess):
    def _launch(self, arguments, environment, log):
        # In the checkout, Python would import the source instead of the arm64 installation.
        return subprocess.Popen(
            [ARM_PYTHON, "-m", "peerdisco", *arguments],
            stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment, cwd=self.root,
        )  # fmt: skip


@pytest.fixture(scope="module")
def peer(tmp_path_factory):
    """The client port of an arm64 node, which has joined two x86-64 nodes."""
    root = tmp_path_factory.mktemp("nodes")
    options = ("--slots", "1")
    with daemons(root, 2, options) as nodes:
        node = ArmDaemon(root, "arm", options)
        try:
            node.start(join_token_of(nodes[0]))
            node.wait_ready(3, WAIT_S_MAX)
            yield node.http
        finally:
            node.stop()


@pytest.fixture
def meet(tmp_path):
    """A function for tasks, which returns once tasks of both architectures have called it."""
    folder = tmp_path / "machines"
    folder.mkdir()

    def meet():
        from peerdisco import native

        assert native.loops is not None, native.missing
        (folder / platform.machine()).touch()
        deadline = time.monotonic() + WAIT_S_MAX
        while set(os.listdir(folder)) != MACHINES:
            assert time.monotonic() < deadline
            time.sleep(0.1)
        return platform.machine()

    return meet


def make_columns():
    """Keys of the types whose hashes or encodings could differ between architectures."""
    rng = random.Random(1)
    numbers = [rng.randrange(-(2**63), 2**63) >> rng.randrange(64) for _ in range(200)]
    return {
        "integer": numbers,
        "real": [number / 7 for number in numbers],
        "string": [f"é{number}😀" for number in numbers],
        "binary": [number.to_bytes(8, signed=True) for number in numbers],
        "day": [dt.date(2000, 1, 1) + dt.timedelta(number % 9000) for number in numbers],
        "amount": [Decimal(number % 10**9) / 100 for number in numbers],
    }


def test_the_native_tests_pass():
    """The tests of arenas are left out: QEMU ignores memory limits, and adds its own mappings."""
    command = [ARM_PYTHON, "-m", "pytest", "-q", "-n", "2", "--timeout", "600"]
    command += ["tests/peerdisco/native/test_loops.py"]
    done = subprocess.run(command, cwd=ARM / "checkout", capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "skipped" not in done.stdout


def test_both_architectures_send_a_key_to_the_same_reducer(peer, meet):
    columns = make_columns().values()
    keys = [*(key for column in columns for key in column), *zip(*columns, strict=True)]

    def count(_entry, _params):
        yield meet(), 1
        yield from ((key, 1) for key in keys)

    inputs = [f"raw://{number}" for number in range(FILES)]
    job = peerdisco.Job("keys", peer).run(
        input=inputs, map=count, reduce=sum_reduce, partitions=7, backups=False
    )
    results = list(job.result())
    assert MACHINES == {key for key, _ in results if key in MACHINES}
    counts = [pair for pair in results if pair[0] not in MACHINES]
    assert Counter(Counter(keys * FILES).items()) == Counter(counts)


def test_a_query_on_both_architectures_equals_duckdb(peer, meet, tmp_path):
    table = pa.table(make_columns())
    for number in range(FILES):
        parquet.write_table(table, tmp_path / f"{number}.parquet")
    pattern = f"{tmp_path}/*.parquet"

    def add_machine(batch):
        return batch.append_column("machine", pa.repeat(meet(), len(batch)))

    rows = peerdisco.read(f"file://{pattern}", peer=peer).map_batches(
        add_machine, rows=100, parallel=True
    )
    totals = rows.group_by(*table.column_names).agg(n="count(*)")
    result = totals.sort("integer").to_arrow(partitions=7, backups=False)
    query = f"select *, count(*) as n from '{pattern}' group by all order by integer"
    assert duckdb.sql(query).to_arrow_table().to_pylist() == result.to_pylist()
