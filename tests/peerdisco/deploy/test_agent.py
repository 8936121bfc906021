"""Which directories a deployment takes."""

import pytest

from peerdisco.deploy.agent import Agent, Failed


def survey(root, file):
    (root / file).parent.mkdir(exist_ok=True)
    (root / file).touch()
    agent = Agent()
    facts = agent.survey("process", str(root))
    agent._lock.close()
    return facts


@pytest.mark.parametrize("file", ["data/format", "lost+found/1"])
def test_kept_data_and_a_new_disk_are_no_obstacle(file, tmp_path):
    assert survey(tmp_path, file)["setup"] is None


@pytest.mark.parametrize("file", ["thesis", "data/thesis"])
def test_a_directory_with_other_files_is_refused(file, tmp_path):
    with pytest.raises(Failed, match="files that no deployment made"):
        survey(tmp_path, file)
