start_cluster
muster ctl put greeting hello
#: before systemctl stop
muster ctl del greeting | grep -x 1 || exit
#: after sudo mv
for name in m2 m3; do on $name systemctl stop muster; done
for name in m2 m3; do mv hosts/$name/var/lib/muster/data{,.old}; done
