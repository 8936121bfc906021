"""`AsyncDDFS`, which provides the methods of `DDFS` for asyncio programs.

Each method runs the corresponding method of `DDFS` in one of asyncio's worker threads. Generators
become asynchronous iterators, which fetch each item on demand.
"""

from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate

from peerdisco.client.ddfs import DDFS
from peerdisco.client.resolve import Peer

if TYPE_CHECKING:
    from asyncio import Future


class _End:
    """The type of the sentinel that marks the end of an iterator."""


_END = _End()


async def _in_thread[T](function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    import asyncio  # slow to import, and already loaded where this is called

    return await asyncio.to_thread(function, *args, **kwargs)


def _async_method[**P, T](
    method: Callable[Concatenate[DDFS, P], T],
) -> Callable[Concatenate[AsyncDDFS, P], Coroutine[Any, Any, T]]:

    async def run(self: AsyncDDFS, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await _in_thread(method, self.sync, *args, **kwargs)

    run.__doc__ = method.__doc__
    run.__name__ = method.__name__
    return run


def _async_iterator_method[**P, T](
    method: Callable[Concatenate[DDFS, P], Iterator[T]],
) -> Callable[Concatenate[AsyncDDFS, P], AsyncIterator[T]]:
    generate = _to_async_generator(method)

    def run(self: AsyncDDFS, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        return generate(self.sync, *args, **kwargs)

    run.__doc__ = method.__doc__
    run.__name__ = method.__name__
    return run


def _to_async_generator[**P, T](
    function: Callable[P, Iterator[T]],
) -> Callable[P, AsyncIterator[T]]:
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


def _abandon(items: Iterator[object], fetching: Future[Any]) -> None:
    """Close an abandoned generator, so that it releases its files."""
    if not fetching.cancelled():
        fetching.exception()  # asyncio logs exceptions that are never retrieved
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

    push = _async_method(DDFS.push)
    chunk = _async_method(DDFS.chunk)
    download = _async_method(DDFS.download)
    tag = _async_method(DDFS.tag)
    put = _async_method(DDFS.put)
    get = _async_method(DDFS.get)
    history = _async_method(DDFS.history)
    urls = _async_method(DDFS.urls)
    http_urls = _async_method(DDFS.http_urls)
    blobs = _async_method(DDFS.blobs)
    blobs_of = _async_method(DDFS.blobs_of)
    exists = _async_method(DDFS.exists)
    delete = _async_method(DDFS.delete)
    undelete = _async_method(DDFS.undelete)
    revert = _async_method(DDFS.revert)
    drop_versions = _async_method(DDFS.drop_versions)
    attrs = _async_method(DDFS.attrs)
    getattr = _async_method(DDFS.getattr)
    setattr = _async_method(DDFS.setattr)
    delattr = _async_method(DDFS.delattr)
    save = _async_method(DDFS.save)
    walk = _async_iterator_method(DDFS.walk)
    findtags = _async_iterator_method(DDFS.findtags)
    list = _async_iterator_method(DDFS.list)
    pull = _async_iterator_method(DDFS.pull)
    tarblobs = staticmethod(_to_async_generator(DDFS.tarblobs))

    # These methods only compute names, so they need no thread.
    safe_name = DDFS.safe_name
    blob_name = DDFS.blob_name
    job_blob = DDFS.job_blob
    job_oob = DDFS.job_oob
    job_tag = DDFS.job_tag
