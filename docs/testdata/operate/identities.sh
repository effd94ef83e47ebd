export HOME=$work/home XDG_CONFIG_HOME=$work/home/.config
# The hosts share one file system, so only m1's commands are told where its admin profile is.
ssh() { MUSTERTEST_SYSTEM_PROFILE=$work/hosts/$1/var/lib/muster/profile HOME=/nonexistent XDG_CONFIG_HOME= "${@:2}"; }
on m1 true
printf '%s\n' MUSTER_NAME=m1 MUSTER_INIT=10.0.0.1 MUSTER_BCRYPT_COST=4 > hosts/m1/etc/muster/server.env
on m1 systemctl start muster
#: before h1$ muster agent
export MUSTER_DATA_DIR=$work/hosts/h1/var/lib/muster-agent
#: background h1$ muster agent
#: after h1$ muster agent
unset MUSTER_DATA_DIR
eventually muster ctl node show h1
