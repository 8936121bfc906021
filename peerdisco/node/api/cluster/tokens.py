"""REST of tokens: create access for a program, a machine or a browser; list and revoke it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

import msgspec
from aiohttp import web

from peerdisco.machine import Machine
from peerdisco.node.access.client_access import CLIENT_GRANT_LIFE_S, ClientAccess
from peerdisco.node.access.token_list import ListFull, TokenEntry, Unconfirmed
from peerdisco.node.api.failures import translated
from peerdisco.node.joining.joining import GRANT_LIFE_S
from peerdisco.node.joining.layout_group import LIVING
from peerdisco.node.status.facts import FACTS_KEY, facts_of, name_of
from peerdisco_common.display import few
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound
from peerdisco_common.rest.messages import ClientString, JoinCommand, LoginLink
from peerdisco_common.rest.tokens import NewToken, Revoke, Revoked, TokenKind, TokenPage, TokenView
from peerdisco_gossip import Member
from peerdisco_webui.http.routes import Route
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
_PLAIN = NewToken()

logger = logging.getLogger(__name__)


class Issuer(Protocol):
    """Combines a grant with the addresses at which to present it."""

    @property
    def web_address(self) -> str:
        """The URL of this node for browsers."""

    def join_command(self, grant: str = "") -> str:
        """The command that joins another machine."""

    def client_string(self, grant: str = "") -> str:
        """A value for PEERDISCO."""


class TokensApi:
    """The tokens of the cluster. Its methods raise ApiError, or OSError without a majority.

    Attributes:
        logins: The login links of this node.
    """

    def __init__(
        self,
        machine: Machine,
        access: ClientAccess,
        issuer: Issuer,
        members: Callable[[], Sequence[Member]],
        pause_schedules: Callable[[str], Awaitable[Sequence[str]]],
    ) -> None:
        self._pause_schedules = pause_schedules
        self._wall_time = machine.wall_time
        self._access = access
        self._list = access.tokens
        self._issuer = issuer
        self._members = members
        now = asyncio.get_running_loop().time
        self.logins = Logins(lambda: issuer.web_address, access.confirmed, machine.entropy, now)

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("POST", "/api/v1/tokens", self._create_client, Access.ADMIN),
            Route("POST", "/api/v1/join-command", self._create_join, Access.ADMIN),
            Route("POST", "/api/v1/login-links", self._create_session, Access.ADMIN),
            Route("GET", "/api/v1/tokens", self._show, Access.ADMIN),
            Route("POST", "/api/v1/tokens/revoke", self._revoke, Access.ADMIN),
            Route("POST", "/api/v1/logout", self._log_out, Access.PUBLIC),
        )

    async def _create_client(self, request: web.Request) -> web.Response:
        wish = await _wish(request)
        if wish == _PLAIN and self._access.is_open:
            return json_response(ClientString(client=self._issuer.client_string()))
        grant, entry = await self.create(request, TokenKind.CLIENT, wish)
        return json_response(
            ClientString(
                client=self._issuer.client_string(grant), id=entry.id, notices=self._older(entry)
            )
        )

    async def _create_join(self, request: web.Request) -> web.Response:
        wish = await _wish(request)
        if wish.read_only:
            raise BadRequest("a join token cannot be read-only: every node can do everything")
        grant, entry = await self.create(request, TokenKind.JOIN, wish)
        command = self._issuer.join_command(grant)
        return json_response(JoinCommand(command=command, id=entry.id, notices=self._older(entry)))

    async def _create_session(self, request: web.Request) -> web.Response:
        wish = await _wish(request)
        grant, entry = await self.create(request, TokenKind.SESSION, wish)
        link = self.logins.link(grant, wish.ttl_s or SESSION_LIFE_S)
        return json_response(LoginLink(link=link, id=entry.id))

    async def _show(self, request: web.Request) -> web.Response:
        del request
        return json_response(await self.tokens())

    async def _revoke(self, request: web.Request) -> web.Response:
        return json_response(await self.revoke((await read_json(request, Revoke)).token))

    async def _log_out(self, request: web.Request) -> web.Response:
        """Delete the cookie, and revoke its session; a token that was pasted stays valid."""
        cookie = session_cookie(request)
        own = self._access.identify(request.cookies.get(cookie, ""))
        with contextlib.suppress(Unconfirmed, ListFull):
            for one in await self._list.entries() if own else ():
                if own and (one.id, one.kind, one.revoked) == (own.id, TokenKind.SESSION, False):
                    await self._list.revoke(msgspec.structs.replace(one, revoked=True))
        response = web.Response(status=204, headers={"Cache-Control": "no-store"})
        response.del_cookie(cookie)
        return response

    async def tokens(self) -> TokenPage:
        entries = await self._list.entries()
        views = tuple(_view(one) for one in entries if not one.revoked)
        return TokenPage(tokens=views, notices=self._older())

    async def revoke(self, which: str) -> Revoked:
        """Revoke a token, given its id, its name or its text. Revoking it again is no error."""
        entries = await self._list.entries()
        entry = self._find(which.strip(), entries)
        try:
            await self._list.revoke(msgspec.structs.replace(entry, revoked=True))
        except ListFull as error:
            raise Conflict(str(error)) from None
        logger.info("token_revoked id=%s kind=%s name=%r", entry.id, entry.kind, entry.name)
        notices = () if entry.read_only else (*_remains(entry, entries), *self._older())
        with translated("the schedules of the revoked token"):
            if paused := await self._pause_schedules(entry.id):
                notices = (*notices, f"The schedules that it added are now paused: {few(paused)}.")
        return Revoked(token=_view(entry), notices=notices)

    async def create(
        self, request: web.Request, kind: TokenKind, wish: NewToken
    ) -> tuple[str, TokenEntry]:
        """Issue and list a grant for the caller of a request; return the grant and its entry."""
        grant, entry = self._access.issue(
            kind, wish.ttl_s or LIFE_S[kind], read_only=wish.read_only, strict=wish != _PLAIN
        )
        parent = self._access.identify(token_of(request))
        entry = msgspec.structs.replace(
            entry,
            kind=kind.value,
            name=wish.name,
            created_at=self._wall_time(),
            creator=caller_of(request).user,
            parent=parent.id if parent else "",
        )
        try:
            await self._list.add(entry)
        except ListFull as error:
            raise Conflict(str(error)) from None
        if entry.strict:
            logger.info("token_created id=%s kind=%s name=%r", entry.id, kind, entry.name)
        return grant, entry

    def _find(self, which: str, entries: Sequence[TokenEntry]) -> TokenEntry:
        if given := self._access.identify(which):
            return next((one for one in entries if one.id == given.id), given)
        found = [one for one in entries if one.id == which]
        found = found or [one for one in entries if which and one.name == which]
        valid = [one for one in found if not one.revoked]
        if len(valid) > 1:
            ids = few([one.id for one in valid])
            raise Conflict(f"{len(valid)} tokens have that name: revoke each by its id ({ids})")
        if not found:  # do not echo `which`: it may be another cluster's secret
            raise NotFound(
                "no valid token of this cluster has that id or name: see `peerdisco token list`, "
                "or give the token itself"
            )
        return (valid or found)[-1]

    def _older(self, new: TokenEntry | None = None) -> tuple[str, ...]:
        """A warning about older nodes that ignore revocations; empty if it does not matter."""
        living = [one for one in self._members() if one.state in LIVING]
        facts = [(name_of(one), facts_of(one.metadata.get(FACTS_KEY))) for one in living]
        names = [name for name, one in facts if one.version and not one.revokes]
        if not names or (new and not new.strict):
            return ()
        warning = (
            "Until they are upgraded, these nodes of an earlier release refuse read-only tokens, "
            f"and accept all others even if they are revoked: {few(names)}."
        )
        return (warning,)


async def _wish(request: web.Request) -> NewToken:
    body = await read_body(request, BODY_BYTES_MAX)
    try:
        wish = msgspec.json.decode(body.strip() or b"{}", type=NewToken | None) or _PLAIN
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"invalid request body: {error}") from None
    if wish.name and not _NAME.fullmatch(wish.name):
        raise BadRequest(
            "invalid name of a token: use up to 64 letters, digits, spaces and _ . @ : -, "
            "beginning with a letter or digit"
        )
    if wish.ttl_s is not None and not 1 <= wish.ttl_s <= TTL_DAYS_MAX * 86400:
        raise BadRequest(f"invalid ttl: a token is valid for 1 second to {TTL_DAYS_MAX} days")
    return wish


def _remains(entry: TokenEntry, entries: Sequence[TokenEntry]) -> list[str]:
    """Warnings about the access that the holder of a revoked token may still have."""
    deed = "joined" if entry.kind == TokenKind.JOIN else "joined or run a job"
    warning = (
        f"Revoking expels nobody who has {deed} with this token: they may know the cluster's "
        'secret. To exclude them, change it: see "Revoking access" in docs/security.md.'
    )
    notices = [warning]
    if made := [one.id for one in entries if one.parent == entry.id and not one.revoked]:
        notices.append(f"Tokens that were created with it stay valid: {few(made)}.")
    return notices


def _view(entry: TokenEntry) -> TokenView:
    return msgspec.convert(entry, TokenView, from_attributes=True)
