"""Runs Heat's real engine on a mock of Nova, Neutron, Cinder and Glance that is kept in memory.

`stacks.py` starts this script with Heat's own Python, in a network namespace without interfaces.
Each line of standard input is a call of a `Session` method, and each line of output is its result.
"""

import itertools
import json
import logging
import sys
import time
import uuid
from types import SimpleNamespace
from unittest import mock

from cinderclient import exceptions as cinder_errors
from heat.common import context, messaging, template_format
from heat.db import api as database
from heat.db import models
from heat.engine import clients
from heat.engine.clients.client_plugin import ClientPlugin
from heat.engine.clients.os import cinder, glance, keystone, neutron, nova
from heat.engine.clients.os.keystone.fake_keystoneclient import FakeKeystoneClient
from heatclient.common import template_utils
from neutronclient.common import exceptions as neutron_errors
from novaclient import exceptions as nova_errors
from oslo_config import cfg
from oslo_service import backend
from sqlalchemy import event

WAIT_S = 600
NETWORK = "10.89.89"
DISKLESS = "diskless"
"""The ID of a flavour without a disk."""
BUILD_POLLS = 2
MISSING = {
    "servers": nova_errors.NotFound(404),
    "server_groups": nova_errors.NotFound(404),
    "volumes": cinder_errors.NotFound(404),
    "ports": neutron_errors.NotFound(),
    "security_groups": neutron_errors.NotFound(),
}


class Cloud:
    """What exists in the cloud. A call that is not defined here, such as `rebuild`, fails."""

    def __init__(self):
        self.things = {kind: {} for kind in MISSING}
        self.servers_max = 100
        self._numbers = itertools.count(1)
        self._polls_left = {}

    def add(self, kind, **fields):
        made = {"id": str(uuid.uuid4()), **fields}
        self.things[kind][made["id"]] = made
        return made

    def get(self, kind, key):
        if key not in self.things[kind]:
            raise MISSING[kind]
        return self.things[kind][key]

    def delete(self, kind, key):
        thing = self.get(kind, key)
        del self.things[kind][key]
        if kind == "servers":
            self.things["ports"].pop(thing["own_port"], None)

    def add_port(self, **fields):
        number = next(self._numbers)
        addresses = [{"ip_address": f"fd00::{number}"}, {"ip_address": f"{NETWORK}.{number}"}]
        return self.add("ports", **fields, status="ACTIVE", fixed_ips=addresses)

    def add_server(self, *, nics, security_groups, block_device_mapping_v2, **fields):
        assert len(self.things["servers"]) < self.servers_max, "the quota is exceeded"
        mappings = block_device_mapping_v2 or ()
        root = next((mapping for mapping in mappings if mapping["boot_index"] == 0), None)
        assert bool(root) != bool(fields["image"]), "a server boots from an image or a volume"
        assert root or fields["flavor"] != DISKLESS, "this flavour needs a boot volume"
        volumes = [mapping["uuid"] for mapping in mappings if mapping is not root]
        assert not any(one["delete_on_termination"] for one in mappings if one is not root)
        own_port = None
        if not (port := nics[0].get("port-id")):
            port = own_port = self.add_port(security_groups=security_groups)["id"]
        for other in list(self.things["servers"].values()):
            assert port != other["port"], "the port is in use"
            assert not set(volumes) & set(other["volumes"]), "the volume is in use"
        addresses = [entry["ip_address"] for entry in self.get("ports", port)["fixed_ips"]]
        fields |= {"port": port, "own_port": own_port, "volumes": volumes, "root": root}
        # Nova's scheduler may not see the servers that it is still placing.
        unplaced = [one for one in self.things["servers"].values() if one["status"] == "BUILD"]
        fields["created_beside"] = [one["name"] for one in unplaced if "storage" in one["name"]]
        server = self.add("servers", **fields, status="BUILD", networks={"lan": addresses})
        self._polls_left[server["id"]] = BUILD_POLLS
        return server

    def poll(self, kind, key):
        """Return a thing as an API would. A new server becomes active after some requests."""
        thing = self.get(kind, key)
        if thing.get("status") == "BUILD":
            self._polls_left[key] -= 1
            if self._polls_left[key] <= 0:
                thing["status"] = "ACTIVE"
        return thing

    def manager(self, kind, create):
        """Return an object such as the Nova client's `servers`."""

        def wrap(thing):
            return SimpleNamespace(**thing, interface_list=list, to_dict=lambda: thing)

        return SimpleNamespace(
            create=lambda **fields: wrap(create(**fields)),
            get=lambda key: wrap(self.poll(kind, key)),
            delete=lambda key: self.delete(kind, key),
        )

    def nova(self):
        return SimpleNamespace(
            servers=self.manager("servers", self.add_server),
            server_groups=self.manager(
                "server_groups", lambda **fields: self.add("server_groups", **fields)
            ),
            flavors=SimpleNamespace(get=lambda key: SimpleNamespace(id=key, ram=4096, disk=20)),
            keypairs=SimpleNamespace(get=lambda name: name),
        )

    def cinder(self):
        def create(**fields):
            return self.add("volumes", **fields, status="available")

        return SimpleNamespace(volumes=self.manager("volumes", create))

    def neutron(self):
        def add_rules(body):
            for rule in body["security_group_rules"]:
                group = self.get("security_groups", rule["security_group_id"])
                group["security_group_rules"].append({"id": str(uuid.uuid4()), **rule})

        def delete_rule(key):
            for group in self.things["security_groups"].values():
                rules = group["security_group_rules"]
                group["security_group_rules"] = [rule for rule in rules if rule["id"] != key]

        return SimpleNamespace(
            create_port=lambda body: {"port": self.add_port(**body["port"])},
            show_port=lambda key: {"port": self.get("ports", key)},
            delete_port=lambda key: self.delete("ports", key),
            create_security_group=lambda _: {
                "security_group": self.add("security_groups", security_group_rules=[])
            },
            show_security_group=lambda key: {"security_group": self.get("security_groups", key)},
            delete_security_group=lambda key: self.delete("security_groups", key),
            create_security_group_rule=add_rules,
            delete_security_group_rule=delete_rule,
        )


def replace_clients(session):
    """Make Heat's client plugins use the session's cloud, in which every name exists."""
    image = SimpleNamespace(status="active", min_ram=0, min_disk=0)
    replacements = [
        (ClientPlugin, "does_endpoint_exist", lambda *_, **__: True),
        (keystone.KeystoneClientPlugin, "_create", lambda _: FakeKeystoneClient()),
        (nova.NovaClientPlugin, "_create", lambda *_, **__: session.cloud.nova()),
        (nova.NovaClientPlugin, "get_max_microversion", lambda _: "2.96"),
        (cinder.CinderClientPlugin, "_create", lambda *_, **__: session.cloud.cinder()),
        (cinder.CinderClientPlugin, "get_max_microversion", lambda _: "3.70"),
        (neutron.NeutronClientPlugin, "_create", lambda _: session.cloud.neutron()),
        (neutron.NeutronClientPlugin, "has_extension", lambda *_: True),
        (neutron.NeutronClientPlugin, "find_resourceid_by_name_or_id", lambda *words: words[2]),
        (glance.GlanceClientPlugin, "find_image_by_name_or_id", lambda _, key: key),
        (glance.GlanceClientPlugin, "get_image", lambda *_: image),
    ]
    for plugin, name, replacement in replacements:
        mock.patch.object(plugin, name, replacement).start()


class Session:
    """Does what the `openstack stack` commands do, for one stack at a time."""

    def __init__(self, folder):
        backend.init_backend(backend.BackendType.THREADING)
        from heat.engine import service  # This import uses the backend.

        logging.disable(logging.WARNING)
        cfg.CONF([], project="heat", default_config_files=[])
        cfg.CONF.set_override("connection", f"sqlite:///{folder}/heat.db?timeout=60", "database")
        cfg.CONF.set_override("sqlite_synchronous", False, "database")
        cfg.CONF.set_override("deferred_auth_method", "password")
        for table in models.BASE.metadata.tables.values():
            # Heat expects that the ID of a deleted row is never reused, as in MySQL.
            table.dialect_options["sqlite"]["autoincrement"] = True
        models.BASE.metadata.create_all(database.get_engine())
        event.listen(database.get_engine(), "before_cursor_execute", lock_at_once, retval=True)
        messaging.setup("fake://")
        clients.initialise()
        replace_clients(self)
        self.cloud = Cloud()
        self._stack = None
        self._engine = service.EngineService("host", "engine")
        self._engine.start()

    def create(self, path, parameters, servers_max=100):
        self.cloud = Cloud()
        self.cloud.servers_max = servers_max
        template, files = read_template(path)
        self._stack = self._engine.create_stack(
            new_context(), "demo", template, {"parameters": parameters}, files, {}
        )
        return self._wait()

    def update(self, parameters, path=None, existing=False):
        """Without a path or with `existing`, this is `stack update --existing`."""
        template, files = read_template(path) if path else (None, {})
        self._engine.update_stack(
            new_context(),
            self._stack,
            template,
            {"parameters": parameters},
            files,
            {"existing": existing or not path},
        )
        return self._wait()

    def check(self):
        self._engine.stack_check(new_context(), self._stack)
        return self._wait()

    def delete(self):
        self._engine.delete_stack(new_context(), self._stack)
        return self._wait("DELETE")

    def delete_server(self, key):
        self.cloud.delete("servers", key)

    def set_quota(self, servers):
        self.cloud.servers_max = servers

    def set_server_status(self, key, status):
        self.cloud.get("servers", key)["status"] = status

    def _wait(self, action=""):
        deadline = time.monotonic() + WAIT_S
        while time.monotonic() < deadline:
            time.sleep(0.5)
            stack = database.stack_get(new_context(), self._stack["stack_id"], show_deleted=True)
            if stack.status != "IN_PROGRESS" and stack.action.startswith(action):
                break
        outputs = {}
        if stack.status == "COMPLETE" and not action:
            (shown,) = self._engine.show_stack(new_context(), self._stack)
            outputs = {entry["output_key"]: entry["output_value"] for entry in shown["outputs"]}
        status = f"{stack.action}_{stack.status}"
        return {"status": status, "reason": stack.status_reason, **outputs, **self.cloud.things}


def lock_at_once(_connection, _cursor, statement, parameters, *_):
    """SQLite fails instead of waiting if a transaction reads first and then needs to write."""
    return "BEGIN IMMEDIATE" if statement == "BEGIN" else statement, parameters


def read_template(path):
    """Collect a template's files as the command-line client does."""
    files, template = template_utils.get_template_contents(template_file=path)
    files = {name: text if isinstance(text, str) else text.decode() for name, text in files.items()}
    return template_format.parse(json.dumps(template, default=str)), files


def new_context():
    return context.RequestContext.from_dict(
        {
            "project_id": "project",
            "username": "user",
            "user_id": "user",
            "password": "unused",
            "roles": ["member", "reader"],
            "is_admin": False,
            "auth_url": "http://keystone.invalid/v3",
            "auth_token": "unused",
        }
    )


def main():
    session = Session(sys.argv[1])
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        try:
            result = getattr(session, name)(*arguments)
        except Exception as error:
            cause = getattr(error, "exc_info", [None, error])[1]
            result = {"status": "REFUSED", "reason": str(cause), **session.cloud.things}
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
