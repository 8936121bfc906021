"""The examples of `docs/ddfs.md` and `docs/reference/storage.md` print what these pages say."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.examples.code_blocks import blocks
from tests.examples.conftest import TIMEOUT_S

pytestmark = pytest.mark.ci

GUIDE = Path(__file__).parents[2] / "docs/ddfs.md"
BEGINNING, *SECTIONS = GUIDE.read_text(encoding="utf-8").split("\n## ")
RARER = (GUIDE.parent / "reference/storage.md").read_text(encoding="utf-8").split("\n## ")
SECTIONS += [section for section in RARER if "```" in section]
EXAMPLES = {section.partition("\n")[0]: section for section in SECTIONS}


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_prints_what_the_guide_shows(run, environment, tmp_path, name):
    """The shell commands of a section run before its Python."""
    section = EXAMPLES[name]
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    shell = subprocess.run(
        ["/bin/sh", "-ec", blocks(BEGINNING + section, "sh")],
        capture_output=True,
        cwd=tmp_path,
        env={**environment, "PATH": path},
        encoding="utf-8",
        timeout=TIMEOUT_S,
        check=False,
    )
    assert 0 == shell.returncode, shell.stderr
    printed = shell.stdout
    if program := blocks(section, "python"):
        printed += run("-", stdin=program)
    assert printed
    assert blocks(section, "text") == printed
