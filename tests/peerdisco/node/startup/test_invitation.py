"""Options that would leave a node in the wrong cluster, or in one of its own, are refused."""

import pytest

from peerdisco.config import NodeConfig
from peerdisco.errors import ConfigurationError
from peerdisco.host.machine import host_machine
from peerdisco.node.joining.identity import load_secret
from peerdisco.node.startup.invitation import accept_invitation, read_invitation

pytestmark = pytest.mark.quick

CLIENT_STRING = f"pdc1.{'a' * 24}.AA@127.0.0.1:1"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in {"one": "11" * 32, "two": "22" * 32, "short": "11", "empty": "\n"}.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "data").mkdir()
    with host_machine(tmp_path / "data", durable=False) as made:
        yield made


async def read(machine, join=None, join_file=None, secret_file=None, seeds=None):
    return await read_invitation(machine.disk, join, join_file, secret_file, seeds)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"join_file": "missing"}, "missing cannot be read"),
        ({"join_file": "empty"}, "empty is empty"),
        ({"join": CLIENT_STRING}, "this is a client string"),
        ({"secret_file": "one"}, "needs --seeds"),
        ({"seeds": "a,b"}, "also needs --secret-file"),
        ({"secret_file": "", "seeds": "a,b"}, "also needs --secret-file"),
        ({"secret_file": "one", "seeds": "a,,b"}, "--seeds: invalid address"),
        ({"secret_file": "short", "seeds": "a,b"}, "64 hexadecimal digits"),
        ({"secret_file": "empty", "seeds": "a,b"}, "64 hexadecimal digits"),
        ({"secret_file": "one", "join_file": "empty"}, "not both"),
    ],
)
async def test_a_new_node_refuses_invalid_join_options(machine, options, message):
    with pytest.raises(ConfigurationError, match=message):
        await read(machine, **options)


async def test_another_secret_does_not_take_over_a_data_directory(machine):
    config = NodeConfig("a", ("127.0.0.1", 1))
    one = await read(machine, secret_file="one", seeds="a,b")
    await accept_invitation(one, machine, config)
    with pytest.raises(ConfigurationError, match="another secret"):
        await accept_invitation(
            await read(machine, secret_file="two", seeds="a,b"), machine, config
        )
    assert one.secret == await load_secret(machine.disk)


@pytest.mark.parametrize("option", ["", " --http 0.0.0.0:8989", " --http 'via=[fd00::1]:8989'"])
async def test_a_join_file_may_contain_the_whole_printed_command(machine, tmp_path, option):
    (tmp_path / "join").write_text(f"peerdisco --join pd1.{'a' * 24}.AA@a:1,b:2{option}\r\n")
    assert (await read(machine, join_file="join")).addresses == (("a", 1), ("b", 2))
