start_cluster
muster ctl --endpoints https://10.0.0.1:2379 put greeting hello
lose_disk m2 m3
