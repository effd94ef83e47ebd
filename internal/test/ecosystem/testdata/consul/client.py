"""Tests Debian's python3-consul against the agent whose port is the argument."""
import sys
import threading

import consul

c = consul.Consul(host="127.0.0.1", port=int(sys.argv[1]))


def follow(count):
    index, found = c.health.service("py", passing=True, tag="v1")
    while len(found) != count:
        before = index
        index, found = c.health.service("py", passing=True, tag="v1", index=index, wait="60s")
        assert int(index) > int(before), "a change was missed"
    return found


assert c.agent.service.register("py", service_id="py:1", address="127.0.0.1", port=8000, tags=["v1"], check=consul.Check.ttl("10m"))
follow(0)
assert c.agent.check.ttl_pass("service:py:1")
assert follow(1)[0]["Service"]["ID"] == "py:1"
assert c.catalog.services()[1]["py"] == ["v1"]
assert c.agent.service.deregister("py:1")
follow(0)

assert c.kv.put("py/a", "1", cas=0)
assert not c.kv.put("py/a", "1", cas=0)
index, pair = c.kv.get("py/a")
threading.Timer(0.1, lambda: c.kv.put("py/a", "2", cas=pair["ModifyIndex"])).start()
assert c.kv.get("py/a", index=index, wait="60s")[1]["Value"] == b"2"
assert c.kv.delete("py", recurse=True)
assert c.kv.get("py", recurse=True)[1] is None
