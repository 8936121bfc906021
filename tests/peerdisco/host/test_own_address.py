"""Where a node tells others to look for it."""

import logging
import os
from functools import partial

import pytest

from peerdisco.errors import ConfigurationError
from peerdisco.host.hardware import own_address
from peerdisco.host.hardware.own_address import advertised_address
from peerdisco_sim.real.namespaces import PREFIX, Switch, run_inside
from peerdisco_sim.real.shell import ToolFailed, call

pytestmark = pytest.mark.ci


def test_the_advertised_address_is_the_option_or_the_listening_address():
    assert ("192.0.2.9", 8990) == advertised_address("192.0.2.9", None, 8990)
    assert ("192.0.2.9", 1) == advertised_address("192.0.2.9:1", "10.0.0.1", 8990)
    assert ("10.0.0.1", 8990) == advertised_address(None, "10.0.0.1", 8990)
    assert advertised_address(None, None, 8990)[1] == 8990


@pytest.mark.quick
@pytest.mark.parametrize(
    ("before", "way_out", "now"),
    [
        ("127.0.0.1", "192.0.2.8", "127.0.0.1"),
        ("192.0.2.7", "192.0.2.8", "192.0.2.8"),
        ("192.0.2.7", "127.0.0.1", "192.0.2.7"),
        ("192.0.2.7", "2001:db8::8", "192.0.2.7"),
    ],
    ids=["still there", "moved", "no network", "the port is not open there"],
)
def test_the_previous_address_is_kept_while_the_machine_has_it(monkeypatch, before, way_out, now):
    monkeypatch.setattr(own_address, "outward_host", lambda: way_out)
    assert now == own_address.own_host(before)


@pytest.mark.quick
def test_names_are_resolved_as_members_tell_each_other_addresses():
    for address in (
        advertised_address("localhost:1", None, 8990),
        advertised_address(None, "localhost", 1),
    ):
        assert address in (("127.0.0.1", 1), ("::1", 1))
    with pytest.raises(ConfigurationError, match=r"address of no such name.*--advertise"):
        advertised_address(None, "no such name", 8990)


def test_a_link_local_address_is_refused():
    for option, listen_host in (("[fe80::1%eth0]:1", None), (None, "fe80::1%eth0")):
        with pytest.raises(ConfigurationError, match=r"fe80::1%eth0.*global address"):
            advertised_address(option, listen_host, 8990)


@pytest.fixture
def wire():
    """A machine on a network without a router."""
    switch = Switch(f"{PREFIX}{os.getpid()}-own")
    try:
        switch.open()
    except ToolFailed as error:
        pytest.skip(f"this machine makes no network: {error}")
    try:
        yield switch.add()
    finally:
        switch.close()


def test_a_machine_without_a_default_route_is_reached_at_its_only_address(wire):
    assert (wire.address, 1) == run_inside(wire, lambda: advertised_address(None, None, 1))


@pytest.mark.quick
def test_the_user_must_choose_among_addresses_unless_one_has_a_route_to_peers(wire, caplog):
    call("ip", "-n", wire.namespace, "addr", "add", "10.98.0.1/24", "dev", "lo")
    with caplog.at_level(logging.WARNING):
        assert ("127.0.0.1", 1) == run_inside(wire, lambda: advertised_address(None, None, 1))
    for told in (wire.address, "10.98.0.1", "--advertise"):
        assert told in caplog.text
    others = [("10.99.0.77", 8990)]
    assert (wire.address, 1) == run_inside(wire, lambda: advertised_address(None, None, 1, others))


def test_the_route_to_the_cluster_beats_the_default_route_but_not_the_previous_address(wire):
    inside = ("ip", "-n", wire.namespace)
    call(*inside, "link", "add", "lan", "type", "veth", "peer", "name", "router")
    call(*inside, "addr", "add", "192.168.5.20/24", "dev", "lan")
    call(*inside, "link", "set", "lan", "up")
    call(*inside, "route", "add", "default", "dev", "lan")

    def choose(*hosts):
        others = [(host, 8990) for host in hosts]
        return run_inside(wire, lambda: own_address.outward_host(others))

    assert choose() == choose("127.0.0.1") == "192.168.5.20"
    assert choose("10.99.0.77") == choose("10.7.0.1", "10.99.0.77", "10.99.0.78") == wire.address
    assert choose("10.99.0.77", "10.99.0.78", "192.168.5.20") == "192.168.5.20"


def test_a_node_returns_to_its_first_address_only_when_the_machine_has_it(wire):
    def choose():
        return run_inside(wire, lambda: own_address.own_host(wire.address, first="10.8.0.2"))

    assert choose() == wire.address  # The machine has no default route.
    call("ip", "-n", wire.namespace, "addr", "add", "10.8.0.2/24", "dev", "lo")
    assert choose() == "10.8.0.2"


def test_a_node_returns_to_a_saved_address_whose_interface_comes_up_late(wire):
    saved = [(host, 8990) for host in (wire.address, "10.8.0.2", "10.8.0.3", "127.0.0.1", "seed")]

    def choose():
        find = partial(own_address.own_host, wire.address, first=wire.address, saved=saved)
        return run_inside(wire, find)

    assert choose() == wire.address
    inside = ("ip", "-n", wire.namespace)
    call(*inside, "link", "add", "private", "type", "veth", "peer", "name", "switch")
    call(*inside, "addr", "add", "10.8.0.2/24", "dev", "private")
    call(*inside, "link", "set", "private", "up")
    assert choose() == "10.8.0.2"
