"""The JSON messages of the REST API about settings; see `messages.py` for the rules."""

from peerdisco_common.rest.messages import View


class SettingView(View, frozen=True, kw_only=True):
    """One command-line option or `--set` setting of a node.

    Attributes:
        name: An option's name without dashes, or `set.` and the name of a `--set` setting.
        value: The value with which the node started; None if it is not set.
        default: The default value; None if the node chooses one itself.
        origin: The source of the value: a file, a variable, `command line` or `default`.
    """

    name: str
    value: str | int | float | bool | None
    default: str | int | float | bool | None
    origin: str
    meaning: str


class SettingList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/settings`: a node's options, followed by its settings."""

    node: str
    settings: tuple[SettingView, ...]
