start_cluster
muster ctl put greeting hello
#: before systemctl stop
muster ctl del greeting | grep -x 1 || exit
