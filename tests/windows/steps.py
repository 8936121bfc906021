"""What a user's programs do, as steps whose results must be the same on every platform.

Usage: python steps.py [STEP ...]. Each step runs in a new folder below the current one, and prints
one line of JSON. Steps that begin with `windows_` check what is specific to Windows. Those that
begin with `offline_` need no cluster.
"""

import _thread
import contextlib
import gzip
import hashlib
import io
import json
import ntpath
import os
import os.path as paths
import secrets
import subprocess
import sys
import threading
import time
import traceback
from datetime import date
from decimal import Decimal
from os import getcwd
from os.path import isdir, join
from pathlib import Path

import fsspec
import pyarrow as pa
from pyarrow import parquet

import peerdisco
from peerdisco import DDFS, Job, read

# Text mode would change the line ends and stop at Ctrl-Z, and cp1252 lacks the last characters.
BINARY = bytes(range(256)) * 300 + b"\r\n\x1a\n"
TEXT = "größe 1\r\n\x1a 2\n日本 3\r\n".encode()
RELATIVE = Path("data", "x.txt")
VISITS = """\
import sys
from peerdisco import Job
from peerdisco.util import kvgroup

def map(line, params):
    yield line.split()[1], 1

def reduce(records, params):
    for page, ones in kvgroup(sorted(records)):
        yield page, sum(ones)

if __name__ == "__main__":
    print(*Job("visits").run(input=sys.argv[1:], map=map, reduce=reduce).result())
"""


def write(name, data):
    path = Path(name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data if isinstance(data, bytes) else data.replace("\n", "\r\n").encode())
    return str(path)


def list_files(folder):
    files = (path for path in Path(folder).rglob("*") if path.is_file())
    return {
        path.relative_to(folder).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in files
    }


def new_tag():
    return f"steps:{secrets.token_hex(4)}"


def python(*arguments, stdin=b"", fails=False):
    done = subprocess.run(
        [sys.executable, *arguments], input=stdin, capture_output=True, check=False
    )
    assert fails == bool(done.returncode), done.stderr.decode(errors="replace")
    return (done.stderr if fails else done.stdout).decode(errors="backslashreplace")


def command(*arguments, **options):
    return python("-m", "peerdisco", *arguments, **options)


def pattern(*parts):
    """Return what a command receives for a pattern: only POSIX shells expand it."""
    return [join(*parts)] if os.name == "nt" else sorted(map(str, Path().glob(join(*parts))))


def error_of(function):
    try:
        function()
    except Exception as error:
        return str(error)
    raise AssertionError("there was no error")


def rows(dataset):
    return sorted(map(repr, dataset.collect().to_arrow().to_pylist()))


def write_table():
    for day, values in (("1", [1, 2]), ("2", [3])):
        Path("table", f"day={day}").mkdir(parents=True)
        parquet.write_table(pa.table({"n": values}), f"table/day={day}/a.parquet")


def tutorial():
    write("logs/1.log", "ada /home\nben /home\nada /cart\n")
    write("logs/2.log", "cleo /help\nada /home\n")
    write("visits.py", VISITS)
    write("again.py", "from visits import map, reduce\n")
    write("broken.py", "from visits import map\ndef reduce(records, _):\n    yield 1, 1 / 0\n")
    tag = new_tag()
    assert "alive" in command("status")
    yield python("visits.py", *pattern("logs", "*.log")).strip()
    command("ddfs", "chunk", tag, *pattern("logs", "*.log"))
    job = command("job", "submit", "again.py", f"tag://{tag}").strip()
    command("job", "wait", job)
    yield command("job", "results", job, "--records")
    error = command("job", "submit", "broken.py", f"tag://{tag}", "--wait", fails=True)
    assert "yield 1, 1 / 0" in error, error
    failed = error.partition("--resume ")[2].split()[0]
    job = command("job", "submit", "again.py", f"tag://{tag}", "--resume", failed).strip()
    command("job", "wait", job)
    yield command("job", "results", job, "--records")
    lines = read(f"tag://{tag}", "text")
    yield rows(lines.select(page="split_part(value, ' ', 2)").group_by("page").agg(n="count(*)"))


def jobs():
    name = write("in put/größe.txt", TEXT)
    packed = write("in put/b.txt.gz", gzip.compress(TEXT))
    for inputs in ([name], [Path(name).absolute(), packed], [join("in put", "*.txt")]):
        job = Job().run(input=inputs, map=lambda line, _: [(line, 1)])
        yield sorted(job.result())
    job.result().save(join("in put", "out.csv"))
    job.result().save(Path("in put", "out.jsonl").absolute().as_uri())
    yield {name: digest for name, digest in list_files("in put").items() if "out" in name}
    job = Job().run(
        input=["raw://x"],
        map=lambda _, path: [(path.read_bytes() == BINARY, str(path))],
        params=RELATIVE,
        required_files={str(RELATIVE): BINARY},
    )
    yield list(job.result())


def maps():
    def describe(path):
        return str(path), str(RELATIVE), join("a", "b"), paths.join("c", "d"), isdir(getcwd())

    yield list(peerdisco.map(describe, [RELATIVE, Path("/shared/y")]))
    yield list(peerdisco.map(lambda name: ntpath.basename(name), ["a\\b"]))
    yield list(peerdisco.map(os.path.splitext, ["a.b\\c"]))
    assert [RELATIVE / "z"] == list(peerdisco.map(lambda path: path / "z", [RELATIVE]))
    job = Job().run(input=["raw://x"], map=lambda *_: [(1, RELATIVE)])
    assert [(1, RELATIVE)] == list(job.result())
    name = new_tag()
    for _ in range(2):
        yield list(peerdisco.map(str, [RELATIVE], remember=name))
    with peerdisco.Executor() as executor:
        yield executor.submit(bytes, BINARY).result() == BINARY
        yield list(executor.map(abs, [-1, -2]))
        yield type(executor.submit(RELATIVE.read_text).exception()).__name__


def own_package():
    write("shop/__init__.py", "")
    write("shop/data/rate.txt", b"7")
    write(
        "shop/prices.py",
        "import os\nfrom pathlib import Path\n"
        "def by_path(_):\n    return (Path(__file__).parent / 'data' / 'rate.txt').read_text()\n"
        "def by_name(_):\n    return os.listdir(os.path.join(os.path.dirname(__file__), 'data'))\n",
    )
    program = "import peerdisco\nfrom shop.prices import *\n"
    program += "print(*peerdisco.map(by_path, [1]), *peerdisco.map(by_name, [1]))"
    yield python(write("main.py", program)).strip()


def datasets():
    write_table()
    write("in/a.csv", 'k,v\n"grö\nße",1\n日本,2\n')
    write("in/b.jsonl", '{"k": "ß"}\n')
    for source in ("table", Path("table").absolute(), f".{os.sep}table{os.sep}"):
        yield rows(read(source))
    yield rows(read(join("in", "*.csv"), filename=True))
    yield rows(read(join("in", "b.jsonl")).map(lambda row: {"k": row["k"].upper()}))
    yield rows(peerdisco.query(f"select a.v from '{join('in', 'a.csv')}'"))
    yield rows(peerdisco.from_items([{"d": date(2026, 1, 2), "x": Decimal("1.10")}]))
    zoned = "select timezone('Asia/Tokyo', timestamptz '2026-01-01 00:00:00+00') as t"
    yield rows(peerdisco.query(zoned))
    tag = new_tag()
    read("table").write(f"tag://{tag}", partition_by="day")
    read("table").write(f"tag://{tag}", partition_by="day", mode="append")
    DDFS().download(tag, "pulled")
    yield rows(read("pulled"))
    yield rows(read(join("pulled", "day=1", "*.parquet")))
    read(join("in", "a.csv")).sort("v").write(join("in", "out.csv"))
    read("table").write(Path("out.parquet").absolute())
    yield list_files("in"), rows(read("out.parquet"))


def queries():
    """None of these has a Python function, so they also run with another version of Python."""
    write_table()
    write("a.csv", "k,d\n1,2026-01-02\n3,2026-01-03\n")
    write("b.jsonl", '{"k": 1, "o": {"x": [1.5]}}\n')
    tag = f"tag://{new_tag()}"
    query = "select *, rank() over (order by n) as r from './table' t join 'a.csv' a on k = n"
    yield rows(peerdisco.query(query))
    yield rows(read("b.jsonl", filename=True).join(read(Path("a.csv")), on="k"))
    yield rows(read("a.csv", "text").sort("value").limit(2))
    items = peerdisco.from_items([{"n": 3, "day": 2, "x": Decimal("1.10"), "d": date(2026, 1, 2)}])
    yield rows(items)
    read("table").write(tag, partition_by="day")
    items.select("n", "day").write(tag, mode="upsert", key="n")
    counted = read(tag).group_by("day").agg(n="count(*)")
    results = [counted.collect(cache=True, single_task=False) for _ in range(2)]
    assert any(stage.reused for stage in results[1].jobs[0].status().stages)
    yield sorted(map(repr, results[1]))
    failing = read("table").group_by("day").agg(n="count(*)").select(x="error('stop' || n)")
    name = f"steps-{secrets.token_hex(4)}"
    error_of(lambda: failing.collect(name=name, single_task=False))
    failed = next(job.name for job in peerdisco.connect().jobs().jobs if name in job.name)
    fixed = read("table").group_by("day").agg(n="count(*)").select(x="'go' || n")
    resumed = fixed.collect(resume=failed, single_task=False)
    yield sorted(map(repr, resumed)), resumed.jobs[0].status().stages[0].reused


def files():
    write("tree/sub/a.bin", BINARY)
    write("tree/Größe.txt", TEXT)
    tags = [new_tag() for _ in range(5)]
    command("ddfs", "push", "-r", "--keep-paths", tags[0], "tree")
    command("ddfs", "pull", tags[0], "first")
    yield list_files("first")
    DDFS().push(tags[1], [Path("tree/sub/a.bin").absolute(), (io.BytesIO(BINARY), "stream")])
    DDFS().chunk(tags[1], [Path("tree/Größe.txt").absolute().as_uri()])
    DDFS().download(tags[1], "second")
    yield list_files("second")
    command("ddfs", "push", tags[2], "-", stdin=BINARY)
    yield hashlib.sha256(command("ddfs", "cat", tags[2]).encode()).hexdigest()
    command("ddfs", "chunk", tags[3], "-", stdin=TEXT)
    yield command("ddfs", "xcat", tags[3])
    fsspec.register_implementation("ddfs", "peerdisco.client.filesystem.DDFSFileSystem")
    system, folder = fsspec.filesystem("ddfs"), tags[4].replace(":", "/")
    system.put("tree", folder, recursive=True)
    with system.open(f"{folder}/new.bin", "wb") as file:
        file.write(BINARY)
    system.get(folder, "third", recursive=True)
    yield list_files("third"), len(system.glob(f"{folder}/**/*.bin"))


def backups():
    tag = new_tag()
    DDFS().push(tag, [write("a.bin", BINARY)])
    command("backup", "create", os.path.abspath("saved"), tag)
    command("backup", "verify", "saved")
    DDFS().delete(tag)
    command("restore", Path("saved").absolute().as_uri())
    DDFS().download(tag, "restored")
    yield list_files("restored")


def commands():
    write("a.csv", "k\ngröße\n日本\n")
    query = "-- größe\nselect k, '%PATH% $$ ~' as x from 'a.csv'\norder by k"
    yield command("sql", "-f", write("q.sql", query))
    yield command("sql", "-f", write("wide.sql", query.encode("utf-16")), "--format", "csv")
    yield command("sql", "select '%PATH% $PATH' as x", "--format", "json")
    yield command("map", "--scratch", "-k", "echo {} {/}", stdin="a/ß\r\nb\\c\r\n".encode())
    yield command("map", "--workdir", "/", "pwd; echo {}", ":::", "*")
    command("config")
    command("job", "list")


def runs():
    write("etl/__init__.py", "")
    write("etl/text.py", "WORD = 'größe'\n")
    write("conf/a.txt", TEXT)
    write("tool.sh", b"#!/bin/sh\necho tool\n")
    Path("tool.sh").chmod(0o755)
    program = "import os, sys\nfrom etl.text import WORD\nos.system('./tool.sh')\n"
    write("main.py", program + "print(WORD, open(sys.argv[1], 'rb').read())\n")
    yield command("run", "--file", "conf", "--file", "tool.sh", "main.py", join("conf", "a.txt"))
    name = f"steps-{secrets.token_hex(4)}"
    write("night.py", "print('night')\n")
    command("schedule", "add", "--cron", "0 3 * * *", "--timezone", "Asia/Tokyo", name, "night.py")
    assert "Asia/Tokyo" in command("schedule", "show", name)
    yield command("schedule", "trigger", name, "--wait").replace(name, "NAME")
    command("schedule", "rm", name)


def windows_paths():
    here = Path(write("a.txt", TEXT)).absolute()
    assert [("a.txt", here)] == list(peerdisco.map(lambda path: (path.name, path), [here]))
    for use in (open, lambda path: (path.parent / "out").mkdir(parents=True)):
        assert "cannot see" in error_of(lambda use=use: list(peerdisco.map(use, [here])))
    job = Job().run(input=["raw://x"], map=lambda *_: [(1, here)])
    assert [(1, here)] == list(job.result())
    items = peerdisco.from_items([{"k": 1}])
    for url in (here.parent.as_uri() + "/out", "file:////server/share/out"):
        assert "cannot see" in error_of(lambda url=url: items.write(url))
    assert "cannot see" in error_of(lambda: read(here.as_uri(), "text").count())
    assert "tag://" in error_of(lambda: items.write(f"{here.parent}\\"))
    sent = {str(here): b""}
    assert "relative" in error_of(
        lambda: Job().run(input=["raw://x"], map=max, required_files=sent)
    )
    assert "--scratch" in command("map", "echo", ":::", "a", fails=True)
    names = ["C:/x", "a:b", "nul.txt", "dot.", "Same", "same", "why?"]
    tag = new_tag()
    DDFS().push(tag, [(io.BytesIO(name.encode()), name) for name in names])
    written = DDFS().download(tag, "pulled")
    assert names == [path.read_bytes().decode() for path in written]
    assert len(names) == len(list_files("pulled"))
    yield from ()


def windows_spellings():
    write_table()
    here = os.getcwd()
    slashes = here.replace(os.sep, "/")
    for folder in (
        here.lower(),
        slashes,
        slashes.lower().replace(":", ":/"),
        here[:2],
        here[2:],
        f"\\\\?\\{here}\\",
    ):
        table = join(folder, "table")
        assert 3 == len(rows(read(table))), table
        assert ["day", "n"] == sorted(read(table).take(1)[0]), table
        assert 3 == read(join(table, "*", "*.parquet")).count(), table
    for url in (f"file://{slashes}", f"file:///{here}"):
        DDFS().push(new_tag(), [(f"{url}/table/day=1/a.parquet", "day=1/a.parquet")])
    # Consoles of editors give the main module a file name that Windows cannot open.
    program = "__file__ = '<input>'; import peerdisco; print(*peerdisco.map(lambda n: -n, [1]))"
    assert "-1" == python("-c", program).strip()
    yield from ()


def windows_interrupts():
    """Each call would end only after a minute, and without an interrupt."""

    def sleep(*_):
        time.sleep(60)
        return []

    def interrupt(wait, is_done):
        timer = threading.Timer(2, _thread.interrupt_main)
        timer.start()
        with contextlib.suppress(KeyboardInterrupt):
            wait()
        assert not is_done()

    job = Job().run(input=["raw://x"], map=sleep)
    interrupt(job.wait, job.done)
    interrupt(lambda: next(peerdisco.as_completed([job])), job.done)
    job.kill()
    with peerdisco.Executor() as executor:
        future = executor.submit(sleep)
        interrupt(future.result, future.done)
        interrupt(lambda: next(executor.map(sleep, [1])), future.done)
        interrupt(executor.shutdown, lambda: future.done() and not future.exception())
    results = []
    interrupt(lambda: results.extend(peerdisco.map(sleep, [1])), lambda: results)
    yield from ()


WITHOUT_CLUSTER = """
import os, peerdisco
os.environ.pop("PEERDISCO", None)
print(peerdisco.from_items({"k": [2, 1]}).sort("k").to_arrow().to_pylist(), end="")
"""


def offline_inline():
    job = Job().run(input=[write("a.txt", TEXT)], map=lambda line, _: [(line, 1)], runner="inline")
    assert 3 == len(list(job.result()))

    async def locate(row):
        return {"path": str(len(RELATIVE.parts) + row["k"])}

    yield list(peerdisco.from_items([{"k": 1}]).map(locate).collect(runner="inline"))
    write_table()
    yield list(read("table").group_by("day").agg(n="sum(n)").sort("day").collect(runner="inline"))
    # This program has no cluster, and Windows has no embedded node, so the query runs in place.
    yield python("-c", WITHOUT_CLUSTER)


def offline_advice():
    if os.name == "nt":
        assert "token create" in command(fails=True)
        assert "token create" in error_of(lambda: peerdisco.connect(":embedded:"))
    yield from ()


COMMON = (tutorial, jobs, maps, own_package, datasets, queries, files, backups, commands, runs)
STEPS = (
    *COMMON,
    windows_paths,
    windows_spellings,
    windows_interrupts,
    offline_inline,
    offline_advice,
)


def main(names):
    has_failed = False
    for step in STEPS:
        if names and step.__name__ not in names:
            continue
        Path(step.__name__).mkdir()
        results, error = [], ""
        with contextlib.chdir(step.__name__):
            try:
                results.extend(step())
            except Exception:
                error, has_failed = traceback.format_exc(), True
        print(json.dumps({"step": step.__name__, "results": results, "error": error}), flush=True)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
