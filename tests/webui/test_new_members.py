"""The page that adds machines announces only the nodes that are really new."""

from unittest.mock import Mock

import pytest

from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_webui.pages import machines

pytestmark = pytest.mark.ci


def test_a_restarted_node_is_not_announced_as_new():
    page = machines.MachinePages(Mock(), Mock())

    def find_new(now, **states):
        members = [
            MemberView(id=name, name=name, address="", state=MemberState(state), version="1")
            for name, state in states.items()
        ]
        return [member.id for member in page._find_new_members(members, 1.0, now)]

    assert find_new(1.0, a="alive", b="alive", c="dead") == []
    assert find_new(2.0, a="alive", b="left", c="dead") == []
    assert find_new(3.0, a="alive", b="alive", c="alive", d="alive") == ["d"]
