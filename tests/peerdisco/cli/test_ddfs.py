"""`peerdisco ddfs`: Disco's commands, as scripts use them."""

import gzip
import json
import os
import random
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable
from unittest.mock import AsyncMock

import click
import msgspec
import pytest
from click.testing import Result

from peerdisco.cli.ddfs import ddfs
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco_common.rest.messages import TagView

Run = Callable[..., Result]
DISCO = (
    "attrs blobs cat chtok chunk cp delattr exists find get getattr ls push put rm setattr stat "
    "tag touch urls xcat"
)


def as_json(result):
    assert result.exit_code == 0, result.output
    return json.loads(result.output)


def commands(group):
    """All commands of a group and of the groups in it."""
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from commands(command)
        else:
            yield name, command


@pytest.mark.ci
def test_all_of_discos_commands_are_there():
    assert set(DISCO.split()) <= set(ddfs.commands)
    for name, command in commands(ddfs):
        options = {option for parameter in command.params for option in parameter.opts}
        assert "--json" in options, name
        assert command.help, name


@pytest.mark.quick
def test_tags_are_put_copied_touched_and_found(run):
    assert run("ddfs", "put", "a", "raw://1", "raw://2").output == "a: 2 entries\n"
    version = as_json(run("ddfs", "get", "a"))["version"]
    changing = ("ddfs", "put", "a", "raw://3", "--json", "--if-version")
    assert run(*changing, str(version + 1)).exit_code == 1
    assert as_json(run(*changing, str(version)))["version"] == version + 1
    assert run("ddfs", "setattr", "a", "colour", "red").exit_code == 0
    assert run("ddfs", "cp", "a", "b").output == "b: 1 entry\n"
    assert run("ddfs", "attrs", "b").output == ""
    assert run("ddfs", "touch", "a", "c").exit_code == 0
    assert as_json(run("ddfs", "ls", "--json")) == ["a", "b", "c"]
    assert run("ddfs", "ls", "a", "c").output == "a\nc\n"
    assert run("ddfs", "ls", "-r", "a").output == "a\n\traw://3\n"
    run("ddfs", "tag", "c", "tag://a", "tag://c", "tag://gone", "raw://9")
    assert run("ddfs", "blobs", "-p", "c").output == "raw://3\nraw://9\n"
    assert run("ddfs", "blobs", "gone").exit_code == 1
    assert run("ddfs", "blobs", "-i", "gone", "a").output == "raw://3\n"
    found = run("ddfs", "find", "-i", "c")
    assert found.output == (
        "tag://c\n\ttag://a\n\ttag://c\n\ttag://gone\n\traw://9\ntag://a\n\traw://3\ntag://gone\n"
    )
    assert run("ddfs", "find", "c").exit_code == 1
    walked = run("ddfs", "find", "-w", "-i", "c").output.splitlines()
    assert walked == ["tag://c", "tag://c\ttag://a", "tag://c\ttag://gone"]
    assert run("ddfs", "rm", "-p", "a", "b").output == "deleted a\ndeleted b\n"
    assert run("ddfs", "ls").output == "c\n"


@pytest.mark.quick
def test_deleted_tags_are_listed_and_restored(run):
    run("ddfs", "tag", "a", "raw://1")
    run("ddfs", "touch", "b")
    run("ddfs", "rm", "a", "b")
    assert run("ddfs", "ls").output == ""
    assert run("ddfs", "ls", "--deleted").output == "a\nb\n"
    assert run("ddfs", "ls", "--deleted", "-r").exit_code == 2
    assert run("ddfs", "undelete", "a").output == "a: 1 entry\n"
    assert run("ddfs", "undelete", "a").exit_code == 1
    mistyped = run("ddfs", "rm", "aa")
    assert (mistyped.stdout, mistyped.stderr) == ("", "tag aa does not exist\n")
    run("ddfs", "rm", "a", "--now")
    assert run("ddfs", "ls", "--deleted").output == "b\n"
    assert run("ddfs", "undelete", "a").exit_code == 1


@pytest.mark.quick
def test_changes_are_listed_and_reverted(run):
    run("ddfs", "tag", "undone", "raw://1")
    run("ddfs", "put", "undone", "raw://2", "raw://3")
    assert "undone: 1 entry" in run("ddfs", "revert", "undone").output
    assert run("ddfs", "revert", "undone", "--if-version", "2").exit_code == 1
    run("ddfs", "rm", "undone")
    assert "peerdisco ddfs undelete undone" in run("ddfs", "urls", "undone").output
    run("ddfs", "tag", "undone", "raw://4")
    assert "ddfs revert" in run("ddfs", "undelete", "undone").output
    events = as_json(run("ddfs", "history", "undone", "--json"))["events"]
    assert [(event["what"], event["readable"]) for event in events] == [
        ("append", True),
        ("delete", False),
        ("revert", True),
        ("replace", True),
        ("append", True),
    ]
    assert as_json(run("ddfs", "get", "undone", "--version", "3"))["urls"] == [["raw://1"]]
    assert "has no version 9" in run("ddfs", "revert", "undone", "9").output
    run("ddfs", "revert", "undone", "2")
    run("ddfs", "drop-versions", "undone")
    assert "is not kept" in run("ddfs", "revert", "undone").output
    assert run("ddfs", "urls", "undone").output == "raw://2\nraw://3\n"


@pytest.mark.ci
def test_internal_tags_keep_no_versions(run):
    for url in ("raw://1", "raw://2"):
        run("ddfs", "put", "disco:results:a", url)
    assert "internal tags keep no" in run("ddfs", "revert", "disco:results:a").output


@pytest.mark.ci
def test_an_empty_prefix_deletes_nothing(run):
    assert run("ddfs", "touch", "a", "b").exit_code == 0
    refused = run("ddfs", "rm", "-p", "a", "")
    assert refused.exit_code == 2
    assert "every tag" in refused.output
    assert run("ddfs", "ls").output == "a\nb\n"
    assert run("ddfs", "rm", "-p", "a").output == "deleted a\n"


@pytest.mark.quick
def test_the_durability_of_a_push_is_an_option(run, puts, tmp_path):
    (tmp_path / "a").write_text("one\n")
    for command, durability in [("push", "local"), ("chunk", "all")]:
        done = run("ddfs", command, "t", str(tmp_path / "a"), "--durability", durability)
        assert done.exit_code == 0, done.output
        assert run("ddfs", command, "t", "nowhere", "--durability", "most").exit_code == 2
    assert run("ddfs", "push", "t", str(tmp_path / "a")).exit_code == 0
    assert [asked["durability"] for asked in puts.asked] == ["local", "all", None]


@pytest.mark.quick
def test_a_tag_keeps_the_number_of_replicas_of_a_push(run, tmp_path):
    (tmp_path / "x").write_text("text\n")
    for verb in ("push", "chunk"):
        assert run("ddfs", verb, verb, str(tmp_path / "x"), "-n", "5").exit_code == 0
        assert run("ddfs", "getattr", verb, "ddfs:replicas").output == "5\n"


@pytest.mark.ci
def test_options_of_disco_for_replicas_and_nodes_are_accepted(run):
    run("ddfs", "put", "t", "http://a/x  http://b/x", "raw://two words")
    assert run("ddfs", "urls", "t").output == "http://a/x\thttp://b/x\nraw://two words\n"
    assert run("ddfs", "push", "u", "-F", "node-b", "-", input=b"x").exit_code == 0
    assert run("ddfs", "chunk", "u", "-F", "node-b", "-", input=b"y\n").exit_code == 0
    assert run("ddfs", "cat", "u").stdout_bytes == b"y\nx"


@pytest.mark.quick
def test_a_terminal_lists_tags_of_jobs_only_on_request(run, monkeypatch):
    run("ddfs", "touch", "disco:input:j@1", "disco:job:j@1", "logs")
    assert run("ddfs", "ls").output == "disco:input:j@1\ndisco:job:j@1\nlogs\n"
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    monkeypatch.delenv("NO_COLOR", raising=False)
    shown = run("ddfs", "ls")
    assert shown.stdout == "logs\n"
    assert "(2 tags of jobs not shown" in shown.stderr
    assert run("ddfs", "ls", "disco:").stdout == "disco:input:j@1\ndisco:job:j@1\n"


@pytest.mark.quick
def test_an_incomplete_listing_is_printed_and_fails(run, monkeypatch):
    run("ddfs", "touch", "a")
    whole = TagsApi.list

    async def incomplete(*api, **query):
        return msgspec.structs.replace(await whole(*api, **query), missing=12)

    monkeypatch.setattr(TagsApi, "list", incomplete)
    result = run("ddfs", "ls")
    assert result.exit_code == 1
    assert result.stdout == "a\n"
    assert "12 of the 4096 key partitions" in result.stderr


@pytest.mark.quick
def test_unreadable_tags_do_not_prevent_a_listing(run):
    for name in ("a", "b", "c"):
        run("ddfs", "put", name, f"raw://{name}")
    assert run("ddfs", "chtok", "b", "-r", "s3cret").exit_code == 0
    listed = run("ddfs", "ls", "-r")
    assert (listed.stdout, listed.exit_code) == ("a\n\traw://a\nc\n\traw://c\n", 1)
    assert listed.stderr == "missing or wrong read token for tag 'b'\n"
    assert run("ddfs", "ls", "-r", "--token", "s3cret").exit_code == 0
    assert "set DDFS_READ_TOKEN or" in run("ddfs", "cat", "b").stderr


@pytest.mark.quick
def test_a_write_to_an_unreadable_tag_prints_its_version(run, monkeypatch):
    answer = AsyncMock(return_value=TagView(name="t", version=3))
    monkeypatch.setattr(TagsApi, "append", answer)
    assert run("ddfs", "tag", "t", "raw://x").output == "t: version 3\n"


@pytest.mark.ci
def test_tokens_come_from_the_option_or_the_environment(run, monkeypatch):
    assert run("ddfs", "tag", "t", "raw://x", "-t", "s3cret").exit_code == 0
    denied = run("ddfs", "urls", "t")
    assert (denied.exit_code, denied.stdout) == (1, "")
    assert "read token" in denied.stderr
    assert run("ddfs", "exists", "t").output == "True\n"
    assert run("ddfs", "urls", "t", "--token", "s3cret").output == "raw://x\n"
    assert run("ddfs", "urls", "tag://me:s3cret@anywhere/t").output == "raw://x\n"
    monkeypatch.setenv("DDFS_READ_TOKEN", "s3cret")
    assert run("ddfs", "urls", "t").output == "raw://x\n"
    assert run("ddfs", "tag", "t", "raw://y").exit_code == 1
    monkeypatch.setenv("DDFS_WRITE_TOKEN", "s3cret")
    assert run("ddfs", "tag", "t", "raw://y").exit_code == 0

    def opened_by(*tokens):
        """What a token gives access to: nothing, reading, or writing too."""
        urls, tag = ("ddfs", "urls", "t", "-t"), ("ddfs", "tag", "t", "-t")
        return [run(*urls, each).exit_code + run(*tag, each).exit_code for each in tokens]

    assert run("ddfs", "chtok", "t", "-r", "other").exit_code == 0
    assert opened_by("other", "s3cret", "") == [1, 0, 2]
    assert run("ddfs", "chtok", "t", input="from a pipe\n").exit_code == 0
    assert opened_by("other", "s3cret", "from a pipe") == [2, 2, 0]
    told = run("ddfs", "getattr", "t", "ddfs:read-token", "-t", "from a pipe")
    assert told.stdout == "from a pipe\n"
    assert run("ddfs", "chtok", "t", "--remove", "-t", "from a pipe").exit_code == 0
    assert opened_by("", "any") == [0, 0]
    assert run("ddfs", "chtok", "t", "--remove", "x").exit_code == 2
    assert run("ddfs", "getattr", "t", "ddfs:read-token").stdout == "\n"


@pytest.mark.ci
def test_history_shows_who_changed_what(run):
    run("ddfs", "tag", "changed", "raw://x")
    run("ddfs", "setattr", "changed", "colour", "red")
    rows = [line.split("\t") for line in run("ddfs", "history", "changed").output.splitlines()]
    assert [row[0] for row in rows] == ["2", "1"]
    assert [row[3] for row in rows] == ["attribute", "append"]
    assert all(row[1].endswith(" UTC") for row in rows)
    assert as_json(run("ddfs", "history", "changed", "--json"))["name"] == "changed"


@pytest.mark.quick
def test_directories_and_archives_are_pushed(run, tmp_path):
    (tmp_path / "d" / "e").mkdir(parents=True)
    for name in ("d/b", "d/a", "d/e/c"):
        (tmp_path / name).write_text(name)
    for command in ("push", "chunk"):
        refused = run("ddfs", command, "t", str(tmp_path / "d"))
        assert (refused.exit_code, "or use `push -r`" in refused.output) == (1, True)
    assert run("ddfs", "push", "t", "-r", str(tmp_path / "d"), "-E", "/b").exit_code == 0
    assert run("ddfs", "cat", "t").stdout_bytes == b"d/ad/e/c"
    archive = tmp_path / "x.tar.gz"
    with tarfile.open(archive, "w:gz") as tar:
        tar.add(tmp_path / "d", "d")
    assert run("ddfs", "push", "u", "-x", "-I", "d/e", str(archive)).exit_code == 0
    assert run("ddfs", "cat", "u").stdout_bytes == b"d/e/c"
    assert run("ddfs", "push", "v", "-x", "-z", str(archive)).exit_code == 0
    urls = as_json(run("ddfs", "urls", "v", "--json"))
    stored = [run("ddfs", "cat", url).stdout_bytes for url, _ in urls]
    assert "/d_a_gz$" in "".join(name for _, name in urls)
    assert sorted(map(gzip.decompress, stored)) == [b"d/a", b"d/b", b"d/e/c"]


def test_an_update_lists_skipped_files(run, tmp_path):
    for name in ("июнь.csv", "июль.csv"):
        (tmp_path / name).write_text(name)
        pushed = run("ddfs", "push", "-u", "t", str(tmp_path / name))
        assert (pushed.exit_code, pushed.stderr) == (0, "")
        assert f"/name={name}/" in pushed.stdout
    again = run("ddfs", "push", "-u", "t", "-r", str(tmp_path))
    assert again.stderr == "skipped, already in t: июль.csv, июнь.csv\n"
    assert again.stdout == ""


@pytest.mark.quick
def test_a_terminal_shows_names_and_a_pipe_urls(run, tmp_path, monkeypatch):
    (tmp_path / "июнь.csv").write_text("x\n")
    [[url, named]] = as_json(run("ddfs", "chunk", "t", str(tmp_path / "июнь.csv"), "--json"))
    assert run("ddfs", "urls", "t").stdout == f"{url}\t{named}\n"
    assert run("ddfs", "cat", url, named).stdout == "x\n", "as from `urls t | xargs cat`"
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    monkeypatch.delenv("NO_COLOR", raising=False)
    shown = run("ddfs", "urls", "t").stdout
    assert ("июнь.csv" in shown, url in shown, "disco://" in shown) == (True, True, False)
    assert run("ddfs", "ls", "-r", "t").stdout == "t\n\tиюнь.csv\n"


@pytest.mark.quick
def test_files_of_an_archive_keep_their_names(run, tmp_path):
    with tarfile.open(tmp_path / "x.tar", "w") as tar:
        for name in ("июнь.csv", "июль.csv"):
            (tmp_path / name).write_text(name)
            tar.add(tmp_path / name, name)
    assert run("ddfs", "push", "-u", "-x", "-z", "t", str(tmp_path / "x.tar")).exit_code == 0
    urls = run("ddfs", "urls", "t").stdout
    assert ("/name=июнь.csv.gz/" in urls, "/name=июль.csv.gz/" in urls) == (True, True)


@pytest.mark.ci
def test_a_damaged_archive_is_refused(run, tmp_path):
    (tmp_path / "text").write_text("no archive\n" * 100)
    content = random.Random(5).randbytes(100_000)
    (tmp_path / "content").write_bytes(content)
    for kind in ("", "gz", "bz2", "xz"):
        with tarfile.open(tmp_path / f"whole.{kind}", f"w:{kind}") as tar:
            tar.add(tmp_path / "content", "content")
        half = (tmp_path / f"whole.{kind}").read_bytes()[:50_000]
        (tmp_path / f"half.{kind}").write_bytes(half)
    for path in (tmp_path / "text", *tmp_path.glob("half.*")):
        for options in ("-x", "-xz"):
            refused = run("ddfs", "push", "t", options, str(path))
            assert (refused.exit_code, refused.stdout) == (2, ""), path
        assert f"{path} is not a tar archive, or is damaged or truncated" in refused.stderr
    assert run("ddfs", "exists", "t").exit_code == 1


@pytest.mark.ci
def test_invalid_options_are_usage_errors(run):
    for size in ("nan", "inf"):
        for option in ("-S", "-Z"):
            refused = run("ddfs", "chunk", "t", "-", option, size, input=b"x\n")
            assert (refused.exit_code, f"{size} is not a valid size" in refused.stderr) == (2, True)
    refused = run("ddfs", "push", "t", "-z", "-", input=b"x")
    assert (refused.exit_code, "it requires -x" in refused.stderr) == (2, True)


@pytest.mark.quick
def test_records_are_chunked_by_a_reader_and_shown_by_xcat(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "my_reader.py").write_text(
        "def pairs(fd, size, url):\n"
        "    for line in fd:\n"
        "        word, _, number = line.decode().partition('=')\n"
        "        yield word, int(number)\n"
    )
    text = gzip.compress(b"a=1\nb=2\n")
    reader = ("-R", "my_reader:pairs")
    for form in ("zstd", "disco"):
        done = run("ddfs", "chunk", form, "-", *reader, "--format", form, input=text)
        assert done.exit_code == 0, done.output
        assert run("ddfs", "xcat", form).output == "a\t1\nb\t2\n"
    assert run("ddfs", "xcat", "disco", "--json").output == '["a",1]\n["b",2]\n'
    assert run("ddfs", "chunk", "lines", "-", input=text).exit_code == 0
    assert run("ddfs", "cat", "lines").stdout_bytes == b"a=1\nb=2\n"
    assert run("ddfs", "xcat", "lines").output == "a=1\nb=2\n"
    assert run("ddfs", "push", "raw", "-", input=b"c=3\n").exit_code == 0
    assert run("ddfs", "xcat", "raw", *reader).output == "c\t3\n"
    assert run("ddfs", "xcat", "raw", "-R", "my_reader.pairs").output == "c\t3\n"
    assert run("ddfs", "chunk", "dotted", "-", "-R", "my_reader.pairs", input=text).exit_code == 0
    assert run("ddfs", "xcat", "dotted").output == "a\t1\nb\t2\n"
    for wrong in ("nowhere:x", "my_reader:nothing", "my_reader", ":"):
        done = run("ddfs", "chunk", "t", "-", "-R", wrong, input=b"")
        assert done.exit_code == 2
        assert "MODULE:FUNCTION" in done.output
    done = run("ddfs", "chunk", "t", "-", "-Z", "0.00001", input=b"x" * 100 + b"\n")
    assert done.exit_code == 2
    assert "the line at byte 0 exceeds 10 bytes" in done.output
    assert run("ddfs", "exists", "t").exit_code == 1


@pytest.mark.ci
def test_results_of_jobs_are_shown_by_name(run, tmp_path):
    program = tmp_path / "once.py"
    program.write_text("def map(e, p):\n    yield e, 1\n")
    name = run("job", "submit", str(program), "raw://x", "--wait").output.split()[0]
    assert run("ddfs", "xcat", "-j", name).output == "x\t1\n"
    refused = run("ddfs", "cat", "-j", name)
    assert (refused.exit_code, refused.stdout_bytes) == (2, b"")
    assert "records are not lines of text; read them with `peerdisco ddfs xcat`" in refused.stderr


@pytest.mark.parametrize("form", ["zstd", "plain", "disco"])
def test_cat_and_xcat_read_chunks_of_every_format(run, form):
    text = "one\nzwölf\nlast\n".encode()
    assert run("ddfs", "chunk", "t", "-", "--format", form, input=text).exit_code == 0
    assert run("ddfs", "cat", "t").stdout_bytes == text
    assert run("ddfs", "xcat", "t").stdout_bytes == text


@pytest.mark.ci
def test_xcat_shows_the_lines_of_pushed_files(run):
    run("ddfs", "push", "t", "-", input=gzip.compress(b"one\ntwo\n"))
    assert run("ddfs", "xcat", "t").output == "one\ntwo\n"
    run("ddfs", "push", "u", "-", input=gzip.compress(b"one\ntwo\n")[:-5])
    assert "damaged or truncated" in run("ddfs", "xcat", "u").stderr


def test_a_terminated_command_leaves_no_temporary_files(servers, tmp_path):
    """As by `timeout`, or when the terminal closes."""
    environment = {**os.environ, "PEERDISCO": servers.addresses[0], "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-m", "peerdisco", "ddfs", "push", "t", "-"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=environment) as pushing:
        while not os.listdir(tmp_path):
            assert pushing.poll() is None
            time.sleep(0.01)
        pushing.terminate()
        assert pushing.wait() == 128 + signal.SIGTERM
    assert os.listdir(tmp_path) == []


@pytest.mark.quick
def test_files_of_one_name_in_different_directories_can_be_told_apart(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in ("a", "b"):
        (tmp_path / "in" / folder).mkdir(parents=True)
        (tmp_path / "in" / folder / "x").write_text(folder)
    plain = run("ddfs", "push", "-r", "t", "in")
    assert "in/a/x and in/b/x both get the name x; --keep-paths" in plain.stderr
    assert run("ddfs", "cat", "t").stdout == "ab"
    assert run("ddfs", "push", "-ru", "--keep-paths", "u", "./in/a").stderr == ""
    again = run("ddfs", "push", "-ru", "--keep-paths", "u", "in")
    assert again.stderr == "skipped, already in u: in/a/x\n"
    assert run("ddfs", "cat", "u").stdout == "ba"


@pytest.mark.parametrize("reading", ["cat", "xcat"])
def test_a_text_goes_into_a_pipe_exactly(run, tmp_path, reading):
    text = b"\x1b[31mred\x1b[0m\r\ncaf\xe9\r\r\n\n"
    (tmp_path / "log").write_bytes(text)
    run("ddfs", "push", "exact", str(tmp_path / "log"))
    assert text == run("ddfs", reading, "exact").stdout_bytes


def test_an_attribute_goes_into_a_pipe_with_its_colours(run):
    run("ddfs", "touch", "coloured")
    run("ddfs", "setattr", "coloured", "note", "\x1b[1ma\tb")
    assert "\x1b[1ma\tb\n" == run("ddfs", "getattr", "coloured", "note").stdout
    assert "note\t\x1b[1ma\\tb\n" == run("ddfs", "attrs", "coloured").stdout
