"""Which users of a node's machine need no token, across restarts."""

import pytest

from peerdisco.config import LocalUsers, NodeConfig
from peerdisco.host.machine import host_machine
from peerdisco.node.access.client_access import (
    LOCAL_USERS_PATH,
    is_left_open,
    left_open,
    local_users,
)
from peerdisco.node.joining.identity import load_identity
from peerdisco.node.status.facts import FACTS_KEY, NodeFacts
from peerdisco_common.codec import encode
from peerdisco_gossip import Member, MemberState

pytestmark = pytest.mark.ci

OWN, ALL, STILL_ALL = LocalUsers.OWN, LocalUsers.ALL, LocalUsers.STILL_ALL


async def starts(root, *told):
    """The policy after each start with the given option."""
    found = []
    with host_machine(root) as machine:
        for each in told:
            found.append(await local_users(machine.disk, each))
            await load_identity(machine.disk, machine.entropy)
    return found


@pytest.mark.parametrize(
    ("told", "found"), [((None, True, None), [OWN, ALL, OWN]), ((True, None), [ALL, OWN])]
)
async def test_a_new_node_trusts_local_users_only_while_told_to(tmp_path, told, found):
    assert found == await starts(tmp_path, *told)


async def test_a_node_of_an_earlier_release_trusts_local_users_until_told_otherwise(tmp_path):
    with host_machine(tmp_path) as machine:
        await load_identity(machine.disk, machine.entropy)
    found = await starts(tmp_path, None, None, True, None, False, None)
    assert [STILL_ALL, STILL_ALL, ALL, STILL_ALL, OWN, OWN] == found


async def test_an_unreadable_setting_trusts_no_other_users(tmp_path):
    (tmp_path / LOCAL_USERS_PATH).write_bytes(b"\xff")
    assert [OWN] == await starts(tmp_path, None)


@pytest.mark.parametrize(
    ("users", "host", "told"),
    [
        (STILL_ALL, "127.0.0.1", True),
        (STILL_ALL, "0.0.0.0", False),
        (ALL, "127.0.0.1", False),
        (OWN, "127.0.0.1", False),
    ],
)
def test_the_open_access_notice_appears_only_if_no_option_was_chosen(users, host, told):
    config = NodeConfig("ada", ("127.0.0.1", 1), http_host=host, local_users=users)
    assert told == is_left_open(config)


def test_the_notice_names_all_open_nodes():
    living = [
        Member(name, ("127.0.0.1", 1), MemberState.ALIVE, 1, 0, {FACTS_KEY: encode(facts)})
        for name, facts in (
            ("1", NodeFacts(name="ada", left_open=True)),
            ("2", NodeFacts(name="bob")),
            ("3", NodeFacts(name="eve", left_open=True)),
        )
    ]
    (told,) = left_open(living)
    assert "before the upgrade: ada, eve" in told
    assert "--no-trust-local-users" in told
    assert () == left_open(living[1:2])
