#!/usr/bin/env python3
"""Takes numbers from the queue "numbers" and adds them to the file "total", under the lock "total".

Usage: worker.py URL [NAME:PASSWORD]

It ends when the queue is empty. Open connections hold the item and the lock, so there is nothing to renew.
"""
import base64
import contextlib
import json
import pathlib
import sys
import urllib.request


def post(path, accept="application/json"):
    request = urllib.request.Request(f"{sys.argv[1]}/v1/{path}", method="POST", headers={"Accept": accept})
    if len(sys.argv) > 2:
        request.add_header("Authorization", "Basic " + base64.b64encode(sys.argv[2].encode()).decode())
    return urllib.request.urlopen(request)


@contextlib.contextmanager
def hold(path):
    """Holds until the block ends. Yields None if there was nothing to claim."""
    with post(path, "text/event-stream") as events:
        yield None if events.status == 204 else next(json.loads(line[5:]) for line in events if line.startswith(b"data:"))


total = pathlib.Path("total")
while True:
    with hold("queues/numbers/claim?wait=1s") as item:
        if item is None:
            break
        with hold("locks/total") as lock:
            total.write_text(f"{int(total.read_text()) + int(item['value'])}\n")
            print("added", item["value"], "with token", lock["token"])
        post(f"queues/numbers/items/{item['id']}/ack?lease={item['lease']}").close()
