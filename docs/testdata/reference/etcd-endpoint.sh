start_server
server=$!
#: background muster agent
#: retry /metrics
#: after get config/limit
kill $server; wait $server
