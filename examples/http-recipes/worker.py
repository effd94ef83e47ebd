#!/usr/bin/env python3
"""Takes numbers from the queue "numbers" and adds them to the file "total", under the lock "total".

Usage: worker.py URL [NAME:PASSWORD]

It ends when the queue is empty, and waits through outages. Open connections hold the item and the lock, so there is nothing to
renew. Work that takes longer than a grant's safe_for (15 s here) would have to keep reading the stream, and stop if it falls silent.
An item can be delivered twice, so the file "added" lists those that are done.
"""
import base64
import contextlib
import http.client
import json
import pathlib
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any


def call(method: str, path: str, accept: str = "application/json") -> Any:
    request = urllib.request.Request(f"{sys.argv[1]}/v1/{path}", method=method, headers={"Accept": accept})
    if len(sys.argv) > 2:
        request.add_header("Authorization", "Basic " + base64.b64encode(sys.argv[2].encode()).decode())
    return urllib.request.urlopen(request)


@contextlib.contextmanager
def hold(path: str) -> Iterator[Any]:
    """Holds until the block ends. Yields None if there was nothing to claim."""
    with call("POST", path, "text/event-stream") as events:
        held = next((json.loads(line[5:]) for line in events if line.startswith(b"data:")), {})
        if "lease" not in held and 204 not in (events.status, held.get("status")):
            raise ConnectionError(held.get("error", "the server ended the request"))
        yield held if "lease" in held else None


def work() -> bool:
    """Processes one item, if there is one. Returns False once the queue is empty."""
    with hold("queues/numbers/claim?wait=1s&heartbeat=true") as item:
        if item is None:
            with call("GET", "queues/numbers") as response:
                counts = json.load(response)
            return bool(counts["ready"] + counts["working"] + counts["delayed"])
        with hold("locks/total?heartbeat=true") as lock:
            total, added = pathlib.Path("total"), pathlib.Path("added")
            added.touch()
            if item["id"] not in added.read_text().split():
                total.write_text(f"{int(total.read_text()) + int(item['value'])}\n")
                with added.open("a") as done:
                    print(item["id"], file=done)
                print("added", item["value"], "with token", lock["token"])
        call("POST", f"queues/numbers/items/{item['id']}/ack?lease={item['lease']}").close()
    return True


while True:
    try:
        if not work():
            break
    except (urllib.error.URLError, http.client.HTTPException, ConnectionError) as error:
        # 404 means that the claim was lost. Other errors, such as a wrong password, are permanent.
        if isinstance(error, urllib.error.HTTPError) and error.code not in (404, 429, 503, 504):
            sys.exit(f"{error}: {error.read().decode()}")
        print(f"{error}; trying again", file=sys.stderr)
        time.sleep(1)
