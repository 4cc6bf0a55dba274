"""Tells exceptions of signal handlers from the client's own.

A handler can raise any type: `TimeoutError`, which is an `OSError`, or the `Conflict` of a transaction that the handler ran.
An `except` clause that took it for the result of the interrupted operation would swallow it, or roll back a commit.
"""

import _thread
import inspect
import signal
import sys
from collections.abc import Callable

_native_id: Callable[[], int] = getattr(_thread, "get_native_id", int)
_SIGNALS = signal.valid_signals() - {signal.SIGSEGV, signal.SIGFPE, signal.SIGILL, getattr(signal, "SIGBUS", signal.SIGSEGV)}
"""Without those of a thread's own faults, which `faulthandler` reports."""
_RESUMABLE = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
"""The flags of code that does not run when it is called, and so is no handler."""


def from_handler(error: BaseException) -> bool:
    """Whether the traceback passes through a signal handler: a function that received its caller's frame as an argument."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        caller, trace = trace.tb_frame, trace.tb_next
        if trace.tb_frame.f_code.co_flags & _RESUMABLE:
            continue
        for value in list(trace.tb_frame.f_locals.values()):
            if value is caller or type(value) is tuple and value and value[-1] is caller:
                return True
    return False


def reraise_interrupt(error: BaseException) -> None:
    """The first statement of an `except` clause inside a call.

    The two likely cases are recognized even if the handler has deleted its arguments: the error of a nested call, and a
    `TimeoutError` that no system call has caused.
    """
    if getattr(error, "_reported", False) or type(error) is TimeoutError and error.errno is None or from_handler(error):
        raise error


def start_thread(function: Callable[..., None], *arguments: object) -> bool:
    """False if the system has no thread to give. `threading` takes locks that an interrupt could leave held."""
    if sys.is_finalizing():
        return False
    try:
        _thread.start_new_thread(_run_without_signals, (_native_id(), function, arguments))
    except (RuntimeError, MemoryError) as error:
        reraise_interrupt(error)
        return False
    return True


def _run_without_signals(starter: int, function: Callable[..., None], arguments: tuple[object, ...]) -> None:
    """A signal that the program blocks would be delivered to this thread. With gevent, it is its starter's thread."""
    if _native_id() != starter and hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    function(*arguments)
