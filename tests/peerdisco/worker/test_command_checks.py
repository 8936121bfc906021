"""A shell command fails if a command of its pipe fails, and otherwise behaves as in /bin/sh."""

import subprocess
import sys

import pytest

from peerdisco.dataflow.errors import BadRecord
from peerdisco.functions.shell_syntax import parse
from peerdisco.spec.running_task import RUNNING, TaskFacts
from peerdisco.worker.process.subprocesses import ProgramFailed, pipe

pytestmark = pytest.mark.ci

TEXT = b"b|x\na\n"
LATIN = "error Zürich\nerror Oslo\n".encode("latin-1")


@pytest.fixture(autouse=True)
def _in_task(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    RUNNING.enter(TaskFacts("job", "host", "map", 0, 0, 0, ("input",)))
    yield
    RUNNING.enter(None)


def run(line, text=TEXT, ok_exit=(0,), **variables):
    return b"".join(pipe(line, iter([text]), ok_exit, variables))


@pytest.mark.parametrize(
    "line",
    [
        "no-such-parser | sort",
        "cat | false | sort; echo done",
        "set -e; false|cat",
        "(cat; exit 3) 2>&1 |\n sort",
        "while read l; do exit 3; done | sort",
        "for n in 1; do case $n in 1|2) false | cat;; esac; done",
        "f() { exec false | cat; }\nif true; then f; fi",
        "false | cat || exit 1",
        "{ false | cat; } | cat",
        "sh -c 'kill -9 $$' | cat",
        "cat <<E >/dev/null # it's\n' | (\nE\nfalse | cat",
        'echo "$(case a in a) echo ")";; esac)" $((1|2)) >/dev/null; false | cat',
    ],
)
def test_a_failed_command_fails_its_pipe(line):
    with pytest.raises(ProgramFailed, match=r"` in `(.|\n)* exited with status"):
        run(line)


@pytest.mark.parametrize(
    "line",
    [
        r"echo 'a\tb' -n | cat; echo -n {1,2} | cat; echo -e x",
        "yes | head -n 2",
        f"{sys.executable} -c 'while True: print(1)' | head -n 1",
        "awk -F'|' '{print $1 | \"sort\"}' | tr a-z A-Z",
        'grep -E "a|b" \\\n | sort # not | this',
        "grep z | wc -l || true",
        "{ grep z || true; } | wc -l",
        "if grep z | cat; then echo yes; fi",
        "(exit 7); echo $? | cat",
        "cat <<-'E' | sort\n\tz | $y\n\tE\necho ${x:-a|b} `echo a | cat` a\\|b",
        "n=$(grep z | wc -l); echo $n >| out; cat <out | cat",
        "exec 3>&1 9>&1; echo a | cat >&3; set -- x y; echo $# $2 $0 | cat",
        "for word in do done; do echo $word | cat; done | sort & wait",
    ],
)
def test_other_lines_print_what_they_print_in_sh(line):
    assert parse(line).commands
    expected = subprocess.run(["/bin/sh", "-c", line], input=TEXT, capture_output=True, check=True)
    assert run(line) == expected.stdout


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("grep z", b""),
        ("grep -c z", b"0\n"),
        ("grep z | wc -l", b"0\n"),
        ("sort | LC_ALL=C /bin/grep z", b""),
        ("grep a | grep z | egrep y 2>/dev/null | sort", b""),
        ("(cd . && grep z) | wc -l", b"0\n"),
        ("while read l; do echo $l | grep x; done | sort", b"b|x\n"),
        ("f() { grep z; }; f", b""),
        ("grep -q z && echo found", b""),
        ("grep -q z || echo absent", b"absent\n"),
        ("! grep z && echo absent", b"absent\n"),
        ("grep z; echo $?", b"1\n"),
        ("set -eu; grep z | wc -l", b"0\n"),
    ],
)
def test_grep_without_a_match_is_no_failure(line, output):
    assert run(line) == output


@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("grep z missing | wc -l", 2),
        ("cat | grep '['", 2),
        ("false | grep z", 1),
        ("grep z | false", 1),
        ("false && grep z", 1),
        ("grep z; false", 1),
        ("grep -q z || exit 1", 1),
        ("set -e; grep z; echo skipped", 1),
        ("exit 197", 197),
    ],
)
def test_grep_hides_no_other_failure(line, status):
    with pytest.raises(ProgramFailed, match=f"exited with status {status}:"):
        run(line)


def test_ok_exit_applies_to_each_command():
    with pytest.raises(ProgramFailed, match=r"`false` in .* ok_exit=\(0, 1\)"):
        run("false | wc -l")
    assert run("false | wc -l", ok_exit=(0, 1)) == b"0\n"


@pytest.mark.parametrize("line", ["cat | (", "echo 'a | cat", "| cat", 'echo "$(a | b'])
def test_the_shell_reports_bad_syntax(line):
    with pytest.raises(ProgramFailed, match=r"[Ss]yntax error|unexpected"):
        run(line)


@pytest.mark.parametrize("text", [LATIN, b"error \0\nerror Oslo\n"])
def test_grep_withholds_no_line(text):
    for line in ("grep error", "cat | grep -i ERROR | cat", "grep -a 'err.r'"):
        assert run(line, text) == text
    with pytest.raises(BadRecord, match="grep -a"):
        run("env grep error", text)


@pytest.mark.parametrize("line", ["grep Z.rich", "grep Zürich", "sed -n '/Z.*h/p'"])
def test_a_pattern_that_would_miss_invalid_bytes_is_refused(line):
    with pytest.raises(BadRecord, match="not valid UTF-8"):
        run(line, LATIN)
    assert run(f"iconv -f latin1 -t utf8 | {line}", LATIN) == "error Zürich\n".encode()
    assert run(line, "Zürich\n".encode()) == "Zürich\n".encode()
