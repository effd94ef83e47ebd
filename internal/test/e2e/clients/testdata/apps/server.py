"""Usage: server.py ID PORT lease|check|fork. Serves HTTP as an instance of web, and handles no signal."""
import os
import sys
import time
from http.server import HTTPServer, SimpleHTTPRequestHandler

import muster

instance, port, mode = sys.argv[1:]
server = HTTPServer(("127.0.0.1", int(port)), SimpleHTTPRequestHandler)
with muster.Client().register("web", instance, "127.0.0.1", int(port), check=mode == "check", ttl=300):
    if mode == "fork":  # a helper that outlives the program
        if os.fork() == 0:
            os.closerange(1, 3)
            time.sleep(20)
            os._exit(0)
    print("serving", flush=True)
    server.serve_forever()
