"""Logs in with the tickets of kinit, and prints a znode and its owner: kazoo_kerberos.py HOST:PORT PATH."""

import sys

from kazoo.client import KazooClient

hosts, path = sys.argv[1:]
client = KazooClient(hosts, timeout=30, sasl_options={"mechanism": "GSSAPI", "service": "zookeeper"})
client.start(60)
print(client.get(path)[0].decode(), client.get_acls(path)[0][0].id.id)
client.stop()
