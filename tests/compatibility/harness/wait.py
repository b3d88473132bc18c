"""Waits with a deadline, and the probe that most of them use."""

import socket
import time
from collections.abc import Callable

from .process import HarnessError


def wait_until[T](
    what: str, probe: Callable[[], T | None], timeout: float = 120, interval: float = 0.1
) -> T:
    """Returns the first true value of `probe`. An `OSError` counts as a false value."""
    deadline = time.monotonic() + timeout
    while True:
        last: object
        try:
            if value := probe():
                return value
            last = value
        except OSError as error:
            last = error
        if time.monotonic() > deadline:
            raise HarnessError(f"timed out after {timeout:.0f} s: {what} (last result: {last!r})")
        time.sleep(interval)


def four_letter_word(port: int, word: str, host: str = "127.0.0.1") -> str:
    """The response of the server on this loopback port. Raises `OSError` if there is none."""
    with socket.create_connection((host, port), timeout=10) as connection:
        connection.sendall(word.encode())
        with connection.makefile(errors="replace") as response:
            return response.read()
