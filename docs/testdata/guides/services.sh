start_server
# Any server that answers /health will do as the application.
if $secure; then
  env -u MUSTER_ENROLL_TOKEN muster server --listen-client-urls http://10.0.0.11:2379 --allow-insecure --dns-listen= > app.log 2>&1 &
fi
#: background muster agent --data-dir
#: retry dig
#: after agent checks
if $secure && installed prometheus; then
  block yaml > prometheus.yml
  prometheus --config.file prometheus.yml --web.listen-address 127.0.0.1:9091 --storage.tsdb.path tsdb > prometheus.log 2>&1 &
  expect '"service":"web"' 'curl -s localhost:9091/api/v1/targets'
  kill $!; wait $!
fi
#: retry service list --workers
#: retry workers=true
#: before old.json
#: retry service list
