# production_test.go runs each of the page's commands with exec_on.
. "$docs/testdata/network.sh"
add_network
for machine in m1:0.1 m2:0.2 m3:0.3 h1:0.11 h2:0.12 eu1:2.1; do add_host "${machine%:*}" "10.0.${machine#*:}"; done

on() (exec_on "$@")
fail() { echo "$*"; exit 1; }
prints() { [[ $(on "$1" "$2") == $3 ]]; }
#: background muster server --init
#: after muster server --init
eventually grep -q 'Created a secure cluster' "$output"
#: background m2$
#: background m3$
#: retry member list
#: background h1$
#: background h2$ MUSTER_ENROLL_TOKEN
#: before h2$ dig
# The instance is registered, but gets no traffic until the application runs.
eventually prints m1 'muster ctl service list' 'default, web, 0, 1, *'
eventually on h2 'muster agent status --ready'
prints h2 'dig @127.0.0.1 -p 8600 +short web.svc.muster.internal' '' || fail "DNS returns an instance whose check fails"
if installed python3; then
  exec_on h1 "$(grep -o 'mkdir -p site[^`]*' "$docs/$page")" &
else # any server that answers /health will do as the application
  exec_on h1 'muster server --listen-client-urls http://0.0.0.0:8080 --advertise-client-urls http://10.0.0.11:8080 --allow-insecure --dns-listen=' &
fi
# The page expects the second cluster to be running.
exec_on eu1 'muster server --init 10.0.2.1' > "$work/eu1.log" 2>&1 &
#: retry h2$ dig
#: after muster ctl console
# Act as the browser, on a machine that has only the URL.
url=$(grep -m1 ^https: <<< "$printed")
member=${url%%/console/*}
browse() { curl -sk --noproxy '*' "$member$1" "${@:2}"; }
login() { browse /v1/console/login -d "{\"code\": \"${url##*=}\"}" "$@"; }
[ "$(browse /console/ -o /dev/null -w '%{http_code}')" = 200 ] || fail "the console does not load"
[ "$(browse /v1/services -o /dev/null -w '%{http_code}')" = 401 ] || fail "the registry needs no login"
bearer="Authorization: Bearer $(login | jq -r .token)"
browse /v1/inspect/whoami -H "$bearer" | jq -e '.user == "client:admin" and .root' || fail "the code did not log in"
browse /v1/services/web -H "$bearer" | grep 10.0.0.11 || fail "the login cannot read the registry"
[ "$(login -o /dev/null -w '%{http_code}')" = 410 ] || fail "the code worked twice"
#: before eu1$ muster ctl token create
eventually grep -q 'Created a secure cluster' "$work/eu1.log"
#: background muster link
#: retry eu1$ dig
#: after eu1$ dig
# The section "Run a program" must work without a retry. The first sh block is for systemd.
on m1 "set -e; $(block sh 2 | sed 's/anne$/root/')" || fail "the grant failed"
prints h2 "$(block sh 3)" 'the job is running' || fail "the job did not run"
