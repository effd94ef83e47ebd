"""Tests Debian's python3-etcd against the member URLs given as arguments."""
import sys
import threading
import urllib.parse

import etcd

hosts = tuple((u.hostname, u.port) for u in map(urllib.parse.urlparse, sys.argv[1:]))


def connect():
    return etcd.Client(host=hosts, allow_reconnect=True)


client = connect()
assert len(client.machines) == len(hosts), client.machines
assert client.leader["name"]

client.write("/app/color", "blue", ttl=60)
found = client.read("/app/color", quorum=True)
assert (found.value, found.ttl > 50) == ("blue", True), found
assert [leaf.key for leaf in client.read("/app", recursive=True, quorum=True).leaves] == ["/app/color"]
client.test_and_set("/app/color", "green", "blue")
for refused, ask in (
    (etcd.EtcdCompareFailed, lambda: client.test_and_set("/app/color", "red", "blue")),
    (etcd.EtcdAlreadyExist, lambda: client.write("/app/color", "red", prevExist=False)),
    (etcd.EtcdNotFile, lambda: client.write("/app", "red")),
    (etcd.EtcdDirNotEmpty, lambda: client.delete("/app", dir=True)),
    (etcd.EtcdKeyNotFound, lambda: client.read("/none")),
):
    try:
        ask()
    except refused:
        continue
    raise AssertionError(f"{refused.__name__} was expected")

# A watch from an earlier index replays history in order.
first = client.write("/seen", 0).modifiedIndex
for n in range(1, 5):
    client.write("/seen", n)
events = client.eternal_watch("/seen", index=first)
assert [next(events).value for _ in range(5)] == ["0", "1", "2", "3", "4"]

# The lock uses in-order keys. Each waiter watches the key before its own.
held = etcd.Lock(client, "door")
assert held.acquire(lock_ttl=60)
waits = etcd.Lock(connect(), "door")
assert not waits.acquire(blocking=False, lock_ttl=60)
entered = threading.Thread(target=waits.acquire, kwargs={"blocking": True, "lock_ttl": 60})
entered.start()
held.release()
entered.join(20)
assert waits.is_acquired
waits.release()
