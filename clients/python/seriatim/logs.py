"""The client's logger. Errors may hold the text of a program's users, so no record has a raw control character."""

import logging
import traceback

from .errors import printable

log = logging.getLogger("seriatim")


def _printable_part(part: str) -> str:
    """A part of a traceback. Only the lines of its frames stay apart, because a message could forge a line of the log."""
    part = part.strip("\n")
    return "\n".join(map(printable, part.split("\n"))) if part.lstrip(" |").startswith('File "') else printable(part)


def _escape(record: logging.LogRecord) -> bool:
    if not (message := record.getMessage()).isprintable():
        record.msg, record.args = printable(message), ()
    if record.exc_info:  # A formatter prints this text in place of its own.
        record.exc_text = "\n".join(map(_printable_part, traceback.format_exception(*record.exc_info)))
    return True


log.addFilter(_escape)
