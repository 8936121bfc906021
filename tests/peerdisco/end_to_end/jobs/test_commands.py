"""`peerdisco job stream` on three real nodes."""

from peerdisco import Command, Job


def test_unix_programs_count_the_words_of_a_file(three, peerdisco, tmp_path):
    (tmp_path / "logs").write_text("the cat\n\nthe dog\n")
    (tmp_path / "words.sh").write_text('grep -o "[a-z]*"\n')
    done = peerdisco(
        *("job", "stream", "--map", "sh words.sh", "--file", str(tmp_path / "words.sh")),
        *("--reduce", "uniq -c", "--ok-exit", "0,1", str(tmp_path / "logs")),
        peer=three[0].http,
    )
    counts = [line.split() for line in done.stdout.splitlines()]
    assert [["1", "cat"], ["1", "dog"], ["2", "the"]] == counts


def test_a_failing_program_fails_the_command_with_its_stderr(three, peerdisco):
    done = peerdisco(
        "job",
        "stream",
        "--map",
        "echo disk full >&2; exit 4",
        "raw://a",
        peer=three[0].http,
        code=3,
    )
    assert "exited with status 4: disk full" in done.stderr


def test_standard_error_of_a_pipeline_that_succeeds_is_shown_once(cluster, capsys):
    line = "absent-tool | sort || true; seq 90 >&2"
    job = Job("lacks", cluster).run(input=["raw://a", "raw://b"], map=Command(line))
    job.wait(timeout=60)
    job.wait()
    complaint, *numbers = capsys.readouterr().err.splitlines()
    assert "absent-tool" in complaint
    assert list(map(str, range(1, 91))) == numbers
