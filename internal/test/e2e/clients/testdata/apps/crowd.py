"""Usage: crowd.py N. Starts N subscriptions, N watches and N waits for a lock."""
import sys
import threading

import muster

client = muster.Client()


def lock(name: str) -> None:
    with client.lock(name):
        pass


for i in range(int(sys.argv[1])):
    threading.Thread(target=client.subscribe, args=(f"topic{i}", print), daemon=True).start()
    threading.Thread(target=list, args=(client.watch(f"key{i}"),), daemon=True).start()
    threading.Thread(target=lock, args=(f"lock{i}",), daemon=True).start()
threading.Event().wait()
