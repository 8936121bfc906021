"""The routes that create, list and revoke tokens for programs, machines and browsers.

A *grant* is the signed part of a token. `Invitations` adds the addresses at which to present it.
"""

import contextlib
import logging
import re
from collections.abc import Awaitable, Callable, Sequence

import msgspec
from aiohttp import web

from peerdisco.machine import Machine
from peerdisco.node.access.client_access import CLIENT_GRANT_LIFE_S, ClientAccess
from peerdisco.node.access.invitations import Invitations
from peerdisco.node.access.token_list import ListFull, TokenEntry, Unconfirmed
from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.joining.joining import GRANT_LIFE_S
from peerdisco_common.background import loop_time
from peerdisco_common.display import few
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound
from peerdisco_common.rest.messages import ClientString, JoinCommand, LoginLink
from peerdisco_common.rest.tokens import NewToken, Revoke, Revoked, TokenKind, TokenPage, TokenView
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access, session_cookie, token_of
from peerdisco_webui.http.wire import caller_of, json_response, read_body, read_json
from peerdisco_webui.logins import SESSION_LIFE_S, Logins

LIFE_S = {
    TokenKind.CLIENT: CLIENT_GRANT_LIFE_S,
    TokenKind.JOIN: GRANT_LIFE_S,
    TokenKind.SESSION: SESSION_LIFE_S,
}
TTL_DAYS_MAX = 3650
BODY_BYTES_MAX = 4096
_NAME = re.compile(r"\w[\w .@:-]{0,63}")
_DEFAULT_OPTIONS = NewToken()

logger = logging.getLogger(__name__)


class TokensApi:
    """Creates, lists and revokes the cluster's access tokens.

    The methods raise ApiError, or OSError if no majority of the token list's replicas responds.

    Attributes:
        logins: The login links that this node has issued.
    """

    def __init__(
        self,
        machine: Machine,
        access: ClientAccess,
        issuer: Invitations,
        pause_schedules: Callable[[str], Awaitable[Sequence[str]]],
    ) -> None:
        self._pause_schedules = pause_schedules
        self._wall_time = machine.wall_time
        self._access = access
        self._token_list = access.tokens
        self._issuer = issuer
        self.logins = Logins(lambda: issuer.web_address, access.confirm, machine.entropy, loop_time)

    @Operation(
        "create_token",
        "POST /api/v1/tokens",
        Access.ADMIN,
        body=(NewToken, None),
        returns=ClientString,
    )
    async def _handle_create_client(self, request: web.Request) -> web.Response:
        """Create a token for a program."""
        options = await _read_options(request)
        if options == _DEFAULT_OPTIONS and self._access.is_open:
            return json_response(ClientString(client=self._issuer.client_string()))
        grant, entry = await self.create(request, TokenKind.CLIENT, options)
        return json_response(
            ClientString(
                client=self._issuer.client_string(grant),
                id=entry.id,
            )
        )

    @Operation(
        "create_join_command",
        "POST /api/v1/join-command",
        Access.ADMIN,
        body=(NewToken, None),
        returns=JoinCommand,
    )
    async def _handle_create_join(self, request: web.Request) -> web.Response:
        """Create a token with which a machine joins the cluster."""
        options = await _read_options(request)
        if options.read_only:
            raise BadRequest(
                "a join token cannot be read-only: every node that joins gets full access"
            )
        grant, entry = await self.create(request, TokenKind.JOIN, options)
        return json_response(
            JoinCommand(
                command=self._issuer.join_command(grant),
                options=self._issuer.join_options(),
                id=entry.id,
            )
        )

    @Operation(
        "create_login_link",
        "POST /api/v1/login-links",
        Access.ADMIN,
        body=(NewToken, None),
        returns=LoginLink,
    )
    async def _handle_create_session(self, request: web.Request) -> web.Response:
        """Create a login link for a browser."""
        options = await _read_options(request)
        grant, entry = await self.create(request, TokenKind.SESSION, options)
        link = self.logins.link(grant, options.ttl_s or SESSION_LIFE_S)
        return json_response(LoginLink(link=link, id=entry.id))

    @Operation("list_tokens", "GET /api/v1/tokens", Access.ADMIN, returns=TokenPage)
    async def _handle_list(self, _request: web.Request) -> web.Response:
        """List the tokens, without their secret values."""
        return json_response(await self.tokens())

    @Operation(
        "revoke_token",
        "POST /api/v1/tokens/revoke",
        Access.ADMIN,
        body=Revoke,
        returns=Revoked,
        errors=(404,),
    )
    async def _handle_revoke(self, request: web.Request) -> web.Response:
        """Revoke a token by its ID, name or value."""
        return json_response(await self.revoke((await read_json(request, Revoke)).token))

    @Operation("log_out", "POST /api/v1/logout", Access.PUBLIC)
    async def _handle_log_out(self, request: web.Request) -> web.Response:
        """Log a browser out, by deleting its session cookie and revoking the session.

        If the user logged in by pasting a client token, that token stays valid.
        """
        cookie = session_cookie(request)
        token = self._access.identify(request.cookies.get(cookie, ""))
        if token:
            with contextlib.suppress(Unconfirmed, ListFull):
                for entry in await self._token_list.entries():
                    is_session = entry.id == token.id and entry.kind == TokenKind.SESSION
                    if is_session and not entry.revoked:
                        await self._token_list.revoke(msgspec.structs.replace(entry, revoked=True))
        response = web.Response(status=204, headers={"Cache-Control": "no-store"})
        response.del_cookie(cookie)
        return response

    async def tokens(self) -> TokenPage:
        """List the tokens that have not been revoked, without their secret values."""
        entries = await self._token_list.entries()
        views = tuple(_describe_token(entry) for entry in entries if not entry.revoked)
        return TokenPage(tokens=views)

    async def revoke(self, reference: str) -> Revoked:
        """Revoke a token, given its ID, its name or its full text. Repeating this is harmless."""
        entries = await self._token_list.entries()
        entry = self._find(reference.strip(), entries)
        try:
            await self._token_list.revoke(msgspec.structs.replace(entry, revoked=True))
        except ListFull as error:
            raise Conflict(str(error)) from None
        logger.info("token_revoked id=%s kind=%s name=%r", entry.id, entry.kind, entry.name)
        notices = () if entry.read_only else tuple(_warn_of_remaining_access(entry, entries))
        with translate_storage_errors("the schedules of the revoked token"):
            if paused := await self._pause_schedules(entry.id):
                notices = (*notices, f"The schedules that it added are now paused: {few(paused)}.")
        return Revoked(token=_describe_token(entry), notices=notices)

    async def create(
        self, request: web.Request, kind: TokenKind, options: NewToken
    ) -> tuple[str, TokenEntry]:
        """Issue a token, and record it in the cluster's token list.

        Returns the signed part of the token, and the token's entry in that list.
        """
        grant, entry = self._access.issue(
            kind,
            options.ttl_s or LIFE_S[kind],
            read_only=options.read_only,
            strict=options != _DEFAULT_OPTIONS,
        )
        parent = self._access.identify(token_of(request))
        entry = msgspec.structs.replace(
            entry,
            kind=kind.value,
            name=options.name,
            created_at=self._wall_time(),
            creator=caller_of(request).user,
            parent=parent.id if parent else "",
        )
        try:
            await self._token_list.add(entry)
        except ListFull as error:
            raise Conflict(str(error)) from None
        if entry.strict:
            logger.info("token_created id=%s kind=%s name=%r", entry.id, kind, entry.name)
        return grant, entry

    def _find(self, reference: str, entries: Sequence[TokenEntry]) -> TokenEntry:
        if token := self._access.identify(reference):
            return next((entry for entry in entries if entry.id == token.id), token)
        found = [entry for entry in entries if entry.id == reference]
        found = found or [entry for entry in entries if reference and entry.name == reference]
        valid = [entry for entry in found if not entry.revoked]
        if len(valid) > 1:
            ids = few([entry.id for entry in valid])
            raise Conflict(f"{len(valid)} tokens have that name: revoke each by its id ({ids})")
        # The message must not repeat the reference, which may be another cluster's secret token.
        if not found:
            raise NotFound(
                "no valid token of this cluster has that id or name: see `peerdisco token list`, "
                "or give the token itself"
            )
        return (valid or found)[-1]


async def _read_options(request: web.Request) -> NewToken:
    body = await read_body(request, BODY_BYTES_MAX)
    try:
        options = (
            msgspec.json.decode(body.strip() or b"{}", type=NewToken | None) or _DEFAULT_OPTIONS
        )
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"invalid request body: {error}") from None
    if options.name and not _NAME.fullmatch(options.name):
        raise BadRequest(
            "invalid name of a token: use up to 64 letters, digits, spaces and _ . @ : -, "
            "beginning with a letter or digit"
        )
    if options.ttl_s is not None and not 1 <= options.ttl_s <= TTL_DAYS_MAX * 86400:
        raise BadRequest(f"invalid ttl: a token is valid for 1 second to {TTL_DAYS_MAX} days")
    return options


def _warn_of_remaining_access(entry: TokenEntry, entries: Sequence[TokenEntry]) -> list[str]:
    """Return warnings about the access that the holder of a revoked token may still have."""
    action = "joined" if entry.kind == TokenKind.JOIN else "joined or run a job"
    warning = (
        f"Revoking does not exclude anyone who has {action} with this token, because they may "
        'know the cluster\'s secret. To exclude them, change the secret: see "Revoking access" '
        "in docs/security.md."
    )
    notices = [warning]
    if children := [
        child.id for child in entries if child.parent == entry.id and not child.revoked
    ]:
        notices.append(f"Tokens that were created with it stay valid: {few(children)}.")
    return notices


def _describe_token(entry: TokenEntry) -> TokenView:
    return msgspec.convert(entry, TokenView, from_attributes=True)
