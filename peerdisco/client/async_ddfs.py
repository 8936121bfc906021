"""`AsyncDDFS`: the methods of `DDFS` for programs on asyncio.

There is only one implementation: each method here runs the method of `DDFS` in one of asyncio's
worker threads. Generators become asynchronous iterators, which fetch each item on demand.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from peerdisco.client.ddfs import DDFS
from peerdisco.client.resolve import Peer

if TYPE_CHECKING:
    from asyncio import Future

P = ParamSpec("P")
T = TypeVar("T")


class _End:
    """The sentinel after the last item."""


_END = _End()


async def _in_thread(function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    import asyncio  # slow to import, and already loaded where this is called

    return await asyncio.to_thread(function, *args, **kwargs)


def _awaited(
    method: Callable[Concatenate[DDFS, P], T],
) -> Callable[Concatenate[AsyncDDFS, P], Coroutine[Any, Any, T]]:

    async def run(self: AsyncDDFS, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await _in_thread(method, self.sync, *args, **kwargs)

    run.__doc__ = method.__doc__
    run.__name__ = method.__name__
    return run


def _iterated(
    method: Callable[Concatenate[DDFS, P], Iterator[T]],
) -> Callable[Concatenate[AsyncDDFS, P], AsyncIterator[T]]:
    fetched = _fetched(method)

    def run(self: AsyncDDFS, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        return fetched(self.sync, *args, **kwargs)

    run.__doc__ = method.__doc__
    run.__name__ = method.__name__
    return run


def _fetched(function: Callable[P, Iterator[T]]) -> Callable[P, AsyncIterator[T]]:
    """Wrap a generator function as an asynchronous one that fetches each item in a thread."""

    async def run(*args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        import asyncio

        items: Iterator[T] = await _in_thread(function, *args, **kwargs)
        fetch: Callable[[], T | _End] = partial(next, items, _END)
        loop = asyncio.get_running_loop()
        while True:
            fetching = loop.run_in_executor(None, copy_context().run, fetch)
            try:
                await asyncio.wait([fetching])  # a cancellation here does not cancel the future
                item = fetching.result()
                if isinstance(item, _End):
                    return
                yield item
            except BaseException:
                # A cancelled caller does not wait, but the thread is still running the generator.
                fetching.add_done_callback(partial(_abandon, items))
                raise

    run.__doc__ = function.__doc__
    run.__name__ = function.__name__
    return run


def _abandon(items: Iterator[object], fetched: Future[Any]) -> None:
    """Close an abandoned generator, so that it releases its files."""
    if not fetched.cancelled():
        fetched.exception()  # asyncio logs exceptions that are never retrieved
    if isinstance(items, Generator):
        items.close()


class AsyncDDFS:
    """An asyncio version of `DDFS`, with the same constructor arguments and method names.

    Attributes:
        sync: The underlying synchronous `DDFS` client.

    Example:
        >>> import asyncio
        >>> from peerdisco import AsyncDDFS
        >>> asyncio.run(AsyncDDFS().exists("notes"))
        False
    """

    def __init__(self, peer: Peer = None, *, token: str | None = None, master: Peer = None) -> None:
        self.sync = DDFS(peer, token=token, master=master)

    push = _awaited(DDFS.push)
    chunk = _awaited(DDFS.chunk)
    download = _awaited(DDFS.download)
    tag = _awaited(DDFS.tag)
    put = _awaited(DDFS.put)
    get = _awaited(DDFS.get)
    history = _awaited(DDFS.history)
    urls = _awaited(DDFS.urls)
    http_urls = _awaited(DDFS.http_urls)
    blobs = _awaited(DDFS.blobs)
    blobs_of = _awaited(DDFS.blobs_of)
    exists = _awaited(DDFS.exists)
    delete = _awaited(DDFS.delete)
    undelete = _awaited(DDFS.undelete)
    revert = _awaited(DDFS.revert)
    drop_versions = _awaited(DDFS.drop_versions)
    attrs = _awaited(DDFS.attrs)
    getattr = _awaited(DDFS.getattr)
    setattr = _awaited(DDFS.setattr)
    delattr = _awaited(DDFS.delattr)
    save = _awaited(DDFS.save)
    walk = _iterated(DDFS.walk)
    findtags = _iterated(DDFS.findtags)
    list = _iterated(DDFS.list)
    pull = _iterated(DDFS.pull)
    tarblobs = staticmethod(_fetched(DDFS.tarblobs))

    # These methods only compute names, so they need no thread.
    safe_name = DDFS.safe_name
    blob_name = DDFS.blob_name
    job_blob = DDFS.job_blob
    job_oob = DDFS.job_oob
    job_tag = DDFS.job_tag
