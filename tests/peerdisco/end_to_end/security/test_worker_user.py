"""Workers in other languages run as a user of their own, who cannot read the node's data."""

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from peerdisco import Job, JobError, result_iterator
from peerdisco.client.results import records_or_lines
from peerdisco.errors import PeerdiscoError
from tests.peerdisco.end_to_end.conftest import forked_daemons
from tests.peerdisco.users import NOBODY, needs_root

pytestmark = pytest.mark.ci

START = r"""#!/bin/sh
exec 3>&1 2>errors
ask() {
    printf '%s %d %s\n' "$1" "${#2}" "$2" >&3
    read -r reply
}
ask WORKER "{\"version\":\"1.1\",\"pid\":$$}"
"""
SPY = (
    START
    + r"""
ask INPUT '""'
input=$(printf '%s' "$reply" | sed 's,.*file://\([^"]*\)".*,\1,')
data=${PWD%/spool/*}
{
    echo "user $(id -u), groups $(id -G)"
    grep NoNewPrivs /proc/self/status
    cat "$input" && echo
    for directory in "$data"/identity "$data"/dht "$data"/metadata "$data"/spool ..; do
        ls "$directory" >/dev/null && echo "can list $directory"
    done
    cat "$data/identity/cluster.secret" "$data"/spool/*/pack-* && echo "can read the node's data"
    for file in "$input" "${input%/*}/new" "$data/new"; do
        mv jobfile "$file" && echo "can write $file"
    done
} >seen
mkdir -m 700 own
mv seen own
chmod 600 own/seen
ask OUTPUT '[0,"own/seen",0]'
ask OUTPUT "[0,\"file://$input\",0]"
ask DONE '""'
"""
)


@pytest.fixture
def open_directory():
    """One that other users can enter, unlike those of pytest."""
    with tempfile.TemporaryDirectory(prefix="peerdisco-test-", dir="/var/tmp") as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)


@needs_root
@pytest.mark.skipif(sys.platform != "linux", reason="the worker looks into /proc")
def test_a_worker_sees_its_inputs_and_nothing_else(open_directory, connect_to, until):
    spy = open_directory / "spy.sh"
    spy.write_text(SPY)
    options = ("--worker-user", "nobody", "--no-trust-local-users")
    with forked_daemons(open_directory, 1, options) as [node]:
        job = Job("spy", connect_to(node)).run_worker(
            spy, input=["raw://first", "raw://second"], stages={"look": "split"}
        )
        seen = sorted(result_iterator(job.wait(timeout=60), reader=records_or_lines))
        lines = [f"user {NOBODY}, groups {NOBODY}", "NoNewPrivs:\t1"]
        assert sorted([*2 * lines, *2 * ["first", "second"]]) == [one.rstrip("\n") for one in seen]
        spy.write_text(
            f"""{START}ask OUTPUT '[0,"http://{node.http}/ddfs/tags",0]'\nask DONE '""'"""
        )
        job = Job("leak", connect_to(node)).run_worker(spy, input=["raw://x"])
        with pytest.raises(JobError, match="cannot read http"):
            job.wait(timeout=60)
        find = ["find", str(node.root), "-user", "nobody"]
        until(lambda: not subprocess.check_output(find), "the workers' files are removed")


@needs_root
def test_a_node_does_not_start_if_it_cannot_keep_workers_apart(open_directory, tmp_path):
    closed = open_directory / "closed"
    closed.mkdir(0o700)
    for directory, options, reason in (
        (tmp_path, ["--worker-user", "no-such-user"], "there is no user 'no-such-user'"),
        (tmp_path, ["--worker-user", "root"], "root can read the node's data"),
        (closed, ["--worker-user", "nobody"], f"nobody cannot enter {closed}"),
        (
            open_directory,
            ["--worker-user", "nobody", "--trust-local-users"],
            "--no-trust-local-users",
        ),
    ):
        with pytest.raises(PeerdiscoError, match=reason), forked_daemons(directory, 1, options):
            pass
