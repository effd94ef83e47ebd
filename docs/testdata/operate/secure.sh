export HOME=$work/home XDG_CONFIG_HOME=$work/home/.config
add_addresses
echo 'open sesame' > passphrase
muster server > plain.log 2>&1 &
plain=$!
eventually muster ctl put greeting hello
lease=$(muster ctl lease grant 600 | cut -d' ' -f2)
muster ctl put held yes --lease "$lease"
#: background --data-dir scratch/data
#: after --data-dir scratch/data
scratch=$!
eventually muster ctl --profile scratch/admin endpoint health
#: before rm -r scratch
kill "$scratch"; wait "$scratch"
#: before pki import
kill "$plain"; wait "$plain"
# The refusal of --init leads to this page.
expect '^muster: [^;]*docs/operate/secure.md' 'muster server --init 10.0.0.1'
#: background --new-admin-profile
#: after --new-admin-profile
eventually muster ctl --profile default endpoint health
#: retry ctl doctor
#: after ctl doctor
expect held "muster ctl lease timetolive $lease --keys"
expect 'user name is empty' "curl -sk https://10.0.0.1:2379/v3/kv/range -d '{\"key\":\"aw==\"}'"
muster ctl token create --for member > token || exit
muster server --data-dir m2 --name m2 --enroll-file token --listen-client-urls https://10.0.0.2:2379 --dns-listen= > m2.log 2>&1 &
expect hello 'muster ctl --endpoints https://10.0.0.2:2379 get greeting'
