"""The command that a node names for a missing library."""

import os
import subprocess
import sys
import venv
from pathlib import Path

import peerdisco
from tests.wheels import Wheels

ASK = "from peerdisco.host.installer import own_installer; print(own_installer())"


def test_the_command_works_in_an_environment_without_pip(tmp_path):
    index = Wheels(tmp_path)
    index.add("tiny", "1.0")
    venv.create(tmp_path / "a tool", symlinks=True)
    python = tmp_path / "a tool/bin/python"
    # It has the libraries of this Python, and uv on its PATH, but not pip.
    hidden = f"import sys; sys.path += {sys.path!r}; sys.modules['pip'] = None; {ASK}"
    variables = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", **index.variables}
    here = Path(peerdisco.__file__).parents[1]
    command = subprocess.check_output([python, "-c", hidden], env=variables, cwd=here, text=True)
    subprocess.run(["sh", "-c", f"{command.strip()} --quiet tiny"], env=variables, check=True)
    subprocess.run([python, "-c", "import tiny"], check=True)
