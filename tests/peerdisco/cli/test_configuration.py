"""Settings from files, the environment and options: precedence and errors."""

import json
import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

import peerdisco.node.startup.daemon
from peerdisco.cli.start import peerdisco as command
from peerdisco.host import configuration
from peerdisco.node.startup.settings import parse_settings


class Files:
    """The machine's file and the user's."""

    def __init__(self, folder):
        self.system = folder / "etc" / "config.toml"
        self.user = folder / "home" / "peerdisco" / "config.toml"
        for file in (self.system, self.user):
            file.parent.mkdir(parents=True)


@pytest.fixture
def files(tmp_path, monkeypatch):
    made = Files(tmp_path)
    monkeypatch.delenv("PEERDISCO_CONFIG")
    monkeypatch.setattr(configuration, "SYSTEM_FILE", str(made.system))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
    return made


def run(*arguments):
    return CliRunner().invoke(command, list(arguments))


def shown():
    rows = json.loads(run("config", "--json").output)
    return {row["name"]: (row["value"], row["origin"]) for row in rows}


@pytest.fixture
def started(monkeypatch):
    """The options with which nodes would have started."""
    seen: list[peerdisco.node.startup.daemon.Options] = []

    def note(options):
        seen.append(options)
        return 0

    monkeypatch.setattr(peerdisco.node.startup.daemon, "run", note)
    return seen


@pytest.mark.ci
def test_options_win_over_the_environment_and_that_over_files(files, started, monkeypatch):
    files.system.write_text('http = "127.0.0.1:1"\nslots = 1\nzone = "a"\nname = "one"\n')
    files.user.write_text('slots = 2\nzone = "b"\nname = "two"\n')
    monkeypatch.setenv("PEERDISCO_ZONE", "c")
    monkeypatch.setenv("PEERDISCO_NAME", "three")
    assert run("--name", "four").exit_code == 0
    options = started[0]
    assert (options.http, options.slots, options.zone, options.name) == (
        "127.0.0.1:1",
        2,
        "c",
        "four",
    )
    settings = shown()
    assert settings["http"] == ("127.0.0.1:1", str(files.system))
    assert settings["slots"] == (2, str(files.user))
    assert settings["zone"] == ("c", "PEERDISCO_ZONE")
    assert settings["log-level"] == ("info", "default")


@pytest.mark.quick
def test_settings_from_files_and_options_are_combined(files, started):
    files.system.write_text("[set]\nraft.append_bytes_max = 70000\nstorage.call_timeout_s = 4\n")
    files.user.write_text('[set.storage]\ncall_timeout_s = 5\nrepair_bytes_per_s = "1M"\n')
    run("--set", "storage.repair_bytes_per_s=2M")
    assert parse_settings(started[0].settings) == {
        "raft.append_bytes_max": 70000,
        "storage.call_timeout_s": 5.0,
        "storage.repair_bytes_per_s": 2 << 20,
    }
    assert shown()["set.storage.call_timeout_s"] == (5.0, str(files.user))


@pytest.mark.quick
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('htp = "127.0.0.1:1"', "unknown key htp; did you mean http?"),
        ("slots = 0", "0 is not in the range"),
        ("slots = [1]", "slots must be a string, a number, true or false"),
        ("no-storage = true\nno_storage = false", "no-storage is set twice"),
        ("slots 1", "is not valid TOML"),
        ('join = "token"', "unknown key join"),
        ("[set]\nraft.votes = 1", "unknown setting 'raft.votes'"),
    ],
)
def test_an_error_names_its_file(files, text, message):
    files.user.write_text(text)
    result = run("config")
    assert result.exit_code != 0
    assert message in result.output
    assert str(files.user) in "".join(result.output.split("\n"))


@pytest.mark.quick
def test_a_file_may_have_a_byte_order_mark_and_names_of_variables(files):
    files.user.write_bytes(b"\xef\xbb\xbfLOG_LEVEL = 'debug'\r\nno_storage = true\r\n")
    assert shown()["log-level"][0] == "debug"
    assert shown()["no-storage"][0] is True


@pytest.mark.quick
def test_commands_use_the_cluster_that_a_file_names(files, servers, monkeypatch):
    monkeypatch.delenv("PEERDISCO", raising=False)
    files.user.write_text(f'peer = "{",".join(servers.addresses)}"\n')
    assert "2 nodes alive" in run("status").output
    assert shown()["peer"] == (",".join(servers.addresses), str(files.user))
    monkeypatch.setenv("PEERDISCO", servers.addresses[0])
    assert shown()["peer"] == (servers.addresses[0], "PEERDISCO")


@pytest.mark.quick
def test_a_named_file_replaces_the_default_ones(files, tmp_path, monkeypatch):
    files.user.write_text("slots = 2\n")
    (tmp_path / "own.toml").write_text('zone = "x"\n')
    monkeypatch.setenv("PEERDISCO_CONFIG", str(tmp_path / "own.toml"))
    assert (shown()["slots"][0], shown()["zone"][0]) == (None, "x")
    monkeypatch.setenv("PEERDISCO_CONFIG", str(tmp_path / "none.toml"))
    assert "none.toml: No such file" in run("config").output


@pytest.mark.parametrize("value", ["0", "inf", "nan", "true", '""', '"x"', "9" * 400])
def test_a_value_of_any_type_is_accepted_or_refused_in_a_sentence(files, started, value):
    for name in [*shown(), "set", "set.raft.append_bytes_max", "set.storage.hedge_s"]:
        files.user.write_text(f"{name} = {value}\n")
        result = run()
        assert result.exception is None or isinstance(result.exception, SystemExit), name
        assert result.exit_code == 0 or str(files.user) in result.output, name
    texts = [(one.data, one.http, one.name, one.zone, one.memory, one.gpus) for one in started]
    assert {type(text) for some in texts for text in some} <= {str, type(None)}


@pytest.mark.quick
def test_numbers_are_accepted_for_boolean_and_string_settings(files):
    files.user.write_text("no_storage = 1\ntrust_local_users = 0\nslots = 2.0\nzone = 4\n")
    values = [shown()[name][0] for name in ("no-storage", "trust-local-users", "slots", "zone")]
    assert values == [True, False, 2, "4"]


@pytest.mark.quick
def test_every_setting_says_what_it_means(files):
    rows = [line.split("\t") for line in run("config", "--all").output.splitlines()]
    assert len(rows) > 100
    assert all(meaning for _, _, _, meaning in rows)
    assert ["set.storage.call_timeout_s", "2.0", "default", "Timeout of one small call."] in rows


@pytest.mark.ci
@pytest.mark.needs_extra("bash")
def test_the_line_in_the_help_makes_bash_complete_commands(tmp_path):
    """Also with a configuration file that every command refuses."""
    (tmp_path / "broken.toml").write_text("slots 1")
    line = next(line for line in run("--help-all").output.splitlines() if "bash_source" in line)
    complete = "COMP_WORDS=(peerdisco job pur) COMP_CWORD=2; _peerdisco_completion peerdisco"
    done = subprocess.run(
        ["bash", "-c", f'{line}; {complete}; echo "${{COMPREPLY[@]}}"'],
        env={
            "PATH": os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]]),
            "PEERDISCO_CONFIG": str(tmp_path / "broken.toml"),
        },
        capture_output=True,
        text=True,
        check=True,
    )
    assert (done.stdout, done.stderr) == ("purge\n", "")
