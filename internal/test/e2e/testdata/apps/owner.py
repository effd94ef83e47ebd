"""Usage: owner.py KEY. Reads a setting. It then registers two instances, and removes them when the value is 2."""
import sys
import threading

import muster

done = threading.Event()
client = muster.Client()
client.config(sys.argv[1], lambda data: data == b"2" and done.set())
with client.register("web", "leased", "127.0.0.1", 1), client.register("web", "checked", "127.0.0.1", 1, check=True):
    done.wait()
threading.Event().wait()
