"""Programs as `map` or `reduce`: what they say on their standard error."""

import pytest

from peerdisco.disco.error import DiscoError
from peerdisco.disco.worker.classic.external import Program

pytestmark = pytest.mark.quick


@pytest.fixture
def program(tmp_path, monkeypatch):
    """A program of that role, which is a shell script."""
    monkeypatch.chdir(tmp_path)

    def make(role, script):
        folder = tmp_path / f"ext.{role}"
        folder.mkdir()
        (folder / "op").write_text(f"#!/bin/sh\n{script}\n")
        return Program(role, {})

    return make


@pytest.mark.parametrize("role", ["map", "reduce"])
def test_a_program_says_why_the_job_must_end(program, capfd, role):
    dying = program(role, "echo '**<MSG> hello' >&2; echo '**<ERR> no memory' >&2; exit 1")
    with pytest.raises(DiscoError, match="no memory"):
        list(getattr(dying, role)([b"a"], None))
    assert capfd.readouterr().out == "hello\nno memory\n"


def test_an_error_ends_the_job_even_if_the_program_goes_on(program):
    lasting = program("reduce", "echo '**<ERR> bad key' >&2")
    with pytest.raises(DiscoError, match="bad key"):
        list(lasting.reduce([b"a"], None))


def test_a_silent_failure_reports_the_exit_code(program):
    with pytest.raises(DiscoError, match="exit code 3"):
        list(program("reduce", "exit 3").reduce([b"a"], None))


def test_a_program_finds_its_files_by_their_names_and_as_in_discos_job_home(program):
    looking = program("reduce", "test -f op && test -f ext.reduce/op")
    assert list(looking.reduce([], None)) == []
