"""Usage: signals.py HABIT. Registers an instance of the service HABIT, and waits for SIGTERM."""
import os
import signal
import sqlite3
import sys
import time

import muster

habit = sys.argv[1]
previous: object = None


def chain(number: int, frame: object) -> None:
    if not callable(previous):
        sys.exit(3)
    previous(number, frame)


def restore(number: int, _frame: object) -> None:
    signal.signal(signal.SIGTERM, previous)  # type: ignore[arg-type]
    signal.raise_signal(number)


with muster.Client().register(habit, "one", "127.0.0.1", 1, drain_delay=1):
    if habit == "polite" and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
    if habit in ("chain", "restore"):
        previous = signal.signal(signal.SIGTERM, chain if habit == "chain" else restore)
    if habit == "parent":  # the child's signal is not the parent's
        if (child := os.fork()) == 0:
            time.sleep(60)
        os.kill(child, signal.SIGTERM)
        assert os.waitpid(child, 0)[1] == signal.SIGTERM
        signal.signal(signal.SIGUSR1, lambda *_: sys.exit(3))
        time.sleep(2)
        signal.raise_signal(signal.SIGUSR1)

    database = sqlite3.connect(":memory:")
    database.create_function("announce", 0, lambda: print("waiting", flush=True))
    if habit == "native":
        database.execute("with recursive c(x) as (select announce() union all select x from c) select count(*) from c")
    print("waiting", flush=True)
    while habit != "finish" or muster.Client().lookup(habit):
        time.sleep(0.05)
