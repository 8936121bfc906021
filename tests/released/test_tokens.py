"""Tokens in a cluster of a node of 0.2.0 and one of today."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from peerdisco import Refused, connect
from peerdisco.demo.nodes import DaemonProcess
from peerdisco.security.tokens import grant_in
from tests.released.nodes import Node

pytestmark = pytest.mark.slow


def test_an_older_node_joins_and_unsupported_token_features_are_reported(
    source_of: Callable[[str], Path], tmp_path: Path
) -> None:
    source = source_of("0.2.0")
    old, new = Node(tmp_path, "old", ("--slots", "1")), DaemonProcess(tmp_path, "new")
    try:
        new.start()
        new.wait_ready()
        today = connect(new.http)
        old.run(source, today.tokens.join(ttl_s=600).command.split()[-1])
        new.wait_ready(2)
        old.wait_ready(2)
        assert connect(old.http).join_command()
        with pytest.raises(Refused, match="earlier release"):
            connect(old.http).tokens.create(read_only=True)
        for call in (lambda tokens: tokens.list(), lambda tokens: tokens.revoke("any")):
            with pytest.raises(Refused, match="earlier release"):
                call(connect(old.http).tokens)
        released = connect(old.http).client_string()
        assert connect(f"http://:{grant_in(released)}@{new.http}").members()
        assert today.tokens.revoke(released).notices[-1].endswith("revoked: old.")
    finally:
        old.stop()
        new.stop()
