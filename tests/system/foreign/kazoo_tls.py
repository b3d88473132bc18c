"""Connects with TLS, and tells who it is: kazoo_tls.py HOST:PORT CA CERTIFICATE KEY."""

import sys

from kazoo.client import KazooClient

hosts, ca, certificate, key = sys.argv[1:]
client = KazooClient(hosts, use_ssl=True, ca=ca, certfile=certificate, keyfile=key)
client.start()
client.create("/kazoo", b"x" * 300_000)
print(len(client.get("/kazoo")[0]))
client.stop()
