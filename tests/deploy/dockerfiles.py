"""Reads the instructions of a Dockerfile."""

import re
from pathlib import Path

DEPLOY = Path(__file__).parents[2] / "deploy"
DOCKERFILE = DEPLOY / "docker/Dockerfile"


def instructions(name):
    """The arguments of an instruction of the Dockerfile."""
    return re.findall(rf"^{name} (.*)", DOCKERFILE.read_text().replace("\\\n", ""), re.MULTILINE)


def image_extras():
    """Return the extras that the default image installs."""
    return dict(argument.split("=") for argument in instructions("ARG"))["EXTRAS"].split(",")
