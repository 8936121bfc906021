"""What a node finds on its machine or is told, and that it fits into gossip."""

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from peerdisco import __version__
from peerdisco.cli.start import peerdisco
from peerdisco.config import NodeConfig
from peerdisco.errors import ConfigurationError
from peerdisco.host.hardware.gpus import allowed_gpus
from peerdisco.messages import Capacity
from peerdisco.node.startup import capacity
from peerdisco.node.startup.capacity import configure_capacity, read_embedded_options
from peerdisco.node.status.facts import NodeFacts, facts_of
from peerdisco_common.codec import encode
from peerdisco_gossip.limits import METADATA_VALUE_BYTES_MAX

pytestmark = pytest.mark.quick

CONFIG = NodeConfig("ada", ("127.0.0.1", 1))
CUDA, NVIDIA = "CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES"
FOUR = [f"dev/nvidia{name}" for name in (0, 1, 2, 3, "ctl", "-uvm", "-modeset")]
IN_PROCFS = [f"proc/driver/nvidia/gpus/0000:0{bus}:00.0/information" for bus in (1, 2)]


@pytest.mark.parametrize(
    ("told", "cores", "memory_mib", "slots", "record_mib"),
    [
        (None, 4, 16_384, 4, 256),
        (None, 4, 1024, 4, 128),
        (None, 64, 1024, 8, 64),
        (None, 1, 64, 1, 32),
        (8, 2, 1024, 8, 64),
    ],
    ids=["plenty", "less memory", "many cores, little memory", "tiny", "told"],
)
def test_the_number_of_slots_respects_the_limits_of_the_container(
    monkeypatch, caplog, told, cores, memory_mib, slots, record_mib
):
    caplog.set_level("INFO")
    monkeypatch.setattr(capacity, "allowed_cores", lambda: cores)
    monkeypatch.setattr(capacity, "allowed_memory", lambda: memory_mib << 20)
    config = configure_capacity(CONFIG, told)
    assert (slots, record_mib << 20) == (config.slots, config.task_memory_bytes)
    assert memory_mib << 20 == config.memory_bytes
    assert f"slots={slots} record_mib_each={record_mib} cores={cores}" in caplog.text


def test_record_memory_respects_both_configured_and_available_memory(monkeypatch):
    monkeypatch.setattr(capacity, "allowed_memory", lambda: 4 << 30)
    less, more = (
        configure_capacity(CONFIG, memory="1G"),
        configure_capacity(CONFIG, memory=str(64 << 30)),
    )
    assert (1 << 30, 512 << 20) == (less.memory_bytes, less.record_memory_bytes)
    assert (64 << 30, 2 << 30) == (more.memory_bytes, more.record_memory_bytes)


@pytest.mark.parametrize(
    ("files", "environment", "devices"),
    [
        ([], {}, ""),
        (FOUR, {}, "0 1 2 3"),
        (FOUR, {CUDA: "3, 1"}, "3 1"),
        (FOUR, {CUDA: ""}, ""),
        (FOUR, {CUDA: "NoDevFiles"}, ""),
        (FOUR, {CUDA: "0,2,-1,1"}, "0 2"),
        (FOUR, {CUDA: "GPU-8932f937,MIG-GPU-89/1/0"}, "GPU-8932f937 MIG-GPU-89/1/0"),
        ([], {NVIDIA: "all"}, ""),
        ([], {NVIDIA: "GPU-a"}, ""),
        (["dev/nvidia2", "dev/nvidia5"], {NVIDIA: "2,5"}, "0 1"),
        (["dev/nvidia2"], {NVIDIA: "void"}, "0"),
        (["dev/nvidia2"], {NVIDIA: "MIG-a,MIG-b"}, "MIG-a MIG-b"),
        (FOUR, {NVIDIA: "all"}, "0 1 2 3"),
        (FOUR, {NVIDIA: "GPU-a"}, "GPU-a"),
        (FOUR, {NVIDIA: "2"}, "2"),
        ([*IN_PROCFS, "usr/bin/nvidia-modprobe"], {}, "0 1"),
        (IN_PROCFS, {}, ""),
    ],
)
def test_gpus_are_found_on_machines_and_in_containers(tmp_path, files, environment, devices):
    for name in files:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert devices.split() == list(allowed_gpus(environment, tmp_path))


def test_a_gpu_whose_file_cannot_be_opened_is_not_counted(tmp_path):
    (tmp_path / "dev").mkdir()
    (tmp_path / "dev/nvidia0").symlink_to("closed")  # root could open a file of any mode
    (tmp_path / "dev/nvidia1").touch()
    assert ("0",) == allowed_gpus({}, tmp_path)


def test_the_gpus_option_is_limited_to_the_visible_devices(monkeypatch):
    monkeypatch.delenv(CUDA, raising=False)
    assert 100 == len(configure_capacity(CONFIG, gpus="100").gpus)
    monkeypatch.setenv(CUDA, "5,7")
    told = [configure_capacity(CONFIG, gpus=count).gpus for count in (None, "1", "0")]
    assert [("5", "7"), ("5",), ()] == told
    with pytest.raises(ConfigurationError, match="is 3, but CUDA_VISIBLE_DEVICES='5,7' allows 2"):
        configure_capacity(CONFIG, gpus="3")


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("memory", "16", "use a size such as 16G"),
        ("memory", "lots", "use a size such as 16G"),
        ("gpus", "0,1", "CUDA_VISIBLE_DEVICES chooses which ones"),
        ("gpus", "-1", "use a number of devices"),
        ("labels", "ssd gpu", "'ssd gpu' is not a valid label"),
    ],
)
def test_a_wrong_option_is_named_with_its_variable(name, value, advice):
    with pytest.raises(ConfigurationError, match=f"--{name} .PEERDISCO_{name.upper()}.*{advice}"):
        configure_capacity(CONFIG, **{name: value})


def test_the_longest_labels_and_names_that_are_accepted_fit_into_gossip():
    labels = ",".join(f"{number:024}" for number in range(8))
    config = configure_capacity(replace(CONFIG, name="n" * 100, zone="z" * 87), labels=labels)
    facts = NodeFacts(
        *(config.name, __version__, "3.14", "127.0.0.1:8989", 1024, True, config.zone),
        *(1 << 20, 1 << 60, (1, 3), True, True, 1 << 59, 128, config.labels),
        "linux loongarch64 glibc 2.41",
    )
    assert len(encode(facts)) <= METADATA_VALUE_BYTES_MAX
    with pytest.raises(ConfigurationError, match="labels are too long: 401 bytes"):
        configure_capacity(replace(config, zone="z" * 88), labels=labels)


def test_a_node_of_an_earlier_release_has_only_slots():
    announced = encode(["old", "0.1.0", "3.11", "127.0.0.1:1", 4, True])
    assert Capacity(slots=4) == facts_of(announced).for_tasks


def test_daemons_and_the_embedded_node_read_the_same_settings(tmp_path, monkeypatch):
    (tmp_path / "config.toml").write_text('labels = ["ssd", "gpu=a100"]\ngpus = 2\nmemory = "1G"')
    monkeypatch.setenv("PEERDISCO_CONFIG", str(tmp_path / "config.toml"))
    monkeypatch.setenv("PEERDISCO_MEMORY", "2G")
    expected = {"labels": "ssd,gpu=a100", "gpus": "2", "memory": "2G"}
    assert expected == read_embedded_options()
    listed = json.loads(CliRunner().invoke(peerdisco, ["config", "--json"]).output)
    assert expected == {one["name"]: one["value"] for one in listed if one["name"] in expected}
