"""Which directories a deployment takes, and which variables."""

import pytest

from peerdisco.deploy.agent import HostAgent, StepFailed, parse_variables

pytestmark = pytest.mark.quick


def survey(root, file):
    (root / file).parent.mkdir(exist_ok=True)
    (root / file).touch()
    agent = HostAgent()
    facts = agent.survey("process", str(root), "")
    agent._lock.close()
    return facts


@pytest.mark.parametrize("file", ["data/format", "lost+found/1"])
def test_a_directory_with_only_kept_data_or_lost_and_found_is_accepted(file, tmp_path):
    assert survey(tmp_path, file)["setup"] is None


@pytest.mark.parametrize("file", ["thesis", "data/thesis"])
def test_a_directory_with_other_files_is_refused(file, tmp_path):
    with pytest.raises(StepFailed, match="files that no deployment made"):
        survey(tmp_path, file)


def test_variables_are_read_as_a_shell_reads_them():
    text = "# keys\r\nexport A=x/y+z= # why\r\n\nB='$ \\'\nC=\nD=a#b\n"
    assert parse_variables(text, "f") == {"A": "x/y+z=", "B": "$ \\", "C": "", "D": "a#b"}


@pytest.mark.parametrize("line", ["hush", "A=hush b", "A=$hush", "A='hush", 'A="hush\\n"'])
def test_an_ambiguous_variable_line_is_rejected_without_showing_its_value(line):
    with pytest.raises(StepFailed, match="line 2 of f is not NAME=VALUE") as caught:
        parse_variables(f"B=1\n{line}", "f")
    assert "hush" not in str(caught.value)
