"""A reader of "rate" that forks a child, and ends as its argument says once the child has another value."""
import os
import signal
import sys
import threading

import muster

used: list[str] = []
changed = threading.Semaphore(0)


def apply(data: bytes) -> None:
    used.append(data.decode())
    if os.getpid() != reader:
        print("the child used", *used, flush=True)
        changed.release()


# The first process only waits for the others, and leaves the reader a zombie meanwhile.
ended, running = os.pipe()
if os.fork():
    os.close(running)
    os.read(ended, 1)
    sys.exit()

reader = os.getpid()
muster.Client().config("rate", apply)
has_offer, tell = os.pipe()
if os.fork() == 0:
    changed.acquire(timeout=60)
    os.write(tell, b"!")
    while used[-1] != "last" and changed.acquire(timeout=60):
        pass
    sys.exit()

os.read(has_offer, 1)
if sys.argv[1] == "kill":
    os.kill(reader, signal.SIGKILL)
if sys.argv[1] == "exec":
    os.execvp("cat", ["cat", f"/dev/fd/{os.dup2(ended, 9)}"])
