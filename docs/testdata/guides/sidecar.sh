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
  setting() { block ini "$2" | sed -n "s/^$1=//p"; }
  start_unit() { env -i PATH="$PATH" "$@" $(setting ExecStart 1 | sed 's#/usr/bin/web#application#; s#/usr/bin/##') >> unit.log 2>&1 & }
  start_unit
  resolves h1-web.web.default 10.0.0.11
  expect 'h1-web, PASSING' "$(block sh 2)"
  kill $!; wait $!
  resolves web

  # With a token, it enrolls as another host.
  hostname h13
  start_unit $(setting Environment 2) MUSTER_ENROLL_TOKEN="$(eval "$(block sh 4)" | grep ^muster1)"
  resolves h13-web.web.default 10.0.0.11
  expect ok 'curl -s 10.0.0.11:8080'
fi
