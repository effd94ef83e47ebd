start_server
if $secure; then muster ctl host-group grant fleet --role guide; fi
start_enrolled_agent --metrics-listen 127.0.0.1:9102 --etcd-prefixes app/
unset MUSTER_ENROLL_TOKEN
if $secure; then eventually env -u MUSTERCTL_PROFILE muster ctl get app/limits; fi
mkdir -p node_modules/muster-client
cp "$docs"/../sdk/node/{muster.mjs,package.json} node_modules/muster-client
cp "$docs/../sdk/python/muster.py" "$docs/../examples/publish/publish.sh" .
block python > shop.py
block js > cart.mjs
grep -F "$(block go)" "$docs/../examples/publish/main.go" || exit
#: before python3 shop.py
# The agent has a copy of the setting, with which a reader starts during an outage.
if $secure; then
  grep -F 'etcd-prefixes: [app/]' "$docs/guides/config.md" || exit
  expect 'copy_age_seconds.prefix="app/". 0' 'curl -s 127.0.0.1:9102/metrics'
  if muster agent status --data-dir agent | grep 'may not read'; then exit 1; fi
fi
#: background python3 shop.py
#: before node cart.mjs
expect shop.py 'muster ctl config status app/limits'
#: background node cart.mjs
#: before "rate": 0
expect cart.mjs 'muster ctl config status app/limits'
#: retry config status
#: before "rate": 9
muster ctl put /muster/v1/inst/default/shop/one '{"endpoints": [{"name": "http", "addr": "10.0.0.9", "port": 80}]}'
if $secure; then eval "$(block sh)"; fi
#: after ./publish.sh
# A canceled job fails, and withdraws its offer.
echo '{"rate": 10}' > limits.json
./publish.sh app/limits limits.json --pause 1h > job.log 2>&1 &
eventually grep '1 of 2' job.log
kill $!
if wait $!; then exit 1; fi
expect '^$' 'muster ctl get _muster/config/next/app/limits'
