"""`make test-cloud`: what Heat's own engine does with the template, on a mock of a cloud."""

import shutil
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from peerdisco.security.secrets import ClusterSecret
from tests.deploy.dockerfiles import DEPLOY
from tests.deploy.stacks import PARAMETERS, TEMPLATE, Heat, servers_by_name, settings_of
from tests.released.nodes import RELEASES

pytestmark = pytest.mark.timeout(1800)

KINDS = ("servers", "volumes", "ports", "security_groups", "server_groups")
OTHER_ID = "33333333-3333-4333-8333-333333333333"


@pytest.fixture
def heat(tmp_path):
    with closing(Heat(tmp_path)) as started:
        yield started


def completed(state):
    assert state["status"].endswith("_COMPLETE"), state["reason"]
    return state


def assert_kept(before, after, kinds=KINDS):
    for kind in kinds:
        assert before[kind] == {key: after[kind].get(key) for key in before[kind]}


def test_the_stack_has_what_a_cluster_needs_and_opens_nothing_else(heat):
    source = "https://files.example/peerdisco-1.0-py3-none-any.whl?a=$(id)&b='\"`\\:#<secret>"
    libraries = "psycopg[binary]>=3,<4 pandas==3.*"
    state = completed(
        heat.create(storage_nodes="4", workers="1", source=source, libraries=libraries)
    )
    servers = servers_by_name(state)
    worker = servers.pop("demo-worker-0")
    storage = [servers[f"demo-storage-{number}"] for number in range(4)]
    addresses = [server["networks"]["lan"][1] for server in storage]
    assert addresses == state["storage_addresses"]
    assert f"@{addresses[0]} " in state["connect"]

    secret = settings_of(worker)["secret"]
    ClusterSecret(bytes.fromhex(secret))
    common = {"source": source, "extras": "data,packages", "libraries": libraries}
    common["python"] = "3.14"
    common |= {"secret": secret, "seeds": ",".join(addresses[:3]), "join": "<join>"}
    assert common | {"volume": "none", "options": "--ephemeral"} == settings_of(worker)
    ((hosts, policy),) = [(key, group["policy"]) for key, group in state["server_groups"].items()]
    assert "soft-anti-affinity" == policy
    for server in storage:
        (volume,) = server["volumes"]
        assert common | {"volume": volume, "options": ""} == settings_of(server)
        assert {"group": hosts} == server["scheduler_hints"]
        assert [] == server["created_beside"]
    assert [50] * 4 == [volume["size"] for volume in state["volumes"].values()]

    ((group, about),) = state["security_groups"].items()
    assert [[group]] * 5 == [port["security_groups"] for port in state["ports"].values()]
    assert [
        ("tcp", "22", "22", "192.0.2.0/24"),
        ("tcp", "8989", "8989", "192.0.2.0/24"),
        ("tcp", "8990", "8990", group),
        ("udp", "8990", "8990", group),
    ] == sorted(
        (
            rule["protocol"],
            rule["port_range_min"],
            rule["port_range_max"],
            rule["remote_ip_prefix"] or rule["remote_group_id"],
        )
        for rule in about["security_group_rules"]
    )


def test_invalid_parameters_are_refused_before_anything_is_created(heat):
    for name, value in (
        ("source", "peerdisco"),
        ("source", "git+https://git.example/peerdisco@main"),
        ("source", PARAMETERS["source"] + "\n"),
        ("libraries", "s3fs\nvolume=none"),
        ("libraries", "--index-url=x"),
        ("python", "3.11"),
        ("extras", "data\n"),
        ("image", "Debian 13"),
        ("storage_nodes", "2"),
        ("root_size", "20G"),
        ("client_range", "192.0.2.300/24"),
    ):
        state = heat.create(**{name: value})
        assert "REFUSED" == state["status"]
        assert name in state["reason"]


def test_an_update_adds_servers_and_leaves_the_others_alone(heat):
    first = completed(heat.create())
    immutable = ("image", "network", "flavor", "key_name", "volume_size", "root_size")
    for name in immutable:
        state = heat.update(**{name: "60" if name.endswith("_size") else OTHER_ID})
        assert "REFUSED" == state["status"]
        assert f"immutable and may not be updated: {name}" in state["reason"]
    assert "REFUSED" == heat.call("update", {}, TEMPLATE)["status"]  # without --existing

    changes = {"source": "git+https://git.example/peerdisco@" + "a" * 40, "libraries": "s3fs"}
    changes |= {"extras": "arrow", "python": "3.15"}
    second = completed(heat.update(storage_nodes="4", workers="2", **changes))
    assert_kept(first, second)
    old, new = (settings_of(servers_by_name(second)[f"demo-storage-{n}"]) for n in (0, 3))
    assert old | changes | {"volume": new["volume"]} == new

    third = completed(heat.update(storage_nodes="3", workers="0", client_range="198.51.100.0/24"))
    assert [f"demo-storage-{number}" for number in range(4)] == sorted(servers_by_name(third))
    assert_kept(third, second, ["servers", "ports"])
    assert_kept(second, third, ["volumes"])
    assert "192.0.2.0" not in str(third["security_groups"])
    assert_kept(third, completed(heat.call("delete")))

    others = {"storage_nodes", "workers", "client_range", "deletion_policy"}
    parameters = yaml.safe_load(Path(TEMPLATE).read_text())["parameters"]
    assert {*immutable, *changes, *others} == set(parameters), "test a change of each parameter"


def test_an_update_with_newer_files_keeps_the_servers_and_the_secret(heat, tmp_path):
    first = completed(heat.create())
    shutil.copytree(DEPLOY, tmp_path / "deploy")
    with (tmp_path / "deploy/cloud-init/node.yaml").open("a") as user_data:
        user_data.write("# a newer release\n")
    template = str(tmp_path / "deploy/openstack/cluster.yaml")
    second = completed(heat.call("update", PARAMETERS | {"storage_nodes": "4"}, template))
    assert_kept(first, second)
    old, new = (servers_by_name(second)[f"demo-storage-{number}"] for number in (0, 3))
    assert "a newer release" in new["userdata"]
    assert settings_of(old)["secret"] == settings_of(new)["secret"]


def test_repeating_a_failed_update_keeps_the_servers(heat):
    first = completed(heat.create(deletion_policy="Delete"))
    heat.call("set_quota", 3)
    state = heat.update(storage_nodes="4")
    assert "the quota is exceeded" in state["reason"]
    heat.call("set_quota", 10)
    state = completed(heat.update(storage_nodes="4"))
    assert_kept(first, state)
    assert (4, 4) == (len(state["servers"]), len(state["volumes"]))


def test_only_the_policy_delete_deletes_storage_nodes(heat):
    first = completed(heat.create(storage_nodes="5", workers="1"))
    assert_kept(first, completed(heat.update(deletion_policy="Delete")))
    state = completed(heat.update(storage_nodes="4", deletion_policy="Retain"))
    assert {"demo-storage-4"} == set(servers_by_name(first)) - set(servers_by_name(state))
    assert 4 == len(state["volumes"])
    assert_kept(state, first)
    assert_kept(state, completed(heat.update(storage_nodes="3")))

    completed(heat.update(deletion_policy="Delete"))
    state = completed(heat.call("delete"))
    assert ["demo-storage-3"] == list(servers_by_name(state))  # which the stack has forgotten
    assert 1 == len(state["volumes"])


def test_a_server_is_replaced_only_after_its_deletion_and_keeps_its_volume(heat):
    first = completed(heat.create())
    old = servers_by_name(first)["demo-storage-0"]
    heat.call("set_server_status", old["id"], "SHUTOFF")
    stopped = completed(heat.update(libraries="s3fs"))
    # Only after a check does Heat try to replace a stopped server. It cannot take the volume.
    assert "CHECK_FAILED" == heat.call("check")["status"]
    state = heat.update(libraries="")
    assert "UPDATE_FAILED" == state["status"]
    assert_kept(stopped, state)

    heat.call("delete_server", old["id"])
    checked = heat.call("check")
    state = completed(heat.update())
    assert_kept(checked, state)
    assert first["volumes"] == state["volumes"]
    new = servers_by_name(state)["demo-storage-0"]
    assert old | {"id": new["id"]} == new


def test_a_flavour_without_a_disk_needs_a_root_volume(heat):
    failed = heat.create(flavor="diskless")
    assert "this flavour needs a boot volume" in failed["reason"]
    heat.update(deletion_policy="Delete")  # This fails too, but the policy changes.
    state = completed(heat.call("delete"))
    assert not any(state[kind] for kind in KINDS)

    first = completed(heat.create(flavor="diskless", root_size="20", workers="1"))
    root = {"source_type": "image", "destination_type": "volume", "uuid": PARAMETERS["image"]}
    root |= {"boot_index": 0, "volume_size": 20, "delete_on_termination": True}
    assert [root] * 4 == [server["root"] for server in first["servers"].values()]
    old = servers_by_name(first)["demo-storage-1"]
    assert [settings_of(old)["volume"]] == old["volumes"]
    assert_kept(first, completed(heat.update(storage_nodes="4")))

    heat.call("delete_server", old["id"])
    heat.call("check")
    assert old["volumes"] == servers_by_name(completed(heat.update()))["demo-storage-1"]["volumes"]


def test_an_update_finishes_a_creation_that_has_failed_halfway(heat):
    first = heat.call("create", TEMPLATE, PARAMETERS | {"storage_nodes": "4"}, 2)
    assert "the quota is exceeded" in first["reason"]
    heat.call("set_quota", 10)
    state = completed(heat.update())
    assert_kept(first, state)
    assert (4, 4) == (len(state["servers"]), len(state["volumes"]))


@pytest.fixture
def earlier_template(tmp_path):
    """The path of the template of release 0.9.0."""
    words = ["git", "-C", DEPLOY.parent, "archive", RELEASES["0.9.0"].commit, "deploy"]
    subprocess.run(["tar", "-xC", tmp_path], input=subprocess.check_output(words), check=True)
    return str(tmp_path / "deploy/openstack/cluster.yaml")


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
def test_an_update_of_a_stack_from_0_9_0_replaces_nothing(heat, earlier_template, policy):
    parameters = PARAMETERS | {"storage_nodes": "4", "workers": "1", "deletion_policy": policy}
    first = completed(heat.call("create", earlier_template, parameters))
    second = completed(heat.call("update", {}, TEMPLATE, True))
    assert [first[kind] for kind in KINDS] == [second[kind] for kind in KINDS]
    third = completed(heat.update(storage_nodes="5"))
    assert_kept(first, third)
    old, new = (servers_by_name(third)[f"demo-storage-{number}"] for number in (0, 4))
    assert old["userdata"].count("\n") != new["userdata"].count("\n")
    assert settings_of(old)["secret"] == settings_of(new)["secret"]


def test_a_root_size_for_a_stack_from_0_9_0_replaces_no_storage_node(heat, earlier_template):
    """Heat cannot refuse this change, because the old stack lacks the immutable parameter."""
    parameters = PARAMETERS | {"deletion_policy": "Delete"}
    first = completed(heat.call("create", earlier_template, parameters))
    state = heat.call("update", {"root_size": "20"}, TEMPLATE, True)
    assert "UPDATE_FAILED" == state["status"]
    assert_kept(first, state)
    # The guide's way back.
    completed(heat.call("update", parameters, earlier_template))
    assert_kept(first, completed(heat.call("update", {}, TEMPLATE, True)))
