start_server
ip address add 10.0.0.7/32 dev lo

# The keys and values have the form in which each framework writes them.
lease=$(muster ctl lease grant 600 | cut -d' ' -f2)
register() { muster ctl put --lease "$lease" "$1" "$2" || exit; }
register "user.rpc/$((16#$lease))" 10.0.0.7:9090
register /microservices/cart/cart-1 '{"id":"cart-1","name":"cart","version":"v1","metadata":null,"endpoints":["http://10.0.0.8:8000","grpc://10.0.0.8:9000"]}'
register billing/10.0.0.9:9002 '{"Op":0,"Addr":"10.0.0.9:9002","Metadata":null}'
application > app.log 2>&1 &
app=$!

block nginx > upstreams.tmpl
block yaml > user.tmpl
#: before muster agent
# A duplicate and text that is no address must not reach the files.
register user.rpc/1 10.0.0.7:9090
register user.rpc/2 '10.0.0.6:1"}, {name: other, addr: "10.0.0.6'
register billing/2 '{"Addr":"10.0.0.6:1; include other.conf"}'
register /microservices/cart/2 '{"endpoints":["grpc://10.0.0.6:1; include other.conf"]}'
register billing/3 '{}'
register /microservices/cart/3 '{"endpoints":null}'
#: background muster agent
#: retry grep
#: retry dig
#: after dig
expect '^1
$' 'grep -c name: conf.d/user.yaml'
if installed nginx; then
  echo "pid $PWD/nginx.pid; events {} http { access_log off; include $PWD/upstreams.conf; }" > nginx.conf
  expect 'syntax is ok' "nginx -t -e stderr -c $PWD/nginx.conf"
fi

# A failed check affects DNS, but not the framework's key.
kill $app
resolves user
expect '^10.0.0.7:9090' 'muster ctl get user.rpc/1 --print-value-only'
application > app.log 2>&1 &
resolves user 10.0.0.7

muster ctl lease revoke "$lease"
resolves user
expect '^0' "grep -c 'server 10' upstreams.conf"
