"""Usage: hold.py NAME PORT lease|check [CA]. Holds a registration and a lock until a signal."""
import os
import sys
import time

import muster

name, port, mode, *ca = sys.argv[1:]
client = muster.Client(ca="".join(ca))
client.stop_on_signal()
instance = os.getenv("ID", "one")
with client.register(name, instance, "127.0.0.1", int(port), check=mode == "check", drain_delay=0, ttl=300):
    with client.lock(name + port, ttl=int(os.getenv("TTL", 300))):
        print("holding", flush=True)
        while not client.stopped:
            time.sleep(0.05)
