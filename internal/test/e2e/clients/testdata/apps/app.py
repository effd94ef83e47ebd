"""The Python client of TestClientsGiveTheSameGuarantees, which describes the roles."""
import contextlib
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import muster

role, client = sys.argv[1], muster.Client()
client.stop_on_signal()


def note(line: str) -> None:
    with open(f"python.{role}", "a") as log:
        log.write(line + "\n")


async def handle(item: muster.Item) -> None:
    note(f"start {item.value.decode()}")
    if os.path.exists("down"):
        raise ConnectionError("down")
    while os.path.exists("busy"):
        time.sleep(0.1)
    with ThreadPoolExecutor() as pool:  # a stop must end neither this wait nor the next
        pool.submit(lambda: next(client.watch("apps/limit"))).result()
    with client.lock("apps/done"):
        note(f"done {item.value.decode()}")


def receive(message: muster.Message) -> None:
    note(f"got {message.seq}")
    while os.path.exists(message.value):
        time.sleep(0.1)


if role == "work":
    client.work("apps/mail-python", handle)
elif role == "subscribe":
    client.subscribe("bulletins", receive, cursor="python")
elif role == "lock":
    while not client.stopped:
        with contextlib.suppress(muster.Lost, muster.Stopped), client.lock("apps/lock-python") as hold:
            for _ in range(5):
                hold.check()
                note(str(hold.revision))
                time.sleep(0.2)
elif role == "watch":
    for setting in client.watch("apps/limit"):
        note(f"value {(setting.value or b'').decode()}")
elif role == "serve":
    with client.register("app", "python", "10.0.0.12", 8003):
        note(f"found {client.lookup('web')[0]}")
        while not client.stopped:
            time.sleep(0.1)
