"""Exercises the etcd3 client library. Arguments: HOST PORT [CA USER PASSWORD]."""
import sys

import etcd3

host, port, *secured = sys.argv[1:]
secure = dict(zip(("ca_cert", "user", "password"), secured))
c = etcd3.client(host=host, port=int(port), timeout=10, **secure)

c.put("/a/1", "one")
c.put("/a/2", "two")
assert c.get("/a/1")[0] == b"one"
assert [v for v, _ in c.get_prefix("/a/", sort_order="descend")] == [b"two", b"one"]
assert [m.key for _, m in c.get_range("/a/1", "/a/2")] == [b"/a/1"]
assert c.put_if_not_exists("/a/1", "x") is False
assert c.replace("/a/1", "one", "1") is True

ok, answers = c.transaction(
    compare=[c.transactions.value("/a/1") == "1", c.transactions.version("/a/1") > 1, c.transactions.create("/b") == 0],
    success=[c.transactions.put("/b", "new"), c.transactions.get("/a/2"), c.transactions.delete("/a/2")],
    failure=[],
)
assert ok and answers[1][0][0] == b"two" and c.get("/a/2") == (None, None)

events, cancel = c.watch_prefix("/w/")
c.put("/w/k", "v")
c.delete("/w/k")
assert isinstance(next(events), etcd3.events.PutEvent)
assert isinstance(next(events), etcd3.events.DeleteEvent)
cancel()

lease = c.lease(60)
c.put("/leased", "v", lease=lease)
assert 0 < lease.remaining_ttl <= 60 and lease.granted_ttl == 60 and lease.keys == [b"/leased"]
assert next(iter(lease.refresh())).TTL == 60
lease.revoke()
assert c.get("/leased") == (None, None)

# Waiting for a lock is broken in Debian's package with any server.
first, second = c.lock("l", ttl=30), c.lock("l", ttl=30)
assert first.acquire() and first.is_acquired() and not second.is_acquired()
assert first.release()
assert second.acquire(timeout=0) and second.release()

assert [m.name for m in c.members] == ["default"]
assert c.status().leader.name == "default" and c.status().db_size > 0
assert list(c.list_alarms()) == []
if not secured:  # the library sends no credentials with this call
    assert c.hash()
with open("/dev/null", "wb") as out:
    c.snapshot(out)
c.compact(c.get("/b")[1].mod_revision)
c.defragment()
assert c.delete_prefix("/").deleted == 2
