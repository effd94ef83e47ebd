start_server
start_enrolled_agent
if $secure; then curl() { command curl $(grep -o -e '--unix-socket [^`]*' "$docs/$page") "$@"; }; fi
eventually curl -sf localhost:2379/v1/queues/outbox
