"""Contends for a lock through kazoo, as it is told on standard input.

    python3 kazoo_lock.py HOST:PORT PATH

A line is a verb and the number of a contender; each contender has a lock object of its own, and all
share a session. Everything that happens is told on standard output:

    acquire N      waits for the lock, in the background; `held N` once it is held
    try N          `held N` or `busy N`
    briefly N      the same, after waiting for up to 200 ms
    release N      `released N`
    contenders 0   `contenders DATA DATA ...`, in order

If QUORATE_CURATOR_NAMES is set, the lock can share a path with Curator's.
"""

import os
import sys
import threading

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException, LockTimeout
from kazoo.recipe.lock import Lock

LOCK = threading.Lock()
WAITS = {"acquire": {}, "try": {"blocking": False}, "briefly": {"timeout": 0.2}}


def say(*words):
    with LOCK:
        print(*words, flush=True)


class CuratorNamedLock(Lock):
    """kazoo's lock with znode names that Curator recognizes, and the reverse."""

    _NODE_NAME = "-lock-"
    _EXCLUDE_NAMES = ["-lock-"]


def main():
    address, path = sys.argv[1:]
    client = KazooClient(hosts=address, timeout=4)
    client.start(timeout=30)
    recipe = CuratorNamedLock if "QUORATE_CURATOR_NAMES" in os.environ else Lock
    locks = {}

    def obey(verb, n):
        lock = locks.setdefault(n, recipe(client, path, f"kazoo-{n}"))
        try:
            if verb in WAITS:
                say("held" if lock.acquire(**WAITS[verb]) else "busy", n)
            elif verb == "release":
                lock.release()
                say("released", n)
            elif verb == "contenders":
                say("contenders", *lock.contenders())
        except LockTimeout:
            say("busy", n)
        except KazooException as failure:
            say(f"failed {n}: {failure!r}")

    say("ready 0")
    for line in sys.stdin:
        verb, n = line.split()
        if verb == "acquire":
            threading.Thread(target=obey, args=(verb, n), daemon=True).start()
        else:
            obey(verb, n)
    client.stop()


main()
