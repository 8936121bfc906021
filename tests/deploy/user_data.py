"""The files that `deploy/cloud-init/node.yaml` writes."""

import pytest

from tests.deploy.dockerfiles import DEPLOY

USER_DATA = DEPLOY / "cloud-init/node.yaml"


def render(values):
    """Fill in the placeholders, and return the text of the settings and of the script."""
    text = USER_DATA.read_text()
    for name, value in values.items():
        text = text.replace(f"<{name}>", value)
    return [file["content"] for file in pytest.importorskip("yaml").safe_load(text)["write_files"]]
