"""Usage: reader.py KEY. Prints each value that it applies. It crashes on 13, and hangs on 99."""
import json
import os
import sys
import time

import muster


def apply(data: bytes) -> None:
    rate = json.loads(data)
    os.write(1, f"rate {rate}\n".encode())
    if rate == 13:
        os._exit(1)
    if rate == 99:
        time.sleep(3600)


client = muster.Client()
client.stop_on_signal()
client.config(sys.argv[1], apply)
while not client.stopped:
    time.sleep(0.05)
