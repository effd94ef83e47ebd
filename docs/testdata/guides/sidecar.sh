start_server
if $secure; then
  name_user www-data
  unset MUSTER_ENROLL_TOKEN
  start_enrolled_agent
fi
#: background muster registrar run
#: after muster registrar run
sidecar=$!
#: retry dig
#: after curl
if $secure; then
  resolves h1-web.web.default 10.0.0.11
  kill $sidecar; wait $sidecar
  resolves web

  # The unit runs with nothing but its own settings.
  unit=$(block ini | sed -n 's#/usr/bin/web#application#; s#^ExecStart=/usr/bin/##p')
  env -i PATH="$PATH" $unit > unit.log 2>&1 &
  resolves h1-web.web.default 10.0.0.11
  expect 'h1-web, PASSING' "$(block sh 2)"
  kill $!; wait $!
  resolves web

  # With a token, it enrolls as another host.
  hostname h13
  token=$(eval "$(block sh 4)" | grep ^muster1)
  env -i PATH="$PATH" MUSTER_ENROLL_TOKEN="$token" ${unit/ run / run --data-dir /var/lib/muster-registrar } > enrolled.log 2>&1 &
  resolves h13-web.web.default 10.0.0.11
  expect ok 'curl -s 10.0.0.11:8080'
fi
