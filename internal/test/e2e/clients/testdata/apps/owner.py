"""Usage: owner.py KEY. Reads a setting. It then registers two instances, and removes them when the value is 2."""
import sys
import threading

import muster

done = threading.Event()


def apply(data: bytes) -> None:
    if data == b"2":
        done.set()


client = muster.Client()
client.config(sys.argv[1], apply)
with client.register("web", "leased", "127.0.0.1", 1, drain_delay=0):
    with client.register("web", "checked", "127.0.0.1", 1, check=True):
        done.wait()
threading.Event().wait()
