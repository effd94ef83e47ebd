# production_test.go runs each of the page's commands with exec_on.
$isolated || exit 77
. "$docs/testdata/network.sh"
add_network
mkdir mnt
for machine in m1:1 m2:2 h1:11 b1:21; do add_host "${machine%:*}" "10.0.0.${machine#*:}"; done
host_env=(MUSTER_BACKUP_INTERVAL=100ms MUSTER_ELECTION_TIMEOUT=500 MUSTER_HEARTBEAT_INTERVAL=50)

on() (exec_on "$@")
fail() { echo "$*"; exit 1; }
prints() { [[ $(on "$1" "$2") == $3 ]]; }
archived() { on b1 'muster backup log --from /mnt/prod --identity backup.key' | grep -q "$1"; }

# The cluster of the production guide, without m3.
exec_on m1 'muster server --init 10.0.0.1' > m1.log 2>&1 &
members=($!)
eventually grep -q 'Created a secure cluster' m1.log
exec_on m2 "MUSTER_ENROLL_TOKEN=$(on m1 'muster ctl token create --for member') muster server" > m2.log 2>&1 &
members+=($!)
exec_on h1 "MUSTER_ENROLL_TOKEN=$(on m1 'muster ctl token create --for agent') muster agent --service web:8080/health" > h1.log 2>&1 &
# Any server that answers /health will do as the application.
exec_on h1 'muster server --listen-client-urls http://0.0.0.0:8080 --advertise-client-urls http://10.0.0.11:8080 --allow-insecure --dns-listen=' > app.log 2>&1 &
eventually grep -q 'ready to serve client requests' m2.log
eventually on h1 'muster agent status --ready'
echo 'open sesame' > hosts/m1/home/passphrase
#: background muster backup run
#: after pki export
report=$(on m1 'muster ctl doctor')
[[ $report == *'All is well'* && $report != *exported* ]] || fail "after the export, doctor says: $report"
#: retry muster backup status
#: before muster ctl del
REVISION=$(on m1 'muster ctl get /app/mode -w json' | jq .kvs[0].mod_revision)
#: retry muster backup log
#: after --snapshot before.db
prints b1 'muster ctl snapshot status before.db' "*, $REVISION, *" || fail "the snapshot has another revision"
#: before --name drill
cp hosts/m1/home/{ca.age,passphrase} hosts/b1/home
on m1 'muster ctl put greeting hello'
eventually archived 'put greeting'
#: background muster server --data-dir drill
#: after muster server --data-dir drill
drill=$!
#: retry --profile drill/admin
#: after --profile drill/admin
on b1 'muster ctl --profile drill/admin put greeting drill' || fail "the copy takes no write"
prints m1 'muster ctl get greeting --print-value-only' hello || fail "the drill changed production"
kill $drill
wait $drill
#: before --data-dir default.muster
on m1 'muster ctl put last write'
eventually archived 'put last'
mkdir safe
cp hosts/b1/home/backup.key hosts/m1/home/{ca.age,passphrase} safe
kill -9 "${members[@]}"
wait "${members[@]}"
for n in 1 2; do remove_host m$n; add_host m$n 10.0.0.$n; done
cp safe/* hosts/m1/home
#: background --new-admin-profile
#: after --new-admin-profile
eventually on m1 'muster ctl endpoint health'
#: background m2$
#: retry member list
#: before h1$ dig
# The agent's DNS could answer from its cache, so check that the agent writes to the new cluster.
prints m1 'muster ctl get last --print-value-only' write || fail "the last write is lost"
registered_anew() { on m1 'muster ctl get /muster/ --prefix -w json' | jq -e '.kvs[] | select((.key | @base64d | endswith("h1-web")) and .mod_revision > 1e6)'; }
eventually registered_anew
#: retry h1$ dig
#: before age -d
# The runner starts a second timeline.
eventually prints b1 'ls /mnt/prod/*/base/* | wc -l' 2
#: after age -d
on b1 'muster ctl snapshot status base.db' || fail "the base is not a snapshot"
