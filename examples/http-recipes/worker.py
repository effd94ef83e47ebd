#!/usr/bin/env python3
"""Takes numbers from the queue "numbers" and adds them to the file "total", under the lock "total".

Usage: worker.py URL [NAME:PASSWORD]

It ends when the queue is empty, and waits through outages. An item can be delivered twice, so the file "added" lists
those that are done.
"""
import contextlib
import pathlib
import sys
import threading
import time

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parent.parent / "python"))
import muster  # noqa: E402

client = muster.Client(sys.argv[1], login="".join(sys.argv[2:]))


def add(item: muster.Item) -> None:
    total, added = pathlib.Path("total"), pathlib.Path("added")
    with client.lock("total") as lock:
        added.touch()
        if item.id not in added.read_text().split():
            lock.check()
            total.write_text(f"{int(total.read_text()) + int(item.value)}\n")
            with added.open("a") as done:
                print(item.id, file=done)
            print("added", int(item.value), "with token", lock.token)


def stop_when_empty() -> None:
    while not client.stopped:
        time.sleep(1)
        with contextlib.suppress(muster.Error):  # work reports it
            counts = client.request("GET", "/v1/queues/numbers")
            if counts["ready"] + counts["working"] + counts["delayed"] == 0:
                client.stop()


threading.Thread(target=stop_when_empty, daemon=True).start()
client.work("numbers", add)
