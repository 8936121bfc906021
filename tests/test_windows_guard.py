"""Client code uses nothing that Windows lacks. `make test-windows` runs a real Windows client."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.ci

ROOT = Path(__file__).parents[1]
CLIENT_FOLDERS = (
    *("peerdisco/cli", "peerdisco/client", "peerdisco/dataflow", "peerdisco/dataset"),
    *("peerdisco/items", "peerdisco/program", "peerdisco/spec", "peerdisco/stores"),
)
POSIX_MODULES = ("fcntl", "grp", "pwd", "resource", "termios")
POSIX_NAMES = re.compile(
    r"\bos\.(pread\w*|pwrite\w*|fork|register_at_fork|gete?[ug]id|killpg|f?chown|fchmod|uname"
    r"|sysconf|sched_\w+|posix_\w+|f?statvfs|fdatasync|set_blocking|O_CLOEXEC|O_NONBLOCK)\b"
    r"|\bsignal\.(SIG(?!INT|TERM|_)[A-Z0-9]+|pthread_\w+|alarm|pause|setitimer)\b"
    r"|\bsocket\.(AF_UNIX|MSG_DONTWAIT)\b|\bselect\.e?poll\b|\.st_blocks\b"
    rf"|\b(import|from) ({'|'.join(POSIX_MODULES)})\b(?=$| import|  #)"
    r"|\bNamedTemporaryFile\((?!.*delete=False)",  # Windows cannot open such a file by its name.
    re.MULTILINE,
)
ONLY_ON_NODES = {
    "peerdisco/client/embedded.py": {"os.register_at_fork"},
    "peerdisco/client/simulating.py": {"socket.AF_UNIX"},
    "peerdisco/client/runs/journal.py": {"signal.SIGKILL"},
    "peerdisco/client/runs/main.py": {"os.register_at_fork"},
}
AFTER_A_CHECK = {
    "peerdisco/client/local_files/in_place.py": {".st_blocks"},
    "peerdisco/cli/signals.py": {"os.set_blocking", "signal.pthread_kill"},
    "peerdisco/client/transport/forking.py": {"os.register_at_fork"},
    "peerdisco/spec/disk_space.py": {"os.fstatvfs"},
    "peerdisco/spec/input_versions.py": {"os.pread"},
}

WITHOUT_POSIX = """
import asyncio, importlib, os, pathlib, pkgutil, shutil, signal, subprocess, sys

for name in sys.argv[1:]:
    sys.modules[name] = None
del os.pread, os.pwrite, os.register_at_fork, os.fstatvfs, os.O_CLOEXEC, os.O_NONBLOCK, os.killpg
shutil._rmtree_impl = shutil._rmtree_unsafe  # as on Windows, from Python 3.13 on
for name in set(signal.Signals.__members__) - {"SIGABRT", "SIGINT", "SIGSEGV", "SIGTERM"}:
    delattr(signal, name)

for package in ("peerdisco.cli", "peerdisco.client"):
    for found in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
        if found.name != "peerdisco.client.runs.main":  # It starts a run's program on a node.
            importlib.import_module(found.name)

import peerdisco

pathlib.Path("a.csv").write_text("k\\n1\\n2\\n")
print(*peerdisco.read("a.csv").group_by().agg(n="sum(k)").collect(runner="inline"))
"""


def test_every_use_of_a_posix_name_in_client_code_is_known():
    found = {}
    for path in (path for folder in CLIENT_FOLDERS for path in (ROOT / folder).rglob("*.py")):
        if names := {match[0] for match in POSIX_NAMES.finditer(path.read_text("utf-8"))}:
            found[path.relative_to(ROOT).as_posix()] = names
    assert found == ONLY_ON_NODES | AFTER_A_CHECK


def test_a_client_loads_and_reads_a_file_without_posix(tmp_path):
    pytest.importorskip("duckdb")
    # These libraries choose their code by the platform, so they are loaded before names vanish.
    program = "import concurrent.futures.thread, duckdb, fsspec, pyarrow.parquet" + WITHOUT_POSIX
    command = [sys.executable, "-c", program, *POSIX_MODULES]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "{'n': 3}\n" == done.stdout, done.stderr
