start_server
# Any server that answers /health will do as the application.
if $secure; then
  env -u MUSTER_ENROLL_TOKEN muster server --listen-client-urls http://10.0.0.11:2379 --allow-insecure --dns-listen= > app.log 2>&1 &
fi
#: background muster agent --data-dir
#: retry dig
#: retry service list --workers
#: retry workers=true
#: before old.json
#: retry service list
