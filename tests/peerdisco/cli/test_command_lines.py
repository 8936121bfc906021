"""The lines of `peerdisco map --dry-run`, judged by what a shell makes of them and of GNU's."""

import json
import os
import random
import subprocess

import pytest

from tests.peerdisco.cli.conftest import command

PIECES = [*"ab.//. '\"\\$`;&|<>*?~#(){}=!\n\t-1é", "$(echo x)", "{}", "..", "\udcff", "\r"]
SHOW = "printf '<%s>'"


def texts(seed, count):
    draw = random.Random(seed)
    return ["".join(draw.choices(PIECES, k=draw.randrange(7))) for _ in range(count)]


# GNU's {/} keeps a directory with a line end in its name.
PATHS = [*(text.replace("\n", "") for text in texts(1, 60)), "a//b.c", "//a", "a/", "/", ".rc"]


def planned(*words, stdin=b""):
    done = command("map", "--dry-run", *words, input=stdin)
    assert done.exit_code == 0, done.stderr
    return done.stdout_bytes


def printed_by(script, directory):
    done = subprocess.run(["sh"], input=script, capture_output=True, cwd=directory, check=True)
    assert ([], b"") == (os.listdir(directory), done.stderr)
    return done.stdout


@pytest.mark.slow
@pytest.mark.needs_extra("parallel")
@pytest.mark.parametrize(
    "words",
    [
        [f"{SHOW} {{}} {{.}} {{/}} {{//}} {{/.}} {{#}} x{{}}y", ":::", *PATHS],
        [SHOW, ":::", *texts(2, 4), ":::", *texts(3, 3)],
        [SHOW, "{2} {1/} {-1.} {.} {#}", ":::", *texts(4, 4), ":::", *texts(5, 3)],
        ["-q", "printf", "<%s> $x", "a {} b", ":::", *texts(6, 10)],
    ],
    ids=["parts", "appended", "sources", "quote"],
)
def test_arguments_are_substituted_as_in_gnu_parallel(words, tmp_path):
    gnu = subprocess.run(  # without -0 it splits arguments at their line ends
        ["parallel", "--will-cite", "--plain", "--dry-run", "-k", "-0", *words],
        capture_output=True,
        stdin=subprocess.DEVNULL,
        env={"PATH": os.environ["PATH"], "HOME": str(tmp_path), "SHELL": "/bin/sh"},
        check=True,
    )
    (empty := tmp_path / "empty").mkdir()
    assert printed_by(gnu.stdout, empty) == printed_by(planned(*words), empty)


@pytest.mark.ci
@pytest.mark.parametrize(
    "place",
    [
        "{}",
        "'{}'",
        '"{}"',
        "\"$(printf '%s' {})\"",
        '"$( (printf %s "{}") )"',
        "$unset{}",
        '{} 2>&1; : \\\' "\\"" \'"\' {}',
    ],
)
def test_an_argument_stays_text_wherever_it_is(place, tmp_path):
    arguments = [text + "." for text in texts(7, 60)]  # `$(` drops line ends at the end
    expected = os.fsencode("".join(f"<{text}>" for text in arguments))
    assert expected == printed_by(planned(SHOW, place, ":::", *arguments), tmp_path)


@pytest.mark.ci
def test_an_argument_is_no_code_as_the_first_word_or_before_a_redirection(tmp_path):
    assert b"no\n" == printed_by(planned("{} 2>&- || echo no", ":::", "echo yes"), tmp_path)
    assert b"2\n" == printed_by(planned("echo {}>&1", ":::", "2"), tmp_path)


@pytest.mark.ci
def test_plain_arguments_work_where_none_can_be_quoted(tmp_path):
    line = "echo $(( ({} + 1) * 2 )) `echo {}` ${x:-{}} ${#}"
    assert b"8 3 3 0\n" == printed_by(planned(line, ":::", "3"), tmp_path)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("options", "data", "expected"),
    [
        ([], b"a b\n\nc\xff", ["a b", "", "c\udcff"]),
        ([], b"\xef\xbb\xbfa\r\nb\rc\r\n", ["a", "b\rc"]),
        (["-0"], b"a\r\nb\0\0c\0", ["a\r\nb", "", "c"]),
        ([], b"", []),
    ],
)
def test_arguments_come_from_standard_input_or_a_file(options, data, expected, tmp_path):
    (file := tmp_path / "arguments").write_bytes(data)
    lines = planned(*options, "echo", ":::", *expected)
    assert lines == planned(*options, "echo", stdin=data)
    assert lines == planned(*options, "-a", str(file), "echo")
    assert lines == planned(*options, "echo", "::::", str(file))


@pytest.mark.quick
def test_options_before_map_are_no_arguments():
    done = command("--peer", "127.0.0.1:1", "map", "--dry-run", "--json", "ls", "-h", ":::", "-k")
    assert {"number": 1, "command": "ls -h '-k'"} == json.loads(done.stdout)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("words", "told"),
    [
        ([":::", "a"], "no command"),
        (["echo"], "pass --null"),
        (["echo {2}", ":::", "a"], "only 1"),
        (["echo {%}", ":::", "a"], "{%} of GNU parallel is not supported"),
        (["echo", ":::", "a", ":::+", "b"], ":::+ of GNU parallel is not supported"),
        (["echo", "it's", ":::", "a"], "unmatched '"),
        (["echo `echo {}`", ":::", "a b"], "cannot be quoted"),
        (["echo $(({}))", ":::", "$(date)"], "cannot be quoted"),
        (["cat <<E\n{}\nE", ":::", "$x"], "cannot be quoted"),
        (["true # {}", ":::", "a\nb"], "cannot be quoted"),
        (["echo", ":::", "x" * 200_000], "put the data in a file"),
        (["-a", "absent", "echo"], "absent: No such file"),
        (["--max-output", "much", "echo"], "not a size"),
        (["--timeout", "nan", "echo"], "seconds above 0"),
        (["--partitions", "2", "echo"], "No such option"),
    ],
)
def test_invalid_usage_exits_with_the_code_for_errors_of_the_map(words, told):
    done = command("map", "--dry-run", *words, input=b"a\0b")
    assert (255, "") == (done.exit_code, done.stdout)
    assert told in done.stderr
