"""REST of this node's options and settings. None of them is a secret: `--join` is no setting."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import TypeVar

from aiohttp import web

from peerdisco.config import LocalUsers, NodeConfig
from peerdisco.machine import Machine, Setting
from peerdisco.node.startup.settings import Number, describe_settings
from peerdisco_common.addresses import format_address
from peerdisco_common.rest.settings import SettingList, SettingView
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response

T = TypeVar("T")


class SettingsApi:
    """What this node was started with."""

    def __init__(self, machine: Machine, config: NodeConfig) -> None:
        self._machine = machine
        self._config = config
        self._defaults: dict[str, Number] = {}

    def routes(self) -> tuple[Route, ...]:
        return (Route("GET", "/api/v1/settings", self._list, Access.READ),)

    def look_up(self, name: str, default: T) -> T:
        """Look up a setting, and record its default, which may differ on loopback."""
        assert isinstance(default, int | float)
        self._defaults[name] = default
        return self._machine.setting(name, default)

    def list(self) -> SettingList:
        """List all options and settings; an embedded node has no options."""
        found = {one.name: self._decided(one) for one in self._machine.options()}
        for one in describe_settings():
            name = one.name.partition(".")[2]
            default = self._defaults.get(name, one.default)
            value = self._machine.setting(name, default)
            found[one.name] = replace(found.pop(one.name, one), value=value, default=default)
        views = (SettingView(**asdict(one)) for one in found.values())
        return SettingList(node=self._config.name, settings=tuple(views))

    async def _list(self, request: web.Request) -> web.Response:
        del request
        return json_response(self.list())

    def _decided(self, option: Setting) -> Setting:
        """Fill in the value that the node has chosen for an option that was not set."""
        config = self._config
        chosen: dict[str, str | int] = {
            "name": config.name,
            "listen": format_address((config.udp_host, config.peer_port)),
            "advertise": format_address(config.advertise),
            "http": format_address((config.http_host, config.http_port)),
            "slots": config.slots,
            "memory": config.memory_bytes,
            "gpus": len(config.gpus),
            "trust-local-users": config.local_users is not LocalUsers.OWN,
        }
        return replace(option, value=chosen.get(option.name)) if option.value is None else option
