"""The route that lists this node's options and settings.

The list contains nothing secret, because the join token is not a setting.
"""

from dataclasses import asdict, replace

from aiohttp import web

from peerdisco.config import NodeConfig
from peerdisco.machine import Machine, Setting
from peerdisco.node.startup.settings import Number, describe_settings
from peerdisco_common.addresses import format_address
from peerdisco_common.rest.settings import SettingList, SettingView
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response


class SettingsApi:
    """Reports the options and settings with which this node was started."""

    def __init__(self, machine: Machine, config: NodeConfig) -> None:
        self._machine = machine
        self._config = config
        self._defaults: dict[str, Number] = {}

    def look_up[T](self, name: str, default: T) -> T:
        """Return the value of a setting on this node.

        `default` is recorded, so that the list of settings can show it.

        The default is remembered because it may be different for a node on the loopback interface.
        """
        assert isinstance(default, int | float)
        self._defaults[name] = default
        return self._machine.setting(name, default)

    def list(self) -> SettingList:
        """List all command-line options and settings. An embedded node has only settings."""
        settings = {option.name: self._fill_in_value(option) for option in self._machine.options()}
        for setting in describe_settings():
            name = setting.name.partition(".")[2]
            default = self._defaults.get(name, setting.default)
            settings[setting.name] = replace(
                settings.pop(setting.name, setting),
                value=self._machine.setting(name, default),
                default=default,
            )
        views = (SettingView(**asdict(setting)) for setting in settings.values())
        return SettingList(node=self._config.name, settings=tuple(views))

    @Operation("list_settings", "GET /api/v1/settings", Access.READ, returns=SettingList)
    async def _handle_list(self, _request: web.Request) -> web.Response:
        """List this node's settings, with their values, defaults, origins and meanings."""
        return json_response(self.list())

    def _fill_in_value(self, option: Setting) -> Setting:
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
            "trust-local-users": config.trusts_local_users,
        }
        return replace(option, value=chosen.get(option.name)) if option.value is None else option
