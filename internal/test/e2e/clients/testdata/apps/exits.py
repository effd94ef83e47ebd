"""Usage: exits.py KEY. Ends as the value that it applies says: catch, exit, fail, stop or throw."""
import atexit
import contextlib
import gc
import queue
import sys
import time

import muster

values: queue.SimpleQueue[bytes] = queue.SimpleQueue()
client = muster.Client()
client.config(sys.argv[1], values.put)
while (value := values.get()) not in (b"catch", b"exit", b"fail", b"stop", b"throw"):
    pass
if value == b"catch":
    with contextlib.suppress(SystemExit):
        sys.exit(2)
if value == b"exit":
    sys.exit()
if value == b"fail":
    atexit.register(gc.collect)
    try:
        sys.exit("fatal")
    except SystemExit as error:
        error.args += (error,)  # as under asyncio, only the collector frees it
        raise
client.stop()
time.sleep(0.3)  # the reader stops before the outcome is known
if value == b"throw":
    raise RuntimeError("crashed")
