"""A stack of `deploy/openstack/cluster.yaml` in Heat's real engine. See `heat_engine.py`."""

import json
import os
import re
import subprocess
from pathlib import Path

import yaml

from tests.deploy.dockerfiles import DEPLOY

TEMPLATE = str(DEPLOY / "openstack/cluster.yaml")
PARAMETERS = {
    "source": "https://files.example/peerdisco-1.0-py3-none-any.whl",
    "storage_nodes": "3",
    "flavor": "7",
    "image": "11111111-1111-4111-8111-111111111111",
    "network": "22222222-2222-4222-8222-222222222222",
    "key_name": "ada",
    "volume_size": "50",
    "client_range": "192.0.2.0/24",
}
"""All are strings, as the command-line client sends them."""


class Heat:
    """Each call returns the stack's status and outputs, and all that exists in the cloud."""

    def __init__(self, folder):
        python = Path(os.environ["HEAT"], "bin/python")
        self._process = subprocess.Popen(
            ["unshare", "--net", python, "-I", Path(__file__).with_name("heat_engine.py"), folder],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def call(self, *words):
        print(json.dumps(words), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def create(self, **parameters):
        return self.call("create", TEMPLATE, PARAMETERS | parameters)

    def update(self, **parameters):
        return self.call("update", parameters)

    def close(self):
        self._process.kill()
        self._process.communicate()


def servers_by_name(state):
    return {server["name"]: server for server in state["servers"].values()}


def settings_of(server):
    """Return the settings in a server's user data, as YAML delivers them to the machine."""
    text = yaml.safe_load(server["userdata"])["write_files"][0]["content"]
    return dict(re.findall(r"^(\w+)=(.*)", text, re.MULTILINE))
