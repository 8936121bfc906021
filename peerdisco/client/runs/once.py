"""`peerdisco.once`: calls a function whose result a restarted program receives from its journal."""

from collections.abc import Callable

from peerdisco.client.steps.current import Steps


def once[**P, T](function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> T:
    """Call a function, and record its result so that a restarted run does not call it again.

    Use this function in a program that you start with `peerdisco run` or a schedule, for clocks,
    IDs, downloads and emails. A restarted program receives the recorded result or exception, even
    if the arguments differ. In other threads and in asyncio tasks, the arguments identify the call
    and must be the same. Outside a run, `once` only calls the function.

    The call is repeated if the node fails before the result is recorded, and in every new run. The
    function cannot submit jobs or change the cluster. Its result can take up to 16 MiB, and must
    be picklable if the program uses it.

    Example:
        >>> import uuid, peerdisco
        >>> batch_id = peerdisco.once(uuid.uuid4)
        >>> peerdisco.once(max, 2, 3)
        3
    """
    if not callable(function):
        raise TypeError(
            f"once() takes a function and its arguments, but got a {type(function).__name__}. "
            "Write once(function, argument) instead of once(function(argument))"
        )
    return Steps.current.call_once(function, arguments, keywords)
