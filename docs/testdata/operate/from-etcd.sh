ln -s hosts/m1/var/lib/etcd default.etcd
