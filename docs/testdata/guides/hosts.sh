start_server
start_agent() { muster agent --data-dir "$PWD/$1" --node-name "$1" --node-addr "$2" --lease-ttl 3s "${@:3}" > "$1.log" 2>&1 & }
start_agent h1 127.0.0.1 --service shipping:2379
h1=$!
start_agent h2 127.0.0.2
#: retry node list
#: retry node show
#: after member releases
{ kill -9 "$h1"; wait "$h1"; } 2> /dev/null
#: retry node list
#: retry explain node
