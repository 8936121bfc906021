"""Shell commands as the map and the reduce of a job."""

import subprocess

import msgspec
import pytest

from peerdisco import BadJob, Command
from peerdisco.client.jobs.planning import plan_job
from peerdisco.functions.commands import BLOCK_BYTES
from peerdisco.spec.messages.task_messages import ErrorKind
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.messages import InputKind, LocalInput
from peerdisco.worker.process.subprocesses import pipe

pytestmark = pytest.mark.ci

WORDS = Command('grep -o "[a-z]*"')
TEXT = "the cat and\nthe dog\n"


@pytest.fixture(autouse=True)
def _programs(monkeypatch, tmp_path):
    """Tasks of these tests run in this process, which starts no programs otherwise."""
    monkeypatch.setattr(RUNNING, "pipe", pipe)
    monkeypatch.chdir(tmp_path)


def functions(**arguments):
    return plan_job({"map": None, "reduce": None, "partitions": 1, **arguments}).functions


def run(bench, text, *, partitions=1, **commands):
    """The lines of all results."""
    given = functions(partitions=partitions, **commands)
    mapped = bench.map(given, bench.text(text), partitions=partitions)
    inputs = [
        LocalInput(f"segment://node/{part.url}", InputKind.RECORDS, part.url)
        for part in mapped.outputs
    ]
    return bench.records(bench.reduce(given, *inputs, final=True))


def test_commands_count_words(bench):
    lines = run(bench, TEXT, map=WORDS, reduce=Command("uniq -c"))
    assert ["1 and", "1 cat", "1 dog", "2 the"] == [line.strip() for line in lines]


def test_a_line_is_its_key_up_to_the_first_tab_and_lines_survive_byte_by_byte(bench):
    text = b"b\t2\tx\na\n\xff\t1\nb\t1\n\nlast"
    lines = run(bench, text, map=Command("cat"), reduce=Command("cat"), partitions=1)
    keys = [line.split("\t")[0].strip() for line in lines]
    assert sorted(["b\t2\tx\n", "a\n", "\\xff\t1\n", "b\t1\n", "\n", "last\n"]) == sorted(lines)
    assert keys.index("b") + 1 == len(keys) - 1 - keys[::-1].index("b"), "equal keys are together"


def test_a_file_that_travels_along_runs_by_its_name(bench, tmp_path):
    (tmp_path / "words.sh").write_text(f"#!/bin/sh\n{WORDS.line}\n")
    assert ["a\n", "b\n"] == run(bench, "b a\n", map=Command("./words.sh"), reduce=Command("cat"))


@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("my map.sh", "'./my map.sh'"),
        ("my map.sh", r"cat|./my\ map.sh;"),
        ("it's (1).sh", """./"it's (1).sh" # that's all"""),
        ("a=b,c", 'echo "$(./a=b,c)"'),
        ("my map.sh", """sh -c '"./my map.sh" -x'"""),
    ],
)
def test_a_script_runs_whatever_its_name(bench, tmp_path, name, line):
    (tmp_path / name).write_text("#!/bin/sh\ncat\n")
    assert ["a\n"] == run(bench, "a\n", map=Command(line), reduce=Command("cat"))


def test_commands_and_python_functions_can_be_mixed_in_a_job(bench):
    def words(line, params):
        for word in line.split():
            yield word, 1

    def count(pairs, params):
        for key, value in pairs:
            yield key, f"<{value}>"

    lines = run(bench, TEXT, map=words, reduce=Command("grep the"))
    assert ["the\t1\n", "the\t1\n"] == lines
    assert ("the", "<None>") in run(bench, TEXT, map=WORDS, reduce=count)


def test_a_reduce_alone_sorts_the_lines_of_a_text(bench):
    given = functions(reduce=Command("cat"))
    outcome = bench.reduce(given, bench.text("b\t1\na\n"), final=True)
    assert ["a\n", "b\t1\n"] == bench.records(outcome)


@pytest.mark.quick
def test_a_command_may_read_only_the_beginning_of_a_large_input(bench):
    given = functions(map=Command("head -n 1"))
    assert ["0\n"] == bench.records(bench.map(given, bench.text("0\n" * 200_000), final=True))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("cat >/dev/null; echo no such column >&2; exit 3", "exited with status 3: no such column"),
        ("kill -9 $$", "was killed by SIGKILL: it printed no error"),
        ("no-such-program-here", "exited with status 127: "),
        ("false", "exited with status 1: it printed no error; if that is not a failure"),
    ],
)
def test_a_failing_command_is_reported_with_its_exit_code_and_stderr(bench, line, expected):
    error = bench.fail("map", functions(map=Command(line)), bench.text(TEXT)).error
    assert f"`{line}` {expected}" in error.message


def test_a_command_sees_its_task_and_nothing_of_the_nodes_environment(bench, monkeypatch):
    monkeypatch.setenv("PEERDISCO", "http://:secret@node")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    given = functions(map=Command("env; ls /proc/self/fd | wc -l"))
    seen = "".join(bench.records(bench.map(given, bench.text(""), final=True)))
    assert "PEERDISCO_JOB=job\n" in seen
    assert "PEERDISCO_INPUT=blob:text\n" in seen
    assert "secret" not in seen
    assert seen.endswith("\n4\n"), "standard streams, and the directory that ls reads"


@pytest.mark.quick
def test_a_command_with_a_reader_of_its_own_is_refused():
    with pytest.raises(BadJob, match="it cannot have a map_reader"):
        functions(map=WORDS, map_reader=lambda file, size, url: file)


def test_a_command_reads_a_long_raw_url_input(bench):
    text = "x" * 200_000
    given = LocalInput(f"raw://{text}", InputKind.TEXT, text=text)
    counted = bench.map(functions(map=Command("wc -c")), given, final=True)
    assert ["200001"] == [line.strip() for line in bench.records(counted)]


@pytest.mark.quick
def test_a_command_too_long_for_the_system_is_the_jobs_fault(bench):
    given = functions(map=Command(f"cat # {'x' * 200_000}"))
    error = bench.fail("map", given, bench.text(TEXT)).error
    assert error.kind is ErrorKind.USER
    assert "is too long" in error.message
    assert "required_files" in error.message


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_commands_get_a_text_as_a_function_does(bench, encoding):
    text = bench.text("a\rĊ\r\nb\r\n".encode(encoding))
    show = Command("tr '\\r' R")
    assert ["aRĊ\n", "b\n"] == bench.records(bench.map(functions(map=show), text, final=True))
    assert ["aRĊ\n", "b\n"] == bench.records(bench.reduce(functions(reduce=show), text, final=True))


def test_a_crlf_split_across_two_blocks_is_one_line_end(bench):
    text = bench.text(b"x" * (BLOCK_BYTES - 1) + b"\r\n\r")
    given = functions(map=Command("tr -d x | tr '\\r' R"))
    assert ["\n", "\n"] == bench.records(bench.map(given, text, final=True))


def test_bytes_reach_a_command_unchanged_if_the_job_says_so(bench):
    given = functions(map=Command("wc -c"), encoding="bytes")
    counted = bench.map(given, bench.text(b"\xff\xfe\r\n\x00"), final=True)
    assert ["5"] == [line.strip() for line in bench.records(counted)]


@pytest.mark.quick
def test_commands_read_the_results_of_another_job_as_lines(bench):
    pairs = functions(map=lambda line, params: [("a", 1), ("b", line)])
    [made] = bench.map(pairs, bench.text("whole line\n"), final=True).outputs
    result = LocalInput("blob:result", InputKind.LINES, made.url)
    cat, lines = Command("cat"), ["a\t1\n", "b\twhole line\n"]
    assert lines == bench.records(bench.map(functions(map=cat), result, final=True))
    assert lines == bench.records(bench.reduce(functions(reduce=cat), result, final=True))


def test_a_record_that_would_be_several_lines_is_refused(bench):
    given = functions(map=lambda line, params: [(line, 1)], reduce=Command("cat"))
    [made] = bench.map(given, bench.text("a\n")).outputs
    part = LocalInput(f"segment://node/{made.url}", InputKind.RECORDS, made.url)
    assert "('a\\n', 1) has a line end within it" in bench.fail("reduce", given, part).error.message


@pytest.mark.quick
def test_a_raw_url_input_reaches_a_command_with_encoding_bytes(bench):
    given = functions(map=Command("cat"), encoding="bytes")
    text = LocalInput("raw://a", InputKind.TEXT, text="a")
    assert ["a\n"] == bench.records(bench.map(given, text, final=True))


def test_an_unterminated_last_line_reaches_a_shell_read_loop(bench):
    given = functions(map=Command('while read -r name; do echo "$name"; done'))
    own_url = LocalInput("raw://x", InputKind.TEXT, text="x")
    read = bench.map(given, bench.text("a\nb"), own_url, final=True)
    assert ["a\n", "b\n", "x\n"] == bench.records(read)


@pytest.mark.parametrize("memory", [1 << 26, 1])
def test_a_reduce_command_reads_its_lines_in_the_order_of_sort(bench, tmp_path, memory):
    keys = [9, 10, 100, "10", "é", "中", b"\x80", b"\xe0", None, 1.5, "a", "a\x01", "a b", "a\tz"]
    pairs = [(key, value) for value in (2, None, 10, "", 2) for key in keys]
    given = functions(map=lambda line, params: pairs, reduce=Command("cat >seen"))
    mapped = bench.map(given, bench.text("x\n"))
    bench.reduce(given, *bench.segments(mapped, 0) * 2, memory=memory)
    seen = (tmp_path / "seen").read_bytes()
    by_sort = subprocess.check_output(["sort", "-t\t", "-k1,1"], input=seen, env={"LC_ALL": "C"})
    assert by_sort == seen
    assert 2 * len(pairs) == seen.count(b"\n")
    assert b"\na\x01\t10\n" in seen


@pytest.mark.quick
def test_keys_that_are_the_same_in_a_line_reach_one_reduce_command(bench):
    def forms(line, params):
        for n in range(20):
            yield from ((n, 1), (str(n), 1), (b"%d" % n, 1), (f"{n}\tx", 1), (f"{n}\n", None))

    given = functions(map=forms, reduce=Command("cut -f1 | uniq -c"), partitions=4)
    mapped = bench.map(given, bench.text("x\n"), partitions=4)
    reduced = (bench.reduce(given, *bench.segments(mapped, n), final=True) for n in range(4))
    assert ["5"] * 20 == [line.split()[0] for one in reduced for line in bench.records(one)]


@pytest.mark.parametrize("stage", ["map", "reduce"])
def test_grep_keeps_lines_of_any_encoding_in_a_job_of_bytes(bench, stage):
    given = functions(**{stage: Command("grep ERROR | wc -l")}, encoding="bytes")
    found = getattr(bench, stage)(given, bench.text(b"ERROR caf\xe9\nERROR\n"), final=True)
    assert ["2"] == [line.strip() for line in bench.records(found)]


@pytest.mark.quick
def test_a_missing_script_interpreter_is_named_in_the_error(bench, tmp_path):
    (tmp_path / "a.rb").write_text("#!/opt/absent/ruby\n")
    error = bench.fail("map", functions(map=Command("./a.rb")), bench.text(TEXT)).error
    assert "the interpreter /opt/absent/ruby in the #! line of ./a.rb is not" in error.message


@pytest.mark.parametrize(
    ("names", "reason"),
    [
        (["n" * 300], "its name is too long"),
        (["d/" * 3000 + "n"], "its name is too long"),
        (["a", "a/b"], "a file and a folder of the same name"),
        (["a", "a/b/c"], "a file and a folder of the same name"),
        (["a/b", "a"], "a file and a folder of the same name"),
        (["a\0"], "a character that the file system does not allow"),
    ],
)
def test_a_file_that_cannot_be_created_is_the_jobs_fault(bench, names, reason):
    given = functions(map=Command("cat"), required_files=dict.fromkeys(names, b""))
    request = bench.request(bench.pack(given), "map", [bench.text(TEXT)])
    error = bench.run(msgspec.structs.replace(request, work_directory="work")).error
    assert (ErrorKind.USER, False) == (error.kind, error.is_transient)
    assert reason in error.message
