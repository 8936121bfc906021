"""The routes that set, list and remove the secrets for jobs. No route returns a secret's value."""

import logging

from aiohttp import web

from peerdisco.node.access.secret_store import SecretStore
from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.notifications.store import NotificationStore
from peerdisco.spec.variables import SECRET_BYTES_MAX, SECRET_NAME, SECRET_NAME_RULE, is_valid_value
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound
from peerdisco_common.rest.secrets import NewSecret, SecretPage
from peerdisco_webui.http.parameters import USER
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import caller_of, json_response, read_json

logger = logging.getLogger(__name__)


class SecretsApi:
    """Lets administrators manage the secrets that jobs can use."""

    def __init__(self, store: SecretStore, notifications: NotificationStore) -> None:
        self._store = store
        self._notifications = notifications

    @Operation("list_secrets", "GET /api/v1/secrets", Access.ADMIN, returns=SecretPage)
    async def _handle_list(self, _request: web.Request) -> web.Response:
        """List the secrets for jobs, without their values."""
        with translate_storage_errors():
            return json_response(SecretPage(secrets=await self._store.list()))

    @Operation(
        "set_secret", "PUT /api/v1/secrets/{name}", Access.ADMIN, parameters=(USER,), body=NewSecret
    )
    async def _handle_set(self, request: web.Request) -> web.Response:
        """Set a secret's value."""
        name = _parse_name(request)
        value = (await read_json(request, NewSecret)).value
        if not value:
            raise BadRequest(f"the value for {name} is empty, so the secret was not changed")
        if not is_valid_value(value) or len(value.encode()) > SECRET_BYTES_MAX:
            raise BadRequest(
                f"the value for {name} must be text of up to {SECRET_BYTES_MAX >> 10} KiB, without "
                "null characters. Encode binary data with base64"
            )
        user = caller_of(request).user
        with translate_storage_errors():
            await self._store.set(name, value, user)
        logger.info("secret_set name=%s by=%r", name, user)
        return web.Response(status=204)

    @Operation("remove_secret", "DELETE /api/v1/secrets/{name}", Access.ADMIN)
    async def _handle_remove(self, request: web.Request) -> web.Response:
        """Remove a secret."""
        name = _parse_name(request)
        with translate_storage_errors():
            webhook = (await self._notifications.read()).webhook
            if webhook is not None and webhook.secret == name:
                raise Conflict(
                    f"the secret {name} contains the URL of the cluster's webhook. To stop all "
                    "notifications, run `peerdisco webhook rm`"
                )
            has_existed = await self._store.remove(name)
        if not has_existed:
            raise NotFound(f"the cluster has no secret {name}: see `peerdisco secret list`")
        logger.info("secret_removed name=%s by=%r", name, caller_of(request).user)
        return web.Response(status=204)


def _parse_name(request: web.Request) -> str:
    name = request.match_info["name"]
    if not SECRET_NAME.fullmatch(name):
        raise BadRequest(SECRET_NAME_RULE)
    return name
