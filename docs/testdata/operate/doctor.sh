start_cluster
#: after muster ctl doctor
crash m2
