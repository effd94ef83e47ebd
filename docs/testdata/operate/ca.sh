export HOME=$work/home XDG_CONFIG_HOME=$work/home/.config
# The hosts share one file system, so only m1's commands are told where its admin profile is.
ssh() { MUSTERTEST_SYSTEM_PROFILE=$work/hosts/$1/var/lib/muster/profile HOME=/nonexistent XDG_CONFIG_HOME= "${@:2}"; }
on m1 true
printf '%s\n' MUSTER_NAME=m1 MUSTER_INIT=10.0.0.1 MUSTER_BCRYPT_COST=4 > hosts/m1/etc/muster/server.env
on m1 systemctl start muster
echo 'open sesame' > passphrase
# Make the reader an administrator, as identities.md does.
ssh m1 muster ctl token create --for client --name anne --role root > token
muster ctl enroll --enroll-file token
muster ctl put greeting hello
#: before pki adopt
# Replace the cluster by one member with manually issued certificates.
lose_disk m1
rm -r "$XDG_CONFIG_HOME"
configure m1 MUSTER_JOIN= MUSTER_BCRYPT_COST=4
on m1 systemctl start muster
export MUSTERCTL_ENDPOINTS=https://10.0.0.1:2379
for user in root anne; do muster ctl user add $user --no-password; done
muster ctl role add root
for user in root anne; do muster ctl user grant-role $user root; done
muster ctl auth enable
